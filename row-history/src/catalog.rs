//! The tables of one database state, as its system catalogs describe them.

use std::collections::{BTreeSet, HashMap};

use ogel_api::storage::history::{BlockChanges, LEDGER_SCHEMA};
use serde::Deserialize;

use crate::{Refusal, quote::identifier};

/// Selects one row per [`Table`]. Further conditions on `pg_class c` can be appended.
pub(crate) const TABLES: &str = include_str!("tables.sql");
/// Returns one JSON array of [`EnumLabel`].
pub const ENUM_LABELS: &str = "
    SELECT coalesce(json_agg(json_build_object(
        'oid', oid::int8, 'type_oid', enumtypid::int8, 'type_name', enumtypid::regtype, 'label', enumlabel)), '[]')
    FROM pg_enum";
pub const DATABASE_SIZE: &str = "SELECT pg_size_pretty(pg_database_size(current_database()))";

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Column {
    pub name: String,
    pub number: i16,
    pub type_name: String,
    pub type_oid: u32,
    type_modifier: i32,
    /// The OIDs of its type and of that type's parts, if they are not built in.
    pub user_types: Vec<u32>,
    pub is_generated: bool,
    pub is_not_null: bool,
    /// True for an identity column too.
    pub has_default: bool,
    default_oid: Option<u32>,
    /// The value of rows that are older than the column.
    pub missing: Option<String>,
    /// The transaction that last changed the column's row in `pg_attribute`.
    version: u32,
    /// It has the `pg_attver` of the column before it. PostgreSQL 17.12's `ALTER TYPE` gives a new one to the altered
    /// column and all later ones, which explains a change of their rows.
    shares_version: bool,
    /// A hash of what other commands than `ALTER TYPE` change in that row.
    properties: String,
}

impl Column {
    /// Both columns must be in the history of one branch.
    pub fn has_type_of(&self, other: &Self) -> bool {
        (self.type_oid, self.type_modifier) == (other.type_oid, other.type_modifier)
    }

    /// Whether any command has altered the column between two states of one branch.
    pub fn was_altered_since(&self, old: &Self) -> bool {
        self.version != old.version
    }

    /// Whether that can have been `ALTER TYPE`, which always creates the column's default again.
    pub fn may_be_retyped_since(&self, old: &Self) -> bool {
        self.was_altered_since(old) && (old.default_oid.is_none() || self.default_oid != old.default_oid)
    }

    /// Whether nothing but `ALTER TYPE` explains a change. With `USING`, it can change the values and keep the type.
    pub fn was_retyped_since(&self, old: &Self) -> bool {
        !self.has_type_of(old)
            || self.was_altered_since(old) && self.properties == old.properties && !self.shares_version
    }
}

#[derive(Debug, Clone, Deserialize)]
pub struct KeyColumn {
    pub name: String,
    /// The equality operator of the index.
    pub operator: String,
    /// The OID of the index.
    index: u32,
}

#[derive(Debug, Clone, Deserialize)]
pub struct Table {
    pub oid: u32,
    /// Qualified, and quoted for SQL.
    pub name: String,
    /// The schema and the table, unquoted.
    pub path: [String; 2],
    pub file: u32,
    pub tablespace: u32,
    /// `relkind`.
    pub kind: char,
    pub is_heap: bool,
    pub is_logged: bool,
    pub columns: Vec<Column>,
    pub key: Vec<KeyColumn>,
    /// The partitioned tables that contain it.
    pub ancestors: Vec<[String; 2]>,
}

impl Table {
    pub fn is_comparable(&self) -> bool {
        self.kind == 'r' && self.is_logged
    }

    pub fn is_ledger(&self) -> bool {
        self.path[0] == LEDGER_SCHEMA
    }

    /// `ALTER TYPE` of a key column creates the key's index again. Other rewrites of the table keep its OID.
    pub(crate) fn has_key_index_of(&self, old: &Self) -> bool {
        self.key.first().map(|key| key.index) == old.key.first().map(|key| key.index)
    }

    pub fn writable_columns(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_generated)
    }

    /// Whether an `UPDATE` can move a row between the two tables, or they are the same.
    pub fn shares_rows_with(&self, other: &Self) -> bool {
        self.oid == other.oid || self.ancestors.iter().any(|path| other.ancestors.contains(path))
    }

    /// `name` is `COLUMN`, `TABLE.COLUMN` or `SCHEMA.TABLE.COLUMN`. A partitioned table includes its partitions.
    pub fn is_column_named(&self, column: &Column, name: &str) -> bool {
        let is_prefix = |prefix: &str, [schema, table]: &[String; 2]| {
            prefix.is_empty() || prefix == format!("{table}.") || prefix == format!("{schema}.{table}.")
        };
        let mut paths = self.ancestors.iter().chain([&self.path]);
        name.strip_suffix(&column.name).is_some_and(|prefix| paths.any(|path| is_prefix(prefix, path)))
    }

    pub fn key_names(&self) -> Vec<&str> {
        self.key.iter().map(|column| column.name.as_str()).collect()
    }
}

#[derive(Debug, Clone, Deserialize)]
pub struct EnumLabel {
    oid: u32,
    pub type_oid: u32,
    pub type_name: String,
    label: String,
}

/// The labels of `one` that have another name in `other`. Different branches give the same OID to different types, so
/// only within one branch can a type be followed through a rename.
pub fn renamed_labels(one: &[EnumLabel], other: &[EnumLabel], is_same_branch: bool) -> Vec<EnumLabel> {
    let labels: HashMap<_, _> = other.iter().map(|label| (label.oid, label)).collect();
    let is_renamed = |label: &&EnumLabel| {
        let same_type = |now: &EnumLabel| now.type_name == label.type_name || is_same_branch;
        labels.get(&label.oid).is_some_and(|now| same_type(now) && now.label != label.label)
    };
    one.iter().filter(is_renamed).cloned().collect()
}

#[derive(Debug, Clone, Deserialize)]
pub struct Catalog {
    /// OID of the database.
    pub database: u32,
    pub major_version: u32,
    pub tables: Vec<Table>,
    pub enum_labels: Vec<EnumLabel>,
    /// The files of the catalogs that define the schema.
    schema_files: Vec<u32>,
    large_object_files: Vec<u32>,
}

impl Catalog {
    /// Returns one JSON value.
    pub fn query() -> String {
        format!(
            "SELECT json_build_object(
                'database', (SELECT oid::int8 FROM pg_database WHERE datname = current_database()),
                'major_version', current_setting('server_version_num')::int / 10000,
                'tables', (SELECT coalesce(json_agg(t ORDER BY t.name COLLATE \"C\"), '[]') FROM ({TABLES}) t),
                'enum_labels', ({ENUM_LABELS}),
                'schema_files', ARRAY(SELECT pg_relation_filenode(oid)::int8 FROM pg_class
                    WHERE oid < 16384 AND relkind = 'r' AND NOT relisshared
                    AND relname !~ '^pg_(statistic(_ext_data)?$|largeobject)'),
                'large_object_files', ARRAY(SELECT pg_relation_filenode(oid)::int8 FROM pg_class
                    WHERE relname IN ('pg_largeobject', 'pg_largeobject_metadata') AND oid < 16384))"
        )
    }

    pub fn table(&self, oid: u32) -> Option<&Table> {
        self.tables.iter().find(|table| table.oid == oid)
    }

    pub fn has_column_named(&self, name: &str) -> bool {
        self.tables.iter().any(|table| table.columns.iter().any(|column| table.is_column_named(column, name)))
    }

    pub fn may_differ_in_schema(&self, other: &Self, changes: Option<&BlockChanges>) -> bool {
        let is_touched = |changes: &BlockChanges| changes.files.iter().any(|one| self.schema_files.contains(&one.file));
        self.major_version != other.major_version || changes.is_none_or(is_touched)
    }

    /// Whether the WAL contains row operations on large objects.
    pub fn differs_in_large_objects(&self, other: &Self, changes: Option<&BlockChanges>) -> bool {
        let files = changes.into_iter().flat_map(|changes| &changes.files).filter(|one| !one.blocks.is_empty());
        files.map(|one| one.file).any(|file| [self, other].iter().any(|side| side.large_object_files.contains(&file)))
    }
}

/// The tables that a user has named.
#[derive(Debug, Clone, Default)]
pub struct Selection {
    included: BTreeSet<[String; 2]>,
    excluded: BTreeSet<[String; 2]>,
}

impl Selection {
    /// An unqualified name means the table in `public`, or else the only one of that name. No names select all tables.
    pub fn resolve(included: &[String], excluded: &[String], catalogs: [&Catalog; 2]) -> Result<Self, Refusal> {
        let tables = || catalogs.iter().flat_map(|catalog| &catalog.tables).filter(|table| !table.is_ledger());
        let resolve = |name: &String| {
            let is_meant = |table: &&Table| {
                let [schema, own] = &table.path;
                [own, &table.name, &identifier(own), &format!("{schema}.{own}")].contains(&name)
            };
            let paths: BTreeSet<_> = tables().filter(is_meant).map(|table| &table.path).collect();
            match (paths.iter().find(|path| path[0] == "public" || paths.len() == 1), paths.len()) {
                (Some(path), _) => Ok((*path).clone()),
                (None, 0) => Err(Refusal(format!("table {name:?} does not exist in either state"))),
                (None, _) => Err(Refusal(format!("several schemas have a table {name:?}; hint: write SCHEMA.TABLE"))),
            }
        };
        let [included, excluded] =
            [included, excluded].map(|names| names.iter().map(resolve).collect::<Result<_, _>>());
        Ok(Self { included: included?, excluded: excluded? })
    }

    /// The table may have different names in two states.
    pub fn contains(&self, versions: &[&Table]) -> bool {
        let paths = || versions.iter().flat_map(|table| table.ancestors.iter().chain([&table.path]));
        (self.included.is_empty() || paths().any(|path| self.included.contains(path)))
            && !paths().any(|path| self.excluded.contains(path))
    }
}
