//! Writes differences to the target in one transaction, so that they are applied completely or not at all.

use std::{collections::BTreeSet, time::Instant};

use control_plane_catalog::problem::Problem;
use jiff::Timestamp;
use ogel_api::history::{ApplyOutcome, ApplyReport, ApplyRequest, OnConflict, RowConflict};
use ogel_ids::{Lsn, TimelineId};
use ogel_pgwire::ServerMessage;
use row_history::{
    PRINT_CHANGES,
    catalog::{Catalog, ENUM_LABELS, EnumLabel, renamed_labels},
    compare::OLD,
    conversions::Conversions,
    counterparts::Counterparts,
    definitions,
    later_columns::LaterValues,
    ledger::{Entry, Operation, Reversal},
    output::short_name,
    plan::{self, Context, Plan, Summary},
    schema::{self, SchemaChange},
    sequences::{Lag, Sequence},
};
use tokio::time::sleep;

use super::{
    compare::Differences,
    connection::{Connection, Failure},
    ledger,
    locks::{self, Contention, LOCK_TIMEOUT},
    output::Output,
    restored,
    states::{Request, State, Target},
};

/// R10: the differences already contain the effects of triggers and cascades, which replica mode turns off.
const BEGIN: &str = "BEGIN; SET LOCAL session_replication_role = replica; SET LOCAL synchronous_commit = on;";
/// pg_cron rereads its jobs after a statement trigger, which replica mode has turned off too.
const RELOAD_CRON_JOBS: &str = "SET LOCAL session_replication_role = origin; DELETE FROM cron.job WHERE false";
const HAS_CHANGED_CRON_JOBS: &str = "SELECT to_json(count(*) > 0) FROM pg_extension, pg_stat_xact_user_tables
    WHERE extname = 'pg_cron' AND relid = ANY (extconfig) AND relname = 'job' AND n_tup_ins + n_tup_upd + n_tup_del > 0";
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
    pub reversal: Reversal,
    pub merged_undos: Vec<Entry>,
    /// The timelines from which a merged branch descends through resets.
    pub ancestors: Vec<(TimelineId, Lsn)>,
    /// `None` for an undo.
    pub counterparts: Option<Counterparts>,
    pub differences: Differences,
    pub schema: SchemaChange,
    /// The target's sequences are advanced to these values.
    pub sequences: Vec<Sequence>,
    pub later_values: LaterValues,
    pub conversions: Conversions,
    pub source_name: &'a str,
    pub target_name: &'a str,
}

pub fn large_objects() -> Problem {
    Problem::rule("changes to large objects cannot be applied; hint: name the tables to apply with --table")
}

struct Writer<'a> {
    change: &'a Change<'a>,
    connection: &'a mut Connection,
    request: &'a ApplyRequest,
    contention: Contention,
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
        let conflict = RowConflict { table: self.current.0.clone(), key: String::new(), message, can_override: false };
        self.add_conflict(conflict, false);
    }

    fn enter(&mut self, table: &str) {
        self.current = (table.to_owned(), false);
    }

    /// Counts a conflict that concerns a whole table.
    fn add_conflict(&mut self, conflict: RowConflict, is_resolved: bool) {
        self.report.conflict_count += 1;
        self.report.conflicts.insert(0, conflict);
        if !is_resolved {
            self.report.outcome = ApplyOutcome::Conflicts;
        }
    }

    async fn plans(&mut self, context: &Context<'_>) -> Result<Vec<Plan<'a>>, Failure> {
        let (Context { source, target, .. }, mut plans) = (context, Vec::new());
        for (comparison, counts) in &self.change.differences.tables {
            let find = plan::Target::find(&comparison.table, context.is_undo);
            let name = self.connection.value(&find).await?.ok_or_else(|| {
                Problem::rule(format!(
                    "{source} needs the table {}, which {target} does not have; hint: create it first, or omit it with \
                     --exclude-table",
                    short_name(&comparison.table.name)
                ))
            })?;
            self.enter(&name);
            self.connection.execute(&format!("LOCK ONLY {name} IN ROW EXCLUSIVE MODE")).await?;
            let table = self.connection.json(&plan::Target::query(&name)).await?;
            plans.push(Plan::new((comparison, counts), table, context).map_err(Problem::rule)?);
        }
        Ok(plans)
    }

    /// Precedes all row locks, for which a writer of one of these tables could be waiting.
    async fn lock_tables(&mut self, plans: &[Plan<'_>]) -> Result<(), Failure> {
        let mut tables = Vec::new();
        for plan in plans {
            let name = &plan.table().name;
            let is_contended = self.contention.locks_tables() && plan.locks_rows();
            if plan.needs_table_lock() || self.reinserted.contains(name) || is_contended {
                tables.push(name.clone());
            } else if self.request.dry_run && plan.locks_many_rows() {
                self.report.warnings.push(format!(
                    "if other transactions are changing these rows, all writes to {} will wait during the operation",
                    short_name(name)
                ));
            }
        }
        self.report.locked.extend(tables.iter().cloned());
        self.contention.sort(&mut tables);
        let first_requested = Instant::now();
        for name in tables {
            self.enter(&name);
            self.connection.execute(&locks::lock_table(&name, first_requested)).await?;
        }
        Ok(())
    }

    async fn decide(&mut self, plan: &Plan<'_>, context: &Context<'_>) -> Result<Summary, Failure> {
        let on_conflict = self.request.on_conflict;
        self.enter(&plan.table().name);
        let [brief, usual] = [locks::row_timeout(plan), LOCK_TIMEOUT].map(locks::set_timeout);
        self.connection.execute(&format!("{brief} {}; {usual}", plan.decide(on_conflict))).await?;
        for (sql, refusal) in plan.conversion_checks() {
            if self.connection.has_row(&sql).await? {
                return Err(refusal.into());
            }
        }
        let summary: Summary = self.connection.json(&plan.summarize()).await?;
        if summary.fatal_count > 0 || summary.conflict_count > 0 && on_conflict == OnConflict::Stop {
            self.report.outcome = ApplyOutcome::Conflicts;
        }
        self.report.conflict_count += summary.conflict_count;
        self.report.conflicts.extend(plan.conflicts(&summary, context));
        for conflict in plan.unknown_value(&summary).into_iter().chain(plan.recreation(context)) {
            let is_resolved = conflict.can_override && on_conflict == OnConflict::Overwrite;
            self.add_conflict(conflict, is_resolved);
        }
        for (sql, conflict) in plan.possible_conversion_checks() {
            if self.connection.has_row(&sql).await? {
                self.add_conflict(conflict, on_conflict == OnConflict::Overwrite);
            }
        }
        self.report.already_equal_count += summary.equal_count;
        self.report.already_equal.extend(plan.equal_rows(&summary));
        self.report.warnings.extend(plan.migration_warnings(&summary));
        let written = &summary.written;
        if written.inserted + written.updated + written.deleted > 0 {
            self.report.tables.push(written.clone());
            if plan.has_always_trigger() {
                self.report.warnings.push(format!(
                    "the ENABLE ALWAYS triggers of {} fire for these rows, so their effects may occur twice",
                    short_name(&written.table)
                ));
            }
        }
        if on_conflict != OnConflict::Stop && summary.conflict_count > 0 && plan.may_move_rows() {
            self.report.warnings.push(format!(
                "a conflicting row of {} whose key or partition was changed may now exist twice",
                short_name(&written.table)
            ));
        }
        Ok(summary)
    }

    /// `keep` and `overwrite` must not resolve a conflict that arose after the user reviewed the preview.
    fn check_previewed_conflicts(&self) -> Result<(), Problem> {
        let found = self.report.conflict_count;
        let Some(previewed) = self.request.conflict_count.filter(|previewed| *previewed != found) else {
            return Ok(());
        };
        let message = format!(
            "the number of conflicts has changed from {previewed} to {found} since the preview, so nothing was \
             changed; hint: review them again"
        );
        Err(Problem { code: "CONFLICTS_CHANGED", ..Problem::rule(message) })
    }

    /// Precedes the rows, so that no session draws one of their keys in the meantime.
    async fn advance_sequences(&mut self) -> Result<(), Failure> {
        let is_undo = matches!(self.change.operation, Operation::Undo { .. });
        for sequence in &self.change.sequences {
            self.enter(&sequence.name);
            if !sequence.is_readable {
                let name = short_name(&sequence.name);
                self.report.warnings.push(format!("the role cannot read the sequence {name}, so it is not advanced"));
            } else if let Some(name) = self.connection.value(&sequence.find(is_undo)).await? {
                let sequence = sequence.named(name);
                if let Some(lag) = self.connection.json::<Option<Lag>>(&sequence.lag()).await? {
                    self.connection.execute(&sequence.advance(lag)).await?;
                    self.report.locked.extend(lag.needs_lock().then_some(sequence.name));
                }
            } else if !is_undo {
                let (target, name) = (self.change.target_name, short_name(&sequence.name));
                self.report.warnings.push(format!("{target} has no sequence {name}, so it is not advanced"));
            }
        }
        Ok(())
    }

    async fn check_foreign_keys(&mut self, plans: &[(Plan<'_>, Summary)]) -> Result<(), Failure> {
        let all: Vec<&Plan<'_>> = plans.iter().map(|(plan, _)| plan).collect();
        for (plan, summary) in plans {
            let table = &plan.table().name;
            self.enter(table);
            for check in plan.foreign_key_checks() {
                if let Some(key) = self.connection.value(&check.sql).await? {
                    self.add_fatal(format!("{} ({key})", check.message));
                }
            }
            for check in plan.shared_parent_checks(&all).into_iter().filter(|_| summary.equal_count > 0) {
                if let Some(key) = self.connection.value(&check.sql).await? {
                    let message =
                        format!("{} ({key}); change one of the keys, unless both mean the same row", check.message);
                    let conflict =
                        RowConflict { table: table.clone(), key: String::new(), message, can_override: true };
                    self.add_conflict(conflict, self.request.on_conflict != OnConflict::Stop);
                }
            }
        }
        Ok(())
    }

    /// `DROP TABLE` is not replicated, but the restored rows are.
    async fn check_publications(&mut self) -> Result<(), Failure> {
        for (comparison, _) in self.change.differences.tables.iter().filter(|(one, _)| one.names[OLD].is_none()) {
            if let Some(publication) = self.connection.value(&schema::publication_of(&comparison.table.path)).await? {
                self.report.warnings.push(format!(
                    "the publication {publication} sends the restored rows of {}, so its subscribers need that table, \
                     without its old rows",
                    short_name(&comparison.table.name)
                ));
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

    async fn check_objects(&mut self) -> Result<(), Failure> {
        for object in &self.change.schema.dropped {
            if !self.connection.has_row(&object.exists()).await? {
                self.add_fatal(format!("the undo drops {}, which has since been dropped or replaced", object.title()));
            }
        }
        if let Some(sql) = definitions::renamed_reference(&self.change.schema.originals)
            && let Some(message) = self.connection.value(&sql).await?
        {
            self.add_fatal(message);
        }
        Ok(())
    }

    /// A table that the undone transaction created is dropped only if no later rows remain in it.
    async fn check_dropped_tables(&mut self) -> Result<(), Failure> {
        let created = self.change.differences.considered.iter().filter_map(|pair| match pair {
            [Some(table), None] if "rp".contains(table.kind) => Some(table.name.clone()),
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
        let Change { operation, differences, schema, later_values, source_name, target_name, .. } = self.change;
        let context = Context {
            source: source_name,
            target: target_name,
            is_undo: matches!(operation, Operation::Undo { .. }),
            keep_columns: &self.request.keep_columns,
            later_values,
            conversions: &self.change.conversions,
            tables: &differences.tables,
        };
        self.enter("");
        self.connection.execute(&format!("{BEGIN} {}", locks::set_timeout(LOCK_TIMEOUT))).await?;
        let Change { entries, reversal, merged_undos, ancestors, .. } = self.change;
        let (counterparts, relations) = (self.change.counterparts.as_ref(), self.relations.as_deref());
        let update = ledger::Update {
            operation: *operation,
            entries,
            reversal,
            merged_undos,
            ancestors,
            counterparts,
            relations,
        };
        ledger::record(self.connection, update).await?;
        self.check_objects().await?;
        if self.report.outcome == ApplyOutcome::Conflicts {
            return Ok(());
        }
        self.connection.execute(&schema.before_rows).await?;
        let (undecided, mut plans) = (self.plans(&context).await?, Vec::new());
        self.lock_tables(&undecided).await?;
        for plan in undecided {
            let summary = self.decide(&plan, &context).await?;
            plans.push((plan, summary));
        }
        if self.report.outcome == ApplyOutcome::Conflicts {
            return Ok(());
        }
        self.check_previewed_conflicts()?;
        self.advance_sequences().await?;
        for (plan, summary) in &plans {
            self.write(plan, summary).await?;
        }
        self.check_foreign_keys(&plans).await?;
        self.check_dropped_tables().await?;
        self.enter("");
        if self.report.outcome != ApplyOutcome::Conflicts {
            self.check_publications().await?;
            self.connection.execute(&schema.after_rows).await?;
            self.report.warnings.extend(restored::complete(self.connection, &schema.originals).await?);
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
        let initial = self.report.clone();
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
            if !reinserts {
                let Some(pause) = self.contention.add_failure(&self.current.0) else {
                    return Err(self.locked().await?.into());
                };
                sleep(pause).await;
            }
        }
    }

    async fn finish(self, is_preview: bool) -> Result<ApplyReport, Problem> {
        if is_preview || self.report.outcome == ApplyOutcome::Conflicts {
            self.connection.execute("ROLLBACK").await?;
            return Ok(self.report);
        }
        if self.connection.json(HAS_CHANGED_CRON_JOBS).await? {
            self.connection.execute(RELOAD_CRON_JOBS).await?;
        }
        let xid = self.connection.json("SELECT pg_current_xact_id()").await?;
        let applied_at = Some(Timestamp::now());
        if let Err(failure) = self.connection.execute("COMMIT").await {
            let cause = Problem::from(failure).message;
            return Err(Problem::not_now(format!(
                "could not confirm the commit of transaction {xid}: {cause}; hint: repeating the request is safe, because \
                 the changes are never applied twice"
            )));
        }
        Ok(ApplyReport { outcome: ApplyOutcome::Applied, xid: Some(xid), applied_at, ..self.report })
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
            applied_at: None,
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
        let columns = self.differences.tables.iter().flat_map(|(table, _)| &table.columns);
        let types: BTreeSet<u32> = columns.flat_map(|column| column.user_types.iter().copied()).collect();
        if types.is_empty() {
            return Ok(());
        }
        let present: Vec<EnumLabel> = target.json(ENUM_LABELS).await?;
        let later = renamed_labels(source, &present, matches!(self.operation, Operation::Undo { .. }));
        let mut renamed = self.differences.renamed_labels.iter().chain(&later);
        match renamed.find(|label| types.contains(&label.type_oid)).map(|label| &label.type_name) {
            None => Ok(()),
            Some(name) => Err(Problem::rule(format!(
                "cannot apply the changes, because a label of the enum type {name} was renamed; hint: {PRINT_CHANGES}"
            ))),
        }
    }

    /// `source` has the pairs of the differences, and `catalog` describes its state.
    pub(super) async fn write(
        &self,
        catalog: &Catalog,
        [source, target]: [&mut Connection; 2],
        request: &ApplyRequest,
        is_whole: bool,
    ) -> Result<ApplyReport, Problem> {
        self.check_enums(&catalog.enum_labels, target).await?;
        check_kept_columns(&request.keep_columns, target).await?;
        let tables = &self.differences.tables;
        for (comparison, _) in tables {
            let pairs = comparison.pairs();
            // Replica mode skips the event triggers that the session could not turn off.
            let create = plan::create_tables(comparison);
            target.execute(&format!("BEGIN; SET LOCAL session_replication_role = replica; {create}; COMMIT")).await?;
            source.copy_to(&format!("TABLE {pairs}"), target, &pairs).await?;
        }
        let named = tables.iter().map(|(comparison, _)| comparison.table.name.clone());
        let mut writer = Writer {
            change: self,
            connection: target,
            request,
            contention: Contention::default(),
            relations: (!is_whole).then(|| named.collect()),
            reinserted: BTreeSet::new(),
            current: (String::new(), false),
            report: self.report(),
        };
        writer.run().await?;
        writer.finish(request.dry_run).await
    }
}

async fn check_kept_columns(names: &[String], target: &mut Connection) -> Result<(), Problem> {
    if names.is_empty() {
        return Ok(());
    }
    let catalog: Catalog = target.json(&Catalog::query()).await?;
    match names.iter().find(|name| !catalog.has_column_named(name)) {
        Some(name) => Err(Problem::rule(format!("column {name:?} does not exist; hint: write COLUMN or TABLE.COLUMN"))),
        None => Ok(()),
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
        if change.differences.tables.is_empty() && change.schema.is_empty() && change.reversal.is_empty() {
            return Ok(ApplyReport { outcome: ApplyOutcome::NoChanges, ..change.report() });
        }
        let step = if request.dry_run { "testing the changes on a copy of" } else { "applying the changes to" };
        output.progress(format!("{step} {}", change.target_name)).await;
        let connection = self.connect(target).await?;
        let connections = [&mut source.session.connection, connection];
        change.write(&source.catalog, connections, request, self.is_whole()).await
    }
}
