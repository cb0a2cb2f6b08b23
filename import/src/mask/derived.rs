//! Sets sequences, and computes materialized views from the masked rows (M4).

use std::collections::BTreeMap;

use anyhow::Context;
use masking::{plan::DatabasePlan, rules::Rule, schema::Kind};

use super::sessions::{Pipe, Sessions};
use crate::{
    sql::{identifier, literal},
    wire::{self, Connection},
};

const NOT_POPULATED: &str = "55000";
/// Each sequence takes a lock until the end of the statement.
const SEQUENCES_PER_STATEMENT: usize = 200;
const SEQUENCES: &str = "
    SELECT format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'S' AND relpersistence = 'p'";

pub fn compute(sessions: &Sessions<'_>, pipe: &mut Pipe, plan: &DatabasePlan<'_>) -> anyhow::Result<()> {
    if sessions.order.rules.is_some() {
        sessions.report.step("setting sequences and refreshing materialized views", 0);
        set_sequences(pipe, plan).context("could not set the sequences")?;
        refresh_views(&mut pipe.to, plan)?;
    }
    Ok(())
}

fn set_sequences(Pipe { from, to, .. }: &mut Pipe, plan: &DatabasePlan<'_>) -> anyhow::Result<()> {
    let (masked, mut all) = (continue_masked(to, plan)?, from.column(SEQUENCES)?);
    all.retain(|name| !masked.contains(name));
    for names in all.chunks(SEQUENCES_PER_STATEMENT) {
        let read = |name: &String| format!("SELECT {}, last_value, is_called FROM {name}", literal(name));
        // The sequence of an extension that was left out is missing.
        let set = |[name, value, is_called]: &[String; 3]| {
            format!("SELECT setval(to_regclass({}), {}, {});", literal(name), literal(value), literal(is_called))
        };
        let values = from.query(&names.iter().map(read).collect::<Vec<_>>().join(" UNION ALL "))?;
        to.execute(values.iter().map(set).collect::<String>())?;
    }
    Ok(())
}

/// The sequence of a masked column continues from the masked values, because its own value reveals the last original.
/// Returns the names of these sequences.
fn continue_masked(target: &mut Connection, plan: &DatabasePlan<'_>) -> anyhow::Result<Vec<String>> {
    // By sequence: whether one of its columns is masked, and the queries for their ranges.
    let mut sequences: BTreeMap<&String, (bool, Vec<String>)> = BTreeMap::new();
    for table in &plan.tables {
        for (column, rule) in
            table.columns().into_iter().filter(|(one, _)| matches!(one.kind, Kind::Integer | Kind::Numeric))
        {
            let lineage = plan.database.lineage(table.table);
            let origins = lineage.iter().filter_map(|one| Some((one.oid, one.column_named(&column.name)?)));
            for (oid, name) in origins.flat_map(|(oid, origin)| origin.sequences.iter().map(move |name| (oid, name))) {
                let (is_masked, ranges) = sequences.entry(name).or_default();
                *is_masked |= *rule != Rule::Keep && !column.is_array;
                let range =
                    format!("SELECT min({0}), max({0}) FROM {1}", identifier(&column.name), table.table.sql_name);
                ranges.extend((oid == table.table.oid && !column.is_array).then_some(range));
            }
        }
    }
    sequences.retain(|_, (is_masked, ranges)| *is_masked && !ranges.is_empty());
    for (name, (_, ranges)) in &sequences {
        target.execute(format!(
            "SELECT setval(seqrelid, greatest(seqmin, least(seqmax,
                 coalesce(CASE WHEN seqincrement > 0 THEN high ELSE low END, seqstart)))::int8)
             FROM pg_sequence, (SELECT min(low), max(high) FROM ({}) r (low, high)) m (low, high)
             WHERE seqrelid = to_regclass({})",
            ranges.join(" UNION ALL "),
            literal(name)
        ))?;
    }
    Ok(sequences.into_keys().cloned().collect())
}

/// All views are emptied first, so a view that reads another one, even through a function, fails until that is current.
fn refresh_views(session: &mut Connection, plan: &DatabasePlan<'_>) -> anyhow::Result<()> {
    let mut due = Vec::from_iter(plan.tables.iter().filter(|table| table.table.kind == 'm'));
    session.execute("SET row_security = on; RESET enable_hashagg; RESET TimeZone")?;
    for view in &due {
        session.execute(format!("REFRESH MATERIALIZED VIEW {} WITH NO DATA", view.table.sql_name))?;
    }
    due.retain(|view| view.has_rows);
    due.sort_by_key(|view| view.table.oid);
    while !due.is_empty() {
        let mut later = Vec::new();
        for view in &due {
            match session.execute(format!("REFRESH MATERIALIZED VIEW {0}; ANALYZE {0}", view.table.sql_name)) {
                Err(error) if wire::has_code(&error, &[NOT_POPULATED]) && later.len() + 1 < due.len() => {
                    later.push(*view)
                }
                refreshed => {
                    let failed =
                        || format!("could not refresh {}, which rows = \"none\" would leave empty", view.label);
                    refreshed.with_context(failed)?;
                }
            }
        }
        due = later;
    }
    Ok(())
}
