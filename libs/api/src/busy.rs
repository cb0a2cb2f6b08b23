//! What goes on in a compute that would keep it from falling asleep.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::metrics::{label, maintenance, value};

const SESSIONS: &str = "pg_stat_activity_count{";
const AGES: &str = "pg_stat_activity_max_tx_duration{";
const RUNNING: &str = r#"state="active""#;
const OF_AUTOVACUUM: &str = r#"backend_type="autovacuum worker""#;
const LEFT_OPEN: &str = r#"state="idle in transaction"#;

/// What keeps a compute busy: `GET /v1/computes/ID/busy` of its host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct Busy {
    /// The oldest transaction that a client has left open, by the name of its application or role.
    pub open_transaction: Option<Ongoing>,
    /// Statements of clients that are running.
    pub statements: u64,
    /// Seconds since the oldest transaction of a client began, whether it runs a statement or is left open.
    pub oldest_transaction_s: f64,
    /// The oldest running maintenance task, such as `VACUUM public.orders`.
    pub maintenance: Option<Ongoing>,
    /// The size of the unlogged tables, if they are too large for an idle suspension.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub excess_unlogged_mb: Option<u64>,
    /// The number of enabled subscriptions.
    pub subscriptions: u64,
}

/// A transaction or task in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Ongoing {
    /// The application, role or task.
    pub name: String,
    /// Seconds since it has begun.
    pub age_s: f64,
}

impl Busy {
    /// Reads it from a compute's metrics: its host does, and so does whoever asks a host that is too old for that.
    pub fn from_metrics(metrics: &str) -> Self {
        let of =
            |name, state| metrics.lines().filter(move |line: &&str| line.starts_with(name) && line.contains(state));
        let open = of(AGES, LEFT_OPEN).filter_map(|line| {
            let name = label(line, "application_name").or(label(line, "usename")).unwrap_or("somebody");
            Some(Ongoing { name: name.to_owned(), age_s: value(line)? })
        });
        let statements = of(SESSIONS, RUNNING).filter(|line| !line.contains(OF_AUTOVACUUM));
        let running = of(AGES, RUNNING).filter(|line| !line.contains(OF_AUTOVACUUM));
        let [unlogged, limit, subscriptions] =
            ["pg_unlogged_bytes", "pg_unlogged_save_limit_bytes", "pg_subscriptions_enabled"]
                .map(|name| of(name, "").find_map(value).unwrap_or(0.0) as u64);
        Self {
            subscriptions,
            excess_unlogged_mb: (limit > 0 && unlogged > limit).then(|| unlogged.div_ceil(1 << 20)),
            oldest_transaction_s: running.chain(of(AGES, LEFT_OPEN)).filter_map(value).fold(0.0, f64::max),
            open_transaction: open.max_by(|one, other| one.age_s.total_cmp(&other.age_s)),
            statements: statements.filter_map(value).sum::<f64>() as u64,
            maintenance: maintenance(metrics).map(|(name, age_s)| Ongoing { name, age_s }),
        }
    }
}
