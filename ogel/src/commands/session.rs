//! `ogel session`: lists, cancels and terminates the sessions of a branch.

use std::process::ExitCode;

use clap::Subcommand;
use ogel_api::sessions::{Backend, BackendId, Backends, Signal};
use reqwest::Method;

use super::{line, place::segment, text::columns};
use crate::{
    layout::Layout,
    received::{Received, parse},
    target::{self, Named},
};

/// Characters of a statement in the table.
const STATEMENT_WIDTH: usize = 80;

/// Options of `ogel session`.
#[derive(clap::Args)]
#[command(after_help = "These commands wake no compute, and work while all connections are in use.")]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    #[arg(long, short, global = true, value_name = "BRANCH")]
    branch: Option<String>,
    /// Use this replica of the branch instead of its primary
    #[arg(long, global = true, value_name = "ID")]
    replica: Option<String>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// List sessions, beginning with those that block others; statements are shown without their values
    #[command(visible_alias = "ls")]
    List,
    /// Cancel the running statement of a session
    Cancel {
        /// ID of the session, from `ogel session list`
        id: BackendId,
    },
    /// Terminate a session, which rolls back its transaction
    Terminate {
        /// ID of the session, from `ogel session list`
        id: BackendId,
    },
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let branch = project.branch(args.branch.as_deref()).await?;
    let path = format!("/ogel/v1/projects/{}/branches/{branch}/sessions", project.id);
    let query = args.replica.as_ref().map(|id| format!("?endpoint_id={}", segment(id))).unwrap_or_default();
    let (id, signal, done) = match args.verb {
        Verb::List => {
            let listed: Received<Backends> = parse(project.api.get(&format!("{path}{query}")).await?)?;
            line(&if json { format!("{:#}", listed.raw) } else { table(&listed) });
            return Ok(ExitCode::SUCCESS);
        }
        Verb::Cancel { id } => (id, Signal::Cancel, "cancelled the statement of"),
        Verb::Terminate { id } => (id, Signal::Terminate, "terminated"),
    };
    let session = project.api.ask(Method::POST, &format!("{path}/{id}/{}{query}", signal.verb()), None).await?;
    line(&if json { format!("{session:#}") } else { format!("{done} session {id}") });
    Ok(ExitCode::SUCCESS)
}

fn table(listed: &Backends) -> String {
    if listed.sessions.is_empty() {
        return if listed.is_running { "no sessions" } else { "no sessions: the compute is not running" }.into();
    }
    let headings = ["id", "role", "database", "application", "state", ">seconds", ">blocks", "waits for", "statement"];
    columns(headings, listed.sessions.iter().map(row))
}

/// Clients choose these texts, so control characters must not reach the terminal (G5).
fn row(session: &Backend) -> [String; 9] {
    let blockers: Vec<_> = session.blocked_by.iter().map(i32::to_string).collect();
    let wait = match &blockers[..] {
        [] => session.wait.clone(),
        [_] | [_, _] | [_, _, _] => Some(format!("process {}", blockers.join(", "))),
        [first, rest @ ..] => Some(format!("process {first} and {} more", rest.len())),
    };
    let statement = session.statement.as_ref().map(|text| {
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        text.char_indices().nth(STATEMENT_WIDTH).map_or_else(|| text.clone(), |(end, _)| format!("{}…", &text[..end]))
    });
    let cells = [
        Some(session.id.clone()),
        session.role.clone(),
        session.database.clone(),
        Some(session.application.clone()),
        if session.is_internal { Some("internal".into()) } else { session.state.clone() },
        session.transaction_ms.or(session.state_ms).map(|ms| (ms / 1000).to_string()),
        (session.blocks > 0).then(|| session.blocks.to_string()),
        wait,
        statement,
    ];
    cells
        .map(|cell| cell.filter(|text| !text.is_empty()).map_or("-".into(), |text| text.replace(char::is_control, " ")))
}
