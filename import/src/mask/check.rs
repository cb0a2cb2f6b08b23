//! Tries the rules on the source's temporary compute, before any data moves (M3).

use masking::{
    plan::{Findings, Plan, TablePlan, select_list},
    record::{Record, fingerprint},
    rules::Rule,
};
use ogel_import_api::masking_job::MaskingGoal;

use super::sessions::{Pipe, Rows, Sessions, USER_PATH};
use crate::{
    report::error_text,
    sql::{identifier, statement::Statement},
    wire::{self, Connection},
};

const SAMPLE_ROWS: u32 = 1000;
const SAMPLE: &str = "pg_temp.ogel_sample";
const CALLS_SUPERUSER: &str = "
    SELECT FROM pg_depend JOIN pg_proc p ON (p.tableoid, p.oid) = (refclassid, refobjid) JOIN pg_roles r ON r.oid = proowner
    WHERE classid = 'pg_class'::regclass AND objid = 'pg_temp.ogel_expression'::regclass AND prosecdef AND rolsuper";

pub fn try_rules(sessions: &Sessions<'_>, plan: &Plan<'_>, record: &Record) -> anyhow::Result<Findings> {
    sessions.report.step("checking the rules", 0);
    // The target's constraints check the rows of an update, which must not read entire tables.
    let is_update = matches!(sessions.order.goal, MaskingGoal::Update { .. });
    let is_due = |table: &&TablePlan<'_>| {
        let is_known = record.tables.get(&table.label).is_some_and(|known| known.fingerprint == fingerprint(table));
        table.is_copied() && table.rules.values().any(|rule| **rule != Rule::Keep) && !(is_update && is_known)
    };
    let mut problems = Findings::default();
    for database in &plan.databases {
        let (name, mut idle) = (&database.database.name, None);
        for table in database.tables.iter().filter(is_due) {
            let mut pipe = idle.take().map_or_else(|| sessions.pipe(name, sessions.source(name)?), Ok)?;
            match try_table(&mut pipe, table, &mut problems) {
                Ok(()) => idle = Some(pipe),
                Err(error) if wire::refusal(&error).is_some() => problems.add(error_text(&error), &table.label),
                Err(error) => return Err(error),
            }
        }
    }
    Ok(problems)
}

fn try_table(pipe: &mut Pipe, plan: &TablePlan<'_>, problems: &mut Findings) -> anyhow::Result<()> {
    let (name, columns) = (&plan.table.sql_name, &plan.columns());
    let mut create = format!(
        "{USER_PATH}; DISCARD TEMP; CREATE TABLE {SAMPLE} (LIKE {name} INCLUDING CONSTRAINTS INCLUDING GENERATED)"
    );
    for constraint in &plan.table.unvalidated {
        create += &format!("; ALTER TABLE {SAMPLE} DROP CONSTRAINT IF EXISTS {}", identifier(constraint));
    }
    pipe.to.execute(create)?;
    for (column, rule) in columns {
        if let Rule::Sql(sql) = rule
            && let Some(reason) = refuse_expression(&mut pipe.to, sql)?
        {
            problems.add(reason, plan.describe(column));
            return Ok(());
        }
    }
    for probe in &plan.probes {
        if pipe.from.exists(&probe.query)? {
            problems.add(probe.reason, &probe.object);
            return Ok(());
        }
    }
    let query = &format!("SELECT {} FROM {} LIMIT {SAMPLE_ROWS}", select_list(columns), plan.rows());
    match pipe.relay(&Rows { columns, query, into: SAMPLE, freezes: false, progress: None }) {
        // The reader may lack EXECUTE for a constraint's function, unlike the role that loads the target.
        Err(error)
            if wire::has_code(&error, &["42501"]) && columns.iter().all(|one| !matches!(one.1, Rule::Sql(_))) =>
        {
            Ok(())
        }
        Err(error) if plan.table.has_unvalidated_domain && wire::has_code(&error, &["23514"]) => Ok(()),
        relayed => relayed.map(drop),
    }
}

/// Whether the text cannot end the parentheses around it.
fn is_enclosed(sql: &str) -> bool {
    let text = format!("({sql}\n)");
    let Some(statement) = Statement::parse(&text).filter(|parsed| parsed.text.len() == text.len()) else {
        return false;
    };
    let mut depth = 0;
    (0..statement.tokens.len() - 1).all(|at| {
        depth += i32::from(statement.has_at(at, "(")) - i32::from(statement.has_at(at, ")"));
        depth > 0
    })
}

/// An index accepts exactly the expressions whose result depends only on the row (M9).
fn refuse_expression(session: &mut Connection, sql: &str) -> anyhow::Result<Option<String>> {
    if !is_enclosed(sql) {
        return Ok(Some("the rule is not a single SQL expression".into()));
    }
    match session.execute(format!("CREATE INDEX ogel_expression ON {SAMPLE} (num_nulls(({sql}\n)))")) {
        Err(error) if wire::has_code(&error, &["42P17"]) => return Ok(Some("the expression is not immutable".into())),
        Err(error) if wire::refusal(&error).is_some() => return Ok(Some(format!("invalid expression: {error}"))),
        created => created?,
    };
    let is_privileged = session.exists(CALLS_SUPERUSER)?;
    session.execute("DROP INDEX pg_temp.ogel_expression")?;
    Ok(is_privileged.then(|| "the expression calls a function that runs as a superuser".into()))
}
