//! `ogel history`, `ogel diff`, `ogel undo` and `ogel branch merge`.

pub mod apply;
pub mod diff;
pub mod list;
pub(super) mod response;

use ogel_api::history::HistoryScope;

/// The options that select what a diff, undo or merge considers.
#[derive(Clone, clap::Args)]
pub struct Scope {
    /// Database [default: the branch's first database]
    #[arg(long, short, value_name = "NAME")]
    database: Option<String>,
    /// Role that reads and writes the tables [default: the database's owner]
    #[arg(long, value_name = "NAME")]
    role: Option<String>,
    /// Consider only this table, as NAME or SCHEMA.NAME; can be repeated
    #[arg(long = "table", short, value_name = "TABLE")]
    tables: Vec<String>,
    /// Omit this table, as NAME or SCHEMA.NAME; can be repeated
    #[arg(long = "exclude-table", value_name = "TABLE")]
    exclude_tables: Vec<String>,
    /// Compare entire tables instead of the blocks that the WAL names; needed if that WAL is no longer retained
    #[arg(long)]
    full: bool,
}

impl Scope {
    fn request(&self) -> HistoryScope {
        let Self { database, role, tables, exclude_tables, full } = self.clone();
        HistoryScope { database, role, tables, exclude_tables, full }
    }
}
