//! Where in a database's queue of notifications a session listens (see `compute-ext/listen/listen_session.c`).

use super::messages::until_nul;

/// The bytes before the value of the setting by which a server tells how far a session has heard.
pub const POSITION: &[u8] = b"ogel.position\0";

/// A place between two notifications of a timeline. Each start of a compute has a higher term, and a new queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    /// Bytes from the beginning of the queue.
    pub offset: u64,
}

/// Whose notifications a session hears.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Source {
    /// The OID of the database: a name may come to mean another one.
    pub database: u32,
    pub timeline: String,
}

/// A session that listens.
pub struct Listening {
    pub source: Source,
    /// The term of the session's server.
    pub term: u64,
    /// Identifies the role and the password of the login.
    pub role: u32,
    /// How many channels the session listens to.
    pub channels: usize,
}

/// What a server has told of a session that listens.
#[derive(Debug, PartialEq, Eq)]
pub struct Told {
    /// The server has sent all before it, or will send nothing before it.
    pub position: Position,
    /// The channels' names, in the database's encoding.
    pub channels: Vec<Vec<u8>>,
}

impl Told {
    /// Reads the value of `ogel.position`.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(until_nul(value)?).ok()?.split(' ');
        let position = Position { term: words.next()?.parse().ok()?, offset: words.next()?.parse().ok()? };
        Some(Self { position, channels: words.map(|name| hex::decode(name).ok()).collect::<Option<_>>()? })
    }
}
