//! Up to where the roles of one branch have written, and so what a replica must have replayed for each.

use std::time::{Duration, Instant};

use ogel_ids::Lsn;

/// So many roles are told apart. Further ones wait for each other's writes.
const MOST_ROLES: usize = 32;
/// An asynchronous commit is with the safekeepers within a second. One that they have not sent after this time was lost with its compute.
const LOST_AFTER: Duration = Duration::from_secs(5);

/// What a writer tells of a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Commit {
    /// The end of its record.
    pub end: Lsn,
    /// A quorum has it. An asynchronous commit may still be lost.
    pub is_durable: bool,
    /// Where the writer's own WAL begins.
    pub writer_start: Lsn,
}

/// What a replica tells after a wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replayed {
    /// How far it is.
    pub position: Lsn,
    /// It has replayed all that it had received when it was asked.
    pub has_caught_up: bool,
    /// An asynchronous commit that it has waited for in vain, with nothing left to replay.
    pub missing: Option<Lsn>,
}

/// The ends of the newest commits of both kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ends {
    /// This one will come.
    pub durable: Lsn,
    /// This one may not.
    pub unsure: Lsn,
}

impl Ends {
    const NONE: Self = Self { durable: Lsn::INVALID, unsure: Lsn::INVALID };

    /// The later one.
    pub fn newest(self) -> Lsn {
        self.durable.max(self.unsure)
    }
}

/// What a replica is asked to wait for.
#[derive(Debug, PartialEq, Eq)]
pub struct Wait {
    /// Commits of the client's role.
    pub own: Ends,
    /// Commits of all roles: `own <= all`.
    pub all: Ends,
    /// Nobody knows what was written before this proxy started: it must replay all that it has received.
    pub must_catch_up: bool,
}

/// Commits of a role, or of several.
#[derive(Debug)]
struct Commits {
    ends: Ends,
    /// When `ends.unsure` was told.
    unsure_at: Option<Instant>,
}

impl Commits {
    const NONE: Self = Self { ends: Ends::NONE, unsure_at: None };

    fn add(&mut self, commit: Commit, now: Instant) {
        if commit.is_durable {
            self.ends.durable = self.ends.durable.max(commit.end);
        } else if commit.end > self.ends.unsure {
            (self.ends.unsure, self.unsure_at) = (commit.end, Some(now));
        }
    }
}

/// The positions of a branch.
#[derive(Debug)]
pub struct Written {
    roles: Vec<(String, Commits)>,
    /// Of roles for which there was no room.
    others: Commits,
    all: Commits,
    /// Of the newest writer that has told something. What older ones wrote behind it is gone.
    writer_start: Lsn,
    /// Covers what was written before anything was noted here; none until a replica has caught up once.
    before: Option<Lsn>,
    /// When a server has told something last.
    pub told_at: Option<Instant>,
}

impl Written {
    /// Of a branch of which nothing is known.
    pub const fn new() -> Self {
        let (others, all, writer_start) = (Commits::NONE, Commits::NONE, Lsn::INVALID);
        Self { roles: Vec::new(), others, all, writer_start, before: None, told_at: None }
    }

    fn each(&mut self) -> impl Iterator<Item = &mut Commits> {
        self.roles.iter_mut().map(|(_, commits)| commits).chain([&mut self.others, &mut self.all])
    }

    /// A client of this role has committed.
    pub fn note_commit(&mut self, role: &str, mut commit: Commit, now: Instant) {
        let start = commit.writer_start;
        if start > self.writer_start {
            self.each().for_each(|commits| commits.ends.unsure = commits.ends.unsure.min(start));
            self.writer_start = start;
        } else if start < self.writer_start && !commit.is_durable {
            commit.end = commit.end.min(self.writer_start);
        }
        let at = self.roles.iter().position(|(name, _)| name == role).unwrap_or(self.roles.len());
        if at == self.roles.len() && at < MOST_ROLES {
            self.roles.push((role.to_owned(), Commits::NONE));
        }
        self.roles.get_mut(at).map_or(&mut self.others, |(_, commits)| commits).add(commit, now);
        self.all.add(commit, now);
        self.told_at = Some(now);
    }

    /// A replica has waited.
    pub fn note_replayed(&mut self, replayed: Replayed, now: Instant) {
        if replayed.has_caught_up {
            self.before.get_or_insert(replayed.position);
        }
        if let Some(missing) = replayed.missing {
            let is_old = |at: Instant| now.duration_since(at) >= LOST_AFTER;
            let lost = self.each().filter(|one| one.ends.unsure == missing && one.unsure_at.is_some_and(is_old));
            // Earlier ones may have arrived, and another replica may not have them yet.
            lost.for_each(|commits| commits.ends.unsure = missing.min(replayed.position));
        }
        self.told_at = Some(now);
    }

    /// What a replica must have replayed before a client of this role reads.
    pub fn wait_of(&self, role: &str) -> Wait {
        let own = self.roles.iter().find(|(name, _)| name == role).map_or(&self.others, |(_, commits)| commits).ends;
        let before = self.before.unwrap_or(Lsn::INVALID);
        let all = Ends { durable: self.all.ends.durable.max(before), unsure: self.all.ends.unsure.max(own.unsure) };
        Wait { own: Ends { durable: own.durable.max(before), ..own }, all, must_catch_up: self.before.is_none() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn commit(end: u64, is_durable: bool, writer_start: u64) -> Commit {
        Commit { end: Lsn(end), is_durable, writer_start: Lsn(writer_start) }
    }

    fn newest(written: &Written, role: &str) -> u64 {
        written.wait_of(role).own.newest().0
    }

    #[test]
    fn a_role_waits_for_its_newest_commit_and_for_no_other_roles() {
        let (mut written, now) = (Written::new(), Instant::now());
        // Connections tell their commits in any order.
        for (role, end) in [("app", 300), ("app", 200), ("jobs", 400)] {
            written.note_commit(role, commit(end, true, 100), now);
        }
        assert_eq!(["app", "jobs", "report"].map(|role| newest(&written, role)), [300, 400, 0]);
        assert_eq!(written.wait_of("report").all.newest(), Lsn(400));
    }

    #[test]
    fn roles_beyond_the_bound_wait_longer_and_never_shorter() {
        let (mut written, now) = (Written::new(), Instant::now());
        (1..=1000).for_each(|role| written.note_commit(&role.to_string(), commit(role, true, 0), now));
        assert_eq!(written.roles.len(), MOST_ROLES);
        assert_eq!(newest(&written, "1"), 1);
        assert!((1..=1000).all(|role| newest(&written, &role.to_string()) >= role));
    }

    #[test]
    fn what_was_lost_with_a_writer_is_not_waited_for_once_the_next_has_written() {
        let (mut written, now) = (Written::new(), Instant::now());
        written.note_commit("app", commit(150, true, 100), now);
        written.note_commit("app", commit(900, false, 100), now);
        assert_eq!(newest(&written, "app"), 900);
        written.note_commit("jobs", commit(250, true, 200), now);
        assert_eq!(newest(&written, "app"), 200);
        written.note_commit("app", commit(950, false, 100), now);
        assert_eq!(newest(&written, "app"), 200, "the old writer's last words may be heard late");
        written.note_commit("app", commit(260, false, 200), now);
        assert_eq!((newest(&written, "app"), written.wait_of("app").all.newest()), (260, Lsn(260)));
    }

    #[test]
    fn only_an_old_asynchronous_commit_is_given_up() {
        let (mut written, now) = (Written::new(), Instant::now());
        let misses = |end| Replayed { position: Lsn(200), has_caught_up: false, missing: Some(Lsn(end)) };
        written.note_commit("app", commit(900, false, 100), now);
        written.note_commit("jobs", commit(900, true, 100), now);
        written.note_replayed(misses(900), now + LOST_AFTER / 2);
        written.note_replayed(misses(800), now + LOST_AFTER);
        assert_eq!(newest(&written, "app"), 900);
        written.note_replayed(misses(900), now + LOST_AFTER);
        assert_eq!(["app", "jobs"].map(|role| newest(&written, role)), [200, 900]);
    }

    #[test]
    fn what_one_replica_has_caught_up_with_is_waited_for_on_all() {
        let (mut written, now) = (Written::new(), Instant::now());
        let at = |position, has_caught_up| Replayed { position: Lsn(position), has_caught_up, missing: None };
        written.note_replayed(at(100, false), now);
        assert!(written.wait_of("app").must_catch_up);
        written.note_replayed(at(200, true), now);
        written.note_replayed(at(300, true), now);
        let ends = Ends { durable: Lsn(200), unsure: Lsn::INVALID };
        assert_eq!(written.wait_of("app"), Wait { own: ends, all: ends, must_catch_up: false });
    }
}
