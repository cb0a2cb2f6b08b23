//! What the catalogs say about a table of a plan. A partition is represented by its partitioned table.

use compute_http::sql::literal;
use compute_migrate::upgrade::care::tokens::{self, Token};
use serde::Deserialize;

/// A scan of a smaller table is about as cheap as an index lookup.
const MIN_PAGES: f64 = 16.0;
/// A B-tree or a foreign key already limits its columns to about this size.
const KEY_BYTES: usize = 2600;
/// A `numeric` without a precision would need more than 5,000 digits to exceed an index row.
const NUMERIC_BYTES: usize = 64;
/// The bits of `pg_trigger.tgtype`.
const BEFORE_ROW_UPDATE: u8 = 0b1_0011;

#[derive(Debug, Clone, Default, Deserialize)]
pub struct Table {
    /// Qualified and quoted.
    pub name: String,
    /// Quoted.
    pub schema: String,
    pub oid: u32,
    /// The query omits it, because it must not be converted like the other names.
    #[serde(skip)]
    pub owner: String,
    pub pages: f64,
    pub rows: f64,
    /// Empty unless it is partitioned.
    pub partitions: Vec<String>,
    /// Its own and those of its partitions.
    pub oids: Vec<u32>,
    /// The names through which a statement can use columns that it does not name: those of its views and inheritance
    /// parents, and its own if it has row security.
    pub indirect_names: Vec<String>,
    pub columns: Vec<Column>,
    /// The number of all its indexes.
    pub index_count: f64,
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
    /// Whether its type has a maximum length, and its values are short enough to be included in an index.
    pub is_short: bool,
    /// The size of its longest possible value, if its type or an index limits that.
    pub max_bytes: Option<usize>,
    /// Whether its entries in a GIN index have a maximum length.
    pub has_short_elements: bool,
    /// Whether it is a string whose equality is that of its bytes.
    pub is_text: bool,
    /// Whether an update can change it without naming it, as a generated column or through a trigger.
    pub is_computed: bool,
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

    /// The columns that an expression or a key names.
    pub fn columns_in(&self, sql: &str) -> Vec<&Column> {
        let words = tokens::scan(sql);
        let is = |at: usize, text| words.get(at).is_some_and(|word| word.is(text));
        let names = (0..words.len()).filter(|at| !is(at.wrapping_sub(1), "::") && !is(at + 1, "("));
        names.filter_map(|at| self.column(&words[at].name()?)).collect()
    }

    /// The parts of its own name and of those of its partitions.
    pub fn name_parts(&self) -> Vec<Vec<String>> {
        let parts = |name: &String| tokens::scan(name).iter().filter_map(Token::name).collect();
        [&self.name].into_iter().chain(&self.partitions).map(parts).collect()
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

/// The [`Column`]s of the relation `class`, which has `rows` rows.
fn columns() -> String {
    format!(
        r"SELECT json_build_object('name', attname, 'sql', quote_ident(attname),
            'is_varchar_or_domain', atttypid = 'varchar'::regtype OR typtype = 'd',
            'is_short', attlen > 0 OR coalesce(stawidth <= 24 AND bound IS NOT NULL, false),
            'max_bytes', least(bound, CASE WHEN is_key THEN {KEY_BYTES} END,
                CASE WHEN base = 'numeric'::regtype AND bound IS NULL THEN {NUMERIC_BYTES} END),
            'has_short_elements', base IN ('jsonb'::regtype, 'tsvector'::regtype)
                OR EXISTS (SELECT FROM pg_type AS element WHERE element.typarray = base AND element.typlen > 0),
            'is_text', typcategory = 'S'
                AND attcollation NOT IN (SELECT oid FROM pg_collation WHERE NOT collisdeterministic),
            'is_computed', attgenerated <> '' OR EXISTS (
                SELECT FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
                WHERE tgrelid = attrelid AND tgtype & {BEFORE_ROW_UPDATE} = {BEFORE_ROW_UPDATE} AND strpos(
                    regexp_replace(lower(concat(' ', prosrc, ' ', encode(tgargs, 'escape'), ' ')),
                        '\\000|\W', ' ', 'g'),
                    regexp_replace(lower(concat(' ', attname, ' ')), '\W', ' ', 'g')) > 0),
            'distinct_values', coalesce(greatest(stadistinct, -stadistinct * rows), 200))
        FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid
        LEFT JOIN pg_statistic ON starelid = class.oid AND NOT stainherit AND staattnum = attnum,
        LATERAL (SELECT coalesce(nullif(typbasetype, 0), atttypid), greatest(atttypmod, typtypmod) - 4)
            AS declared (base, modifier),
        LATERAL (SELECT CASE WHEN attlen > 0 THEN attlen
                WHEN base IN ('varchar'::regtype, 'bpchar'::regtype) AND modifier > 0 THEN 4 * modifier
                WHEN base = 'numeric'::regtype AND modifier > 0 THEN (modifier >> 16) / 2 + 8
                WHEN base IN ('inet'::regtype, 'cidr'::regtype) THEN 24 END,
            EXISTS (SELECT FROM pg_index JOIN pg_class AS index ON index.oid = indexrelid
                JOIN pg_am ON pg_am.oid = index.relam WHERE indrelid = attrelid AND attnum = ANY (indkey)
                AND indisvalid AND indpred IS NULL AND amname = 'btree')
            OR EXISTS (SELECT FROM pg_constraint
                WHERE contype = 'f' AND conrelid = attrelid AND attnum = ANY (conkey))
        ) AS limits (bound, is_key)
        WHERE attrelid = class.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum"
    )
}

/// Returns no row for a system catalog. Like the queries of the rules, it runs no code of a tenant.
pub fn query(schema: &str, table: &str) -> String {
    let columns = columns();
    format!(
        "SELECT root.oid::regclass::text AS name, relnamespace::regnamespace::text AS schema,
            root.oid::int8 AS oid, pages, rows, partitions, oids,
            (SELECT count(*) FROM pg_index WHERE indrelid = class.oid) AS index_count,
            ARRAY(WITH RECURSIVE readers (id) AS (
                    SELECT unnest(oids)::oid UNION SELECT reader FROM readers, LATERAL (
                        SELECT ev_class FROM pg_depend JOIN pg_rewrite ON pg_rewrite.oid = objid
                        WHERE classid = 'pg_rewrite'::regclass AND refclassid = 'pg_class'::regclass AND refobjid = id
                        UNION SELECT inhparent FROM pg_inherits WHERE inhrelid = id) AS _ (reader))
                SELECT relname FROM readers JOIN pg_class ON pg_class.oid = id
                WHERE id <> ALL (oids::oid[]) OR relrowsecurity) AS indirect_names,
            ARRAY({columns}) AS columns,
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
                    AS partitions, array_agg(oid::int8) AS oids
            FROM pg_class, LATERAL (SELECT pg_relation_size(oid) / 8192.0) AS _ (size)
            WHERE oid = ANY (root.oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(root.oid)))) AS storage
        WHERE relkind IN ('r', 'p', 'm')",
        literal(schema),
        literal(table)
    )
}
