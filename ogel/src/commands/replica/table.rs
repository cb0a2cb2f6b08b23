//! Replicas as people read them.

use ogel_api::{host::Lag, replicas::Replica};

use crate::{
    commands::text::{columns, size},
    received::Received,
};

/// So many letters of a query are shown; `--json` has what the host tells.
const LONGEST_QUERY: usize = 120;

/// A line for each replica, then what holds some of them up. `branch` says what its branch is called here.
pub fn table(all: &[Received<Replica>], branch: impl Fn(&Replica) -> String) -> String {
    let rows = all.iter().map(|one| {
        let state = match (one.trouble.is_some(), one.is_awake) {
            (true, _) => "failed",
            (false, true) => "running",
            (false, false) => "suspended",
        };
        [one.id.clone(), branch(one), one.kind.to_string(), state.into(), one.lag.as_ref().map_or("-".into(), lag)]
    });
    let table = columns(["replica", "branch", "kind", "compute", "lag"], rows);
    [table].into_iter().chain(all.iter().filter_map(|one| hindrance(one))).collect::<Vec<_>>().join("\n")
}

fn lag(Lag { bytes, seconds, .. }: &Lag) -> String {
    if *bytes == 0 { "none".into() } else { format!("{}, {seconds:.1} s", size(*bytes)) }
}

fn hindrance(replica: &Replica) -> Option<String> {
    if let Some(trouble) = &replica.trouble {
        return Some(format!("replica {} failed to start: {}; hint: {}", replica.id, trouble.reason, trouble.next));
    }
    // Whoever can connect chooses the query, and must not steer somebody else's terminal with it.
    let words = replica.lag.as_ref()?.held_by.as_ref()?.split(|letter: char| letter.is_control() || letter == ' ');
    let mut query = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    if let Some((end, _)) = query.char_indices().nth(LONGEST_QUERY) {
        query.replace_range(end.., "…");
    }
    Some(format!("WAL replay on replica {} is blocked by a query: {query}", replica.id))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_query_takes_one_line() {
        let replica = json!({
            "id": "ep-a", "project_id": "p", "project": "shop", "branch_id": "b", "branch": "main", "kind": "follow", "is_awake": true, "reason": "",
            "since": "2026-01-01T00:00:00Z", "created_at": "2026-01-01T00:00:00Z",
            "lag": { "bytes": 3 << 20, "seconds": 16.04, "held_by": format!("SELECT\n\t\u{1b}[2J{}", "ö".repeat(200)) },
        });
        let shown = table(&[serde_json::from_value(replica).expect("understood")], |one| one.branch.clone());
        let lines: Vec<&str> = shown.lines().collect();
        assert_eq!(
            lines[..2],
            ["replica  branch  kind    compute  lag", "ep-a     main    follow  running  3.1 MB, 16.0 s"]
        );
        assert!(lines.len() == 3 && lines[2].contains("query: SELECT [2Jöö") && lines[2].ends_with("ö…"), "{shown}");
    }
}
