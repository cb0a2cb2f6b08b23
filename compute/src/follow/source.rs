//! Committed WAL, from whichever safekeeper has it.
//!
//! One is read. All are asked how far they are, because one that is frozen or cut off from the writer looks like a branch on which nothing happens.

use std::{cell::Cell, convert::Infallible, time::Duration};

use anyhow::{Context, bail, ensure};
use bytes::{Buf, BufMut, Bytes};
use futures::future::join_all;
use ogel_ids::Lsn;
use ogel_pgwire::{Client, ConnectOptions};
use ogel_util::Backoff;
use tokio::{
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::Position;
use crate::{config::Config, life::local_wal};

/// Between two questions to one safekeeper.
const ASK_INTERVAL: Duration = Duration::from_millis(250);
/// For its answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The same while the clients of a moving compute wait.
const LAST_ANSWER_WITHIN: Duration = Duration::from_millis(500);
const REPLAY_CHECK: Duration = Duration::from_millis(5);
/// The one that is read may lack for so long what another one has.
const PATIENCE: Duration = Duration::from_millis(400);
/// It grows to this while no safekeeper brings anything: old WAL comes from the object store.
const MAX_PATIENCE: Duration = Duration::from_secs(20);
/// Before the next safekeeper is tried; it grows while none brings anything.
const RETRY: Backoff = Backoff::from_millis(20, 500);
/// A standby's status in which nothing is said: a safekeeper only wants to know that its reader is there.
const EMPTY_STATUS_BYTES: usize = 33;

/// WAL and where it begins. It ends with a page or a record (H52).
pub type Piece = (Lsn, Bytes);

/// What a safekeeper has said last: its commit position, or why it has not.
type Heard = Option<Result<Lsn, String>>;

/// The safekeepers of the branch.
pub struct Source<'a> {
    config: &'a Config,
    position: &'a Position,
    heard: watch::Sender<Vec<Heard>>,
}

/// How far one stream is.
struct Reading {
    /// All WAL in front is passed on.
    at: Cell<Lsn>,
    /// What its safekeeper has, by its own word.
    offered: Cell<Lsn>,
}

impl<'a> Source<'a> {
    /// Nothing is known of them yet.
    pub fn new(config: &'a Config, position: &'a Position) -> Self {
        Self { config, position, heard: watch::Sender::new(vec![None; config.safekeepers.len()]) }
    }

    pub(super) fn options(&self, node: usize) -> ConnectOptions {
        ConnectOptions::new(self.config.endpoint(&self.config.safekeepers[node].address))
            .parameter("replication", "true")
            .parameter("application_name", "replica")
            .setting("ogel.tenant", self.config.tenant)
            .setting("ogel.timeline", self.config.timeline)
    }

    /// Keeps asking all of them how far they are. Never ends.
    pub async fn watch(&self) {
        join_all((0..self.config.safekeepers.len()).map(|node| self.watch_one(node))).await;
    }

    /// Returns when all WAL is replayed that the safekeepers now know to be committed.
    pub async fn until_replayed(&self) {
        let ask = async |node| timeout(LAST_ANSWER_WITHIN, self.ask(node, &mut None)).await.ok()?.ok();
        let answers = join_all((0..self.config.safekeepers.len()).map(ask)).await;
        let end = answers.into_iter().flatten().fold(self.position.committed(), Lsn::max);
        while self.position.replayed() < end {
            sleep(REPLAY_CHECK).await;
        }
    }

    async fn watch_one(&self, node: usize) {
        let mut client = None;
        loop {
            let answer =
                timeout(ANSWER_WITHIN, self.ask(node, &mut client)).await.context("the safekeeper did not respond");
            let answer = answer.and_then(|answer| answer).map_err(|error| format!("{error:#}"));
            if let Ok(commit_lsn) = answer {
                self.position.note_committed(commit_lsn);
            }
            self.heard.send_modify(|heard| heard[node] = Some(answer));
            self.position.set_trouble(self.trouble());
            sleep(ASK_INTERVAL).await;
        }
    }

    /// A connection is kept only when its answer has come.
    async fn ask(&self, node: usize, kept: &mut Option<Client>) -> anyhow::Result<Lsn> {
        let mut client = match kept.take() {
            Some(client) => client,
            None => Client::connect(&self.options(node)).await?,
        };
        let answer = client.simple_query("IDENTIFY_SYSTEM").await?;
        *kept = Some(client);
        Ok(answer.value(0, "xlogpos").context("the safekeeper did not report its WAL position")?.parse()?)
    }

    fn trouble(&self) -> Option<String> {
        let heard = self.heard.borrow();
        let reasons = heard
            .iter()
            .zip(&self.config.safekeepers)
            .map(|(heard, safekeeper)| Some(format!("{}: {}", safekeeper.node_id, heard.as_ref()?.as_ref().err()?)));
        let reasons = reasons.collect::<Option<Vec<_>>>()?.join("; ");
        Some(format!("a safekeeper: none is responding, so the replication lag is unknown ({reasons})"))
    }

    /// The one that is farthest, among equals the next behind `after`; `after` itself only when no other answers.
    fn best(&self, after: usize) -> Option<(usize, Lsn)> {
        let heard = self.heard.borrow();
        let said = |node: usize| Some((node, *heard[node].as_ref()?.as_ref().ok()?));
        let others = (1..heard.len()).rev().filter_map(|step| said((after + step) % heard.len()));
        others.max_by_key(|(_, commit_lsn)| *commit_lsn).or_else(|| said(after))
    }

    /// Passes on all committed WAL from `from` on, without a gap. Ends only when no safekeeper has that WAL any more, and says so.
    pub async fn feed(&self, from: Lsn, pieces: &mpsc::Sender<Piece>) -> String {
        let count = self.config.safekeepers.len();
        // Replicas spread over the safekeepers.
        let mut node = getrandom::u32().map_or(0, |random| random as usize % count);
        let (mut at, mut patience, mut retry_after, mut refusals) = (from, PATIENCE, RETRY.min, 0);
        let mut news = self.heard.subscribe();
        loop {
            let Some((next, _)) = self.best(node) else {
                let _the_sender_is_ours = news.changed().await;
                continue;
            };
            node = next;
            let reading = Reading { at: Cell::new(at), offered: Cell::new(Lsn::INVALID) };
            let error = tokio::select! {
                Err(error) = self.read(node, &reading, pieces) => error,
                error = self.overtaken(node, &reading, pieces, patience) => {
                    patience = (patience * 2).min(MAX_PATIENCE);
                    error
                }
            };
            if reading.at.get() > at {
                (at, patience, retry_after) = (reading.at.get(), PATIENCE, RETRY.min);
            }
            refusals = if local_wal::is_gone(&error) { refusals + 1 } else { 0 };
            if refusals >= count {
                return format!("no safekeeper has the WAL at {at} any more: {error:#}");
            }
            let safekeeper = self.config.safekeepers[node].node_id;
            tracing::info!(%safekeeper, lsn = %at, reason = format!("{error:#}"), "stopped streaming WAL from a safekeeper");
            sleep(retry_after).await;
            retry_after = RETRY.after(retry_after);
        }
    }

    async fn read(&self, node: usize, reading: &Reading, pieces: &mpsc::Sender<Piece>) -> anyhow::Result<Infallible> {
        let client = Client::connect(&self.options(node).setting("ogel.batch", "on")).await?;
        let command = format!("START_REPLICATION PHYSICAL {}", reading.at.get());
        let (mut reader, mut writer) = client.copy_both(&command).await?;
        loop {
            let message = reader.receive().await?.context("the peer ended the WAL stream")?;
            let offered = match (message.first(), message.get(1..9), message.get(9..17)) {
                (Some(b'w'), _, Some(mut end)) | (Some(b'k'), Some(mut end), _) => Lsn(end.get_u64()),
                _ => bail!("unexpected message from the safekeeper"),
            };
            reading.offered.set(offered);
            self.position.note_committed(offered);
            let Some((begin, wal)) = local_wal::wal_of(message) else {
                writer.write(|body| {
                    body.put_u8(b'r');
                    body.put_bytes(0, EMPTY_STATUS_BYTES);
                });
                writer.flush().await?;
                continue;
            };
            ensure!(begin == reading.at.get(), "expected WAL at {}, received WAL at {begin}", reading.at.get());
            let end = Lsn(begin.0 + wal.len() as u64);
            pieces.send((begin, wal)).await.context("the WAL relay has stopped")?;
            reading.at.set(end);
        }
    }

    /// Ends when another safekeeper has had for a while what this one does not bring.
    async fn overtaken(
        &self,
        node: usize,
        reading: &Reading,
        pieces: &mpsc::Sender<Piece>,
        patience: Duration,
    ) -> anyhow::Error {
        let mut news = self.heard.subscribe();
        loop {
            let _the_sender_is_ours = news.changed().await;
            let before = reading.at.get();
            let Some((_, ahead)) = self.best(node).filter(|(_, ahead)| *ahead > before) else { continue };
            sleep(patience).await;
            let is_slow = reading.at.get() == before || reading.offered.get() < ahead;
            // While Postgres takes nothing, no safekeeper is to blame.
            if is_slow && pieces.capacity() > 0 {
                return anyhow::anyhow!("the safekeeper did not deliver the committed WAL up to {ahead}");
            }
        }
    }
}
