//! Prints errors on standard error: as text, or with `--json` as one line of JSON with a stable code.

use std::{
    io::Write,
    process::{Output, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use ogel_api::history::HistoryError;
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use crate::{
    client::Ended,
    hints, layout,
    platform::{Distrust, Refused, Unknown},
    progress::say,
};

static PRINTS_JSON: AtomicBool = AtomicBool::new(false);

/// Selects the format of all later errors.
pub fn print_as_json(json: bool) {
    PRINTS_JSON.store(json, Ordering::Relaxed);
}

/// The codes of errors that `ogel` detects itself. A refusal of the control plane keeps its own code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Code {
    Usage,
    NoCluster,
    NotRunning,
    NotFound,
    AlreadyExists,
    ConfirmationRequired,
    Unreachable,
    UntrustedCertificate,
    Failed,
}

impl Code {
    /// An error with this code. It can also be the context of another error.
    pub fn error(self, message: impl Into<String>) -> Coded {
        Coded { code: self, message: message.into() }
    }

    /// Whether an error has this code.
    pub fn is_in(self, error: &anyhow::Error) -> bool {
        error.downcast_ref::<Coded>().is_some_and(|coded| coded.code == self)
    }

    fn name(self) -> &'static str {
        match self {
            Self::Usage => "USAGE",
            Self::NoCluster => "NO_CLUSTER",
            Self::NotRunning => "NOT_RUNNING",
            Self::NotFound => "NOT_FOUND",
            Self::AlreadyExists => "ALREADY_EXISTS",
            Self::ConfirmationRequired => "CONFIRMATION_REQUIRED",
            Self::Unreachable => "UNREACHABLE",
            Self::UntrustedCertificate => "UNTRUSTED_CERTIFICATE",
            Self::Failed => "FAILED",
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Coded {
    code: Code,
    message: String,
}

/// The response to a diff, undo or merge ended with an error.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.message)]
pub struct Failed(pub HistoryError);

fn code_of(error: &anyhow::Error) -> &str {
    if let Some(Coded { code, .. }) = error.downcast_ref() {
        return code.name();
    }
    let of_server = error.downcast_ref().map(|Refused { code, .. }| code.as_str());
    let of_server = of_server.or(error.downcast_ref().map(|Failed(error)| error.code.as_str()));
    let own = match error.downcast_ref() {
        Some(Ended::Before(_)) => Code::NotRunning,
        _ if error.is::<Unknown>() => Code::NotFound,
        _ if error.is::<Distrust>() => Code::UntrustedCertificate,
        _ => Code::Failed,
    };
    of_server.filter(|code| !code.is_empty()).unwrap_or(own.name())
}

#[derive(Serialize, Deserialize)]
struct Report {
    code: String,
    message: String,
    hints: Vec<String>,
}

impl Report {
    fn new(code: &str, text: &str) -> Self {
        let text = layout::advise(text);
        let message: Vec<&str> = text.lines().filter(|line| !line.starts_with("hint: ")).collect();
        let hints = text.lines().filter_map(|line| line.strip_prefix("hint: ")).map(str::to_owned).collect();
        Self { code: code.to_owned(), message: message.join("\n"), hints }
    }

    fn print(&self) {
        let text = match PRINTS_JSON.load(Ordering::Relaxed) {
            true => serde_json::to_string(self).expect("strings are always JSON"),
            false => self.hints.iter().fold(format!("ogel: {}", self.message), |text, hint| text + "\nhint: " + hint),
        };
        let _may_be_closed = writeln!(std::io::stderr(), "{text}");
    }
}

pub fn print(error: &anyhow::Error) {
    let text = hints::error_text(error);
    if PRINTS_JSON.load(Ordering::Relaxed) {
        Report::new(code_of(error), &text).print();
    } else {
        say(&text);
    }
}

/// Runs a service's tool, or `ogel --json`, and prints its errors in the selected format. Other lines are unchanged.
pub async fn run_child(command: &mut Command) -> std::io::Result<Output> {
    let mut child = command.stderr(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stderr.take().expect("it is piped")).split(b'\n');
    let relay = async {
        while let Ok(Some(line)) = lines.next_segment().await {
            let line = String::from_utf8_lossy(&line);
            let of_tool = line.strip_prefix("error: ").filter(|_| PRINTS_JSON.load(Ordering::Relaxed));
            match of_tool.map(|text| Report::new(Code::Failed.name(), text)).or(serde_json::from_str(&line).ok()) {
                Some(report) => report.print(),
                None => drop(writeln!(std::io::stderr(), "{line}")),
            }
        }
    };
    tokio::join!(child.wait_with_output(), relay).0
}
