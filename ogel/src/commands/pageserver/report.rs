//! Pageservers and moves as people read them.

use jiff::Timestamp;
use ogel_api::pageservers::{Move, MoveReason, MoveStep, Pageserver, Pageservers};

use crate::commands::text::ago;

/// How many moves that have ended a list shows; `--json` has more.
const SHOWN_MOVES: usize = 5;

pub fn projects(count: u64) -> String {
    if count == 1 { "1 project".into() } else { format!("{count} projects") }
}

fn size(bytes: u64) -> String {
    if bytes < 10 << 30 { format!("{} MiB", bytes >> 20) } else { format!("{} GiB", bytes >> 30) }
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

pub fn table(all: &[Pageserver]) -> String {
    let head = ["pageserver", "address", "state", "projects", "awake", "disk needed"].map(String::from);
    let rows: Vec<[String; 6]> = [head].into_iter().chain(all.iter().map(row)).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let line = |row: &[String; 6]| {
        let cells: Vec<String> = row.iter().enumerate().map(|(at, cell)| format!("{cell:<0$}", width(at))).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// The table, the last moves, and what is wrong.
pub fn list(all: &Pageservers) -> String {
    let under_way = all.moves.iter().filter(|one| !one.step.has_ended()).count();
    let when = |one: &Move| match one.ended_at {
        Some(at) => format!("{}: {}", ago(Timestamp::now().duration_since(at).as_secs()), line(one)),
        None => format!("now: {}", line(one)),
    };
    let moves: Vec<String> = all.moves.iter().take(under_way + SHOWN_MOVES).map(when).collect();
    let troubles: Vec<&str> = all.pageservers.iter().filter_map(|one| one.trouble.as_deref()).collect();
    let parts = [table(&all.pageservers), moves.join("\n"), troubles.join("\n")];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n\n")
}

/// A move in one line.
pub fn line(one: &Move) -> String {
    let Move { from, to, .. } = one;
    let name =
        one.project.as_ref().map_or_else(|| format!("tenant {}", one.tenant), |name| name.escape_debug().to_string());
    let why = match one.reason {
        MoveReason::Asked => "as asked".into(),
        MoveReason::Drain => format!("since {from} is drained"),
        MoveReason::Fill => format!("since {to} is filled"),
        MoveReason::Full => format!("since {from} is full"),
        MoveReason::Lost => format!("since {from} is lost"),
    };
    match one.step {
        MoveStep::Done => format!("{name} has moved from {from} to {to}, {why}"),
        MoveStep::GivenUp => {
            format!("{name} has not moved to {to}: {}", one.error.as_deref().unwrap_or("it was given up"))
        }
        _ => format!("{name} is moving from {from} to {to}, {why}; {}", doing(one)),
    }
}

/// The step that a move is at.
pub fn doing(Move { from, to, step, missing_bytes, error, .. }: &Move) -> String {
    let doing = match (step, missing_bytes) {
        (MoveStep::Warm, Some(bytes @ 1..)) => format!("pageserver {to} fetches layers, {} to go", size(*bytes)),
        (MoveStep::Warm, _) => format!("pageserver {to} fetches layers"),
        (MoveStep::Pause, _) => format!("pageserver {from} uploads what it has"),
        (MoveStep::Claim, _) => format!("pageserver {to} takes over"),
        (MoveStep::CatchUp, _) => format!("pageserver {to} ingests the newest WAL"),
        (MoveStep::Tell, _) => "the computes switch".into(),
        (MoveStep::LetGo | MoveStep::Done | MoveStep::GivenUp, _) => format!("pageserver {from} lets go"),
    };
    error.as_ref().map_or_else(|| doing.clone(), |error| format!("{doing}: trying again, since {error}"))
}
