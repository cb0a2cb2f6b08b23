//! [`table!`] makes the type of a row, its reading and its saving from one list of columns.

use std::collections::BTreeMap;

use jiff::Timestamp;
use ogel_api::{
    deleted::DeletedKind,
    extensions::{Bundle, Enabled},
    notifications::DestinationType,
    platform::{Limits, Tier},
    postgres::PgMajor,
    roles::Privileges,
    upgrades::Upgrade,
    v2::{BareNames, EndpointDefaults, EndpointSettings, KeyScope, Right},
};
use ogel_ids::{TenantId, TimelineId};
use ogel_import_api::{
    Import,
    masking::{MaskedTable, MaskingRefresh},
};
use rusqlite::{OptionalExtension, Params, Row, ToSql, Transaction, types::FromSql};

use crate::{
    port_policy::PortPolicy,
    problem::Problem,
    values::{Json, Text, Time},
};

/// A row that is read by the names of its columns.
pub trait Record: Sized {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self>;

    fn all(tx: &Transaction<'_>, query: &str, params: impl Params) -> Result<Vec<Self>, Problem> {
        let mut statement = tx.prepare_cached(query)?;
        let rows = statement.query_map(params, |row| Self::read(row))?;
        Ok(rows.collect::<rusqlite::Result<_>>()?)
    }

    /// The first row that a query finds.
    fn one(tx: &Transaction<'_>, query: &str, params: impl Params) -> Result<Option<Self>, Problem> {
        Ok(tx.prepare_cached(query)?.query_row(params, |row| Self::read(row)).optional()?)
    }
}

/// A type that a column can have, with the form in which SQLite keeps it.
pub trait Column {
    type Stored: FromSql + ToSql;

    fn from_stored(stored: Self::Stored) -> Self;
    fn to_stored(&self) -> Self::Stored;
}

macro_rules! columns {
    (plain: $($type:ty),+) => {$(
        impl Column for $type {
            type Stored = Self;

            fn from_stored(stored: Self) -> Self {
                stored
            }

            fn to_stored(&self) -> Self {
                self.to_owned()
            }
        }
    )+};
    ($form:ident as $stored:ty: $($type:ty),+) => {$(
        impl Column for $type {
            type Stored = $stored;

            fn from_stored(stored: $stored) -> Self {
                stored.0
            }

            fn to_stored(&self) -> $stored {
                $form(self.to_owned())
            }
        }
    )+};
}

columns!(plain: String, bool, u32, i64, f64, Vec<u8>);
columns!(Time as Time: Timestamp);
columns!(Text as Text<Self>: TenantId, TimelineId);
columns!(Json as Json<Self>: EndpointDefaults, EndpointSettings, Limits, BareNames, KeyScope, Right, Tier, DeletedKind);
columns!(Json as Json<Self>: Vec<String>, Vec<Timestamp>, Privileges, PortPolicy, BTreeMap<String, String>);
columns!(Json as Json<Self>: DestinationType);
// These responses of the API are stored as they are, so a new field needs a default.
columns!(Json as Json<Self>: Import, Upgrade, Bundle, Enabled, MaskingRefresh, Vec<MaskedTable>);

impl Column for PgMajor {
    type Stored = u32;

    fn from_stored(stored: u32) -> Self {
        Self(stored)
    }

    fn to_stored(&self) -> u32 {
        self.0
    }
}

impl<T: Column> Column for Option<T> {
    type Stored = Option<T::Stored>;

    fn from_stored(stored: Self::Stored) -> Self {
        stored.map(T::from_stored)
    }

    fn to_stored(&self) -> Self::Stored {
        self.as_ref().map(T::to_stored)
    }
}

/// What `save` does with a column.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Saving {
    /// The column tells whether the row is there already. A table without such columns only gets new rows.
    Key,
    /// The column is written when the row is new, and stays afterwards.
    Once,
    /// SQLite gives the column its value.
    Never,
    Always,
}

/// The statement that saves a row while `condition` holds. Its parameters are the columns, in order.
pub fn statement(table: &str, columns: &[(&str, Saving)], condition: &str) -> String {
    let written = || (1..).zip(columns).filter(|(_, (_, saving))| *saving != Saving::Never);
    let names = written().map(|(_, (name, _))| *name).collect::<Vec<_>>().join(", ");
    let values = written().map(|(number, _)| format!("?{number}")).collect::<Vec<_>>().join(", ");
    let those = |wanted| columns.iter().filter(move |(_, saving)| *saving == wanted).map(|(name, _)| *name);
    let keys = those(Saving::Key).collect::<Vec<_>>().join(", ");
    let changes = those(Saving::Always).map(|name| format!("{name} = excluded.{name}")).collect::<Vec<_>>().join(", ");
    let conflict = match (keys.is_empty(), changes.is_empty()) {
        (true, _) => String::new(),
        (false, true) => format!("ON CONFLICT ({keys}) DO NOTHING"),
        (false, false) => format!("ON CONFLICT ({keys}) DO UPDATE SET {changes}"),
    };
    format!("INSERT INTO {table} ({names}) SELECT {values} WHERE {condition} {conflict}")
}

/// Makes a struct that is a [`Record`]. With `in "table"` it gets `save`, too.
///
/// - `field as "column": Type` names a column that is called otherwise than its field.
/// - `field: Type = Key` gives a column another [`Saving`] than `Always`.
/// - `if "SQL"` behind the table is a condition without which nothing is saved.
/// - `unique by field` behind the table refuses a second row of that name as one that exists already.
macro_rules! table {
    (@first $first:tt $($others:tt)*) => { $first };
    (
        $(#[$about:meta])*
        struct $name:ident { $($(#[$doc:meta])* $field:ident $(as $column:literal)?: $type:ty,)+ }
    ) => {
        $(#[$about])*
        #[derive(Debug, Clone)]
        pub struct $name {
            $($(#[$doc])* pub $field: $type,)+
        }

        impl $crate::table::Record for $name {
            fn read(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
                use $crate::table::Column;
                Ok(Self { $($field: Column::from_stored(row.get(table!(@first $($column)? (stringify!($field))))?),)+ })
            }
        }
    };
    (
        $(#[$about:meta])*
        struct $name:ident in $table:literal $(if $condition:tt)? $(unique by $unique:ident)? {
            $($(#[$doc:meta])* $field:ident $(as $column:literal)?: $type:ty $(= $saving:ident)?,)+
        }
    ) => {
        table! { $(#[$about])* struct $name { $($(#[$doc])* $field $(as $column)?: $type,)+ } }

        impl $name {
            /// Enters the row, or its changes.
            pub fn save(&self, tx: &rusqlite::Transaction<'_>) -> Result<(), $crate::problem::Problem> {
                use $crate::table::{Column, Saving::*, statement};
                static SAVE: std::sync::LazyLock<String> = std::sync::LazyLock::new(|| {
                    let columns = [$((
                        table!(@first $($column)? (stringify!($field))),
                        table!(@first $($saving)? Always),
                    ),)+];
                    statement($table, &columns, table!(@first $($condition)? "true"))
                });
                let saved = tx.prepare_cached(&SAVE)?.execute(rusqlite::params![$(self.$field.to_stored()),+]);
                $(if saved.as_ref().is_err_and($crate::table::is_second) {
                    return Err($crate::problem::Problem::exists($table, &self.$unique));
                })?
                Ok(saved.map(drop)?)
            }
        }
    };
}
pub(super) use table;

/// Whether a row was refused because another one has a value that must be unique.
pub fn is_second(error: &rusqlite::Error) -> bool {
    error.sqlite_error().is_some_and(|error| error.extended_code.get() == rusqlite::ffi::SQLITE_CONSTRAINT_UNIQUE)
}
