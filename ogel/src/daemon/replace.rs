//! Replacing a safekeeper that lost its data; the node does the work, see the safekeeper's `POST /v1/rejoin`.

use std::time::Duration;

use anyhow::bail;
use ogel_api::{
    client::timelines::WRITE_TIMEOUT,
    storage::safekeeper::{Rejoining, RejoiningTimeline, Step},
};
use ogel_process::node::Phase;
use ogel_util::size;
use tokio::{sync::mpsc::UnboundedSender, time::sleep};

use super::{Daemon, bring_up::local};

const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

impl Daemon {
    /// Starts the node when it does not run, and waits until it is a member of all timelines again.
    pub async fn replace_safekeeper(
        &self,
        number: u64,
        progress: &UnboundedSender<String>,
    ) -> anyhow::Result<Rejoining> {
        let name = format!("safekeeper-{number}");
        let node = self.node(&name)?;
        if node.state().phase != Phase::Running {
            node.start().await?;
        }
        self.wait_until_ready(&name).await?;
        if let Some(loss) = self.lost_majority().await? {
            bail!("cannot replace {name}: there is no majority of safekeepers to copy from. {loss}");
        }
        let address = local(node.spec.http_port);
        self.http.within(WRITE_TIMEOUT).post::<Rejoining>(&address, "/v1/rejoin", &()).await?;
        let mut said = String::new();
        loop {
            let status: Rejoining = self.http.within(ANSWER_TIMEOUT).get(&address, "/v1/rejoin").await?;
            let now = describe(&status);
            if now != said {
                let _nobody_listens = progress.send(format!("{name}: {now}"));
                said = now;
            }
            if !status.running {
                if status.complete {
                    return Ok(status);
                }
                bail!(
                    "could not finish replacing {name}: {}; hint: fix the cause and repeat the command",
                    failures(&status)
                );
            }
            sleep(LOOK_INTERVAL).await;
        }
    }
}

fn describe(status: &Rejoining) -> String {
    let is_finished =
        |one: &&RejoiningTimeline| !matches!(one.step, Step::Waiting | Step::Adopting | Step::Pulling { .. });
    let (all, done) = (status.timelines.len(), status.timelines.iter().filter(is_finished).count());
    let copied = status.timelines.iter().find_map(|timeline| match timeline.step {
        Step::Pulling { done_bytes, total_bytes } => {
            Some(format!(", {} of {} of the current timeline copied", size(done_bytes), size(total_bytes)))
        }
        _ => None,
    });
    format!("{done} of {all} timelines{}", copied.unwrap_or_default())
}

fn failures(status: &Rejoining) -> String {
    let failed = status.timelines.iter().filter_map(|timeline| match &timeline.step {
        Step::Failed { error } => Some(error),
        _ => None,
    });
    let mut all: Vec<&str> = status.errors.iter().chain(failed).map(String::as_str).collect();
    let count = all.len();
    all.truncate(3);
    match count {
        0 => "no other safekeeper has a timeline".into(),
        1..=3 => all.join("; "),
        _ => format!("{}; and {} more", all.join("; "), count - 3),
    }
}
