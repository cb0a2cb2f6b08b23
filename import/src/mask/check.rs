//! Tries the rules on the source's temporary compute, before any data moves (M3).

use std::collections::{BTreeMap, BTreeSet};

use masking::{
    conditions::is_true,
    plan::{DatabasePlan, Findings, Plan, Ruled, TablePlan},
    record::{Record, fingerprint},
    rules::Rule,
    schema::{ForeignKey, Index, UniqueKey},
    select::{name_list, select_list},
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
const NO_PRIVILEGE: &str = "42501";
const NO_MATCH: &str = "this part of a rule matches no value of the sampled rows";
const NO_PARENT: &str = "masked values of this foreign key are missing from the referenced table";
const CALLS_SUPERUSER: &str = "
    SELECT FROM pg_depend JOIN pg_proc p ON (p.tableoid, p.oid) = (refclassid, refobjid) JOIN pg_roles r ON r.oid = proowner
    WHERE classid = 'pg_class'::regclass AND objid = 'pg_temp.ogel_expression'::regclass AND prosecdef AND rolsuper";

#[derive(Default)]
struct Outcome {
    is_update: bool,
    problems: Findings,
    warnings: Findings,
    /// Whether each part of a rule has matched, in a table or in any of its partitions.
    matches: BTreeMap<String, bool>,
    /// The tables with an expression that must not run.
    refused: BTreeSet<String>,
    /// Such an expression is a condition, which is part of the queries for other tables too.
    has_bad_condition: bool,
}

type Trial = fn(&mut Pipe, &DatabasePlan<'_>, &TablePlan<'_>, &mut Outcome) -> anyhow::Result<()>;

/// Adds the problems and warnings to the plan.
pub fn try_rules(sessions: &Sessions<'_>, plan: &mut Plan<'_>, record: &Record) -> anyhow::Result<()> {
    sessions.report.step("checking the rules", 0);
    // The target's constraints check the rows of an update, which must not read entire tables.
    let is_update = matches!(sessions.order.goal, MaskingGoal::Update { .. });
    let is_due = |table: &&TablePlan<'_>| {
        let is_known = record.tables.get(&table.label).is_some_and(|known| known.fingerprint == fingerprint(table));
        let is_changed = table.rules.values().any(|rule| **rule != Rule::Keep)
            || !(table.treatments.is_empty() && table.doubtful_keys.is_empty() && table.keep_where.is_empty())
            || table.omitted_when.is_some();
        let is_read = table.is_copied() || table.has_rows && table.table.kind == 'p';
        is_read && is_changed && !(is_update && is_known)
    };
    let mut outcome = Outcome { is_update, ..Outcome::default() };
    for database in &plan.databases {
        let (name, mut idle) = (&database.database.name, None);
        for trial in [try_expressions as Trial, try_rows] {
            for table in database.tables.iter().filter(is_due) {
                let mut pipe = idle.take().map_or_else(|| sessions.sample_pipe(name), Ok)?;
                match trial(&mut pipe, database, table, &mut outcome) {
                    Ok(()) => idle = Some(pipe),
                    Err(error) if wire::refusal(&error).is_some() => {
                        outcome.problems.add(error_text(&error), &table.label)
                    }
                    Err(error) => return Err(error),
                }
            }
            if outcome.has_bad_condition {
                break;
            }
        }
    }
    plan.problems = outcome.problems;
    plan.warnings.0.extend(outcome.warnings.0);
    outcome
        .matches
        .iter()
        .filter(|(_, has_matched)| !**has_matched)
        .for_each(|(name, _)| plan.warnings.add(NO_MATCH, name));
    Ok(())
}

fn try_expressions(
    pipe: &mut Pipe,
    _: &DatabasePlan<'_>,
    plan: &TablePlan<'_>,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    let rules = plan.columns().into_iter().filter_map(|(column, rule)| match rule {
        Rule::Sql(sql) => Some((plan.describe(column), sql.as_str(), false)),
        _ => None,
    });
    let conditions = [("omit_where", &plan.omit_where), ("keep_where", &plan.keep_where)].into_iter();
    let conditions =
        conditions.flat_map(|(name, all)| all.iter().map(move |sql| (format!("{} ({name})", plan.label), *sql, true)));
    for (at, (object, sql, is_condition)) in rules.chain(conditions).enumerate() {
        if at == 0 {
            create_sample(&mut pipe.to, plan)?;
        }
        if let Some(reason) = refuse_expression(&mut pipe.to, sql, is_condition)? {
            outcome.problems.add(reason, object);
            outcome.refused.insert(plan.label.clone());
            outcome.has_bad_condition |= is_condition;
        } else if is_condition
            && !outcome.is_update
            && plan.table.parents.is_empty()
            && !pipe.from.exists(&format!("SELECT FROM {} t WHERE {}", plan.table.sql_name, is_true(sql)))?
        {
            outcome.warnings.add("this condition matches no row", object);
        }
    }
    Ok(())
}

fn try_rows(
    pipe: &mut Pipe,
    database: &DatabasePlan<'_>,
    plan: &TablePlan<'_>,
    outcome: &mut Outcome,
) -> anyhow::Result<()> {
    if !plan.is_copied() || outcome.refused.contains(&plan.label) {
        return Ok(());
    }
    for probe in &plan.probes {
        if pipe.from.exists(&probe.query)? {
            outcome.problems.add(probe.reason, &probe.object);
            return Ok(());
        }
    }
    create_sample(&mut pipe.to, plan)?;
    pipe.masker.watch_matches();
    if load_sample(pipe, plan)? > 0 {
        let top = &database.database.lineage(plan.table)[0].name;
        let label = format!("{}{top}", plan.label.strip_suffix(&plan.table.name).unwrap_or_default());
        for (column, rule) in plan.columns() {
            for (part, has_matched) in pipe.masker.matches(rule) {
                *outcome.matches.entry(format!("{label}.{} ({part})", column.name)).or_default() |= has_matched;
            }
        }
    }
    for (key, parent) in &plan.doubtful_keys {
        let parent = &database.tables[*parent];
        if !outcome.refused.contains(&parent.label) && lacks_parent(pipe, (plan, key), database, parent)? {
            outcome.problems.add(NO_PARENT, format!("{} on {}", key.name, plan.label));
        }
    }
    Ok(())
}

/// Creates an empty table with the constraints and indexes that the target will check.
pub fn create_sample(session: &mut Connection, plan: &TablePlan<'_>) -> anyhow::Result<()> {
    let name = &plan.table.sql_name;
    let mut create = format!(
        "{USER_PATH}; DISCARD TEMP; CREATE TABLE {SAMPLE} (LIKE {name} INCLUDING CONSTRAINTS INCLUDING GENERATED)"
    );
    for constraint in &plan.table.unvalidated {
        create += &format!("; ALTER TABLE {SAMPLE} DROP CONSTRAINT IF EXISTS {}", identifier(constraint));
    }
    session.execute(create)?;
    for Index { name, is_unique, is_exclusion, definition } in &plan.table.indexes {
        let (name, unique) = (identifier(name), if *is_unique { "UNIQUE" } else { "" });
        let create = match is_exclusion {
            true => format!("ALTER TABLE {SAMPLE} ADD CONSTRAINT {name} {definition}"),
            false => format!("CREATE {unique} INDEX {name} ON {SAMPLE} {definition}"),
        };
        match session.execute(create) {
            Err(error) if wire::has_code(&error, &[NO_PRIVILEGE]) => {}
            created => drop(created?),
        }
    }
    Ok(())
}

/// The rows that only the condition of a partial unique index keeps apart, if a rule can change its result.
fn duplicates(plan: &TablePlan<'_>, key: &UniqueKey) -> Option<String> {
    let mut condition = plan.table.base_columns(&key.condition_columns).into_iter();
    let is_masked = condition.any(|column| plan.ruled(column).is_some_and(|(_, rule)| *rule != Rule::Keep));
    let texts =
        plan.table.base_columns(&key.columns).into_iter().map(|one| format!("t.{}::text", identifier(&one.name)));
    let (key, rows) = (format!("ROW({})::text", Vec::from_iter(texts).join(", ")), plan.rows());
    let repeated = format!("SELECT {key} FROM {rows} GROUP BY 1 HAVING count(*) > 1 LIMIT {SAMPLE_ROWS}");
    is_masked.then(|| format!("(SELECT t.* FROM {rows}) t WHERE {key} IN ({repeated}) ORDER BY {key}"))
}

/// Masks some rows into the table of [`create_sample`], and returns their number.
pub fn load_sample(pipe: &mut Pipe, plan: &TablePlan<'_>) -> anyhow::Result<u64> {
    let (fields, mut count) = (&plan.fields(&plan.columns()), 0);
    let has_expression = fields.iter().any(|field| matches!(field.rule, Rule::Sql(_)))
        || !(plan.omitted_when.is_none() && plan.keep_where.is_empty());
    for rows in [plan.rows()].into_iter().chain(plan.table.unique_keys.iter().filter_map(|key| duplicates(plan, key))) {
        if count > 0 {
            pipe.to.execute(format!("TRUNCATE {SAMPLE}"))?;
        }
        let query = &format!("SELECT {} FROM {rows} LIMIT {SAMPLE_ROWS}", select_list(fields));
        count += match pipe.relay(&Rows { fields, query, into: SAMPLE, freezes: false, progress: None }) {
            // The reader may lack EXECUTE for a constraint's function, unlike the role that loads the target.
            Err(error) if wire::has_code(&error, &[NO_PRIVILEGE]) && !has_expression => 0,
            Err(error) if plan.table.has_unvalidated_domain && wire::has_code(&error, &["23514"]) => 0,
            relayed => relayed?,
        };
    }
    Ok(count)
}

fn key_columns<'a>(plan: &TablePlan<'a>, names: &[&String]) -> Option<Vec<Ruled<'a>>> {
    names.iter().map(|name| plan.ruled(plan.table.column_named(name)?)).collect()
}

/// Compares a sample of the masked references with all masked keys of the parent.
fn lacks_parent(
    pipe: &mut Pipe,
    (child, key): (&TablePlan<'_>, &ForeignKey),
    database: &DatabasePlan<'_>,
    parent: &TablePlan<'_>,
) -> anyhow::Result<bool> {
    let [own, other] = [(child, &key.columns), (parent, &key.referenced)].map(|(plan, numbers)| {
        Vec::from_iter(numbers.iter().filter_map(|number| Some(&plan.table.column(*number)?.name)))
    });
    let Some(references) = key_columns(child, &own).filter(|_| parent.has_rows) else { return Ok(false) };
    let Some(keys) = key_columns(parent, &other) else { return Ok(false) };
    let sides = [("ogel_references", child, references), ("ogel_keys", parent, keys)];
    for (into, plan, columns) in &sides {
        let names = name_list(&plan.fields(columns));
        let create = format!("CREATE TEMP TABLE {into} AS SELECT {names} FROM {} LIMIT 0", plan.table.sql_name);
        pipe.to.execute(format!("DROP TABLE IF EXISTS pg_temp.{into}; {create}"))?;
    }
    let at = database.tables.iter().position(|one| one.table.oid == parent.table.oid).unwrap_or_default();
    let leaves =
        database.leaves(at).into_iter().map(|at| (&database.tables[at], &other, "pg_temp.ogel_keys", "ALL".into()));
    for (plan, names, into, limit) in leaves.chain([(child, &own, "pg_temp.ogel_references", SAMPLE_ROWS.to_string())])
    {
        let Some(fields) = key_columns(plan, names).map(|columns| plan.fields(&columns)) else { return Ok(false) };
        let query = &format!("SELECT {} FROM {} LIMIT {limit}", select_list(&fields), plan.rows());
        pipe.relay(&Rows { fields: &fields, query, into, freezes: false, progress: None })?;
    }
    let pairs = other.iter().zip(&key.operators).zip(&own);
    let same = pairs.map(|((key, operator), own)| format!("k.{} {operator} r.{}", identifier(key), identifier(own)));
    pipe.to.exists(&format!(
        "SELECT FROM pg_temp.ogel_references r WHERE r.* IS NOT NULL
         AND NOT EXISTS (SELECT FROM pg_temp.ogel_keys k WHERE {})",
        Vec::from_iter(same).join(" AND ")
    ))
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
fn refuse_expression(session: &mut Connection, sql: &str, is_condition: bool) -> anyhow::Result<Option<String>> {
    if !is_enclosed(sql) {
        return Ok(Some("the rule is not a single SQL expression".into()));
    }
    let sql = if is_condition { &is_true(sql) } else { sql };
    match session.execute(format!("CREATE INDEX ogel_expression ON {SAMPLE} (num_nulls(({sql}\n)))")) {
        Err(error) if wire::has_code(&error, &["42P17"]) => return Ok(Some("the expression is not immutable".into())),
        Err(error) if wire::refusal(&error).is_some() => return Ok(Some(format!("invalid expression: {error}"))),
        created => created?,
    };
    let is_privileged = session.exists(CALLS_SUPERUSER)?;
    session.execute("DROP INDEX pg_temp.ogel_expression")?;
    Ok(is_privileged.then(|| "the expression calls a function that runs as a superuser".into()))
}
