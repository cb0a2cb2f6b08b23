//! What the catalogs say about a table of a plan. A partition is represented by its partitioned table.

use compute_http::sql::literal;
use compute_migrate::upgrade::care::tokens::{self, Token};
use serde::Deserialize;

/// A scan of a smaller table is about as cheap as an index lookup.
const MIN_PAGES: f64 = 16.0;

#[derive(Debug, Clone, Default, Deserialize)]
pub struct Table {
    /// Qualified and quoted.
    pub name: String,
    /// Quoted.
    pub schema: String,
    pub owner: String,
    pub pages: f64,
    pub rows: f64,
    /// Empty unless it is partitioned.
    pub partitions: Vec<String>,
    pub columns: Vec<Column>,
    /// Its B-tree indexes without a predicate.
    pub indexes: Vec<ExistingIndex>,
    /// The foreign keys that reference it.
    pub references: Vec<Reference>,
    /// A table of another schema that has the same name, and all of its columns.
    pub namesake: Option<String>,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct Column {
    pub name: String,
    /// Quoted.
    pub sql: String,
    /// Plans show a cast for such a column, but a plain index serves it.
    pub is_varchar_or_domain: bool,
    /// Whether it is safe to include in an index, whose rows have a size limit.
    pub is_short: bool,
    pub distinct_values: f64,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct ExistingIndex {
    pub keys: Vec<String>,
    pub is_unique: bool,
}

#[derive(Debug, Clone, Default, Deserialize)]
pub struct Reference {
    pub schema: String,
    pub table: String,
    /// Quoted.
    pub columns: Vec<String>,
    pub cascades: bool,
}

impl Table {
    pub fn is_large(&self) -> bool {
        self.pages >= MIN_PAGES
    }

    pub fn column(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// Why the statement may have used another table. `pg_stat_statements` does not record a session's `search_path`.
    pub fn ambiguity(&self, statement: &[Token]) -> Option<String> {
        let namesake = self.namesake.as_ref()?;
        let names = |words: &[Token]| words.iter().map(Token::name).collect::<Vec<_>>();
        let (own, all) = (names(&tokens::scan(&self.name)), names(statement));
        let is_unqualified = all.contains(own.last()?) && !all.windows(own.len()).any(|part| part == own.as_slice());
        is_unqualified.then(|| {
            format!("it was measured on {}, but with another search_path it uses {namesake} instead", self.name)
        })
    }
}

/// Returns no row for a system catalog. Like the queries of the rules, it runs no code of a tenant.
pub fn query(schema: &str, table: &str) -> String {
    format!(
        "SELECT root.oid::regclass::text AS name, relnamespace::regnamespace::text AS schema,
            pg_get_userbyid(relowner) AS owner, pages, rows, partitions,
            ARRAY(SELECT json_build_object('name', attname, 'sql', quote_ident(attname),
                    'is_varchar_or_domain', atttypid = 'varchar'::regtype OR typtype = 'd',
                    'is_short', attlen > 0 OR coalesce(stawidth <= 24, false),
                    'distinct_values', coalesce(greatest(stadistinct, -stadistinct * rows), 200))
                FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
                LEFT JOIN pg_statistic ON starelid = class.oid AND NOT stainherit AND staattnum = attnum
                WHERE attrelid = class.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum) AS columns,
            ARRAY(SELECT json_build_object('is_unique', indisunique, 'keys', ARRAY(
                    SELECT coalesce(quote_ident(attname), '') FROM generate_series(0, indnkeyatts - 1) AS key
                    LEFT JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[key] ORDER BY key))
                FROM pg_index JOIN pg_class AS index ON index.oid = indexrelid JOIN pg_am ON pg_am.oid = index.relam
                WHERE indrelid = root.oid AND indisvalid AND indpred IS NULL AND amname = 'btree') AS indexes,
            ARRAY(SELECT json_build_object('schema', nspname, 'table', child.relname, 'cascades', confdeltype = 'c',
                    'columns', ARRAY(SELECT quote_ident(attname) FROM pg_attribute
                        WHERE attrelid = conrelid AND attnum = ANY (conkey) ORDER BY array_position(conkey, attnum)))
                FROM pg_constraint JOIN pg_class AS child ON child.oid = conrelid
                JOIN pg_namespace ON pg_namespace.oid = child.relnamespace
                WHERE contype = 'f' AND confrelid = root.oid AND conparentid = 0) AS references,
            (SELECT min(other.oid::regclass::text) FROM pg_class AS other
                WHERE other.relname = root.relname AND other.oid <> root.oid AND other.relkind IN ('r', 'p', 'm')
                    AND other.relpersistence <> 't' AND NOT EXISTS (
                        SELECT attname FROM pg_attribute WHERE attrelid = root.oid AND attnum > 0 AND NOT attisdropped
                        EXCEPT SELECT attname FROM pg_attribute WHERE attrelid = other.oid)) AS namesake
        FROM (SELECT pg_class.oid FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
              WHERE nspname = {} AND relname = {} AND pg_class.oid >= 16384) AS class
        JOIN pg_class AS root ON root.oid = coalesce(pg_partition_root(class.oid), class.oid),
        LATERAL (
            SELECT sum(size) AS pages, sum(CASE WHEN reltuples > 0 THEN reltuples * size / greatest(relpages, 1)
                    ELSE size * 50 END) AS rows,
                coalesce(array_agg(oid::regclass::text) FILTER (WHERE relispartition AND relkind = 'r'), '{{}}')
                    AS partitions
            FROM pg_class, LATERAL (SELECT pg_relation_size(oid) / 8192.0) AS _ (size)
            WHERE oid = ANY (root.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(root.oid)))) AS storage
        WHERE relkind IN ('r', 'p', 'm')",
        literal(schema),
        literal(table)
    )
}
