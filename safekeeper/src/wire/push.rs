//! A proposer's connection: `START_WAL_PUSH`.
//!
//! Each has a thread of its own, because the path of a commit goes through it: the thread sleeps in the kernel until
//! WAL comes, writes and flushes it itself, and answers itself. Every hop to another thread would add two wake-ups to
//! each commit.
//!
//! While several commits come at a time, such a thread does not interrupt others where all processors are busy
//! ([`Crowd`]): those are the sessions whose next commits then share a flush and an answer.

use std::{
    net,
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use bytes::BufMut;
use ogel_ids::Lsn;
use ogel_pgwire::{BlockingReader, BlockingSocket, Connection, FrontendMessage, Received, WireError, wait_to_send};
use quorum::{AcceptorEvent, AcceptorMessage, ConnectionId, ProposerMessage, Refused};
use tokio::{runtime::Handle, sync::oneshot};

use super::{
    crowd::Crowd,
    feedback::{ReplicaFeedback, Subscription},
};
use crate::{
    metrics::{Metrics, Present},
    timeline::{Outbox, Timeline},
    writes::WriteGate,
};

/// A proposer that is not elected yet may have nothing to say for so long.
const SILENCE_BEFORE_WAL: Duration = Duration::from_secs(60);
/// An elected proposer sends a heartbeat each second: one that is silent for so long is gone.
const SILENCE: Duration = Duration::from_secs(10);
/// A proposer that takes nothing for so long is gone.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a thread that waits looks whether it still should. A heartbeat comes sooner, so it wakes only once.
const LOOK_AROUND: Duration = Duration::from_millis(1200);
/// A proposer whose WAL is not taken any more is heard for so long: it has yet to say what a quorum has acknowledged.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// Of a connection's thread.
const STACK_BYTES: usize = 1 << 20;
/// Bytes received at most before they are worked on.
const ROUND_BYTES: usize = 1 << 20;

/// Serves one proposer, or tells it why not. With `feedback` it hears what replicas need.
pub async fn serve(
    mut connection: Connection,
    timeline: Result<Arc<Timeline>, Refused>,
    feedback: Option<Arc<ReplicaFeedback>>,
    gate: (Arc<WriteGate>, bool),
    metrics: &Metrics,
) -> Result<(), WireError> {
    connection.writer().copy_both_response();
    connection.writer().flush().await?;
    let timeline = match timeline {
        Ok(timeline) => timeline,
        Err(refused) => {
            let refused = AcceptorMessage::Refused(refused).encode();
            connection.writer().copy_data(|body| body.put_slice(&refused));
            connection.writer().copy_done();
            return connection.writer().flush().await;
        }
    };
    let _present = Present::count(&metrics.proposers);
    let wanted = ["ogel.generations", "ogel.rate_limits"].map(|option| super::is_on(connection.startup(), option));
    let reader = connection.into_blocking()?;
    let _hang_up = HangUp(reader.socket().clone());
    let (result, ended) = oneshot::channel();
    let runtime = Handle::current();
    let thread = thread::Builder::new().name("push".into()).stack_size(STACK_BYTES).spawn(move || {
        let _entered = runtime.enter();
        let _session_is_gone = result.send(Push::new(reader, timeline, feedback, wanted, gate).and_then(Push::run));
    });
    match thread {
        Ok(_) => ended.await.unwrap_or(Err(WireError::Closed)),
        Err(error) => {
            tracing::error!(%error, "could not start a thread for a proposer, so this safekeeper cannot accept its WAL; raise the limit \
                 on threads");
            Err(error.into())
        }
    }
}

/// Ends the thread when nobody waits for it any more.
struct HangUp(Arc<BlockingSocket>);

impl Drop for HangUp {
    fn drop(&mut self) {
        let _ended_already = self.0.shutdown(net::Shutdown::Both);
    }
}

/// The thread's end of the connection.
struct Push {
    reader: BlockingReader,
    outbox: Arc<Outbox>,
    connected: Connected,
    last_heard: Instant,
    silence: Duration,
    crowd: Crowd,
    gate: Arc<WriteGate>,
    /// Whether the proposer can decode `RefusalCode::WritesDisabled`.
    knows_code: bool,
    /// When the gate was found closed. This connection takes no WAL from then on.
    barred_since: Option<Instant>,
    _feedback: Option<Subscription>,
}

/// Tells the timeline when the connection is gone, however it ends.
struct Connected {
    timeline: Arc<Timeline>,
    id: ConnectionId,
}

impl Drop for Connected {
    fn drop(&mut self) {
        self.timeline.disconnect(self.id);
    }
}

impl Push {
    fn new(
        reader: BlockingReader,
        timeline: Arc<Timeline>,
        feedback: Option<Arc<ReplicaFeedback>>,
        [wants_generations, wants_rate_limits]: [bool; 2],
        (gate, knows_code): (Arc<WriteGate>, bool),
    ) -> Result<Self, WireError> {
        reader.socket().set_read_timeout(Some(LOOK_AROUND))?;
        let (id, outbox) = timeline.connect(reader.socket().clone());
        if wants_generations {
            outbox.tell_generations();
        }
        if wants_rate_limits {
            outbox.tell_rate_limits();
        }
        Ok(Self {
            _feedback: feedback.map(|feedback| feedback.subscribe(timeline.key(), outbox.clone())),
            reader,
            outbox,
            connected: Connected { timeline, id },
            last_heard: Instant::now(),
            silence: SILENCE_BEFORE_WAL,
            crowd: Crowd::default(),
            gate,
            knows_code,
            barred_since: None,
        })
    }

    fn run(mut self) -> Result<(), WireError> {
        let timeline = self.connected.timeline.clone();
        loop {
            let ended = self.take_in()?;
            timeline.write_here();
            if ended {
                return Ok(());
            }
            if self.barred_since.is_some_and(|since| since.elapsed() >= LAST_WORDS) {
                let refusal = self.gate.refusal(self.knows_code);
                self.outbox.push(AcceptorMessage::Refused(refusal.clone()));
                self.outbox.close(refusal.text);
            }
            self.answer()?;
            if let Some(reason) = self.outbox.closed() {
                tracing::info!(timeline = %timeline.key(), reason, "closing a proposer's connection");
                return Ok(());
            }
            self.wait_for_room();
            if !self.receive()? && self.outbox.closed().is_none() {
                return Ok(());
            }
        }
    }

    /// Sleeps until bytes come; then takes in all that are there, within a limit. `false` at the end of the stream.
    fn receive(&mut self) -> Result<bool, WireError> {
        let (mut wait, mut received_bytes) = (true, 0);
        while received_bytes < ROUND_BYTES {
            match self.reader.receive(wait)? {
                Received::Bytes { count, more } => {
                    self.last_heard = Instant::now();
                    received_bytes += count;
                    if !more {
                        break;
                    }
                }
                Received::Nothing if self.last_heard.elapsed() >= self.silence => {
                    return Err(WireError::TimedOut("waiting for the proposer"));
                }
                Received::Nothing => break,
                Received::End => return Ok(received_bytes > 0), // what came is worked on first
            }
            wait = false;
        }
        Ok(true)
    }

    /// Gives all whole messages to the acceptor; `true` when the proposer has ended the stream.
    fn take_in(&mut self) -> Result<bool, WireError> {
        let mut appends = 0;
        // Asked after the bytes were received: what is taken was sent before the gate closed (H98).
        if self.gate.is_closed() {
            self.barred_since.get_or_insert_with(Instant::now);
        }
        while let Some(frame) = self.reader.next_frame()? {
            let data = match FrontendMessage::try_from(frame)? {
                FrontendMessage::CopyData(data) => data,
                FrontendMessage::CopyDone | FrontendMessage::CopyFail(_) | FrontendMessage::Terminate => {
                    return Ok(true);
                }
                _ => return Err(WireError::Malformed("expected CopyData from the proposer")),
            };
            let Connected { timeline, id } = &self.connected;
            match ProposerMessage::decode(data) {
                Ok(mut message) => {
                    if let ProposerMessage::Append(append) = &mut message {
                        if self.barred_since.is_some() {
                            // Only its commit position is heard. Any place in the log will do, and 0 has a meaning.
                            (append.begin, append.wal) = (append.begin.min(Lsn(1)), Default::default());
                        }
                        self.silence = SILENCE;
                        appends += u16::from(!append.wal.is_empty());
                    }
                    timeline.apply(AcceptorEvent::Message { connection: *id, message });
                }
                Err(error) => {
                    tracing::warn!(timeline = %timeline.key(), %error, "could not read a proposer's message");
                    self.outbox.push(AcceptorMessage::Refused(error.refusal()));
                    self.outbox.close(error.to_string());
                    return Ok(false);
                }
            }
        }
        if let Some(wake_up) = self.crowd.came(appends)
            && let Err(error) = wake_up.apply()
        {
            tracing::debug!(%error, ?wake_up, "could not change the scheduling policy");
        }
        Ok(false)
    }

    /// Sends what others could not. A proposer that does not take its answers is not read from.
    fn answer(&self) -> Result<(), WireError> {
        let began = Instant::now();
        while !self.outbox.send() {
            if !wait_to_send(self.reader.socket(), LOOK_AROUND)? && began.elapsed() >= SEND_TIMEOUT {
                return Err(WireError::TimedOut("answering the proposer"));
            }
        }
        Ok(())
    }

    /// Waits until the disk has caught up, so that memory stays bounded.
    fn wait_for_room(&self) {
        let timeline = &self.connected.timeline;
        while !timeline.has_room() && self.outbox.closed().is_none() {
            let room = tokio::time::timeout(LOOK_AROUND, timeline.wait_for_room());
            let _looks_around = Handle::current().block_on(room);
        }
    }
}
