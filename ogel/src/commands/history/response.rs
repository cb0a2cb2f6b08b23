//! Reads the JSON lines of a diff, undo, merge or measurement, and shows its progress.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use ogel_api::history::{HistoryError, HistoryLine};
use row_history::output::printable;
use serde::{Serialize, de::DeserializeOwned};

use crate::{commands::say, errors::Failed, platform::Held, target::Project};

/// A request that ends sooner prints no progress, and later steps are printed at most this often.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

pub struct Response {
    body: Held,
    buffer: Vec<u8>,
    /// The start of the next line, and how far the buffer has been searched for its end.
    start: usize,
    searched: usize,
    /// The step that has not been printed yet.
    step: Option<String>,
    printed_at: Instant,
    /// The project, as the option `-p` takes it.
    project: String,
    /// The option that selects the branch.
    branch: String,
}

impl Response {
    pub async fn open(project: &Project, branch: &str, route: &str, request: &impl Serialize) -> anyhow::Result<Self> {
        let path = format!("/ogel/v1/projects/{}/branches/{branch}/{route}", project.id);
        let body = project.api.stream(&path, &serde_json::to_value(request)?).await?;
        let (project, branch) = (project.typed().to_owned(), Project::branch_option(branch));
        Ok(Self {
            body,
            buffer: Vec::new(),
            start: 0,
            searched: 0,
            step: None,
            printed_at: Instant::now(),
            project,
            branch,
        })
    }

    /// The next line that is neither progress nor an error.
    pub async fn next(&mut self) -> anyhow::Result<HistoryLine> {
        self.next_as().await
    }

    /// The same for another type of line, which reports progress and errors like a [`HistoryLine`].
    pub async fn next_as<L: DeserializeOwned>(&mut self) -> anyhow::Result<L> {
        let unreadable = "could not parse the response of the control plane";
        loop {
            let Some(length) = self.buffer[self.searched..].iter().position(|byte| *byte == b'\n') else {
                self.buffer.drain(..self.start);
                (self.start, self.searched) = (0, self.buffer.len());
                self.receive().await?;
                continue;
            };
            let line = &self.buffer[self.start..self.searched + length];
            self.start = self.searched + length + 1;
            self.searched = self.start;
            if line.is_empty() {
                continue;
            }
            if !line.starts_with(br#"{"progress":"#) && !line.starts_with(br#"{"error":"#) {
                return serde_json::from_slice(line).context(unreadable);
            }
            match serde_json::from_slice(line).context(unreadable)? {
                HistoryLine::Progress(step) => self.step = Some(step),
                HistoryLine::Error(error) => {
                    bail!(Failed(HistoryError { message: self.with_project(&error.message), ..error }))
                }
                _ => bail!(unreadable),
            }
        }
    }

    /// Names the project in each command that a hint suggests, and the branch of a transaction.
    fn with_project(&self, message: &str) -> String {
        let parts = message.split('`').map(|part| match part.starts_with("ogel ") && !part.contains(" -p ") {
            true if part.starts_with("ogel history XID") => format!("{part}{} -p {}", self.branch, self.project),
            true => format!("{part} -p {}", self.project),
            false => part.to_owned(),
        });
        parts.collect::<Vec<_>>().join("`")
    }

    async fn receive(&mut self) -> anyhow::Result<()> {
        let lost = "lost the connection to the control plane; hint: repeating the command is safe";
        tokio::select! {
            chunk = self.body.chunk() => self.buffer.extend(chunk.context(lost)?.context(lost)?),
            () = tokio::time::sleep_until((self.printed_at + PROGRESS_INTERVAL).into()), if self.step.is_some() => {
                say(&printable(&self.step.take().unwrap_or_default()));
                self.printed_at = Instant::now();
            }
        }
        Ok(())
    }
}
