//! The backlogs of the cluster's background jobs: their totals, and the warning about one that slows writers.

use std::collections::BTreeMap;

use ogel_diagnostics::{
    cluster::{DiagnosticCheck, DiagnosticStatus},
    health::ServiceJobs,
};
use ogel_service::health::{JobBacklog, JobState};
use ogel_util::size;

/// A smaller backlog is work in progress, and is left out of the text.
const SHOWN_BYTES: u64 = 1 << 20;

/// The backlog of each job, over all services that run it.
pub fn totals(services: &[ServiceJobs]) -> BTreeMap<&str, JobBacklog> {
    let mut totals = BTreeMap::<&str, JobBacklog>::new();
    for job in services.iter().flat_map(|service| &service.jobs) {
        let Some(backlog) = &job.backlog else { continue };
        let total = totals.entry(&job.name).or_default();
        total.bytes = match (total.bytes, backlog.bytes) {
            // Safekeepers hold copies of the same WAL.
            (Some(sum), Some(bytes)) if job.name != "archive" => Some(sum.saturating_add(bytes)),
            (known, bytes) => known.max(bytes),
        };
        total.age_s = total.age_s.max(backlog.age_s);
        total.wal_rate_limit = total.wal_rate_limit.into_iter().chain(backlog.wal_rate_limit).min();
    }
    totals
}

/// A line for `ogel status`; empty if nothing waits.
pub fn line(totals: &BTreeMap<&str, JobBacklog>) -> String {
    let describe = |(name, backlog): (&&str, &JobBacklog)| {
        let amount = backlog.bytes.filter(|bytes| *bytes >= SHOWN_BYTES).map(size);
        Some(format!("{name} {}", amount.or(backlog.age_s.map(|age_s| format!("{age_s} s")))?))
    };
    let parts: Vec<_> = totals.iter().filter_map(describe).collect();
    if parts.is_empty() { String::new() } else { format!("backlog: {}\n", parts.join(", ")) }
}

pub(crate) fn warning(service: &str, job: &JobState) -> Option<DiagnosticCheck> {
    let backlog = job.backlog.as_ref()?;
    let (amount, rate) = (size(backlog.bytes?), size(backlog.wal_rate_limit?));
    Some(DiagnosticCheck {
        check: "backlog".into(),
        subject: format!("{} of {service}", job.name),
        status: DiagnosticStatus::Warning,
        detail: format!(
            "{amount} of WAL wait and may fill the disk or quota; writes are limited to {rate}/s unless a majority of \
             the safekeepers permits more"
        ),
        hint: Some("check the object store, or add disk space: docs/monitoring.md#backlogs".into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pageservers_add_up_and_safekeepers_do_not() {
        let service = |(name, bytes): (&str, u64)| {
            let backlog = Some(JobBacklog::of_bytes(bytes));
            let job = JobState { name: name.into(), is_critical: true, last_success_s: None, failure: None, backlog };
            ServiceJobs { service: String::new(), jobs: vec![job] }
        };
        let services = [("archive", 5), ("archive", 3), ("upload", 5), ("upload", 3)].map(service);
        assert_eq!(Vec::from_iter(totals(&services).values().map(|total| total.bytes)), [Some(5), Some(8)]);
    }
}
