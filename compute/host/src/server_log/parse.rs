//! Splits PostgreSQL's `stderr` log format into entries, and redacts passwords. Pure.
//!
//! A message has the form `PREFIX LABEL:  TEXT`, and each further line of its text begins with a tab.

use jiff::{Timestamp, tz::TimeZone};
use ogel_api::server_log::{ServerLogEntry, ServerLogFilter};

use super::time;

const ERRORS: [&str; 4] = ["WARNING", "ERROR", "FATAL", "PANIC"];
const NOTES: [&str; 4] = ["LOG", "INFO", "NOTICE", "DEBUG"];
const DETAILS: [&str; 7] = ["DETAIL", "HINT", "QUERY", "CONTEXT", "STATEMENT", "LOCATION", "BACKTRACE"];
const REDACTED: &str = " [redacted]";
/// The label of a line is within this many bytes.
const LINE_HEAD_BYTES: usize = 1024;

/// Which entries a request wants.
pub struct Selection {
    pub filter: ServerLogFilter,
    pub from: Option<Timestamp>,
    pub to: Option<Timestamp>,
    /// A text in lower case that each entry must contain.
    pub search: String,
    /// The compute's `log_timezone`.
    pub zone: TimeZone,
}

/// A time range was requested, but the prefixes of the entries do not show their times.
#[derive(Debug)]
pub struct UnknownTime;

impl Selection {
    #[cfg(test)]
    pub fn all() -> Self {
        Self { filter: ServerLogFilter::All, from: None, to: None, search: String::new(), zone: TimeZone::UTC }
    }

    /// The time of the first entry; none without a time range, which alone needs it.
    pub fn first_time(&self, log: &str) -> Result<Option<Timestamp>, UnknownTime> {
        let mut prefixes = log.lines().filter(|line| !line.starts_with('\t')).filter_map(split).peekable();
        if self.from.or(self.to).is_none() || prefixes.peek().is_none() {
            return Ok(None);
        }
        prefixes.find_map(|(prefix, ..)| time::of_prefix(prefix, &self.zone)).map(Some).ok_or(UnknownTime)
    }
}

/// The offset of the first entry that begins after the byte at `after`.
pub fn entry_start(log: &[u8], after: usize) -> Option<usize> {
    let mut starts = (after..log.len()).filter(|offset| log[*offset] == b'\n').map(|offset| offset + 1);
    starts.find(|start| {
        let head = &log[*start..log.len().min(start + LINE_HEAD_BYTES)];
        let length =
            head.iter().position(|byte| *byte == b'\n').or((head.len() == LINE_HEAD_BYTES).then_some(head.len()));
        let line = String::from_utf8_lossy(&head[..length.unwrap_or(0)]);
        !line.is_empty()
            && !line.starts_with('\t')
            && split(&line).is_none_or(|(_, label, _)| !DETAILS.contains(&label))
    })
}

/// An entry as PostgreSQL has written it, apart from redaction.
pub fn format(ServerLogEntry { prefix, severity, message, details, .. }: &ServerLogEntry) -> String {
    let first = format!("{severity}:  {message}");
    [&first]
        .into_iter()
        .chain(details)
        .flat_map(|text| [prefix.clone(), text.replace('\n', "\n\t"), "\n".into()])
        .collect()
}

/// The last `limit` selected entries.
pub fn entries(log: &str, selection: &Selection, limit: usize) -> Result<Vec<ServerLogEntry>, UnknownTime> {
    let Selection { filter, from, to, search, zone } = selection;
    let mut entries = Vec::new();
    log.lines().filter(|line| !line.is_empty()).for_each(|line| add_line(&mut entries, line));
    if from.or(*to).is_some() {
        // A line without a prefix gets the time of the entry before it.
        let mut last = selection.first_time(log)?;
        entries.retain_mut(|entry| {
            last = time::of_prefix(&entry.prefix, zone).or(last);
            entry.time = last;
            last.is_some_and(|time| from.is_none_or(|from| from <= time) && to.is_none_or(|to| time < to))
        });
    }
    entries.retain(|entry| match filter {
        ServerLogFilter::All => true,
        ServerLogFilter::Slow => entry.duration_ms.is_some(),
        ServerLogFilter::Errors => ERRORS.contains(&entry.severity.as_str()),
    });
    if !search.is_empty() {
        // A search of the original text would reveal passwords one character at a time.
        entries.retain(|entry| {
            let mut shown = entry.clone();
            redact(&mut shown);
            format(&shown).to_lowercase().contains(search)
        });
    }
    let mut recent = entries.split_off(entries.len().saturating_sub(limit));
    for entry in &mut recent {
        entry.time = entry.time.or_else(|| time::of_prefix(&entry.prefix, zone));
        redact(entry);
    }
    Ok(recent)
}

/// Drops the lines of an entry whose beginning is missing, because they cannot be redacted without it.
fn add_line(entries: &mut Vec<ServerLogEntry>, line: &str) {
    if let Some(continuation) = line.strip_prefix('\t') {
        if let Some(entry) = entries.last_mut() {
            entry.details.last_mut().unwrap_or(&mut entry.message).extend(["\n", continuation]);
        }
        return;
    }
    // Libraries can write to standard error directly.
    let (prefix, label, text) = split(line).unwrap_or(("", "LOG", line));
    if !DETAILS.contains(&label) {
        entries.push(ServerLogEntry {
            prefix: prefix.to_owned(),
            severity: label.to_owned(),
            message: text.to_owned(),
            details: Vec::new(),
            duration_ms: duration_ms(text).filter(|_| label == "LOG"),
            time: None,
        });
    } else if let Some(entry) = entries.last_mut() {
        entry.details.push(format!("{label}:  {text}"));
    }
}

fn split(line: &str) -> Option<(&str, &str, &str)> {
    line.match_indices(":  ").find_map(|(end, separator)| {
        let mut labels = ERRORS.into_iter().chain(NOTES).chain(DETAILS);
        labels.find_map(|label| Some((line[..end].strip_suffix(label)?, label, &line[end + separator.len()..])))
    })
}

fn duration_ms(text: &str) -> Option<f64> {
    // With `log_error_verbosity = verbose`, the SQLSTATE comes first.
    let (number, _) = text.trim_start_matches("00000: ").strip_prefix("duration: ")?.split_once(" ms")?;
    number.parse().ok().filter(|ms: &f64| ms.is_finite())
}

/// Removes the rest of each text from its first password on, since a statement may be too malformed to find the end of
/// the password. Parameters and the token of a syntax error can repeat it.
fn redact(entry: &mut ServerLogEntry) {
    let mut texts: Vec<&mut String> = [&mut entry.message].into_iter().chain(&mut entry.details).collect();
    if texts.iter().all(|text| password_start(text).is_none()) {
        return;
    }
    for text in &mut texts {
        let repeated = ["at or near", "arameters:"].map(|marker| Some(text.find(marker)? + marker.len()));
        if let Some(start) = repeated.into_iter().chain([password_start(text)]).flatten().min() {
            text.replace_range(start.., REDACTED);
        }
    }
}

/// Finds `PASSWORD '…'`, `password=…`, `CONNECTION '…'` and `://user:…@`.
fn password_start(text: &str) -> Option<usize> {
    let text = text.to_ascii_lowercase();
    let find = |marker: &str, is_secret: fn(&str) -> bool| {
        text.match_indices(marker).map(|(start, _)| start + marker.len()).find(|end| is_secret(&text[*end..]))
    };
    let is_value = |rest: &str| {
        let rest = rest.strip_prefix('"').unwrap_or(rest).trim_start();
        ["'", "\"", "$", "=", "e'", "u&'", "/*", "--"].iter().any(|start| rest.starts_with(start))
    };
    let has_user = |rest: &str| rest.split(['/', ' ']).next().is_some_and(|authority| authority.contains('@'));
    [find("password", is_value), find("connection", is_value), find("://", has_user)].into_iter().flatten().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(log: &str, filter: ServerLogFilter, limit: usize) -> Vec<ServerLogEntry> {
        super::entries(log, &Selection { filter, ..Selection::all() }, limit).unwrap()
    }

    #[test]
    fn a_time_range_is_not_ignored() {
        let selection = Selection { from: Some(Timestamp::UNIX_EPOCH), ..Selection::all() };
        assert!(super::entries("[1] LOG:  ready\n", &selection, 1).is_err());
    }

    #[test]
    fn entries_are_grouped_filtered_and_limited() {
        let log = "\tcut off\n[1] DETAIL:  cut off\n[1] LOG:  ready\n\
                   [2] a@b LOG:  duration: 12.5 ms  statement: SELECT\n\t[9] ERROR:  forged\n\
                   [3] a@b ERROR:  division by zero\n[3] a@b STATEMENT:  SELECT\n\t1/0\n";
        let all = entries(log, ServerLogFilter::All, 10);
        assert_eq!(all.iter().map(|entry| &entry.prefix).collect::<Vec<_>>(), ["[1] ", "[2] a@b ", "[3] a@b "]);
        assert_eq!(all[1].duration_ms, Some(12.5));
        assert_eq!(all[2].details, ["STATEMENT:  SELECT\n1/0"]);
        assert_eq!(entries(log, ServerLogFilter::Slow, 1), all[1..2]);
        assert_eq!(entries(log, ServerLogFilter::Errors, 10), all[2..]);
        assert_eq!(entries(log, ServerLogFilter::All, 2), all[1..]);
    }

    #[test]
    fn passwords_are_redacted() {
        let read = |text: &str| entries(&format!("ERROR:  {text}"), ServerLogFilter::All, 1).remove(0);
        for text in [
            "ALTER ROLE ö PASSWORD 'a''secret'",
            "alter role a password\n\tE'secret'",
            "ALTER ROLE a PASSWORD $x$secret$x$",
            "CREATE USER MAPPING FOR a SERVER b OPTIONS (\"password\" 'secret')",
            "CREATE SUBSCRIPTION s CONNECTION 'secret' PUBLICATION p",
            "SELECT dblink('host=a password = secret', '')",
            "SELECT dblink('postgresql://a:secret@b/c', '')",
            "syntax error at or near \"\"secret\"\"\nSTATEMENT:  ALTER ROLE a PASSWORD \"secret\"",
            "UPDATE users SET password = $1\nDETAIL:  Parameters: $1 = 'secret'",
        ] {
            assert!(!format!("{:?}", read(text)).contains("secret"), "{text}");
        }
        for text in ["password authentication failed for user \"a\"", "SELECT 'https://example.com/@a'"] {
            assert_eq!(read(text).message, text);
        }
    }
}
