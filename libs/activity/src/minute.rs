//! The sums of one minute, which are bounded (G4).

use std::{cmp::Reverse, collections::HashSet};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The groups that a complete minute keeps, besides one per wait class for the rest.
pub const MAX_GROUPS: usize = 20;
/// The entries of `pg_stat_statements` that a minute keeps.
pub const MAX_STATEMENTS: usize = 20;
/// While a minute is being recorded, it is trimmed to half this number of groups whenever it exceeds it.
const MAX_OPEN_GROUPS: usize = 128;

/// What a session waits for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum WaitClass {
    /// Nothing: it runs, or waits for a CPU.
    Cpu,
    /// A lock that another transaction holds.
    Lock,
    /// A response of the pageserver.
    Pageserver,
    /// A read or write of the compute's file cache.
    FileCache,
    /// The safekeepers' acknowledgment of a commit.
    Quorum,
    /// Writes are throttled.
    Backpressure,
    /// In the proxy: a connection to the compute.
    Pool,
    /// In the proxy: the start of a suspended compute.
    Wake,
    /// Other local files, such as temporary files and WAL.
    Io,
    /// A lightweight lock or a buffer pin.
    Contention,
    /// The client, during a statement.
    Client,
    /// Anything else, such as a timer or a parallel worker.
    #[default]
    #[serde(other)]
    Other,
}

impl WaitClass {
    /// Its name in text.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "CPU",
            Self::Lock => "lock",
            Self::Pageserver => "pageserver",
            Self::FileCache => "file cache",
            Self::Quorum => "quorum",
            Self::Backpressure => "backpressure",
            Self::Pool => "pool",
            Self::Wake => "wake",
            Self::Io => "local I/O",
            Self::Contention => "contention",
            Self::Client => "client",
            Self::Other => "other",
        }
    }
}

/// A statement without literals and comments.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[schema(as = RedactedStatement)]
pub struct Statement {
    /// The `queryid` of `pg_stat_statements`, in decimal. Absent if PostgreSQL had not computed one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query_id: Option<String>,
    /// Only the command tag of a utility statement. Empty if there was no statement.
    pub text: String,
}

/// What identifies the work of a session. Unknown names are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[schema(as = SampledSession)]
pub struct Session {
    /// Its statement.
    pub statement: Statement,
    /// Its database.
    pub database: String,
    /// The role as which it logged in.
    pub role: String,
    /// Its `application_name`.
    pub application: String,
}

/// The session at the head of a lock queue, or one of those that hold most connections.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct Blocker {
    /// Its process ID, if its transaction was at least a second old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<i32>,
    /// `active`, `idle`, `idle in transaction`, `starting` or `prepared`.
    pub state: String,
    /// The session, with the last statement of its transaction.
    pub session: Session,
}

/// The sessions that are summed together.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = LoadGroup)]
pub struct Group {
    /// What they waited for.
    pub class: WaitClass,
    /// PostgreSQL's name of the wait event, if there is one.
    pub event: String,
    /// Absent in the group for the rest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<Session>,
    /// For a lock wait.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocker: Option<Blocker>,
}

/// The time of a group. A sample counts as one second.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = LoadTime)]
pub struct Time {
    /// All of it.
    pub ms: u64,
    /// The part in which a session had already been busy for two seconds.
    pub sustained_ms: u64,
    /// The part in which the pageserver or the quorum had not responded for a second.
    pub stalled_ms: u64,
}

/// A group and its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = GroupLoad)]
pub struct Load {
    /// The sessions.
    pub group: Group,
    /// Their time.
    pub time: Time,
}

/// The completed executions of a statement, from `pg_stat_statements`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = StatementCalls)]
pub struct Calls {
    /// The statement.
    pub statement: Statement,
    /// Its database.
    pub database: String,
    /// The role that ran it.
    pub role: String,
    /// The number of executions.
    pub calls: u64,
    /// Their execution time.
    pub total_ms: f64,
    /// The rows that they returned or changed.
    pub rows: u64,
    /// The pages that they accessed, cached or not.
    pub pages: u64,
}

/// Where the pages came from that were not in shared buffers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StorageCounters {
    /// Pages read from the file cache.
    pub file_cache_hits: u64,
    /// Pages requested from the pageserver.
    pub pageserver_pages: u64,
    /// Requests that the pageserver answered.
    pub pageserver_requests: u64,
    /// The total latency of those requests, in microseconds.
    pub pageserver_us: u64,
}

/// The time in which clients used nearly all connections.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Exhaustion {
    /// The number of such samples.
    pub seconds: u32,
    /// The connections that clients can use.
    pub limit: u32,
    /// The size of the largest set of sessions with the same role, application and state.
    pub held: u32,
    /// One session of that set.
    pub holder: Blocker,
}

/// What one compute, or the proxies, recorded in one minute.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = ActivityMinute)]
#[serde(default)]
pub struct Minute {
    /// Minutes since 1970.
    pub minute: i64,
    /// The number of samples.
    pub sampled_s: u32,
    /// The active sessions.
    pub load: Vec<Load>,
    /// The statements with the largest execution time.
    pub calls: Vec<Calls>,
    /// Page reads.
    pub storage: StorageCounters,
    /// Present if connections ran out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exhaustion: Option<Exhaustion>,
}

impl Time {
    /// Adds another time.
    pub fn add(&mut self, other: Self) {
        self.ms = self.ms.saturating_add(other.ms);
        self.sustained_ms = self.sustained_ms.saturating_add(other.sustained_ms);
        self.stalled_ms = self.stalled_ms.saturating_add(other.stalled_ms);
    }
}

impl Calls {
    /// Adds the numbers of other executions.
    pub fn add(&mut self, other: &Self) {
        self.calls = self.calls.saturating_add(other.calls);
        self.total_ms += other.total_ms;
        self.rows = self.rows.saturating_add(other.rows);
        self.pages = self.pages.saturating_add(other.pages);
    }
}

impl StorageCounters {
    /// Applies a function to each pair of counters.
    pub fn combine(self, other: Self, function: fn(u64, u64) -> u64) -> Self {
        Self {
            file_cache_hits: function(self.file_cache_hits, other.file_cache_hits),
            pageserver_pages: function(self.pageserver_pages, other.pageserver_pages),
            pageserver_requests: function(self.pageserver_requests, other.pageserver_requests),
            pageserver_us: function(self.pageserver_us, other.pageserver_us),
        }
    }
}

impl Minute {
    /// Adds time to a group.
    pub fn add_load(&mut self, group: Group, time: Time) {
        self.merge_load(group, time);
        if self.load.len() > MAX_OPEN_GROUPS {
            self.trim_to(MAX_OPEN_GROUPS / 2);
        }
    }

    fn merge_load(&mut self, group: Group, time: Time) {
        match self.load.iter_mut().find(|load| load.group == group) {
            Some(load) => load.time.add(time),
            None => self.load.push(Load { group, time }),
        }
    }

    /// Adds executions, and keeps the most expensive statements.
    pub fn add_calls(&mut self, all: Vec<Calls>) {
        for new in all {
            let is_same = |old: &&mut Calls| {
                (&old.statement.query_id, &old.database, &old.role)
                    == (&new.statement.query_id, &new.database, &new.role)
            };
            match self.calls.iter_mut().find(is_same) {
                Some(old) => old.add(&new),
                None => self.calls.push(new),
            }
        }
        self.calls.sort_by(|left, right| right.total_ms.total_cmp(&left.total_ms));
        self.calls.truncate(MAX_STATEMENTS);
        self.calls.shrink_to_fit();
    }

    /// Keeps the largest groups, and sums the rest by wait class. The totals do not change.
    pub fn trim(&mut self) {
        self.trim_to(MAX_GROUPS);
    }

    /// The largest group of each class is kept first, so that a small incident stays visible beside a large load.
    fn trim_to(&mut self, count: usize) {
        let mut all = std::mem::take(&mut self.load);
        all.sort_by_key(|load| Reverse(load.time.ms));
        let mut classes = HashSet::new();
        let (first, others): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|load| load.group.session.is_some() && classes.insert(load.group.class));
        let mut kept = 0;
        for Load { group, time } in first.into_iter().chain(others) {
            if group.session.is_some() && kept < count {
                kept += 1;
                self.load.push(Load { group, time });
            } else {
                self.merge_load(Group { class: group.class, ..Group::default() }, time);
            }
        }
    }

    /// Calls a function for each statement, with its database and whether its text is from `pg_stat_statements`.
    pub fn visit_statements(&mut self, visit: &mut dyn FnMut(&str, &mut Statement, bool)) {
        let groups = self.load.iter_mut().map(|load| &mut load.group);
        let sessions =
            groups.flat_map(|group| [group.session.as_mut(), group.blocker.as_mut().map(|one| &mut one.session)]);
        for session in sessions.flatten().chain(self.exhaustion.as_mut().map(|one| &mut one.holder.session)) {
            visit(&session.database, &mut session.statement, false);
        }
        for calls in &mut self.calls {
            visit(&calls.database, &mut calls.statement, true);
        }
    }
}
