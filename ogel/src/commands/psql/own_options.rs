//! Our options among psql's: `ogel psql -p shop dev -c '…'`. psql takes `-p` for its port, so a number stays one.

use super::WITH_VALUE;

/// What was typed, apart from what is ours.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct OwnOptions {
    /// Of `-p` or `--project`.
    pub project: Option<String>,
    /// Of `--branch`.
    pub branch: Option<String>,
    /// Of `--at`.
    pub at: Option<String>,
    /// Whether `--replica` is among them.
    pub replica: bool,
    /// Whether `--superuser` is among them.
    pub superuser: bool,
    /// The rest.
    pub words: Vec<String>,
    /// So many of them stood before `--`.
    pub own: usize,
}

/// Whether psql takes the next word as this one's value. Its long options say it by `=`, or are not ours to know.
fn wants_value(word: &str) -> bool {
    let Some(group) = word.strip_prefix('-').filter(|group| !group.starts_with('-')) else { return false };
    group.find(|letter: char| WITH_VALUE.contains(letter)).is_some_and(|at| at + 1 == group.len())
}

impl OwnOptions {
    /// Takes them out of the words before `--`.
    pub fn take(words: Vec<String>, own: usize) -> Self {
        let (mut found, mut words) = (Self::default(), words.into_iter().enumerate().peekable());
        while let Some((at, word)) = words.next() {
            let mut value = |long: &str, short: &str| {
                if let Some(value) = word.strip_prefix(long).and_then(|rest| rest.strip_prefix('=')) {
                    return Some(value.to_owned());
                }
                let is_named = word == long || !short.is_empty() && word == short;
                words.next_if(|(next, _)| is_named && *next < own).map(|(_, value)| value)
            };
            if at >= own {
                found.words.push(word);
                continue;
            }
            if word == "--replica" {
                found.replica = true;
            } else if word == "--superuser" {
                found.superuser = true;
            } else if let Some(moment) = value("--at", "") {
                found.at = Some(moment);
            } else if let Some(name) = value("--branch", "") {
                found.branch = Some(name);
            } else if let Some(name) = value("--project", "") {
                found.project = Some(name);
            } else if let Some(name) = value("-p", "-p") {
                match name.parse::<u16>() {
                    Ok(_) => found.keep([word, name]),
                    Err(_) => found.project = Some(name),
                }
            } else {
                let value = words.next_if(|(next, _)| wants_value(&word) && *next < own);
                found.keep([word].into_iter().chain(value.map(|(_, value)| value)));
            }
        }
        found
    }

    /// The word after `-b`, if psql will take it for a database. In other commands it would be a branch.
    pub fn after_echo_errors(&self) -> Option<&str> {
        let pair = self.words[..self.own].windows(2).find(|pair| pair[0] == "-b" && !pair[1].starts_with('-'))?;
        Some(&pair[1])
    }

    fn keep(&mut self, words: impl IntoIterator<Item = String>) {
        let before = self.words.len();
        self.words.extend(words);
        self.own += self.words.len() - before;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_ours_is_found_among_what_is_for_psql() {
        for (typed, own, project, at, rest, left) in [
            ("dev -c x", 3, None, None, "dev -c x", 3),
            ("-p shop dev -c x", 5, Some("shop"), None, "dev -c x", 3),
            ("dev -p shop", 3, Some("shop"), None, "dev", 1),
            ("-p 5433 other", 3, None, None, "-p 5433 other", 3),
            ("-c -p dev", 3, None, None, "-c -p dev", 3),
            ("-Atc --at", 2, None, None, "-Atc --at", 2),
            ("dev -c x --at 0/1 --project=5433", 6, Some("5433"), Some("0/1"), "dev -c x", 3),
            ("-p shop -p x", 2, Some("shop"), None, "-p x", 0),
            ("dev -p shop --replica -c --replica", 6, Some("shop"), None, "dev -c --replica", 3),
            ("-p", 1, None, None, "-p", 1),
        ] {
            let found = OwnOptions::take(typed.split(' ').map(Into::into).collect(), own);
            let told = (found.project.as_deref(), found.at.as_deref(), found.words.join(" "), found.own);
            assert_eq!(told, (project, at, rest.to_owned(), left), "{typed}");
        }
    }
}
