//! Applies to the parent what a branch has changed since it was created, or since its last merge.

use std::collections::HashSet;

use control_plane_catalog::{Branch, masking::StoredMasking, problem::Problem};
use control_plane_core::branches::lineage;
use futures::try_join;
use ogel_api::history::{ApplyRequest, HistoryLine};
use ogel_ids::{Lsn, TimelineId};
use ogel_service::http::ErrorCode;
use row_history::{
    catalog::{Catalog, Selection, Table},
    conversions::Conversions,
    counterparts::{Counterparts, Mismatch},
    later_columns::{self, LaterValues},
    ledger::{Entry, MergeBases, Operation, Reversal, lost_base, merged_tables, merged_undos},
    output::short_name,
    pairing::Purpose,
    schema::SchemaChange,
    sequences::{self, Sequence},
};

use super::{
    apply::{Change, large_objects},
    compare::{Compare, Differences},
    ledger,
    output::Output,
    states::{Request, State, Target},
};

pub(super) struct Merge {
    /// The base of the tables that were not merged separately.
    pub base: State,
    pub tip: State,
    pub differences: Differences,
    parent: Branch,
    target: Target,
    operation: Operation,
    ancestors: Vec<(TimelineId, Lsn)>,
    entries: Vec<Entry>,
    warnings: Vec<String>,
    counterparts: Counterparts,
}

/// Updates the `counterparts`, and returns the tables that only the parent has dropped and created again.
pub(super) fn check_names(
    differences: &Differences,
    parent: &Catalog,
    counterparts: &mut Counterparts,
) -> Result<Conversions, Problem> {
    let mut conversions = Conversions::default();
    for pair in &differences.considered {
        let [base, Some(tip)] = pair else { continue };
        let is_changed = differences.tables.iter().any(|(comparison, _)| comparison.table.oid == tip.oid);
        match counterparts.update(base.as_ref(), tip, is_changed.then_some(parent)) {
            None => {}
            Some(Mismatch::Recreated) => conversions.recreated.extend([tip.oid]),
            Some(Mismatch::Reused(name)) => {
                return Err(Problem::rule(format!(
                    "cannot merge {}, because only one of the branches has given that name to another table or \
                     column; hint: run that migration on the other branch first",
                    short_name(&name)
                )));
            }
        }
    }
    Ok(conversions)
}

impl Request {
    async fn lineage(&self, branch: &Branch) -> Result<Vec<(TimelineId, Lsn)>, Problem> {
        let (mut timeline, mut end) = (branch.timeline, Lsn::MAX);
        let mut lineage = vec![(timeline, end)];
        while let Some(ancestor) = self.parts.storage.state(self.tenant, timeline).await?.ancestor {
            (timeline, end) = (ancestor.timeline, end.min(ancestor.lsn));
            lineage.push((timeline, end));
        }
        Ok(lineage)
    }

    /// Where the branch's timeline begins, if a refresh has removed that position from its masked parent's history.
    pub(super) async fn start_before_refresh(&self) -> Result<Option<Lsn>, Problem> {
        let branch = self.branch.clone();
        let masked_parent = self.parts.store.with(move |tx| {
            let Some(masking) = StoredMasking::of(tx, &branch.project)? else { return Ok(None) };
            Ok(lineage::parent(tx, &branch)?.filter(|parent| parent.id == masking.branch))
        });
        let Some(parent) = masked_parent.await? else { return Ok(None) };
        let (own, of_parent) = try_join!(self.lineage(&self.branch), self.lineage(&parent))?;
        Ok(own.get(1).map(|(_, start)| *start).filter(|_| MergeBases::find(&own, &of_parent, &[]).is_err()))
    }

    async fn base(&self, lsn: Lsn) -> Result<State, Problem> {
        self.state(&self.branch, Some(lsn.to_string())).await.map_err(|problem| {
            if problem.cause == ErrorCode::BeforeHistory { Problem::rule(lost_base()) } else { problem }
        })
    }

    pub(super) async fn compare_for_merge(
        &self,
        at: Option<String>,
        request: &ApplyRequest,
        output: &Output,
    ) -> Result<Merge, Problem> {
        let branch = self.branch.clone();
        let parent = self.parts.store.with(move |tx| lineage::parent(tx, &branch)).await?.ok_or_else(|| {
            Problem::rule(format!(
                "branch {} has no parent; hint: name a child branch; `ogel diff BRANCH@TIME` compares a branch with its \
                 own past",
                self.branch.name
            ))
        })?;
        let (mut tip, mut target) = try_join!(self.state(&self.branch, at), self.target(&parent, request))?;
        let lsn = tip.session.look.lsn;
        let entries = ledger::read(self.connect(&mut target).await?).await?.entries;
        let (own_lineage, parent_lineage) = (self.lineage(&self.branch).await?, self.lineage(&parent).await?);
        let bases = MergeBases::find(&own_lineage, &parent_lineage, &entries).map_err(Problem::rule)?;
        let operation = Operation::Merge { timeline: self.branch.timeline, root: bases.root, lsn };

        let (mut differences, mut compared, mut warnings) = (Differences::default(), HashSet::new(), Vec::new());
        let mut base = self.base(bases.default.min(lsn)).await?;
        for separate in bases.tables.iter().rev().map(Some).chain([None]) {
            let mut own = None;
            let (old, mut oids) = match separate {
                Some((merged_at, names)) => {
                    let old = own.insert(self.base(lsn.min(*merged_at)).await?);
                    // After a reset to before that merge, a table can have had another name at this position.
                    let is_missing = |name: &String| old.catalog.tables.iter().all(|table| table.name != *name);
                    if *merged_at <= lsn && names.iter().any(is_missing) {
                        return Err(Problem::rule(lost_base()));
                    }
                    let oids: HashSet<u32> = merged_tables(names, &old.catalog, &tip.catalog).into_iter().collect();
                    (old, oids)
                }
                None => (&mut base, tip.catalog.tables.iter().map(|table| table.oid).collect()),
            };
            oids.retain(|oid| compared.insert(*oid));
            warnings.extend(self.restore_initial_values(old, &mut tip, &oids, output).await?);
            let includes = |table: &Table| oids.contains(&table.oid);
            let compare = Compare { old, new: &mut tip, purpose: Purpose::Merge, includes: &includes };
            self.compare(compare, &mut differences, output).await?;
        }
        let MergeBases { ancestors, counterparts, .. } = bases;
        Ok(Merge { base, tip, differences, parent, target, operation, ancestors, entries, warnings, counterparts })
    }

    /// A column that the branch added is compared with its initial value, which a rewrite clears from the catalog. If
    /// that value is unknown, NULL is assumed, which hides a change to NULL. Returns warnings about that.
    async fn restore_initial_values(
        &self,
        base: &mut State,
        tip: &mut State,
        oids: &HashSet<u32>,
        output: &Output,
    ) -> Result<Vec<String>, Problem> {
        let (since, until, mut warnings) = (base.session.look.lsn, tip.session.look.lsn, Vec::new());
        let selection = Selection::resolve(&self.tables, &self.exclude_tables, [&base.catalog, &tip.catalog])
            .map_err(Problem::rule)?;
        for table in tip.catalog.tables.iter_mut().filter(|table| oids.contains(&table.oid) && table.is_comparable()) {
            let Some(old) = base.catalog.table(table.oid).filter(|old| selection.contains(&[old, table])) else {
                continue;
            };
            let cleared: Vec<_> = later_columns::cleared(old, table).into_iter().cloned().collect();
            if cleared.is_empty() {
                continue;
            }
            let alterations = self.alterations(table, (since, Some(until)), output).await?;
            let found = self.later_values([old, table], &alterations).await?;
            for column in cleared {
                if let Some(value) = later_columns::initial_value(table, &column, true, &found) {
                    for own in table.columns.iter_mut().filter(|own| own.number == column.number) {
                        own.missing.clone_from(&value);
                    }
                } else if tip.session.connection.has_row(&later_columns::has_null(table, &column)).await? {
                    let name = format!("{}.{}", short_name(&table.name), column.name);
                    let doubt = format!(
                        "cannot tell whether {} has set {name} to NULL, because the table was rewritten when that \
                         column was added",
                        self.branch.name
                    );
                    if column.has_default {
                        return Err(Problem::rule(format!(
                            "{doubt}; hint: omit the table with --exclude-table; `ogel diff PARENT BRANCH --sql` \
                             prints its differences"
                        )));
                    }
                    warnings.push(format!("{doubt}, so its NULL values are not applied"));
                }
            }
        }
        Ok(warnings)
    }

    pub async fn merge(self, request: ApplyRequest, output: Output) -> Result<HistoryLine, Problem> {
        if request.xid.is_some() || request.known_at.is_some() {
            return Err(Problem::bad_request("a merge takes neither xid nor known_at"));
        }
        output.progress("starting temporary computes".to_owned()).await;
        let at = request.source_lsn.map(|lsn| lsn.to_string());
        let Merge {
            mut base,
            mut tip,
            differences,
            parent,
            mut target,
            operation,
            ancestors,
            entries,
            warnings,
            mut counterparts,
        } = self.compare_for_merge(at, &request, &output).await?;
        if differences.large_objects_changed {
            return Err(large_objects());
        }
        let present: Catalog = self.connect(&mut target).await?.json(&Catalog::query()).await?;
        let conversions = check_names(&differences, &present, &mut counterparts)?;
        let mut differs_in_schema = false;
        if differences.may_differ_in_schema {
            let [before, after] = self.schemas([&mut base, &mut tip], [None, None]).await?;
            differs_in_schema = before.common != after.common;
        }
        let query = sequences::all();
        let (old, new) =
            try_join!(base.session.connection.json::<Vec<Sequence>>(&query), tip.session.connection.json(&query))?;
        let ledgers = try_join!(ledger::read(&mut base.session.connection), ledger::read(&mut tip.session.connection))?;
        drop(base);
        let tables: Vec<_> =
            differences.tables.iter().map(|(one, _)| (&*one.table.name, !one.key.is_empty())).collect();
        let (source_name, target_name) = (&self.branch.name, &parent.name);
        let change = Change {
            operation,
            merged_undos: merged_undos([&ledgers.0, &ledgers.1], &entries, &tables).map_err(Problem::rule)?,
            ancestors,
            counterparts: Some(counterparts),
            entries,
            reversal: Reversal::default(),
            differences,
            schema: SchemaChange::default(),
            sequences: sequences::used(&old, new),
            later_values: LaterValues::new(),
            conversions,
            source_name,
            target_name,
        };
        let mut report = self.apply(&change, (&mut tip, &mut target), &request, &output).await?;
        report.warnings.extend(warnings);
        if differs_in_schema {
            report.warnings.push(format!(
                "{source_name} has also changed its schema, which a merge does not apply; run that migration on \
                 {target_name} if you have not"
            ));
        }
        Ok(HistoryLine::Apply(report))
    }
}
