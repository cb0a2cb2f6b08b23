//! Fills a hidden timeline of a masked project from temporary computes of its source. Rows are masked here, between the
//! two connections, so no server sees the key and the target sees no original. A failed job is discarded with its
//! timeline, and never resumed.
//!
//! - `sessions`: connections, and the masked relay.
//! - `approval`: compares the plan with the last refresh, and with what the user has approved.
//! - `check`: tries the rules on the source. `sample` answers the questions of a proposal.
//! - `definitions`: roles and schemas.
//! - `full`, `update`: all rows, or the changed ones. `dependents` finds the tables that a condition changes.
//! - `derived`: sequences and materialized views.

mod approval;
mod check;
mod definitions;
mod dependents;
mod derived;
mod full;
mod sample;
mod sessions;
mod update;

use std::collections::BTreeSet;

use anyhow::Context;
use masking::{
    partitions,
    plan::{DatabasePlan, Findings, Plan, TablePlan},
    record::Record,
    review,
    schema::{self, Column, Database},
    transform,
};
use ogel_import_api::{
    ImportFinding, ImportState,
    job::Job,
    masking::{MaskedColumn, MaskedTable},
    masking_job::{MaskingGoal, MaskingOrder, MaskingResult},
};

use crate::{report::Report, sql::literal, target::Target, wire};
use approval::Baseline;
use sessions::Sessions;
use update::NeedsFull;

const MAX_OBJECTS: usize = 200;

pub fn run(job: &Job, order: &MaskingOrder, report: &Report) -> anyhow::Result<ImportState> {
    let sessions = Sessions { job, order, report };
    report.step("reading the schema", 0);
    let mut databases = order.databases.iter().map(|one| read(&sessions, &one.name)).collect::<Result<Vec<_>, _>>()?;
    let first = databases.first().context("the source has no database")?.name.clone();
    let mut result = MaskingResult::default();
    if order.goal == MaskingGoal::Check && order.rules.is_none() {
        result.check.rules = Some(sample::propose(&sessions, &databases)?);
    }
    let text = order.rules.as_ref().or(result.check.rules.as_ref());
    let rules = text.map(|text| approval::parse_rules(order, text, &first)).transpose()?;
    let baselines = Baseline::all(order, &first)?;
    for (rules, baseline) in rules.iter().flat_map(|rules| baselines.iter().map(move |one| (rules, one))) {
        if !baseline.is_checked {
            partitions::reattach(&mut databases, rules, &baseline.record);
        }
    }
    let mut plan = Plan::new(&databases, rules.as_ref());
    let survey = definitions::survey(&sessions, &plan)?;
    let mut review = approval::review(order, &baselines, &survey.credentials, &mut plan);
    if plan.problems.0.is_empty() {
        check::try_rules(&sessions, &mut plan, &review.record)?;
    }
    if plan.problems.0.is_empty() && order.goal != MaskingGoal::Check {
        let earlier = &baselines[0].record;
        if !earlier.is_empty() && earlier.functions < transform::VERSION {
            review.stricter.extend(weakly_masked(&sessions, &plan, earlier)?);
        }
        let record = &mut review.record;
        match write(&sessions, &plan, record, survey.digest, !review.stricter.is_empty()) {
            Ok(()) => result.record = Some(serde_json::to_string(record)?),
            Err(error) => result.needs_full = Some(error.downcast::<NeedsFull>()?.0),
        }
    }
    (result.stricter, result.check.newly_kept) = (Vec::from_iter(review.stricter), Vec::from_iter(review.newly_kept));
    result.check.tables = plan.databases.iter().flat_map(describe).collect();
    (result.check.problems, result.check.warnings) = (listed(plan.problems), listed(plan.warnings));
    result.check.notes = listed(plan.notes);
    report.change(|status| status.masking = Some(result));
    Ok(ImportState::Completed)
}

fn read(sessions: &Sessions<'_>, name: &str) -> anyhow::Result<Database> {
    let mut session = sessions.source(name)?;
    let mut database: Database = sessions::json(&mut session, schema::QUERY)?;
    if session.exists(&format!("SELECT WHERE to_regclass({}) IS NOT NULL", literal(schema::HYPERTABLE_CATALOG)))? {
        database.hypertables = session.column(schema::HYPERTABLES)?;
    }
    Ok(database)
}

/// The columns that an earlier release has masked less strictly (M8).
fn weakly_masked(sessions: &Sessions<'_>, plan: &Plan<'_>, earlier: &Record) -> anyhow::Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for DatabasePlan { database, tables, .. } in &plan.databases {
        let mut session = sessions.source(&database.name)?;
        for table in tables.iter().filter(|table| earlier.tables.contains_key(&table.label)) {
            for (name, query) in review::weakly_masked(database, table) {
                if !names.contains(&name) && session.exists(&query)? {
                    names.insert(name);
                }
            }
        }
    }
    Ok(names)
}

fn write(
    sessions: &Sessions<'_>,
    plan: &Plan<'_>,
    record: &mut Record,
    definitions: String,
    is_stricter: bool,
) -> anyhow::Result<()> {
    let target = Target::open(sessions.job, sessions.report)?;
    target.prepare()?;
    target.supervisor().execute(format!("ALTER ROLE {} SET event_triggers = off", target.name))?;
    match &sessions.order.goal {
        MaskingGoal::Update { previous, changes } => {
            // M8: an update would leave the earlier values in dead rows and statistics.
            NeedsFull::when(is_stricter, "a rule became stricter")?;
            NeedsFull::when(
                definitions != record.definitions,
                "the schema, the roles or the masking functions changed",
            )?;
            record.increments += 1;
            for database in &plan.databases {
                let changes = changes.get(&database.database.name).context("the order lacks a database's changes")?;
                let changes = serde_json::from_value(changes.clone())?;
                let update = update::Update { sessions, target: &target, plan: database, previous, changes };
                update.run(record).map_err(|error| match wire::has_code(&error, &["42501"]) {
                    // A full copy loads the rows before it revokes privileges.
                    true => NeedsFull("a privilege is missing for an update".into()).into(),
                    false => error,
                })?;
            }
        }
        _ => (record.tables, record.increments) = (full::copy(sessions, &target, plan)?, 0),
    }
    record.definitions = definitions;
    target.finish()
}

fn listed(findings: Findings) -> Vec<ImportFinding> {
    let all = findings.0.into_iter().map(|(reason, objects)| ImportFinding {
        reason,
        count: objects.len() as u64,
        objects: objects.iter().take(MAX_OBJECTS).map(|name| name.replace(char::is_control, " ")).collect(),
    });
    all.collect()
}

/// Omits the partitions that are treated like their parent.
fn describe(plan: &DatabasePlan<'_>) -> Vec<MaskedTable> {
    let columns = |table: &TablePlan<'_>| {
        let rule = |column: &Column| match table.rules.get(&column.number) {
            Some(rule) if table.has_rows => rule.label(),
            None if table.has_rows && (column.is_generated || table.table.kind == 'm') => "computed",
            _ => "omitted",
        };
        let columns = table.table.columns.iter();
        Vec::from_iter(columns.map(|column| MaskedColumn { name: column.name.clone(), rule: rule(column).into() }))
    };
    let is_like_parent = |table: &TablePlan<'_>| {
        let is_parent = |other: &&TablePlan<'_>| other.table.kind == 'p' && table.table.parents == [other.table.oid];
        plan.tables.iter().find(is_parent).is_some_and(|parent| columns(parent) == columns(table))
    };
    let tables = plan.tables.iter().filter(|table| table.table.parents.is_empty() || !is_like_parent(table));
    let database = || plan.database.name.clone();
    tables
        .map(|one| MaskedTable { database: database(), name: one.table.name.clone(), columns: columns(one) })
        .collect()
}
