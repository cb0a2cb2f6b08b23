//! The tables of the source that contain data.

use super::source::Source;
use crate::wire::{self, Connection};

/// Types whose binary format is the same on all servers. It is cheaper than the text format.
const BINARY_TYPES: &str = "'{bool,bytea,int2,int4,int8,float4,float8,numeric,text,varchar,bpchar,date,time,timestamp,\
    timestamptz,interval,uuid,jsonb}'::regtype[]";

/// `concat` uses the type's output function, which a cast to `text` need not. The text of `bytea` is expensive.
const COLUMN_HASH: &str = r#"CASE atttypid WHEN 'bytea'::regtype THEN 'hash_array_extended(ARRAY[%1$I], 0)'
    ELSE 'hashtextextended(concat(%1$I) COLLATE "C", num_nulls(%1$I))' END"#;
/// `citext`, and the domains, arrays and composite types that contain it.
const CITEXT_TYPES: &str = "WITH RECURSIVE loose AS (
    SELECT oid FROM pg_type WHERE typname = 'citext' UNION
    SELECT t.oid FROM loose, pg_type t WHERE t.oid >= 16384 AND (loose.oid IN (typbasetype, typelem)
        OR typtype = 'c' AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = typrelid AND atttypid = loose.oid)))
    SELECT oid FROM loose";

#[derive(Debug, Clone)]
pub struct Table {
    /// Qualified and quoted.
    pub name: String,
    /// Quoted and separated by commas, without generated columns.
    pub columns: String,
    /// An expression for a 64-bit hash of the text of these columns.
    pub row_hash: String,
    pub size_bytes: u64,
    pub pages: u64,
    pub is_binary: bool,
    pub is_logged: bool,
    /// Whether it has a replica identity.
    pub has_identity: bool,
    /// The value of `relreplident`.
    pub identity: String,
    /// Replication cannot identify rows by a generated column, and version 18 refuses such updates on the source.
    pub has_generated_identity: bool,
    /// Whether a column treats different strings as equal, as `citext` does.
    pub has_loose_equality: bool,
    pub is_owned: bool,
    pub is_readable: bool,
    /// For an extension's configuration table, the `WHERE` clause that selects the user's rows.
    pub extension_filter: Option<String>,
}

/// The largest table is first.
pub fn list(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<Vec<Table>> {
    let rows = control.query(&format!(
        "SELECT format('%I.%I', nspname, relname), columns, pg_table_size(c.oid),
             pg_relation_size(c.oid) / current_setting('block_size')::int, is_binary, relpersistence = 'p',
             relreplident = 'f' OR EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisvalid AND indimmediate
                 AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident)),
             relreplident, pg_has_role(relowner, 'USAGE'),
             has_table_privilege(c.oid, 'SELECT') AND has_schema_privilege(n.oid, 'USAGE'),
             config.oid IS NOT NULL, config.filter,
             EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '' AND NOT EXISTS (
                 SELECT FROM pg_index WHERE indrelid = c.oid AND indimmediate AND attnum <> ALL (indkey)
                 AND (relreplident = 'd' AND indisprimary OR relreplident = 'i' AND indisreplident))),
             format('hashtextextended(ARRAY[%s]::int8[]::text COLLATE \"C\", 0)', hashes), has_loose_equality
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
         LEFT JOIN (SELECT unnest(extconfig) AS oid, unnest(extcondition) AS filter FROM pg_extension) config ON config.oid = c.oid,
         LATERAL (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) AS columns,
                      bool_and(atttypid = ANY ({BINARY_TYPES})) AS is_binary,
                      string_agg(format({COLUMN_HASH}, attname), ', ' ORDER BY attnum) AS hashes,
                      bool_or(atttypid = ANY (ARRAY({CITEXT_TYPES})) OR attcollation = ANY (ARRAY(
                          SELECT oid FROM pg_collation WHERE NOT collisdeterministic))) AS has_loose_equality
                  FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = '') a
         WHERE relkind = 'r' AND {} AND (config.oid IS NOT NULL OR NOT EXISTS (
             SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'))
         ORDER BY 3 DESC, 1",
        source.is_imported("nspname")
    ))?;
    let table = |[
        name,
        columns,
        size,
        pages,
        binary,
        logged,
        keyed,
        identity,
        owned,
        readable,
        config,
        filter,
        generated,
        row_hash,
        loose,
    ]: [String; 15]| Table {
        name,
        columns,
        row_hash,
        has_loose_equality: loose == "t",
        size_bytes: size.parse().unwrap_or(0),
        pages: pages.parse().unwrap_or(0),
        is_binary: binary == "t",
        is_logged: logged == "t",
        has_identity: keyed == "t",
        identity,
        has_generated_identity: generated == "t",
        is_owned: owned == "t",
        is_readable: readable == "t",
        extension_filter: (config == "t").then_some(filter),
    };
    Ok(rows.into_iter().map(table).collect())
}

impl Table {
    /// Why the table must be copied during the cutover; none if it can be replicated.
    pub fn obstacle(&self, control: &mut Connection) -> anyhow::Result<Option<&'static str>> {
        Ok(match self {
            Self { is_logged: false, .. } => Some("is unlogged"),
            Self { extension_filter: Some(_), .. } => Some("belongs to an extension"),
            _ if self.columns.is_empty() => Some("has no columns"),
            Self { is_owned: false, .. } => Some("belongs to another role"),
            Self { has_generated_identity: true, .. } => Some("has no key without generated columns"),
            _ if self.has_identity && self.identity != "f" => None,
            // The apply worker finds a row without a key by comparing all columns.
            Self { has_loose_equality: true, .. } => Some("has no key, and a column that equates different strings"),
            _ => match control.execute(format!("SELECT DISTINCT * FROM ONLY {} LIMIT 0", self.name)) {
                Err(error) if wire::refusal(&error).is_some() => Some("has no key, and a column without equality"),
                compared => compared.map(|_| None)?,
            },
        })
    }

    /// The `FROM` clause for the rows that are imported.
    pub fn rows(&self) -> String {
        format!("ONLY {} {}", self.name, self.extension_filter.as_deref().unwrap_or_default())
    }
}
