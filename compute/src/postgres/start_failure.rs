//! The errors with which PostgreSQL exited during startup. Pure.

use super::not_started;

/// PostgreSQL logs each invalid line of `postgresql.conf` at level `LOG`, and then exits with this error.
const INVALID_FILE: &str = "contains errors";
/// Clients that connect too early get errors that begin with these words.
const TOO_EARLY: &str = "the database system is";
const PORT_IN_USE: &str = "Address already in use";

/// The messages of one failed start.
#[derive(Debug, Clone)]
pub struct StartFailure {
    /// Ends with the exit status.
    errors: Vec<String>,
    hints: Vec<String>,
}

impl StartFailure {
    /// Parses the log of the start. Returns `None` if the cause is known not to be a setting.
    pub fn parse(log: &str, exit: String) -> Option<Self> {
        if log.contains(PORT_IN_USE) || not_started::is_disk_full(log) {
            return None;
        }
        let labeled = |labels: &[&str]| -> Vec<String> {
            let text = |line: &str| labels.iter().find_map(|label| Some(line.split_once(label)?.1.to_owned()));
            log.lines().filter_map(text).filter(|text| !text.contains(TOO_EARLY)).collect()
        };
        let mut errors = if log.contains(INVALID_FILE) { labeled(&["LOG:  "]) } else { Vec::new() };
        errors.extend(labeled(&["FATAL:  ", "PANIC:  "]));
        errors.extend(log.lines().filter_map(|line| line.strip_prefix("postgres: ")).map(str::to_owned));
        errors.push(exit);
        Some(Self { errors, hints: labeled(&["HINT:  ", "DETAIL:  "]) })
    }

    /// Whether the errors are the same, apart from numbers such as sizes, lines and directory names.
    pub fn is_like(&self, other: &Self) -> bool {
        let words = |failure: &Self| failure.errors.concat().replace(|c: char| c.is_ascii_digit(), "");
        words(self) == words(other)
    }

    /// Whether the messages point to this parameter.
    pub fn suggests(&self, name: &str) -> bool {
        self.errors.iter().chain(&self.hints).any(|text| mentions(text, name))
            || self.errors.iter().any(|error| not_started::concerns_memory_of(error, name))
    }

    /// The error that mentions this parameter, or else the first one.
    pub fn reason(&self, name: &str) -> String {
        let error = self.errors.iter().find(|error| mentions(error, name)).or(self.errors.first());
        error.and_then(|error| error.split(" in file \"").next()).unwrap_or_default().to_owned()
    }
}

fn mentions(text: &str, name: &str) -> bool {
    text.split(|c: char| c.is_whitespace() || "\"(),:=".contains(c))
        .any(|word| word.trim_end_matches('.').eq_ignore_ascii_case(name))
}
