//! The numbers of a compute at one moment, read from its metrics, and what was done between two moments. Pure.

/// Phases of the last start, by name.
const START: &str = "ogel_compute_start_seconds{phase=\"";

/// What only grows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub cpu_ms: u64,
    pub commits: u64,
    pub rollbacks: u64,
    pub hits: u64,
    pub reads: u64,
    pub changed_rows: u64,
    pub deleted_rows: u64,
    pub deadlocks: u64,
}

/// At one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sample {
    /// None while PostgreSQL does not answer.
    pub counters: Option<Counters>,
    pub memory_bytes: Option<u64>,
    pub clients: Option<u64>,
    pub clients_max: Option<u64>,
    pub size_bytes: Option<u64>,
    /// The age of the oldest unfrozen transaction or multixact ID.
    pub wraparound_age: Option<u64>,
}

impl Sample {
    /// What a compute's metrics say.
    pub fn read(text: &str) -> Self {
        let sum = |name: &str| sum(text, name, "");
        let whole = |name: &str| sum(name).map(|value| value as u64);
        let count = |name: &str| whole(&format!("pg_stat_database_{name}"));
        let counters = || {
            Some(Counters {
                cpu_ms: (sum("ogel_compute_cpu_seconds_total")? * 1000.0) as u64,
                commits: count("xact_commit")?,
                rollbacks: count("xact_rollback")?,
                hits: count("blks_hit")?,
                reads: count("blks_read")?,
                changed_rows: count("tup_inserted")? + count("tup_updated")? + count("tup_deleted")?,
                deleted_rows: count("tup_deleted")?,
                deadlocks: count("deadlocks")?,
            })
        };
        let clients = self::sum(text, "pg_stat_activity_count", "backend_type=\"client backend\"");
        let is_up = sum("pg_up") == Some(1.0);
        Self {
            counters: counters(),
            memory_bytes: whole("ogel_compute_memory_bytes"),
            // Nobody is no line.
            clients: is_up.then(|| clients.unwrap_or_default() as u64),
            clients_max: whole("pg_settings_max_connections"),
            size_bytes: whole("pg_database_size_bytes"),
            wraparound_age: text
                .lines()
                .filter(|line| line.starts_with("pg_database_wraparound_age_"))
                .filter_map(|line| Some(ogel_api::metrics::value(line)? as u64))
                .max(),
        }
    }
}

/// Whether the supervisor could not connect to PostgreSQL.
pub fn is_down(text: &str) -> bool {
    sum(text, "pg_up", "") == Some(0.0)
}

impl Counters {
    /// What was done since then. A counter that is lower than before has begun anew.
    pub fn since(self, before: Self) -> Self {
        let new = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        Self {
            cpu_ms: new(self.cpu_ms, before.cpu_ms),
            commits: new(self.commits, before.commits),
            rollbacks: new(self.rollbacks, before.rollbacks),
            hits: new(self.hits, before.hits),
            reads: new(self.reads, before.reads),
            changed_rows: new(self.changed_rows, before.changed_rows),
            deleted_rows: new(self.deleted_rows, before.deleted_rows),
            deadlocks: new(self.deadlocks, before.deadlocks),
        }
    }
}

/// How long each phase of a compute's last start took, in seconds.
pub fn start_phases(text: &str) -> impl Iterator<Item = (&str, f64)> {
    text.lines().filter_map(|line| {
        let (phase, value) = line.strip_prefix(START)?.split_once("\"} ")?;
        Some((phase, value.parse().ok()?))
    })
}

/// The sum of a metric's values, of those with this label; none when there is no value.
fn sum(text: &str, name: &str, label: &str) -> Option<f64> {
    let values = text.lines().filter_map(|line| {
        let rest = line.strip_prefix(name).filter(|rest| rest.starts_with(['{', ' ']))?;
        rest.contains(label).then(|| rest.rsplit(' ').next()?.parse::<f64>().ok())?
    });
    values.reduce(|a, b| a + b)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# TYPE pg_up gauge
pg_up 1
ogel_compute_cpu_seconds_total 1.25
ogel_compute_start_seconds{phase=\"postgres start\"} 0.05
pg_stat_database_xact_commit{datid=\"5\",datname=\"postgres\"} 40
pg_stat_database_xact_commit{datid=\"6\",datname=\"my shop\"} 2
pg_stat_database_xact_rollback{datid=\"5\",datname=\"postgres\"} 1
pg_stat_database_blks_hit{datid=\"5\",datname=\"postgres\"} 90
pg_stat_database_blks_read{datid=\"5\",datname=\"postgres\"} 10
pg_stat_database_tup_inserted{datid=\"5\",datname=\"postgres\"} 3
pg_stat_database_tup_updated{datid=\"5\",datname=\"postgres\"} 2
pg_stat_database_tup_deleted{datid=\"5\",datname=\"postgres\"} 1
pg_stat_database_deadlocks{datid=\"5\",datname=\"postgres\"} 0
pg_stat_activity_count{datname=\"my shop\",state=\"idle\",backend_type=\"client backend\"} 2
pg_stat_activity_count{datname=\"my shop\",state=\"\",backend_type=\"autovacuum worker\"} 1
# EOF
";

    #[test]
    fn metrics_of_all_databases_add_up() {
        let sample = Sample::read(TEXT);
        let counters = Counters {
            cpu_ms: 1250,
            commits: 42,
            rollbacks: 1,
            hits: 90,
            reads: 10,
            changed_rows: 6,
            deleted_rows: 1,
            deadlocks: 0,
        };
        assert_eq!(sample.counters, Some(counters));
        assert_eq!((sample.clients, sample.clients_max, sample.size_bytes), (Some(2), None, None));
        assert_eq!(start_phases(TEXT).collect::<Vec<_>>(), [("postgres start", 0.05)]);
        assert_eq!(Sample::read("pg_up 0\n# EOF\n"), Sample::default(), "nothing is known of one that does not answer");
    }

    #[test]
    fn a_counter_that_began_anew_counts_from_zero() {
        let at = |commits, cpu_ms| Counters { commits, cpu_ms, ..Counters::default() };
        assert_eq!(at(50, 10).since(at(40, 900)), at(10, 10));
    }
}
