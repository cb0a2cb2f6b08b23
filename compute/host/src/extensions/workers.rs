//! Finds the background workers of extensions that keep exiting. `compute-ext/branching/worker_exits.c` records the
//! exits.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use jiff::Timestamp;
use nix::libc::{O_NOFOLLOW, O_NONBLOCK};

const FILE: &str = "pgdata/ogel_worker_exits";
const READ_BYTES: u64 = 16 << 10;
/// This many exits in a row are reported.
const EXITS: usize = 3;
/// Allows for a restart on a busy machine.
const MARGIN_S: i64 = 10;
/// A worker that has run for twice this time has recovered, however long its previous run was.
const LONGEST_RUN_S: i64 = 150;

#[derive(Clone, Copy)]
struct Exit {
    at_s: i64,
    /// A worker that still fails will have exited again by then.
    next_by_s: i64,
}

/// The names of the failing workers of the compute that uses this directory.
pub fn failing(directory: &Path) -> Vec<String> {
    let mut lives = fs::read_dir(directory.join("lives")).into_iter().flatten().flatten();
    let exits = lives.find_map(|life| read_end(&life.path().join(FILE)).ok()).unwrap_or_default();
    failing_at(&String::from_utf8_lossy(&exits), Timestamp::now().as_second())
}

/// The file belongs to the tenant's user, so it could be a link or a pipe.
fn read_end(path: &Path) -> io::Result<Vec<u8>> {
    let (mut file, mut end) =
        (File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(READ_BYTES)))?;
    file.take(READ_BYTES).read_to_end(&mut end).map(|_| end)
}

fn parse(line: &str) -> Option<(&str, Exit)> {
    let mut fields = line.strip_prefix("exit ")?.splitn(4, ' ');
    let mut number = || fields.next()?.parse::<u32>().ok().map(i64::from);
    let (at_s, ran_s, restart_s) = (number()?, number()?, number()?);
    Some((fields.next()?, Exit { at_s, next_by_s: at_s + restart_s + 2 * ran_s.min(LONGEST_RUN_S) + MARGIN_S }))
}

fn failing_at(exits: &str, now_s: i64) -> Vec<String> {
    let mut series = BTreeMap::<&str, (usize, Exit)>::new();
    for (name, exit) in exits.lines().filter_map(parse) {
        let before = series.get(name).filter(|(_, last)| exit.at_s <= last.next_by_s).map_or(0, |(count, _)| *count);
        series.insert(name, (before + 1, exit));
    }
    series.retain(|_, (count, last)| *count >= EXITS && now_s <= last.next_by_s);
    series.into_keys().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worker_fails_from_its_third_exit_in_a_row_until_it_stays_up() {
        let exits = |times: &[u32], restart_s: u32| -> String {
            times.iter().map(|at| format!("exit {at} 0 {restart_s} pg_cron launcher\nexit {at} x\n")).collect()
        };
        assert_eq!(failing_at(&exits(&[100, 101, 102], 1), 103), ["pg_cron launcher"]);
        assert_eq!(failing_at(&exits(&[100, 700, 1300], 600), 1800), ["pg_cron launcher"]);
        for (times, now_s) in [(&[100, 101][..], 102), (&[100, 101, 102], 120), (&[100, 200, 201], 202)] {
            assert!(failing_at(&exits(times, 1), now_s).is_empty(), "{times:?}");
        }
    }
}
