//! What a query on a connection for replication means for keeping that connection. Who may give it is PostgreSQL's affair.

use ogel_ids::Lsn;

#[derive(Debug, PartialEq, Eq)]
pub enum Command {
    Start(Start),
    /// It may export a snapshot, which lasts until the next command.
    CreateSlot {
        is_temporary: bool,
    },
    /// SQL, a physical stream, and all the rest.
    Other,
}

/// `START_REPLICATION SLOT name LOGICAL position (options)`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    before: Vec<u8>,
    /// Transactions that commit before it are not wanted.
    pub position: Lsn,
    after: Vec<u8>,
}

/// Whether an output plugin sends transactions that have not ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unfinished {
    Never,
    /// With messages that tell which ones those are.
    AsPgoutput,
    /// In a way that is not known here.
    Perhaps,
}

impl Command {
    /// The grammar knows its keywords in capitals only, and no comments.
    pub fn parse(query: &[u8]) -> Self {
        let mut words = Words { query, at: 0 };
        match words.word() {
            b"START_REPLICATION" => Start::parse(words).map_or(Self::Other, Self::Start),
            b"CREATE_REPLICATION_SLOT" => {
                let _name = words.word();
                Self::CreateSlot { is_temporary: words.word() == b"TEMPORARY" }
            }
            _ => Self::Other,
        }
    }
}

impl Start {
    fn parse(mut words: Words<'_>) -> Option<Self> {
        let [b"SLOT", _name, b"LOGICAL", position] = [(); 4].map(|()| words.word()) else { return None };
        let (before, after) = (&words.query[..words.at - position.len()], &words.query[words.at..]);
        Some(Self {
            before: before.to_vec(),
            position: str::from_utf8(position).ok()?.parse().ok()?,
            after: after.to_vec(),
        })
    }

    /// The same query from another position.
    pub fn from(&self, position: Lsn) -> Vec<u8> {
        [&self.before, position.to_string().as_bytes(), &self.after].concat()
    }

    /// Plugins do that only when an option asks for it. Only pgoutput takes publications.
    pub fn unfinished(&self) -> Unfinished {
        let options = String::from_utf8_lossy(&self.after).to_ascii_lowercase();
        match () {
            () if options.contains("publication_names") => Unfinished::AsPgoutput,
            () if options.contains("stream") => Unfinished::Perhaps,
            () => Unfinished::Never,
        }
    }
}

struct Words<'a> {
    query: &'a [u8],
    at: usize,
}

impl<'a> Words<'a> {
    /// Empty at the end. Slots have no quotes in their names.
    fn word(&mut self) -> &'a [u8] {
        let is_blank = |byte: &&u8| byte.is_ascii_whitespace() || **byte == 0x0b;
        self.at += self.query[self.at..].iter().take_while(is_blank).count();
        let rest = &self.query[self.at..];
        let length = match rest.split_first() {
            Some((b'"', name)) => name.iter().position(|byte| *byte == b'"').map_or(rest.len(), |end| end + 2),
            _ => rest.iter().take_while(|byte| !is_blank(byte) && !b"\"(;\0".contains(byte)).count(),
        };
        self.at += length;
        &rest[..length]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_begins_again_with_its_own_words() {
        for (query, again, unfinished) in [
            (
                "START_REPLICATION SLOT \"a\" LOGICAL 0/0",
                "START_REPLICATION SLOT \"a\" LOGICAL 1/2B",
                Unfinished::Never,
            ),
            (
                " START_REPLICATION\nSLOT\"a\"LOGICAL 0/1f(streaming 'on', publication_names '0/1f');",
                " START_REPLICATION\nSLOT\"a\"LOGICAL 1/2B(streaming 'on', publication_names '0/1f');",
                Unfinished::AsPgoutput,
            ),
            (
                "START_REPLICATION SLOT a LOGICAL 0/0 (\"stream-changes\")",
                "START_REPLICATION SLOT a LOGICAL 1/2B (\"stream-changes\")",
                Unfinished::Perhaps,
            ),
        ] {
            let Command::Start(start) = Command::parse(query.as_bytes()) else { panic!("{query}") };
            assert_eq!((start.from(Lsn(0x1_0000_002B)), start.unfinished()), (again.into(), unfinished));
        }
    }

    #[test]
    fn the_rest_is_told_apart() {
        let slot = |is_temporary| Command::CreateSlot { is_temporary };
        for (query, command) in [
            ("CREATE_REPLICATION_SLOT \"TEMPORARY\" LOGICAL pgoutput", slot(false)),
            ("CREATE_REPLICATION_SLOT\"a\"TEMPORARY LOGICAL pgoutput", slot(true)),
            ("START_REPLICATION SLOT a PHYSICAL 0/0", Command::Other),
            ("START_REPLICATION SLOT \"a", Command::Other),
            ("START_REPLICATION SLOT a LOGICAL", Command::Other),
            ("SELECT 'START_REPLICATION SLOT a LOGICAL 0/0'", Command::Other),
            ("", Command::Other),
        ] {
            assert_eq!(Command::parse(query.as_bytes()), command, "{query}");
        }
    }
}
