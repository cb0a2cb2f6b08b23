//! The snapshot that `compute-ext/monitoring/activity.c` writes.
//!
//! Each record ends with a zero byte, and its fields are separated by U+001F. A header comes first, then one record per
//! process, then `end`. The texts are not redacted yet.

use std::str::FromStr;

use crate::minute::{StorageCounters, WaitClass};

const FIELD: char = '\u{1f}';
/// The blocker of a process that waits for a prepared transaction.
pub const PREPARED: i32 = -1;

/// The sessions of a compute at one point in time.
#[derive(Default)]
pub struct Snapshot<'a> {
    /// The connections that clients can use.
    pub connection_limit: u32,
    /// Since the server started.
    pub storage: StorageCounters,
    /// Also the idle ones.
    pub processes: Vec<Process<'a>>,
}

/// A session or a worker.
#[derive(Default, Clone)]
pub struct Process<'a> {
    /// Its process ID.
    pub pid: i32,
    /// `client`, `worker`, `autovacuum` or `internal`.
    pub kind: &'a str,
    /// `starting`, `active`, `idle` or `idle in transaction`.
    pub state: &'a str,
    /// As in `pg_stat_activity`; empty without a wait.
    pub wait_type: &'a str,
    /// As in `pg_stat_activity`; empty without a wait.
    pub wait_event: &'a str,
    /// 0 before parse analysis has ended, and where query IDs are not computed.
    pub query_id: i64,
    /// The age of its transaction.
    pub transaction_ms: u64,
    /// The time in its current state.
    pub state_ms: u64,
    /// The duration of its current lock wait.
    pub lock_wait_ms: u64,
    /// The process that blocks it directly, [`PREPARED`], or 0.
    pub blocker: i32,
    /// Its requests that the pageserver has answered. Valid while it waits for the pageserver.
    pub answered: u64,
    /// Empty if unknown.
    pub database: &'a str,
    /// Empty if unknown.
    pub role: &'a str,
    /// Its `application_name`.
    pub application: &'a str,
    /// Its current statement, or the last one of its open transaction.
    pub text: &'a str,
}

fn number<'a, T: FromStr>(fields: &mut impl Iterator<Item = &'a str>) -> Option<T> {
    fields.next()?.parse().ok()
}

impl<'a> Snapshot<'a> {
    /// Returns `None` if the text is incomplete or malformed.
    pub fn parse(text: &'a str) -> Option<Self> {
        let mut records = text.strip_suffix("\0end\0")?.split('\0');
        let header = &mut records.next()?.split(FIELD);
        Some(Self {
            connection_limit: number(header)?,
            storage: StorageCounters {
                file_cache_hits: number(header)?,
                pageserver_pages: number(header)?,
                pageserver_requests: number(header)?,
                pageserver_us: number(header)?,
            },
            processes: records.map(Process::parse).collect::<Option<_>>()?,
        })
    }
}

impl<'a> Process<'a> {
    fn parse(record: &'a str) -> Option<Self> {
        let fields = &mut record.splitn(15, FIELD);
        Some(Self {
            pid: number(fields)?,
            kind: fields.next()?,
            state: fields.next()?,
            wait_type: fields.next()?,
            wait_event: fields.next()?,
            query_id: number(fields)?,
            transaction_ms: number(fields)?,
            state_ms: number(fields)?,
            lock_wait_ms: number(fields)?,
            blocker: number(fields)?,
            answered: number(fields)?,
            database: fields.next()?,
            role: fields.next()?,
            application: fields.next()?,
            text: fields.next()?,
        })
    }

    /// Whether it counts as load: it runs a statement, or its login waits for the server.
    pub fn is_active(&self) -> bool {
        let is_blocked_login = self.state == "starting" && self.kind == "client" && self.wait_type != "Client";
        self.kind != "internal" && (self.state == "active" || is_blocked_login)
    }

    /// What it waits for.
    pub fn wait_class(&self) -> WaitClass {
        match (self.wait_type, self.wait_event) {
            ("", _) => WaitClass::Cpu,
            ("Lock", _) => WaitClass::Lock,
            (_, "SyncRep") if self.wait_type == "IPC" => WaitClass::Quorum,
            (_, "OgelBackpressure") => WaitClass::Backpressure,
            (_, "OgelFileCacheRead" | "OgelFileCacheWrite") => WaitClass::FileCache,
            ("Extension", event) if event.starts_with("Ogel") => WaitClass::Pageserver,
            ("IO", _) | (_, "BufferIo") => WaitClass::Io,
            ("LWLock" | "BufferPin", _) => WaitClass::Contention,
            ("Client", _) => WaitClass::Client,
            _ => WaitClass::Other,
        }
    }
}
