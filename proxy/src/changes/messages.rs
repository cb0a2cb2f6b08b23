//! What travels within `CopyData` while changes are streamed. Numbers are big-endian; a time is microseconds since 2000.
//!
//! ```text
//! server    'w'  position:8  end:8  time:8  what the output plugin has written
//!           'k'  position:8  time:8  wants_reply:1
//! consumer  'r'  written:8  flushed:8  applied:8  time:8  wants_reply:1
//! ```

use std::time::Duration;

use bytes::{BufMut, BytesMut};
use ogel_ids::Lsn;
use ogel_pgwire::put_message;

pub const COPY_DATA: u8 = b'd';
pub const COPY_DONE: u8 = b'c';
const OUTPUT_AT: usize = 25;

/// What a server says.
pub enum Sent<'a> {
    /// A change, or the beginning or end of a transaction. The position is 0 for what only prepares the next one.
    Change {
        position: Lsn,
        output: &'a [u8],
    },
    Keepalive {
        position: Lsn,
        wants_reply: bool,
    },
}

impl<'a> Sent<'a> {
    pub fn parse(body: &'a [u8]) -> Option<Self> {
        let position = lsn_at(body, 1)?;
        match body[0] {
            b'w' => Some(Self::Change { position, output: body.get(OUTPUT_AT..)? }),
            b'k' => Some(Self::Keepalive { position, wants_reply: *body.get(17)? != 0 }),
            _ => None,
        }
    }
}

/// How far a consumer has come. Only `flushed` moves its slot; 0 leaves that where it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Feedback {
    pub written: Lsn,
    pub flushed: Lsn,
    pub applied: Lsn,
}

impl Feedback {
    /// With whether the consumer wants a reply.
    pub fn parse(body: &[u8]) -> Option<(Self, bool)> {
        let feedback = Self { written: lsn_at(body, 1)?, flushed: lsn_at(body, 9)?, applied: lsn_at(body, 17)? };
        (body[0] == b'r').then_some((feedback, *body.get(33)? != 0))
    }

    pub fn at_most(self, most: Lsn) -> Self {
        Self { written: self.written.min(most), flushed: self.flushed.min(most), applied: self.applied.min(most) }
    }

    /// It never asks for a reply: see [`super::progress`].
    pub fn put(self, out: &mut BytesMut, now: Duration) {
        put_message(out, COPY_DATA, |body| {
            body.put_u8(b'r');
            [self.written, self.flushed, self.applied].iter().for_each(|lsn| body.put_u64(lsn.0));
            put_time(body, now);
            body.put_u8(0);
        });
    }
}

pub fn put_keepalive(out: &mut BytesMut, position: Lsn, wants_reply: bool, now: Duration) {
    put_message(out, COPY_DATA, |body| {
        body.put_u8(b'k');
        body.put_u64(position.0);
        put_time(body, now);
        body.put_u8(wants_reply.into());
    });
}

fn put_time(body: &mut BytesMut, now: Duration) {
    body.put_i64(i64::try_from(now.as_micros()).unwrap_or(i64::MAX));
}

fn lsn_at(body: &[u8], at: usize) -> Option<Lsn> {
    Some(Lsn(u64::from_be_bytes(*body.get(at..)?.first_chunk()?)))
}
