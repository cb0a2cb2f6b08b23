//! Reads request bodies within the memory budget.

use std::{future::poll_fn, pin::Pin, time::Duration};

use axum::body::{Body, Bytes, HttpBody};
use ogel_pgwire::{ServerMessage, sqlstate};
use tokio::time::{Instant, timeout, timeout_at};

use super::budget::{Budget, Requester, Reservation};

const MAX_BYTES: usize = 16 << 20;
/// A body of this size is no larger than the buffers of its connection, and never waits for the budget.
pub const UNRESERVED_BYTES: usize = 16 << 10;
/// An upload can lag behind the minimum rate by this much, however fast it began. It would otherwise keep its memory.
const GRACE: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_S: f64 = 64_000.0;

/// Data whose memory stays reserved until it is dropped.
pub struct Buffered {
    data: Vec<u8>,
    reservation: Option<Reservation>,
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
        if let Some(reservation) = &mut self.reservation {
            reservation.shrink_to(self.data.len());
        }
        Bytes::from_owner(self)
    }
}

/// Reads a body. Memory is reserved as it arrives, and then for `copies` times its length.
pub async fn read(
    body: &mut Body,
    budget: &Budget,
    requester: &Requester,
    copies: usize,
) -> Result<Buffered, ServerMessage> {
    let declared = body.size_hint().exact().map(|length| usize::try_from(length).unwrap_or(usize::MAX));
    let (mut data, mut reservation, mut deadline) = (Vec::<u8>::new(), None, Instant::now() + GRACE);
    let (mut chunk, max_length) = (Bytes::new(), declared.unwrap_or(MAX_BYTES).min(MAX_BYTES));
    loop {
        let received = data.len() + chunk.len();
        let length = declared.unwrap_or(received);
        if length > MAX_BYTES {
            let text = format!("the request exceeds {} MB", MAX_BYTES >> 20);
            return Err(ServerMessage::error(sqlstate::PROGRAM_LIMIT_EXCEEDED, text));
        }
        if length > UNRESERVED_BYTES && (reservation.is_none() || received > data.capacity()) {
            let (capacity, waiting_since) = ((2 * received).min(max_length), Instant::now());
            let reserved = reservation.get_or_insert_with(|| budget.begin(requester));
            budget.grow(reserved, capacity, max_length * copies).await?;
            deadline += waiting_since.elapsed();
            data.reserve_exact(capacity.saturating_sub(data.len()));
        }
        data.extend_from_slice(&chunk);
        deadline += Duration::from_secs_f64(chunk.len() as f64 / MIN_BYTES_PER_S);
        deadline = deadline.min(Instant::now() + GRACE);
        match timeout_at(deadline, next_chunk(body)).await {
            Ok(None) => break,
            Ok(Some(Ok(next))) => chunk = next,
            Ok(Some(Err(error))) => return Err(incomplete(&error.to_string())),
            Err(_) => return Err(incomplete("the client sent it too slowly")),
        }
    }
    if let Some(reserved) = &mut reservation {
        budget.grow(reserved, data.len() * copies, max_length * copies).await?;
    }
    Ok(Buffered { data, reservation })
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

    use super::{super::budget::Owner, *};

    #[tokio::test(start_paused = true)]
    async fn a_stalled_upload_loses_its_reservation() {
        let budget = Budget::new(256 << 20);
        let requester = Requester { owner: Owner::Project("shop".into()), revoked: Default::default() };
        let (first, began) = (stream::iter([std::io::Result::Ok(vec![0_u8; 4 << 20])]), Instant::now());
        let mut body = Body::from_stream(first.chain(stream::pending()));
        let reserved = async {
            tokio::time::sleep(GRACE / 2).await;
            budget.reserved_bytes()
        };
        let (read, reserved) = tokio::join!(read(&mut body, &budget, &requester, 1), reserved);
        assert_eq!(read.err().map(|error| error.sqlstate).as_deref(), Some("08006"));
        assert_eq!((reserved, budget.reserved_bytes()), (8 << 20, 0));
        assert!(began.elapsed() < 2 * GRACE, "a fast beginning gives it no more time");
    }
}
