//! Reverses a transaction: applies the difference between the states after and before its commit record.

use control_plane_catalog::problem::Problem;
use futures::try_join;
use ogel_api::{
    history::{ApplyRequest, HistoryLine},
    storage::history::CommittedTransaction,
};
use ogel_ids::Lsn;
use row_history::{
    catalog::{Catalog, Table},
    conversions::{self, Conversions, successor},
    definitions::{self, Definition},
    later_columns::{LaterValues, cleared},
    ledger::{Entry, Operation, Reversal},
    output::short_name,
    pairing::Purpose,
    schema::{SchemaChange, altered},
    sequences,
};

use super::{
    apply::{Change, large_objects},
    compare::{Compare, Differences},
    ledger,
    output::Output,
    states::{Request, State},
};

/// What the history shows about the changed tables after the undone transaction.
#[derive(Default)]
struct Migrations {
    later_values: LaterValues,
    conversions: Conversions,
    warnings: Vec<String>,
}

fn already_undone(xid: u64, entry: &Entry) -> Problem {
    let message = format!("transaction {xid} was already undone by transaction {}", entry.stamp.xid);
    Problem { code: "ALREADY_UNDONE", ..Problem::rule(message) }
}

/// With `--table`, only rows are restored, so the named tables must have the same definition before and after.
fn check_unaltered(xid: u64, differences: &Differences) -> Result<(), Problem> {
    let shape = |table: &Table| {
        let columns = table.columns.iter().map(|column| (column.number, column.name.clone(), column.type_name.clone()));
        (table.name.clone(), columns.collect::<Vec<_>>())
    };
    for pair in &differences.considered {
        match pair {
            [Some(after), Some(before)] if shape(after) != shape(before) => {
                return Err(Problem::rule(altered(xid, &format!("table {}", short_name(&before.name)))));
            }
            [None, Some(table)] | [Some(table), None] => {
                return Err(Problem::rule(format!(
                    "cannot undo transaction {xid} for single tables, because it created or dropped {}; hint: omit \
                     --table and --exclude-table",
                    short_name(&table.name)
                )));
            }
            _ => {}
        }
    }
    Ok(())
}

impl Request {
    async fn undoable(&self, request: &ApplyRequest) -> Result<CommittedTransaction, Problem> {
        let xid = request.xid.ok_or_else(|| Problem::bad_request("xid is required"))?;
        let transaction = self.transaction(xid).await?;
        self.check_identity(&transaction, request).await?;
        if transaction.changes_large_objects && self.tables.is_empty() {
            return Err(large_objects());
        }
        if transaction.tables.is_empty() && !transaction.changes_catalog {
            return Err(Problem::rule(format!(
                "transaction {xid} changed no logged table in database {}; hint: select another database with --database",
                self.database
            )));
        }
        Ok(transaction)
    }

    async fn reverse_schema(&self, xid: u64, [old, new]: [&mut State; 2]) -> Result<SchemaChange, Problem> {
        let [mut before, mut after] = self.schemas([old, new], [None, None]).await?;
        if before.entries != after.entries {
            [before, after] = self.schemas([old, new], [Some(after.entries), Some(before.entries)]).await?;
        }
        let mut change = SchemaChange::reverse(xid, &before, &after).map_err(Problem::rule)?;
        let (old, new, query) =
            (&mut old.session.connection, &mut new.session.connection, definitions::of_public_schema());
        let (mut before, mut after) =
            try_join!(old.json::<Vec<Definition>>(&query), new.json::<Vec<Definition>>(&query))?;
        change.reverse_public_schema(xid, before.pop(), after.pop()).map_err(Problem::rule)?;
        let originals = old.json(&definitions::of(&change.restored)).await?;
        change.set_originals(originals);
        Ok(change)
    }

    async fn later_migrations(
        &self,
        differences: &Differences,
        present: &Catalog,
        since: Lsn,
        output: &Output,
    ) -> Result<Migrations, Problem> {
        let mut found = Migrations::default();
        for (comparison, counts) in &differences.tables {
            let oid = comparison.table.oid;
            let then = differences.considered.iter().find_map(|[after, _]| after.as_ref().filter(|one| one.oid == oid));
            let Some((then, now)) = then.and_then(|then| Some((then, successor(then, present)?))) else { continue };
            // The comparison does not use a key that the undone transaction created.
            let key = if comparison.key.is_empty() { Vec::new() } else { then.key.clone() };
            let then = &Table { key, ..then.clone() };
            // Only rows that the undo inserts or deletes need these values.
            let needs_values = counts.inserted + counts.deleted > 0 && !cleared(then, now).is_empty();
            let may_be_converted = conversions::are_possible(then, now);
            if !needs_values && !may_be_converted {
                continue;
            }
            let alterations = self.alterations(now, (since, None), output).await?;
            let mut has_initial_values = false;
            if needs_values {
                let values = self.later_values([then, now], &alterations).await?;
                has_initial_values = values.values().any(|column| column.missing.is_some());
                found.later_values.extend(values);
            }
            if may_be_converted || has_initial_values {
                found.conversions.add(self.conversions([then, now], &alterations, output).await?);
            }
            if may_be_converted && alterations.is_incomplete {
                found.warnings.push(format!(
                    "some later WAL no longer exists, so the undo cannot detect every conversion of a column of {}",
                    short_name(&now.name)
                ));
            }
            if now.oid != oid {
                found.conversions.recreated.insert(oid);
            }
        }
        Ok(found)
    }

    pub async fn undo(self, request: ApplyRequest, output: Output) -> Result<HistoryLine, Problem> {
        let CommittedTransaction { xid, before_lsn, lsn, changes_catalog, changes_schema, .. } =
            self.undoable(&request).await?;
        let operation = Operation::Undo { xid, lsn };
        output.progress("starting temporary computes".to_owned()).await;
        let target = async {
            let mut target = self.target(&self.branch, &request).await?;
            let connection = self.connect(&mut target).await?;
            let entries = ledger::read(connection).await?.of(operation);
            match entries.iter().find(|entry| entry.relation.is_empty()) {
                Some(entry) => Err(already_undone(xid, entry)),
                None => Ok((connection.json::<Catalog>(&Catalog::query()).await?, target, entries)),
            }
        };
        let [before, after] = [before_lsn, lsn].map(|lsn| self.state(&self.branch, Some(lsn.to_string())));
        let (mut before, mut after, (present, mut target, entries)) = try_join!(before, after, target)?;

        let mut schema = SchemaChange::default();
        let mut reversal = Reversal::default();
        if self.is_whole() {
            let (old, new) =
                try_join!(ledger::read(&mut before.session.connection), ledger::read(&mut after.session.connection))?;
            reversal = Reversal::new(&old, &new);
        }
        if changes_catalog && self.is_whole() {
            output.progress("comparing the schemas".to_owned()).await;
            schema = self.reverse_schema(xid, [&mut before, &mut after]).await?;
        }
        let includes = |table: &Table| entries.iter().all(|entry| entry.relation != table.name);
        let mut differences = Differences::default();
        let compare = Compare { old: &mut after, new: &mut before, purpose: Purpose::Undo, includes: &includes };
        self.compare(compare, &mut differences, &output).await?;
        drop(after);
        if !self.is_whole() {
            check_unaltered(xid, &differences)?;
        }
        if let Some(entry) = entries.first().filter(|_| differences.tables.is_empty() && schema.is_empty()) {
            return Err(already_undone(xid, entry));
        }
        let Migrations { later_values, conversions, warnings } =
            self.later_migrations(&differences, &present, lsn, &output).await?;
        let linked = sequences::linked(&differences.receiving_tables(), &schema.restored_relations());
        let sequences = before.session.connection.json(&linked).await?;
        let (source_name, target_name) = ("the undo", self.branch.name.as_str());
        let change = Change {
            operation,
            entries,
            reversal,
            merged_undos: Vec::new(),
            ancestors: Vec::new(),
            counterparts: None,
            differences,
            schema,
            sequences,
            later_values,
            conversions,
            source_name,
            target_name,
        };
        let mut report = self.apply(&change, (&mut before, &mut target), &request, &output).await?;
        report.warnings.extend(warnings);
        if changes_schema && !self.is_whole() {
            report
                .warnings
                .push(format!("transaction {xid} also changed the schema, which this undo does not restore"));
        }
        Ok(HistoryLine::Apply(report))
    }
}
