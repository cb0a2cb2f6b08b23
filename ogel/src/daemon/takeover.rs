//! The daemon on either side of a takeover: the new cluster brings the copy's objects over, and the old one finds that
//! its safekeepers take no WAL.

use std::{
    fs,
    process::Stdio,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::storage::restore::{self, Writes, stop_of};
use ogel_object_store::Opening;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{Daemon, bring_up::local};
use crate::{cluster::Cluster, protocol::answers::BringingOver, restore::signal_when_parent_exits, tools};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// After a failure; it doubles, since each try lists the store.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(600);
/// How long a start waits for the copy that lets writers go on.
const COPY_PATIENCE: Duration = Duration::from_secs(60);
const WRITES: &str = "/v1/writes";

/// Whether a majority of these safekeepers, of which some did not answer, has passed its deadline.
pub fn is_overdue(told: &[Option<Writes>]) -> bool {
    restore::is_overdue(told, Timestamp::now().as_millisecond().unsigned_abs())
}

impl Daemon {
    /// Whether each safekeeper takes WAL. Those of a follower never do, which is no news.
    pub(super) async fn writes(&self, cluster: &Cluster) -> Vec<Option<Writes>> {
        let http = self.http.within(ANSWER_TIMEOUT);
        let asked = cluster.safekeepers.iter().filter(|_| cluster.follows.is_none());
        let addresses: Vec<String> = asked.map(|node| local(node.http_port)).collect();
        let asks: Vec<_> = addresses.iter().map(|address| http.get::<Writes>(address, WRITES)).collect();
        join_all(asks).await.into_iter().map(Result::ok).collect()
    }

    /// Before computes start: refuses if another cluster has taken over (H98), and waits if a copy is overdue.
    pub(super) async fn await_writes(&self, say: &impl Fn(&str)) -> anyhow::Result<()> {
        let (cluster, began, mut has_said) = (self.cluster.lock().await.clone(), Instant::now(), false);
        loop {
            let told = self.writes(&cluster).await;
            if let Some(stop) = stop_of(&told) {
                bail!(
                    "{stop}; hint: if you have abandoned the cluster that took over, run `ogel store allow-writes` \
                     to allow writes here again"
                );
            }
            if cluster.environment().second_remote().is_none() {
                return self.end_deadlines(&cluster, &told).await;
            }
            if !is_overdue(&told) || began.elapsed() > COPY_PATIENCE {
                return Ok(());
            }
            if !std::mem::replace(&mut has_said, true) {
                say("waiting for a backup to complete, as OGEL_STOP_WITHOUT_COPY_S requires");
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Without a copier nobody would move them on.
    async fn end_deadlines(&self, cluster: &Cluster, told: &[Option<Writes>]) -> anyhow::Result<()> {
        for (node, writes) in cluster.safekeepers.iter().zip(told) {
            if writes.as_ref().is_some_and(|writes| writes.until_unix_ms.is_some()) {
                self.http.post::<Writes>(&local(node.http_port), WRITES, &Writes::default()).await?;
            }
        }
        Ok(())
    }

    /// Copies what the cluster's store has only borrowed, and then forgets the other store with its key.
    pub(super) async fn bring_over(self: Arc<Self>) {
        let (mut pause, file) = (RETRY_MIN, self.layout.behind());
        while file.exists() {
            if !self.host.is_up.load(Ordering::Relaxed) {
                tokio::time::sleep(LOOK_INTERVAL).await;
                continue;
            }
            let result = self.bring_all_over().await;
            super::jobs::FAILOVER_COPY.report("", &result);
            let Err(error) = result else { continue };
            let failure = format!("{error:#}");
            eprintln!("ogel: could not copy all data from the backup repository, retrying: {failure}");
            self.bringing_over.lock().failure = Some(failure);
            tokio::time::sleep(pause).await;
            pause = RETRY_MAX.min(2 * pause);
        }
    }

    async fn bring_all_over(&self) -> anyhow::Result<()> {
        // Only the pageserver binary can verify layers.
        let mut command =
            tools::tool(&self.layout, &*self.cluster.lock().await, "pageserver", &["store", "bring-over"])?;
        signal_when_parent_exits(&mut command, libc::SIGKILL);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn()?;
        let mut progress = BufReader::new(child.stdout.take().expect("it is piped")).lines();
        while let Some(line) = progress.next_line().await? {
            let left_bytes: u64 = line.parse().context("could not parse the output of pageserver")?;
            let mut told = self.bringing_over.lock();
            // A failure is over when objects come again.
            if told.left_bytes.is_some_and(|before| left_bytes < before) {
                told.failure = None;
                super::jobs::FAILOVER_COPY.succeed("");
            }
            told.left_bytes = Some(left_bytes);
        }
        let output = child.wait_with_output().await?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{} ({})", message.trim().trim_start_matches("error: "), output.status);
        fs::remove_file(self.layout.behind())?;
        eprintln!("ogel: all data has been copied; the original cluster's backup repository is no longer needed");
        Ok(())
    }

    /// For `ogel status`; none unless the cluster still needs the store that it has taken over from.
    pub(super) fn still_bringing_over(&self) -> Option<BringingOver> {
        let opening = Opening::read(&self.layout.behind()).transpose()?;
        let store = opening.map_or_else(|_| "the backup repository".into(), |opening| opening.url().to_owned());
        Some(BringingOver { store, ..self.bringing_over.lock().clone() })
    }
}
