//! What keeps a compute from falling asleep at this moment, as people are told.

use control_plane_catalog::Endpoint;
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use ogel_api::{
    busy::{Busy, Ongoing},
    suspension::Obstacle,
};

use super::{MaintenanceWatch, SUBSCRIBED};

/// The end of a sentence that begins with "it stays awake, because". Maintenance keeps it awake up to a moment, if at
/// all.
fn sentence(busy: Busy, now: Timestamp, maintained_until: Option<Timestamp>, zone: &TimeZone) -> Option<String> {
    let clock = |at: Timestamp| zone.to_datetime(at).strftime("%H:%M").to_string();
    let ago = |seconds: f64| Some(clock(now.checked_sub(SignedDuration::from_secs(seconds as i64)).ok()?));
    if let Some(Ongoing { name, age_s }) = busy.open_transaction {
        return Some(format!("`{name}` has left a transaction open since {}", ago(age_s)?));
    }
    if let Some(size_mb) = busy.excess_unlogged_mb {
        return Some(Obstacle::unlogged_tables(size_mb).because);
    }
    match busy.statements {
        0 => {
            let (until, Ongoing { name, age_s }) = (maintained_until?, busy.maintenance?);
            Some(format!("`{name}` has been running since {}, and may continue until {}", ago(age_s)?, clock(until)))
        }
        1 => Some("a statement is running".into()),
        count => Some(format!("{count} statements are running")),
    }
}

impl MaintenanceWatch {
    /// What goes on in a compute that is awake; none when that would let it sleep, or when it does not say.
    pub async fn busy(&self, endpoint: &Endpoint) -> Option<String> {
        let busy = self.hosts.busy(&endpoint.id, false).await.ok()?;
        let is_subscribed = busy.subscriptions > 0 && !self.has_own_timeout(endpoint);
        match sentence(busy, Timestamp::now(), self.maintained_until(endpoint), &self.zone) {
            None if is_subscribed => Some(SUBSCRIBED.into()),
            None if self.has_job_soon(&endpoint.id).await => Some("a pg_cron job is running, or is due soon".into()),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_named() {
        let now = "2026-12-21T14:32:10Z".parse().expect("a time");
        let session = |state: &str, name: &str, value: &str| {
            format!(
                "{name}{{datname=\"shop\",state=\"{state}\",usename=\"shop\",application_name=\"worker\"}} {value}\n"
            )
        };
        let (count, age) = ("pg_stat_activity_count", "pg_stat_activity_max_tx_duration");
        let said = |metrics: &str| sentence(Busy::from_metrics(metrics), now, None, &TimeZone::UTC);
        let active = session("active", count, "2") + &session("idle", count, "7");
        assert_eq!(said(&active).as_deref(), Some("2 statements are running"));
        let left = active + &session("idle in transaction", age, "1810.5");
        assert_eq!(said(&left).as_deref(), Some("`worker` has left a transaction open since 14:02"));
        assert_eq!(said(&session("idle", count, "7")), None);
        let autovacuum =
            "pg_stat_activity_count{datname=\"shop\",state=\"active\",backend_type=\"autovacuum worker\"} 1
pg_maintenance_seconds{datname=\"shop\",work=\"ANALYZE public.users\"} 3
pg_maintenance_seconds{datname=\"shop\",work=\"VACUUM public.orders\"} 610.5
";
        assert_eq!(said(autovacuum), None, "it does not keep it awake");
        let until = "2026-12-21T15:30:00Z".parse().ok();
        assert_eq!(
            sentence(Busy::from_metrics(autovacuum), now, until, &TimeZone::UTC).as_deref(),
            Some("`VACUUM public.orders` has been running since 14:22, and may continue until 15:30")
        );
    }
}
