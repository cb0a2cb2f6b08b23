//! Pageservers and moves as people read them.

use jiff::Timestamp;
use ogel_api::pageservers::{Move, MoveReason, MoveStep, Pageserver, Pageservers};

use crate::commands::text::{ago, columns, size};

/// How many moves that have ended a list shows; `--json` has more.
const SHOWN_MOVES: usize = 5;

pub fn projects(count: u64) -> String {
    if count == 1 { "1 project".into() } else { format!("{count} projects") }
}

fn row(one: &Pageserver) -> [String; 6] {
    let shift = match (one.is_draining, one.is_filling) {
        (true, _) if one.projects == 0 => ", drained",
        (true, _) => ", draining",
        (false, true) => ", filling",
        (false, false) => "",
    };
    let disk = match one.disk_bytes {
        0 => "-".into(),
        all => format!("{} of {}", size(one.needed_bytes), size(all)),
    };
    let address = if one.address.is_empty() { "-" } else { &one.address };
    let (projects, awake) = (one.projects.to_string(), one.awake_projects.to_string());
    [one.number.to_string(), address.into(), format!("{}{shift}", one.state), projects, awake, disk]
}

pub fn table<'a>(all: impl IntoIterator<Item = &'a Pageserver>) -> String {
    columns(["pageserver", "address", "state", "projects", "running", "disk needed"], all.into_iter().map(row))
}

/// The table, the last moves, and what is wrong.
pub fn list(all: &Pageservers) -> String {
    let under_way = all.moves.iter().filter(|one| !one.step.has_ended()).count();
    let when = |one: &Move| match one.ended_at {
        Some(at) => format!("{}: {}", ago(Timestamp::now().duration_since(at).as_secs()), line(one)),
        None => format!("in progress: {}", line(one)),
    };
    let moves: Vec<String> = all.moves.iter().take(under_way + SHOWN_MOVES).map(when).collect();
    let troubles: Vec<&str> = all.pageservers.iter().filter_map(|one| one.trouble.as_deref()).collect();
    let parts =
        [table(&all.pageservers), super::secondary::report(&all.secondaries), moves.join("\n"), troubles.join("\n")];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n\n")
}

/// A move in one line.
pub fn line(one: &Move) -> String {
    let Move { from, to, .. } = one;
    let name =
        one.project.as_ref().map_or_else(|| format!("tenant {}", one.tenant), |name| name.escape_debug().to_string());
    let why = match one.reason {
        MoveReason::Asked => "on request".into(),
        MoveReason::Drain => format!("to drain pageserver {from}"),
        MoveReason::Fill => format!("to rebalance onto pageserver {to}"),
        MoveReason::Full => format!("because pageserver {from} is low on disk space"),
        MoveReason::Lost => format!("because pageserver {from} failed"),
    };
    match one.step {
        MoveStep::Done => format!("{name} moved from pageserver {from} to {to}, {why}"),
        MoveStep::GivenUp => {
            format!(
                "could not move {name} to pageserver {to}: {}",
                one.error.as_deref().unwrap_or("the move was aborted")
            )
        }
        _ => format!("{name} is moving from pageserver {from} to {to}, {why}; {}", doing(one)),
    }
}

/// The step that a move is at.
pub fn doing(Move { from, to, step, missing_bytes, error, .. }: &Move) -> String {
    let doing = match (step, missing_bytes) {
        (MoveStep::Warm, Some(bytes @ 1..)) => {
            format!("pageserver {to} is downloading layers, {} remaining", size(*bytes))
        }
        (MoveStep::Warm, _) => format!("pageserver {to} is downloading layers"),
        (MoveStep::Pause, _) => format!("pageserver {from} is uploading its remaining layers"),
        (MoveStep::Claim, _) => format!("pageserver {to} is taking ownership"),
        (MoveStep::CatchUp, _) => format!("pageserver {to} is catching up on WAL"),
        (MoveStep::Tell, _) => "the computes are switching to the new pageserver".into(),
        (MoveStep::LetGo | MoveStep::Done | MoveStep::GivenUp, _) => {
            format!("pageserver {from} is detaching the project")
        }
    };
    error.as_ref().map_or_else(|| doing.clone(), |error| format!("{doing}: retrying after an error: {error}"))
}
