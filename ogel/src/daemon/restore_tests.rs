//! Runs `ogel backup test` every `OGEL_SECOND_DRILL_EVERY_S` seconds, and reports the last result in the status.

use std::{process::Stdio, sync::Arc, time::Duration};

use anyhow::Context;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::{process::Command, time::sleep};

use super::{Daemon, bring_up::local};
use crate::{
    last_drill::LastDrill, layout::COPIER, protocol::backups::BackupStatus, restore::signal_when_parent_exits,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A manual test that passes ends the failure of a scheduled one within this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Least time between two tests, in case a result cannot be recorded.
const RETRY_PAUSE: Duration = Duration::from_secs(3_600);

/// Describes a restore test that has failed.
pub fn failure(test: &LastDrill) -> Option<String> {
    let (at, problem) = (test.ended_at, test.problem.as_ref()?);
    Some(format!("the restore test of {at:.0} failed: {problem}; `ogel backup test` repeats it"))
}

impl Daemon {
    pub(super) async fn run_restore_tests(self: Arc<Self>) {
        let environment = self.cluster.lock().await.environment();
        let Some(store) = environment.second_remote() else { return };
        let Some(every) = environment.drill_interval() else {
            loop {
                self.report_restore_test(store);
                sleep(REPORT_INTERVAL).await;
            }
        };
        loop {
            // The schedule continues across restarts, and a manual test counts too.
            let last = self.report_restore_test(store);
            let age = last.map(|ended_at| ended_at.duration_until(Timestamp::now()));
            if let Some(left) = age.and_then(|age| every.checked_sub(age.unsigned_abs())) {
                sleep(left.min(REPORT_INTERVAL)).await;
            } else if self.has_backup().await {
                if let Err(error) = self.run_restore_test().await {
                    LastDrill::record(&self.layout, store, &Err(error));
                }
                if self.report_restore_test(store) == last {
                    sleep(every.min(RETRY_PAUSE)).await;
                }
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Reports the result of the last test, and returns when that ended.
    fn report_restore_test(&self, store: &str) -> Option<Timestamp> {
        let last = LastDrill::load(&self.layout, store)?;
        super::jobs::RESTORE_TEST.report("", &last.problem.map_or(Ok(()), Err));
        Some(last.ended_at)
    }

    async fn has_backup(&self) -> bool {
        let Ok(copier) = self.node(COPIER) else { return false };
        let status = self.http.get::<Value>(&local(copier.spec.http_port), "/v1/status").await;
        status.is_ok_and(|status| BackupStatus::of(&status).newest_copy_at.is_some())
    }

    /// The command records its own result, unless it is killed.
    async fn run_restore_test(&self) -> anyhow::Result<()> {
        let mut command = Command::new(self.install.program("ogel")?);
        command.arg("--dir").arg(self.layout.root()).args(["store", "drill"]).stdin(Stdio::null());
        ogel_process::node::give(&mut command, &crate::encryption::of_services(&self.layout).variables());
        // On this signal the command removes its temporary cluster.
        signal_when_parent_exits(&mut command, libc::SIGINT);
        let status = command.status().await.context("could not run ogel")?;
        anyhow::ensure!(matches!(status.code(), Some(0..=2)), "`ogel backup test` was terminated ({status})");
        Ok(())
    }

    /// Adds the last restore test to the copier's status. A failure is a problem until a test passes.
    pub(super) fn with_restore_test(&self, mut copier: Value) -> Value {
        let BackupStatus { store, mut troubles, .. } = BackupStatus::of(&copier);
        let Some(last) = LastDrill::load(&self.layout, &store) else { return copier };
        if let Some(failure) = failure(&last) {
            troubles.push(failure);
            copier["troubles"] = troubles.into();
        }
        copier["last_drill"] = json!(last);
        copier
    }
}
