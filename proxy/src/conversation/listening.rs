//! What a server hears and tells when its client begins or ends to listen there (see `compute-ext/listen_session.c`).

use bytes::{BufMut, BytesMut};
use ogel_pgwire::put_message;

use super::{Conversation, asked::Asked, until_nul};

/// Before the value of the setting by which a server tells how far a session has heard.
pub const POSITION: &[u8] = b"ogel.position\0";
/// How the tie begins of a client that could listen by a feed.
const TIE: &str = "LISTEN in database ";
/// Has the server tell that at the commit. It needs a second statement, which makes a transaction of both.
const TELL: &str = "SET LOCAL ogel.tells_position = on";
/// What a channel of a client takes in the proxy at most: its name three times, and its place in a feed's index.
const CHANNEL_BYTES: usize = 512;

/// A place between two notifications of a timeline. Each start of a compute has a higher term, and a new queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    /// In bytes of the queue.
    pub offset: u64,
}

/// Whose notifications a session hears.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Source {
    /// Its OID: a name may come to mean another one.
    pub database: u32,
    pub timeline: String,
}

/// A session that listens.
pub struct Listening {
    pub source: Source,
    /// Of its server.
    pub term: u64,
    /// The OID of who has logged in.
    pub role: u32,
    /// How many it listens to.
    pub channels: usize,
}

/// What a server has told of a session that listens.
#[derive(Debug, PartialEq, Eq)]
pub struct Told {
    /// The server has sent all before it, or will send nothing before it.
    pub position: Position,
    /// In the database's encoding.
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

impl Conversation {
    /// Whether the client could go on elsewhere if it did not listen.
    pub fn only_listens(&self) -> bool {
        self.is_idle() && self.tie().is_some_and(|tie| tie.starts_with(TIE))
    }

    /// What the session's tie says, if it could listen by a feed.
    pub fn listening(&self) -> Option<Listening> {
        let tie = str::from_utf8(super::tie(self.session.as_ref()?)).ok()?;
        let (database, rest) = tie.strip_prefix(TIE)?.split_once(" of timeline ")?;
        let (timeline, rest) = rest.split_once(" in term ")?;
        let (term, rest) = rest.split_once(" for role ")?;
        let (role, channels) = rest.split_once(" on ")?;
        let source = Source { database: database.parse().ok()?, timeline: timeline.to_owned() };
        Some(Listening { source, term: term.parse().ok()?, role: role.parse().ok()?, channels: channels.parse().ok()? })
    }

    /// Takes room for so many channels instead of those before. A client that finds none keeps its server.
    pub fn keep_channels(&mut self, count: usize) -> bool {
        self.room.free(std::mem::take(&mut self.channel_bytes));
        let bytes = count.saturating_mul(CHANNEL_BYTES);
        let fits = self.room.take(bytes);
        self.channel_bytes = if fits { bytes } else { 0 };
        fits
    }

    /// The process number that the client takes for its own.
    pub fn told_process(&self) -> [u8; 4] {
        self.told_process
    }

    /// Has the server send what is committed by now, and then listen no more.
    pub fn unlisten(&mut self) -> BytesMut {
        self.ask_of_listening(&[format!("{TELL}; {TELL}").into_bytes(), format!("{TELL}; UNLISTEN *").into_bytes()])
    }

    /// Has the server listen to these channels, of which there is one at least.
    pub fn listen(&mut self, channels: &[Vec<u8>]) -> BytesMut {
        let mut query = TELL.as_bytes().to_vec();
        for channel in channels {
            query.extend_from_slice(b"; LISTEN \"");
            query.extend(channel.iter().flat_map(|byte| std::iter::repeat_n(*byte, 1 + usize::from(*byte == b'"'))));
            query.push(b'"');
        }
        self.ask_of_listening(&[query])
    }

    /// What the server has told last since it was asked, once.
    pub fn take_told(&mut self) -> Option<Told> {
        self.told.take().map(|told| *told)
    }

    fn ask_of_listening(&mut self, queries: &[Vec<u8>]) -> BytesMut {
        let mut messages = BytesMut::new();
        for query in queries {
            put_message(&mut messages, b'Q', |body| {
                body.put_slice(query);
                body.put_u8(0);
            });
            self.asked.push_back(Asked::Ours { is_needed: true });
        }
        // A query ends the statement without a name, which the client may bind later.
        if let Some(unnamed) = self.statements.get_mut(&b""[..]).filter(|unnamed| unnamed.is_here) {
            (unnamed.is_here, unnamed.is_stale, unnamed.is_told_here) = (false, false, false);
            self.missing += 1;
        }
        (self.has_unnamed, self.told) = (false, None);
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conversation::Taken;

    #[test]
    fn channels_take_the_room_of_their_compute() {
        let taken = Taken::default();
        let mut clients: Vec<_> = (0..200).map(|_| Conversation::new(true, [0; 4]).beside(taken.clone())).collect();
        let kept: Vec<bool> = clients.iter_mut().map(|client| client.keep_channels(1000)).collect();
        assert_eq!((kept[100], kept[199]), (true, false));
        assert!(clients[0].keep_channels(1000), "instead of those before");
        assert!(clients[0].keep_channels(0) && clients[199].keep_channels(1000));
    }
}
