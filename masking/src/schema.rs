//! The tables and constraints of one database of the source.

use serde::Deserialize;

/// Returns one [`Database`] as JSON.
pub const QUERY: &str = include_str!("schema.sql");
pub const HYPERTABLE_CATALOG: &str = "_timescaledb_catalog.hypertable";
/// Returns the names of TimescaleDB's hypertables, if the database has [`HYPERTABLE_CATALOG`].
pub const HYPERTABLES: &str = "SELECT schema_name || '.' || table_name FROM _timescaledb_catalog.hypertable
    WHERE schema_name <> '_timescaledb_internal'";

/// The type below any domains, or that of an array's elements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Text,
    Bpchar,
    Citext,
    Bytea,
    Integer,
    Numeric,
    Float,
    /// Also a timestamp.
    Date,
    Json,
    Uuid,
    Inet,
    Bool,
    Enum,
    Other,
}

impl Kind {
    pub fn is_string(self) -> bool {
        matches!(self, Self::Text | Self::Bpchar | Self::Citext | Self::Bytea)
    }
}

#[derive(Debug, Deserialize)]
pub struct Column {
    pub name: String,
    pub number: i16,
    pub kind: Kind,
    pub is_array: bool,
    /// Without a length, so that a cast does not truncate.
    pub type_name: String,
    /// Changes with the type, and with the fields of any composite type within it.
    pub signature: String,
    pub max_chars: Option<usize>,
    pub is_not_null: bool,
    pub is_generated: bool,
    /// Its default, or the expression from which it is generated.
    pub expression: Option<String>,
    /// Its default comes from a sequence, or is a new UUID.
    pub has_generator: bool,
    /// The columns from which it is generated.
    pub inputs: Vec<i16>,
    /// The sequences that fill it.
    pub sequences: Vec<String>,
    /// The `CHECK` constraints of its domains, and those of the table that read only this column.
    pub checks: Vec<String>,
}

impl Column {
    /// Whether equal values of the two columns are masked alike.
    pub fn is_comparable_with(&self, other: &Self) -> bool {
        let is_text = |column: &Self| column.kind.is_string() && column.kind != Kind::Bytea;
        self.kind == other.kind || is_text(self) && is_text(other)
    }
}

/// A unique index, or an exclusion constraint.
#[derive(Debug, Deserialize)]
pub struct UniqueKey {
    pub name: String,
    /// Includes the columns within expressions.
    pub columns: Vec<i16>,
    pub condition_columns: Vec<i16>,
    pub are_nulls_distinct: bool,
    pub is_immediate: bool,
    /// It compares all rows by the equality of plain columns.
    pub is_plain: bool,
    pub is_primary: bool,
}

/// An index that can refuse a row.
#[derive(Debug, Deserialize)]
pub struct Index {
    pub name: String,
    pub is_unique: bool,
    pub is_exclusion: bool,
    /// From `USING` on, or the entire exclusion constraint.
    pub definition: String,
}

#[derive(Debug, Deserialize)]
pub struct ForeignKey {
    pub name: String,
    pub columns: Vec<i16>,
    pub table: u32,
    pub referenced: Vec<i16>,
    /// They compare a referenced value with a referencing one.
    pub operators: Vec<String>,
    /// PostgreSQL has added it for a partition of the referenced table.
    pub is_derived: bool,
}

#[derive(Debug, Deserialize)]
pub struct Table {
    pub oid: u32,
    /// As in the rules file.
    pub name: String,
    pub sql_name: String,
    /// `relkind`.
    pub kind: char,
    pub is_logged: bool,
    pub is_populated: bool,
    pub size_bytes: u64,
    /// For a table of an extension, the `WHERE` clause that selects the user's rows.
    pub extension_filter: Option<String>,
    pub columns: Vec<Column>,
    pub parents: Vec<u32>,
    pub partition_key: Vec<i16>,
    pub unique_keys: Vec<UniqueKey>,
    pub foreign_keys: Vec<ForeignKey>,
    pub indexes: Vec<Index>,
    /// The columns that `CHECK` constraints and the expressions of indexes read.
    pub checked_columns: Vec<i16>,
    /// The constraints that are `NOT VALID`.
    pub unvalidated: Vec<String>,
    pub has_unvalidated_domain: bool,
    /// It has a trigger or rule that `session_replication_role` does not disable.
    pub fires_on_replica: bool,
}

impl Table {
    pub fn column(&self, number: i16) -> Option<&Column> {
        self.columns.iter().find(|column| column.number == number)
    }

    pub fn column_named(&self, name: &str) -> Option<&Column> {
        self.columns.iter().find(|column| column.name == name)
    }

    /// For a `FROM` clause that reads the rows which a foreign key to this table can reference.
    pub fn own_rows(&self) -> String {
        format!("{}{}", if self.kind == 'p' { "" } else { "ONLY " }, self.sql_name)
    }

    fn is_among(&self, number: i16, numbers: &[i16]) -> bool {
        self.base_columns(numbers).iter().any(|column| column.number == number)
    }

    /// Whether the column is part of a unique key.
    pub fn is_unique(&self, number: i16) -> bool {
        self.unique_keys.iter().any(|key| self.is_among(number, &key.columns))
    }

    /// Whether a value of the right type can be refused in this column, for another reason than plain uniqueness.
    pub fn is_constrained(&self, column: &Column) -> bool {
        let is_in_key = |key: &UniqueKey| !key.is_plain && self.is_among(column.number, &key.columns);
        !column.checks.is_empty()
            || self.is_among(column.number, &self.checked_columns)
            || self.unique_keys.iter().any(is_in_key)
            || self.columns.iter().any(|one| one.is_generated && one.inputs.contains(&column.number))
    }

    /// The key that identifies a row.
    pub fn row_key(&self) -> Option<&UniqueKey> {
        let is_complete =
            |key: &&UniqueKey| key.is_plain && self.base_columns(&key.columns).iter().all(|one| one.is_not_null);
        self.unique_keys.iter().filter(is_complete).min_by_key(|key| (!key.is_primary, &key.name))
    }

    /// Replaces each generated column with its inputs.
    pub fn base_columns(&self, numbers: &[i16]) -> Vec<&Column> {
        let columns = numbers.iter().filter_map(|number| self.column(*number));
        columns.flat_map(|one| if one.is_generated { self.base_columns(&one.inputs) } else { vec![one] }).collect()
    }
}

/// A function that belongs to no extension.
#[derive(Debug, Deserialize)]
pub struct Function {
    /// Without its schema.
    pub name: String,
    /// Its signature and its body.
    pub definition: String,
}

#[derive(Debug, Deserialize)]
pub struct Database {
    pub name: String,
    pub oid: u32,
    pub tables: Vec<Table>,
    pub functions: Vec<Function>,
    pub has_large_objects: bool,
    /// The names of its settings, and of those of roles.
    pub settings: Vec<String>,
    pub extensions: Vec<String>,
    /// The result of [`HYPERTABLES`].
    #[serde(default)]
    pub hypertables: Vec<String>,
}

impl Database {
    pub fn table(&self, oid: u32) -> Option<&Table> {
        self.tables.iter().find(|table| table.oid == oid)
    }

    /// The name in records and approvals.
    pub fn table_name(&self, table: &Table) -> String {
        format!("{}/{}", self.name, table.name)
    }

    pub fn column_name(&self, table: &Table, column: &Column) -> String {
        format!("{}.{}", self.table_name(table), column.name)
    }

    /// The table's ancestors from the top, followed by the table itself.
    pub fn lineage<'a>(&'a self, table: &'a Table) -> Vec<&'a Table> {
        let parents = table.parents.iter().filter_map(|oid| self.table(*oid));
        parents.flat_map(|parent| self.lineage(parent)).chain([table]).collect()
    }
}
