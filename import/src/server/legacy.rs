//! The schema fingerprint of earlier releases. An import that such a release started is checked against it once, and
//! then continues with the current definitions.

use std::collections::BTreeMap;

use anyhow::Context;

use super::source::Source;
use crate::wire::Connection;

/// Each catalog, with an expression for the definition of an object. Maintenance changes none of these values, and
/// reading them locks no table.
const DEFINITIONS: [(&str, &str); 8] = [
    (
        "pg_class",
        "relkind, relpersistence, relowner, relacl, relrowsecurity, relforcerowsecurity, relpartbound, reloptions,
         ARRAY(SELECT (attname, atttypid, atttypmod, attnotnull, attidentity, attacl, adbin)::text FROM pg_attribute
               LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
               WHERE attrelid = o.oid AND attnum > 0 AND NOT attisdropped AND relkind <> 'i' ORDER BY attnum),
         (SELECT (indkey, indisunique, indexprs, indpred)::text FROM pg_index WHERE indexrelid = o.oid)",
    ),
    ("pg_constraint", "contype, conkey, confrelid, confkey, confupdtype, confdeltype, conbin, convalidated"),
    ("pg_namespace", "nspowner, nspacl"),
    ("pg_policy", "o.*"),
    ("pg_proc", "o.*"),
    ("pg_rewrite", "ev_action, ev_enabled"),
    ("pg_trigger", "tgfoid, tgtype, tgenabled, tgargs, tgqual"),
    ("pg_type", "typowner, ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = o.oid ORDER BY enumsortorder)"),
];

pub fn fingerprint(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<BTreeMap<String, String>> {
    let is_imported = source.is_imported("coalesce(id.schema, CASE id.type WHEN 'schema' THEN id.name ELSE '' END)");
    let queries = DEFINITIONS.map(|(catalog, definition)| {
        format!(
            "SELECT id.type || ' ' || id.identity, left(md5(ROW({definition})::text), 8)
             FROM {catalog} o, pg_identify_object('{catalog}'::regclass, o.oid, 0) id
             WHERE o.oid >= 16384 AND {is_imported} AND id.identity !~ 'pg_temp|RI_ConstraintTrigger|\\[\\]$'"
        )
    });
    let rows = control.query(&queries.join(" UNION ALL ")).context("could not read the source's schema")?;
    Ok(rows.into_iter().map(|[object, hash]| (object, hash)).collect())
}
