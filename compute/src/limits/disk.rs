//! How much of a disk the local files of one compute may take. Nobody shares it out: each compute looks at what is free, and has as much as it leaves to
//! others, so that one alone may take two thirds, and however many want all of it leave some for those that come.

use std::{
    collections::HashMap,
    fs,
    os::unix::fs::MetadataExt,
    path::Path,
    time::{Duration, Instant},
};

/// A compute may take so many times what it leaves free.
const TIMES_FREE: u64 = 2;
/// An eighth of the disk, or this, is for small ones and for those that start.
const LARGEST_RESERVE_BYTES: u64 = 512 << 20;
/// A compute may have this much, whatever the others take, down to half of the reserve: the rest is for WAL.
const SMALLEST_BYTES: u64 = 256 << 20;
/// Less than this more or less on the disk is nobody's whom it would matter to find.
const WORTH_MEASURING_BYTES: u64 = 16 << 20;
/// To measure takes this part of the time at most.
const MEASURING_SHARE: u32 = 20;
/// How PostgreSQL names temporary files: `pgsql_tmpPROCESS.NUMBER`.
const TEMPORARY: &str = "pgsql_tmp";
/// Has a directory for each replication slot, in which logical decoding spills large transactions.
const SLOTS: &str = "pg_replslot";

/// What the local files of a compute may take now.
pub fn allowed_bytes(limit: Option<u64>, free_bytes: u64, total_bytes: u64) -> u64 {
    let reserve = (total_bytes / 8).min(LARGEST_RESERVE_BYTES);
    let shared = free_bytes.saturating_sub(reserve).saturating_mul(TIMES_FREE);
    let least = if free_bytes > reserve / 2 { SMALLEST_BYTES } else { 0 };
    limit.map_or(shared, |limit| limit.min(shared)).max(least)
}

/// How a compute stands with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Use {
    /// As it should.
    #[default]
    Within,
    /// It gives up its cache first.
    Near,
    /// Its local files do not grow any more.
    Beyond,
}

/// From here on a compute is [`Use::Near`].
pub fn near_bytes(allowed_bytes: u64) -> u64 {
    allowed_bytes / 4 * 3
}

impl Use {
    /// Going back takes more than came of giving up, or it would swing.
    pub fn next(self, used_bytes: u64, allowed_bytes: u64, file_cache_bytes: u64) -> Self {
        let near = near_bytes(allowed_bytes);
        let back = if self == Self::Beyond { allowed_bytes / 8 * 7 } else { allowed_bytes };
        if used_bytes > back {
            Self::Beyond
        } else if used_bytes > near || self != Self::Within && used_bytes + file_cache_bytes > near {
            Self::Near
        } else {
            Self::Within
        }
    }
}

/// What lies in a data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Files {
    /// As much as the disk holds for it: files have holes.
    pub bytes: u64,
    /// Temporary files, by the process whose they are.
    pub temporary: HashMap<i32, u64>,
    /// The files of each replication slot, by its name.
    pub slots: HashMap<String, u64>,
}

impl Files {
    /// Adds up a folder. What vanishes meanwhile does not count.
    pub fn of(folder: &Path) -> Self {
        let mut files = Self::default();
        files.add(folder, None);
        for slot in fs::read_dir(folder.join(SLOTS)).into_iter().flatten().flatten() {
            let mut own = Self::default();
            own.add(&slot.path(), None);
            files.slots.insert(slot.file_name().to_string_lossy().into_owned(), own.bytes);
        }
        files
    }

    fn add(&mut self, folder: &Path, owner: Option<i32>) {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let owner = owner.or_else(|| entry.file_name().to_str().and_then(owner_of));
            match entry.metadata() {
                Ok(metadata) if metadata.is_dir() => self.add(&entry.path(), owner),
                Ok(metadata) => {
                    let bytes = metadata.blocks() * 512;
                    self.bytes += bytes;
                    if let Some(owner) = owner {
                        *self.temporary.entry(owner).or_default() += bytes;
                    }
                }
                Err(_) => {}
            }
        }
    }

    /// The process with most temporary files.
    pub fn largest_temporary(&self) -> Option<(i32, u64)> {
        self.temporary.iter().map(|(process, bytes)| (*process, *bytes)).max_by_key(|(_, bytes)| *bytes)
    }

    /// Among the slots that a process is decoding, the one with the largest files: its name, that process, and the size.
    pub fn largest_slot(&self, decoders: &HashMap<String, i32>) -> Option<(&str, i32, u64)> {
        let active = self.slots.iter().filter_map(|(slot, bytes)| Some((slot.as_str(), *decoders.get(slot)?, *bytes)));
        active.max_by_key(|(.., bytes)| *bytes)
    }
}

fn owner_of(name: &str) -> Option<i32> {
    name.strip_prefix(TEMPORARY)?.split('.').next()?.parse().ok()
}

/// When to measure again: there may be many files, and nothing has changed most of the time.
#[derive(Debug, Default)]
pub struct Pace {
    last: Option<(Instant, u64)>,
    last_took: Option<Duration>,
}

impl Pace {
    /// Whether it is worth it.
    pub fn is_due(&self, now: Instant, free_bytes: u64, is_beyond: bool) -> bool {
        let Some((not_before, free_then)) = self.last else { return true };
        now >= not_before && (is_beyond || free_bytes.abs_diff(free_then) > WORTH_MEASURING_BYTES)
    }

    /// What anybody has taken of the disk since the last measurement, if that is worth another.
    pub fn taken_since(&self, free_bytes: u64) -> u64 {
        let taken = self.last.map(|(_, free_then)| free_then.saturating_sub(free_bytes));
        taken.filter(|bytes| *bytes > WORTH_MEASURING_BYTES).unwrap_or(0)
    }

    /// It was done.
    pub fn measured(&mut self, now: Instant, took: Duration, free_bytes: u64) {
        // A stall of the machine during one measurement must not suspend the limit for long.
        let usual = self.last_took.replace(took).map_or(took, |before| before.min(took));
        self.last = Some((now + usual * MEASURING_SHARE, free_bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1 << 30;

    /// What stays free when so many take all that they are allowed, a bit at a time.
    fn left_by(greedy: usize, total: u64) -> u64 {
        let mut used = vec![0; greedy];
        loop {
            let free = total - used.iter().sum::<u64>();
            let allowed = allowed_bytes(None, free, total);
            let step = total / 10_000;
            let Some(next) = used.iter_mut().find(|used| **used + step <= allowed) else { return free };
            *next += step;
        }
    }

    #[test]
    fn whoever_takes_all_leaves_room_for_others() {
        assert!((32 * GB..36 * GB).contains(&left_by(1, 100 * GB)), "a third");
        assert!((4 * GB..5 * GB).contains(&left_by(3, 100 * GB)), "a third of a third, and so on");
        assert!(left_by(500, 100 * GB) > 200 << 20, "for WAL");
        assert!(left_by(1, 2 * GB) > 800 << 20);
    }

    #[test]
    fn a_limit_counts_where_there_is_more() {
        assert_eq!(allowed_bytes(Some(GB), 50 * GB, 100 * GB), GB);
        assert_eq!(allowed_bytes(Some(90 * GB), 11 * GB, 100 * GB), 21 * GB);
        assert_eq!(allowed_bytes(None, GB / 2, 100 * GB), SMALLEST_BYTES, "a small one goes on");
        assert_eq!(allowed_bytes(None, GB / 8, 100 * GB), 0);
    }

    #[test]
    fn it_does_not_swing() {
        let mut state = Use::Within;
        let next = |used: u64| {
            state = state.next(used, 800, 100);
            state
        };
        let seen: Vec<Use> = [600, 601, 501, 500, 801, 701, 700, 500].into_iter().map(next).collect();
        let (within, near, beyond) = (Use::Within, Use::Near, Use::Beyond);
        assert_eq!(seen, [within, near, near, within, beyond, beyond, near, within]);
    }

    #[test]
    fn temporary_files_have_an_owner() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("base/pgsql_tmp");
        fs::create_dir_all(path.join("pgsql_tmp7.1.fileset")).expect("folders");
        for (name, kib) in [("pgsql_tmp7.0", 64), ("pgsql_tmp7.1.fileset/o0of4.p0.0", 64), ("pgsql_tmp12.0", 96)] {
            fs::write(path.join(name), vec![1; kib << 10]).expect("a file");
        }
        fs::write(folder.path().join("base/16384"), vec![1; 256 << 10]).expect("a file");
        let files = Files::of(folder.path());
        assert_eq!(files.largest_temporary(), Some((7, 128 << 10)));
        assert_eq!(files.temporary[&12], 96 << 10);
        assert_eq!(files.bytes, 480 << 10);
    }

    #[test]
    fn nobody_measures_all_the_time() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        assert!(pace.is_due(now, GB, false));
        pace.measured(now, Duration::from_millis(10), GB);
        let later = now + Duration::from_millis(200);
        assert!(!pace.is_due(now, 0, true) && !pace.is_due(later, GB, false));
        assert!(pace.is_due(later, GB / 2, false) && pace.is_due(later, GB, true));
    }

    #[test]
    fn only_repeated_slow_measurements_postpone_the_next() {
        let (mut pace, now) = (Pace::default(), Instant::now());
        let is_due = [10, 3000, 3000].map(|took_ms| {
            pace.measured(now, Duration::from_millis(took_ms), GB);
            pace.is_due(now + Duration::from_secs(1), GB, true)
        });
        assert_eq!(is_due, [true, true, false]);
    }
}
