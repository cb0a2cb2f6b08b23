//! Writes differences to the target in one transaction, so that they are applied completely or not at all.

use std::{collections::BTreeSet, time::Duration};

use ogel_api::history::{ApplyOutcome, ApplyReport, ApplyRequest, OnConflict, RowConflict};
use ogel_pgwire::ServerMessage;
use row_history::{
    PRINT_CHANGES,
    catalog::{ENUM_LABELS, EnumLabel, renamed_enum},
    ledger::{self, Entry, Operation},
    output::short_name,
    plan::{self, Plan, Sides, Summary},
    schema::{self, SchemaChange},
    sequences::{self, Sequence},
};
use tokio::time::sleep;

use super::{
    compare::Differences,
    connection::{Connection, Failure},
    output::Output,
    states::{Request, State, Target, ledger_entries},
};
use crate::problem::Problem;

/// R10: the differences already contain the effects of triggers and cascades, which replica mode turns off. The lock
/// timeout is below the default `deadlock_timeout`, so that this transaction usually gives way, and not the
/// application's.
const BEGIN: &str = "BEGIN; SET LOCAL session_replication_role = replica; SET LOCAL synchronous_commit = on;
                     SET LOCAL lock_timeout = '750ms'";
const LOCK_ATTEMPTS: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// `lock_not_available` and `deadlock_detected`.
const LOCK_FAILURES: [&str; 2] = ["55P03", "40P01"];
/// `unique_violation`, `exclusion_violation` and `generated_always`.
const NEED_REINSERTION: [&str; 3] = ["23505", "23P01", "428C9"];
/// `integrity_constraint_violation` and `dependent_objects_still_exist`.
const CONFLICT_CLASSES: [&str; 2] = ["23", "2B"];
/// `duplicate_table`, `duplicate_object`, `duplicate_function` and `duplicate_schema`.
const REUSED_NAMES: [&str; 4] = ["42P07", "42710", "42723", "42P06"];

pub struct Change<'a> {
    pub operation: Operation,
    /// The ledger from which the differences were derived.
    pub entries: Vec<Entry>,
    pub differences: Differences,
    pub schema: SchemaChange,
    pub source_name: &'a str,
    pub target_name: &'a str,
}

pub fn large_objects() -> Problem {
    Problem::rule("changes to large objects cannot be applied; hint: name the tables to apply with --table")
}

struct Writer<'a> {
    change: &'a Change<'a>,
    connection: &'a mut Connection,
    on_conflict: OnConflict,
    sequences: Vec<Sequence>,
    /// The tables to record in the ledger, if the request names any.
    relations: Option<Vec<String>>,
    /// The tables whose updated rows are deleted and inserted again.
    reinserted: BTreeSet<String>,
    /// The table that the running statement accesses, and whether it updates that table.
    current: (String, bool),
    report: ApplyReport,
}

impl<'a> Writer<'a> {
    fn add_fatal(&mut self, message: String) {
        self.report.conflict_count += 1;
        let conflict = RowConflict { table: self.current.0.clone(), key: String::new(), message, can_override: false };
        self.report.conflicts.insert(0, conflict);
        self.report.outcome = ApplyOutcome::Conflicts;
    }

    fn enter(&mut self, table: &str) {
        self.current = (table.to_owned(), false);
    }

    /// R13: the ledger must still be the one from which the differences were derived.
    async fn record(&mut self) -> Result<(), Failure> {
        self.enter("");
        self.connection.execute(ledger::LOCK).await?;
        if ledger_entries(self.connection, self.change.operation).await? != self.change.entries {
            return Err(Problem::rule(
                "another undo or merge has just committed, so nothing was changed; hint: try again",
            )
            .into());
        }
        if !self.connection.has_row(&ledger::exists()).await? {
            self.connection.execute(&ledger::create()).await?;
        }
        self.connection.execute(&self.change.operation.record(self.relations.as_deref())).await.map(drop)
    }

    async fn decide(&mut self) -> Result<Vec<(Plan<'a>, Summary)>, Failure> {
        let Change { differences, operation, source_name, target_name, .. } = self.change;
        let (sides, mut plans) = (Sides { source: source_name, target: target_name }, Vec::new());
        for (comparison, counts) in &differences.tables {
            let find = plan::Target::find(&comparison.table, matches!(operation, Operation::Undo { .. }));
            let name = self.connection.value(&find).await?.ok_or_else(|| {
                Problem::rule(format!(
                    "{source_name} needs the table {}, which {target_name} does not have; hint: create it first, or name \
                     the other tables with --table",
                    short_name(&comparison.table.name)
                ))
            })?;
            self.enter(&name);
            self.connection.execute(&format!("LOCK ONLY {name} IN ROW EXCLUSIVE MODE")).await?;
            let plan =
                Plan::new((comparison, counts), self.connection.json(&plan::Target::query(&name)).await?, &sides)?;
            if plan.needs_table_lock() || self.reinserted.contains(&name) {
                self.connection.execute(&format!("LOCK ONLY {name} IN EXCLUSIVE MODE")).await?;
                self.report.locked.push(name);
            }
            self.connection.execute(&plan.decide(self.on_conflict)).await?;
            let summary: Summary = self.connection.json(&plan.summarize()).await?;
            if summary.fatal_count > 0 || summary.conflict_count > 0 && self.on_conflict == OnConflict::Stop {
                self.report.outcome = ApplyOutcome::Conflicts;
            }
            self.report.conflict_count += summary.conflict_count;
            self.report.conflicts.extend(plan.conflicts(&summary, &sides));
            self.report.already_equal_count += summary.equal_count;
            self.report.already_equal.extend(plan.equal_rows(&summary));
            let written = &summary.written;
            if !plan.table().is_ledger() && written.inserted + written.updated + written.deleted > 0 {
                self.report.tables.push(written.clone());
                if plan.has_always_trigger() {
                    self.report.warnings.push(format!(
                        "the ENABLE ALWAYS triggers of {} fire for these rows, so their effects may occur twice",
                        short_name(&written.table)
                    ));
                }
            }
            plans.push((plan, summary));
        }
        Ok(plans)
    }

    /// Precedes the rows, so that no session draws one of their keys in the meantime.
    async fn advance_sequences(&mut self) -> Result<(), Failure> {
        for sequence in self.sequences.clone() {
            self.enter(&sequence.name);
            if self.connection.has_row(&sequence.exists()).await?
                && self.connection.has_row(&sequence.is_behind()).await?
            {
                self.connection.execute(&sequence.advance()).await?;
            }
        }
        Ok(())
    }

    async fn write(&mut self, plan: &Plan<'_>, summary: &Summary) -> Result<(), Failure> {
        let name = &plan.table().name;
        let mut is_as_planned = true;
        self.connection.execute(plan::BEFORE_WRITES).await?;
        for (statement, rows) in plan.writes(summary, self.reinserted.contains(name)) {
            self.current = (name.clone(), summary.written.updated > 0);
            is_as_planned &= self.connection.execute(&statement).await? == rows;
        }
        self.connection.execute(plan::AFTER_WRITES).await?;
        if let Some(verify) = plan.verify() {
            is_as_planned &= !self.connection.has_row(&verify).await?;
        }
        if is_as_planned {
            return Ok(());
        }
        Err(Problem::rule(format!(
            "cannot apply changes to {}, because an ENABLE ALWAYS trigger changes or skips its rows; hint: disable the \
             trigger; {PRINT_CHANGES}",
            short_name(name)
        ))
        .into())
    }

    async fn check_dropped_objects(&mut self) -> Result<(), Failure> {
        for object in &self.change.schema.dropped {
            if !self.connection.has_row(&object.exists()).await? {
                self.add_fatal(format!("the undo drops {}, which has since been dropped or replaced", object.title()));
            }
        }
        Ok(())
    }

    /// A table that the undone transaction created is dropped only if no later rows remain in it.
    async fn check_dropped_tables(&mut self) -> Result<(), Failure> {
        let created = self.change.differences.considered.iter().filter_map(|pair| match pair {
            [Some(table), None] if "rp".contains(table.kind) && !table.is_ledger() => Some(table.name.clone()),
            _ => None,
        });
        let created: Vec<String> = created.collect();
        for table in created {
            self.enter(&table);
            if self.connection.has_row(&schema::has_rows(&table)).await? {
                self.add_fatal("the undo drops the table, but later transactions have written rows to it".to_owned());
            }
        }
        Ok(())
    }

    /// Runs the transaction up to its end, which is left to the caller.
    async fn attempt(&mut self) -> Result<(), Failure> {
        self.connection.execute(BEGIN).await?;
        self.record().await?;
        self.check_dropped_objects().await?;
        if self.report.outcome == ApplyOutcome::Conflicts {
            return Ok(());
        }
        self.connection.execute(&self.change.schema.before_rows).await?;
        let plans = self.decide().await?;
        if self.report.outcome == ApplyOutcome::Conflicts {
            return Ok(());
        }
        self.advance_sequences().await?;
        for (plan, summary) in &plans {
            self.write(plan, summary).await?;
        }
        for (plan, _) in &plans {
            self.enter(&plan.table().name);
            for check in plan.foreign_key_checks() {
                if let Some(key) = self.connection.value(&check.sql).await? {
                    self.add_fatal(format!("{} ({key})", check.message));
                }
            }
        }
        self.check_dropped_tables().await?;
        self.enter("");
        if self.report.outcome != ApplyOutcome::Conflicts {
            self.connection.execute(&self.change.schema.after_rows).await?;
        }
        Ok(())
    }

    async fn locked(&mut self) -> Result<Problem, Failure> {
        let table = &self.current.0;
        let cause = match table.is_empty() {
            true => "another undo, merge or schema change holds a lock".to_owned(),
            false => {
                let holder = self.connection.value(&plan::lock_holder(table)).await?;
                format!("{} is locked by {}", short_name(table), holder.as_deref().unwrap_or("another transaction"))
            }
        };
        let message = format!("{cause}, so nothing was changed; hint: try again when that transaction has ended");
        Ok(Problem { code: "LOCKED", ..Problem::not_now(message) })
    }

    /// Repeats the transaction until it is ready to commit or has conflicts.
    async fn run(&mut self) -> Result<(), Failure> {
        let (initial, mut lock_failures) = (self.report.clone(), 0);
        loop {
            self.report = initial.clone();
            let mut error: Box<ServerMessage> = match self.attempt().await {
                Err(Failure::Statement(error)) => error,
                done => return done,
            };
            let (code, (table, is_update)) = (error.sqlstate.as_str(), self.current.clone());
            let reinserts = is_update && NEED_REINSERTION.contains(&code) && self.reinserted.insert(table);
            if !reinserts && CONFLICT_CLASSES.iter().any(|class| code.starts_with(class)) {
                let detail = error.detail.map(|detail| format!(": {detail}")).unwrap_or_default();
                self.add_fatal(format!("{}{detail}", error.message));
                return Ok(());
            }
            if self.current.0.is_empty() && REUSED_NAMES.contains(&code) {
                self.add_fatal(format!("{}; rename or drop it, so that the undo can restore its own", error.message));
                return Ok(());
            }
            if !reinserts && !LOCK_FAILURES.contains(&code) {
                if !self.current.0.is_empty() {
                    error.message = format!("could not change {}: {}", short_name(&self.current.0), error.message);
                }
                return Err(Failure::Statement(error));
            }
            self.connection.execute("ROLLBACK").await?;
            lock_failures += u32::from(!reinserts);
            if lock_failures == LOCK_ATTEMPTS {
                return Err(self.locked().await?.into());
            }
            sleep(RETRY_PAUSE * lock_failures).await;
        }
    }

    async fn finish(self, is_preview: bool) -> Result<ApplyReport, Problem> {
        if is_preview || self.report.outcome == ApplyOutcome::Conflicts {
            self.connection.execute("ROLLBACK").await?;
            return Ok(self.report);
        }
        let xid = self.connection.json("SELECT pg_current_xact_id()").await?;
        if let Err(failure) = self.connection.execute("COMMIT").await {
            let cause = Problem::from(failure).message;
            return Err(Problem::not_now(format!(
                "could not confirm the commit of transaction {xid}: {cause}; hint: repeating the request is safe, because \
                 the changes are never applied twice"
            )));
        }
        Ok(ApplyReport { outcome: ApplyOutcome::Applied, xid: Some(xid), ..self.report })
    }
}

impl Change<'_> {
    fn report(&self) -> ApplyReport {
        let (Operation::Undo { lsn, .. } | Operation::Merge { lsn, .. }) = self.operation;
        let titles = |objects: &[schema::Object]| objects.iter().map(|object| object.title().to_owned()).collect();
        ApplyReport {
            outcome: ApplyOutcome::Ready,
            target: self.target_name.to_owned(),
            source_lsn: lsn,
            xid: None,
            tables: Vec::new(),
            conflict_count: 0,
            conflicts: Vec::new(),
            already_equal_count: 0,
            already_equal: Vec::new(),
            restored: titles(&self.schema.restored),
            dropped: titles(&self.schema.dropped),
            locked: Vec::new(),
            not_compared: self.differences.not_compared.clone(),
            warnings: Vec::new(),
        }
    }

    /// R4: after a label is renamed, the same text means another value.
    async fn check_enums(&self, source: &[EnumLabel], target: &mut Connection) -> Result<(), Problem> {
        if !self.differences.tables.iter().flat_map(|(table, _)| &table.columns).any(|column| column.has_user_type) {
            return Ok(());
        }
        let present: Vec<EnumLabel> = target.json(ENUM_LABELS).await?;
        match self.differences.renamed_enum.as_deref().or(renamed_enum(source, &present)) {
            None => Ok(()),
            Some(name) => Err(Problem::rule(format!(
                "cannot apply the changes, because a label of the enum type {name} was renamed; hint: {PRINT_CHANGES}"
            ))),
        }
    }
}

impl Request {
    /// `source` has the pairs of the differences.
    pub(super) async fn apply(
        &self,
        change: &Change<'_>,
        (source, target): (&mut State, &mut Target),
        request: &ApplyRequest,
        output: &Output,
    ) -> Result<ApplyReport, Problem> {
        let tables = &change.differences.tables;
        if tables.is_empty() && change.schema.is_empty() {
            return Ok(ApplyReport { outcome: ApplyOutcome::NoChanges, ..change.report() });
        }
        let receiving = tables.iter().filter(|(_, counts)| counts.inserted > 0);
        let receiving: Vec<u32> = receiving.map(|(comparison, _)| comparison.table.oid).collect();
        let sequences = sequences::query(&receiving, &change.schema.restored_relations());
        let sequences = source.session.connection.json(&sequences).await?;

        let step = if request.dry_run { "testing the changes on a copy of" } else { "applying the changes to" };
        output.progress(format!("{step} {}", change.target_name)).await;
        let connection = self.connect(target).await?;
        change.check_enums(&source.catalog.enum_labels, connection).await?;
        for (comparison, _) in tables {
            let pairs = comparison.pairs();
            connection.execute(&plan::create_tables(comparison)).await?;
            source.session.connection.copy_to(&format!("TABLE {pairs}"), connection, &pairs).await?;
        }
        let named = tables.iter().map(|(comparison, _)| comparison.table.name.clone());
        let relations = (!self.tables.is_empty()).then(|| named.collect());
        let mut writer = Writer {
            change,
            connection,
            on_conflict: request.on_conflict,
            sequences,
            relations,
            reinserted: BTreeSet::new(),
            current: (String::new(), false),
            report: change.report(),
        };
        writer.run().await?;
        let mut report = writer.finish(request.dry_run).await?;
        let changes_keys = tables.iter().any(|(_, counts)| counts.inserted > 0 && counts.deleted > 0);
        if request.on_conflict == OnConflict::Keep && report.conflict_count > 0 && changes_keys {
            report.warnings.push("a kept row whose key was changed may now exist under both keys".to_owned());
        }
        Ok(report)
    }
}
