//! Fills a hidden timeline of a masked project from temporary computes of its source. Rows are masked here, between the
//! two connections, so no server sees the key and the target sees no original. A failed job is discarded with its
//! timeline, and never resumed.
//!
//! - `sessions`: connections, and the masked relay.
//! - `check`: tries the rules on the source.
//! - `definitions`: roles and schemas.
//! - `full`, `update`: all rows, or the changed ones.
//! - `derived`: sequences and materialized views.

mod check;
mod definitions;
mod derived;
mod full;
mod sessions;
mod update;

use anyhow::Context;
use masking::{
    plan::{DatabasePlan, Findings, Plan, TablePlan},
    propose,
    record::Record,
    rules::Rules,
    schema::{self, Column, Database},
};
use ogel_import_api::{
    ImportFinding, ImportState,
    job::Job,
    masking::{MaskedColumn, MaskedTable},
    masking_job::{MaskingGoal, MaskingOrder, MaskingResult},
};

use crate::{report::Report, target::Target, wire};
use sessions::Sessions;
use update::NeedsFull;

const MAX_OBJECTS: usize = 200;
const REPLACED: &str = "this column, or an input of its rule, was replaced or retyped";
const UNMASKED: &str = "the last refresh masked or omitted this, but it would now be copied";

pub fn run(job: &Job, order: &MaskingOrder, report: &Report) -> anyhow::Result<ImportState> {
    let sessions = Sessions { job, order, report };
    report.step("reading the schema", 0);
    let read = |name: &str| sessions::json::<Database>(&mut sessions.source(name)?, schema::QUERY);
    let databases = order.databases.iter().map(|database| read(&database.name)).collect::<Result<Vec<_>, _>>()?;
    let first = &databases.first().context("the source has no database")?.name;
    let mut result = MaskingResult::default();
    if order.goal == MaskingGoal::Check && order.rules.is_none() {
        result.check.rules = Some(propose::rules_file(&databases));
    }
    let text = order.rules.as_ref().or(result.check.rules.as_ref());
    let rules = text.map(|text| Rules::parse(text, first)).transpose().map_err(anyhow::Error::msg)?;
    let mut plan = Plan::new(&databases, rules.as_ref());
    let mut record: Record = serde_json::from_str(order.record.as_deref().unwrap_or("{}"))?;
    let review = record.review(&plan);
    let replaced = review.replaced.iter().map(|column| (REPLACED, column));
    for (change, column) in replaced.chain(review.unmasked.iter().map(|column| (UNMASKED, column))) {
        match order.is_approved {
            true => plan.notes.add(format!("{change}; the given rules approve that"), column),
            false => plan.problems.add(format!("{change}; review it, and pass the rules again"), column),
        }
    }
    (record.exposures, record.masked, result.stricter) =
        (review.exposures, review.masked, Vec::from_iter(review.stricter));
    if plan.problems.0.is_empty() {
        plan.problems = check::try_rules(&sessions, &plan, &record)?;
    }
    if plan.problems.0.is_empty() && order.goal != MaskingGoal::Check {
        match write(&sessions, &plan, &mut record, !result.stricter.is_empty()) {
            Ok(()) => result.record = Some(serde_json::to_string(&record)?),
            Err(error) => result.needs_full = Some(error.downcast::<NeedsFull>()?.0),
        }
    }
    result.check.tables = plan.databases.iter().flat_map(describe).collect();
    (result.check.problems, result.check.notes) = (listed(plan.problems), listed(plan.notes));
    report.change(|status| status.masking = Some(result));
    Ok(ImportState::Completed)
}

fn write(sessions: &Sessions<'_>, plan: &Plan<'_>, record: &mut Record, is_stricter: bool) -> anyhow::Result<()> {
    let definitions = definitions::digest(sessions, plan)?;
    let target = Target::open(sessions.job, sessions.report)?;
    target.prepare()?;
    target.supervisor().execute(format!("ALTER ROLE {} SET event_triggers = off", target.name))?;
    match &sessions.order.goal {
        MaskingGoal::Update { previous, changes } => {
            // M8: an update would leave the earlier values in dead rows and statistics.
            NeedsFull::when(is_stricter, "a rule became stricter")?;
            NeedsFull::when(definitions != record.definitions, "the schema or the roles changed")?;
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
