//! A client's prepared statements, and which of them its present server has.

use std::collections::{BTreeMap, VecDeque};

use super::meaning::{Meaning, Settings};

/// A statement that the client has prepared by a Parse message.
#[derive(Debug)]
pub struct Statement {
    /// The body of its Parse message; none if there was no room for it.
    pub parse: Option<Vec<u8>>,
    /// The present server has the statement.
    pub is_here: bool,
    /// What the client was told of its columns.
    pub columns: Option<u64>,
    /// The server's copy returns other columns, or may do so.
    pub is_stale: bool,
    /// The server's copy returns the columns that the client was told: PostgreSQL keeps to that.
    pub is_told_here: bool,
    /// How the server has read its text.
    pub meaning: Meaning,
    /// The [`Statements::batch`] in which a server parsed it.
    pub parsed_in: Option<u64>,
}

/// The statements of one client. The counts spare each message a look at all of them.
#[derive(Debug, Default)]
pub struct Statements {
    pub by_name: BTreeMap<Vec<u8>, Statement>,
    /// How many statements the server does not have.
    pub missing: usize,
    /// How many statements have no text in the proxy.
    pub textless: usize,
    /// How many statements of the server would mean something else to another one.
    pub misread: usize,
    /// A statement may be stale.
    pub has_stale: bool,
    /// The settings by which a server reads a text, as the client was told.
    pub reads_by: Settings,
    /// Counts ReadyForQuery. A server reports changed settings only directly before it.
    pub batch: u64,
    /// The last portals of this transaction, each with its statement, as a Bind names them.
    pub portals: VecDeque<Vec<u8>>,
    /// Names that the server may have though the client has no such statement.
    pub strays: Vec<Vec<u8>>,
    /// Names that other clients have left on the server.
    pub to_close: Vec<Vec<u8>>,
    /// The server may have a statement without a name, which need not be the client's.
    pub server_has_unnamed: bool,
}
