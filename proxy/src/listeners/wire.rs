//! A feed's connection. `compute-ext/listen/listen_feed.c` describes its messages.

use std::{collections::HashSet, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ogel_api::{doors::FEEDS_FROM, proxy::Awake};
use ogel_pgwire::{Frame, WireError, put_text, put_untagged, read_message, scram::Keys};
use tokio::{
    io::{AsyncWriteExt, BufReader},
    time::timeout,
};

use crate::{
    conversation::Position,
    server::{self, Refusal, TICKET, VERSION_3},
    server_stream::ServerStream,
};

/// The start-up parameter that asks for a feed, and what follows the compute's secret in its password.
const FEED: &str = "ogel.notifications";
/// Shown in the compute's log and list of processes. It is no role.
const USER: &str = "ogel proxy";
/// A compute says something every two seconds.
const LONGEST_SILENCE: Duration = Duration::from_secs(20);
/// A notification fits into a page; this is for a million roles.
const LONGEST_MESSAGE: usize = 4 << 20;

/// What a compute says.
#[derive(Debug, PartialEq, Eq)]
pub enum Said {
    /// The feed begins there, on this timeline.
    Begin(Position, Bytes),
    /// The offset behind it, and the body of a NotificationResponse.
    Notification(u64, Bytes),
    /// All up to this offset was sent.
    Progress(u64),
    /// The IDs of the roles that may log in. An ID changes with the role's password.
    Roles(HashSet<u32>),
    /// The compute stops, and has sent all.
    End,
    /// The database was dropped.
    Gone,
}

impl Said {
    fn parse(Frame { tag, mut body }: Frame) -> Option<Self> {
        let mut number = || body.try_get_u64().ok();
        Some(match tag {
            b'b' => {
                let start = Position { term: number()?, offset: number()? };
                Self::Begin(start, body.slice(..body.len().checked_sub(1)?))
            }
            b'n' => Self::Notification(number()?, body),
            b'p' => Self::Progress(number()?),
            b'r' => Self::Roles(std::iter::from_fn(|| body.try_get_u32().ok()).collect()),
            b'e' => Self::End,
            b'g' => Self::Gone,
            _ => return None,
        })
    }
}

/// Only the compute speaks.
pub struct Connection(BufReader<ServerStream>);

impl Connection {
    /// For the database with this OID, by a feed that has `heard` so much.
    pub async fn open(place: &Awake, database: u32, heard: Position) -> Result<Self, Refusal> {
        let mut stream = server::connect(place, FEEDS_FROM).await?;
        let (mut out, wanted) = (BytesMut::new(), format!("{database} {} {}", heard.term, heard.offset));
        put_untagged(&mut out, |body| {
            body.put_u32(VERSION_3);
            ["user", USER, FEED, &wanted, ""].iter().for_each(|text| put_text(body, text));
        });
        stream.write_all_buf(&mut out).await?;
        let logged_in =
            async {
                if let Some(secret) = &place.ticket_secret {
                    let keys = Keys::of_secret(&format!("{}{FEED}", secret.0), TICKET.as_bytes());
                    return server::log_in(&mut stream, &keys).await;
                }
                // Up to 0.4, a direct port has no secret, and trusts local connections.
                match server::next(&mut stream).await? {
                    Frame { tag: b'R', body } if place.is_door && body[..] == [0; 4] => Ok(()),
                    _ => Err(WireError::Malformed("the database requested a password for the notification connection")
                        .into()),
                }
            };
        timeout(LONGEST_SILENCE, logged_in).await.map_err(|_| WireError::TimedOut("logging in to the database"))??;
        // Hosts count no connection as a client that can say nothing more.
        stream.shutdown().await?;
        Ok(Self(BufReader::new(stream)))
    }

    /// The next message.
    pub async fn next(&mut self) -> Result<Said, WireError> {
        let read = timeout(LONGEST_SILENCE, read_message(&mut self.0, LONGEST_MESSAGE)).await;
        let frame = read.map_err(|_| WireError::TimedOut("waiting for notifications"))??.ok_or(WireError::Closed)?;
        Said::parse(frame).ok_or(WireError::Malformed("unexpected message in the notification stream"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_that_is_cut_or_unknown_is_none() {
        let parse = |tag, body: &'static [u8]| Said::parse(Frame { tag, body: Bytes::from_static(body) });
        let begin = b"\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x18ab\0";
        assert_eq!(parse(b'b', begin), Some(Said::Begin(Position { term: 2, offset: 24 }, "ab".into())));
        assert!((0..=16).all(|length| parse(b'b', &begin[..length]).is_none()));
        assert_eq!([parse(b'n', b"\0"), parse(b'p', b""), parse(b'E', b"SFATAL\0\0")], [None, None, None]);
    }
}
