//! Reads request bodies within the memory budget.

use std::{future::poll_fn, pin::Pin, time::Duration};

use axum::body::{Body, Bytes, HttpBody};
use ogel_pgwire::{ServerMessage, sqlstate};
use tokio::time::{Instant, timeout, timeout_at};

use super::budget::{Budget, Owner, Reservation};

const MAX_BYTES: usize = 16 << 20;
/// A body of this size is no larger than the buffers of its connection, and never waits for the budget.
const UNRESERVED_BYTES: usize = 16 << 10;
/// An upload can lag behind the minimum rate by this much. A slow client would otherwise keep its reservation.
const GRACE: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_MS: usize = 64;

/// Data whose memory stays reserved until it is dropped.
pub struct Buffered {
    data: Vec<u8>,
    reservation: Reservation,
}

impl AsRef<[u8]> for Buffered {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

impl Buffered {
    /// Replaces the data with its parsed form.
    pub fn replace(&mut self, data: Vec<u8>) {
        self.data = data;
    }

    /// Releases the part of the reservation that the data does not use.
    pub fn into_bytes(mut self) -> Bytes {
        self.reservation.shrink_to(self.data.len());
        Bytes::from_owner(self)
    }
}

/// Reads a body, after reserving `copies` times its length.
pub async fn read(body: &mut Body, budget: &Budget, owner: &Owner, copies: usize) -> Result<Buffered, ServerMessage> {
    let declared = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    let (mut data, mut reservation, mut began) = (Vec::<u8>::new(), None, Instant::now());
    let mut chunk = Bytes::new();
    loop {
        let length = declared.unwrap_or(data.len() + chunk.len());
        if length > MAX_BYTES {
            let text = format!("the request exceeds {} MB", MAX_BYTES >> 20);
            return Err(ServerMessage::error(sqlstate::PROGRAM_LIMIT_EXCEEDED, text));
        }
        if length > UNRESERVED_BYTES && reservation.is_none() {
            reservation = Some(budget.reserve(owner, declared.unwrap_or(MAX_BYTES) * copies).await?);
            began = Instant::now();
        }
        data.reserve(length - data.len());
        data.extend_from_slice(&chunk);
        let deadline = began + GRACE + Duration::from_millis((data.len() / MIN_BYTES_PER_MS) as u64);
        match timeout_at(deadline, next_chunk(body)).await {
            Ok(None) => return Ok(Buffered { data, reservation: reservation.unwrap_or_default() }),
            Ok(Some(Ok(next))) => chunk = next,
            Ok(Some(Err(error))) => return Err(incomplete(&error.to_string())),
            Err(_) => return Err(incomplete("the client sent it too slowly")),
        }
    }
}

/// Skips the rest of a refused request. A client that is still sending would otherwise miss the response.
pub async fn discard(body: &mut Body) {
    let skip = async { while let Some(Ok(_)) = next_chunk(body).await {} };
    let _the_connection_is_then_closed = timeout(GRACE, skip).await;
}

async fn next_chunk(body: &mut Body) -> Option<Result<Bytes, axum::Error>> {
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await?;
    Some(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

fn incomplete(reason: &str) -> ServerMessage {
    ServerMessage::error(sqlstate::CONNECTION_FAILURE, format!("could not read the request: {reason}"))
}

#[cfg(test)]
mod tests {
    use futures::{StreamExt, stream};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stalled_upload_loses_its_reservation() {
        let (budget, owner) = (Budget::new(256 << 20), Owner::Project("shop".into()));
        let first = stream::iter([std::io::Result::Ok(vec![0_u8; UNRESERVED_BYTES + 1])]);
        let mut body = Body::from_stream(first.chain(stream::pending()));
        let reserved = async {
            tokio::time::sleep(GRACE / 2).await;
            budget.reserved_bytes()
        };
        let (read, reserved) = tokio::join!(read(&mut body, &budget, &owner, 1), reserved);
        assert_eq!(read.err().map(|error| error.sqlstate).as_deref(), Some("08006"));
        assert_eq!((reserved, budget.reserved_bytes()), (MAX_BYTES, 0));
    }
}
