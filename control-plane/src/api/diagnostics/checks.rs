//! Turns the observations of `ogel doctor` into results, with a fix for each problem.

use std::{net::IpAddr, path::Path, time::Duration};

use ogel_api::{
    notifications::{Destination, DestinationType},
    proxy::ProxyCertificate,
    storage::pageserver::EncryptionProgress,
};
use ogel_diagnostics::{
    cluster::{
        DiagnosticCheck,
        DiagnosticStatus::{self, Failed, Warning},
        ReleaseGroups, ServiceRelease,
    },
    measure::{Latency, Measurements},
};
use ogel_health::findings::{Kind, unresponsive};
use ogel_object_store::StoreError;
use serde::Deserialize;

/// Recovery targets are given in seconds, so a larger offset can select the wrong commits.
const MAX_CLOCK_OFFSET_US: i64 = 1_000_000;
/// Every commit waits for one flush and one round trip, and every cache miss for one round trip.
const SLOW_US: u64 = 10_000;

/// The fields of the backup service's `/v1/status` that the checks use.
#[derive(Deserialize)]
pub struct BackupStatus {
    store: String,
    age_s: Option<u64>,
    is_locked: Option<bool>,
    #[serde(default)]
    allows_unlocked: bool,
    troubles: Vec<String>,
}

/// A check that passed.
fn passed(check: &str, subject: &str, detail: impl Into<String>) -> DiagnosticCheck {
    let (check, subject) = (check.to_owned(), subject.to_owned());
    DiagnosticCheck { check, subject, status: DiagnosticStatus::Ok, detail: detail.into(), hint: None }
}

/// Marks a check as a problem, which always has a fix.
fn problem(status: DiagnosticStatus, found: DiagnosticCheck, hint: &str) -> DiagnosticCheck {
    DiagnosticCheck { status, hint: Some(hint.to_owned()), ..found }
}

fn milliseconds(microseconds: f64) -> String {
    format!("{:.1} ms", microseconds / 1000.0)
}

pub fn of_releases(services: &[ServiceRelease]) -> Vec<DiagnosticCheck> {
    let groups = ReleaseGroups::new(services);
    let mut version = passed("version", "all services", groups.to_string());
    if groups.is_mixed() {
        version = problem(Warning, version, "finish the upgrade, so that all services run the same release");
    }
    let errors = services.iter().filter_map(|service| Some(unresponsive(&service.name, service.error.as_ref()?)));
    errors.chain([version]).collect()
}

/// `lead_us` is the service's time minus the control plane's time when it sent the request.
pub fn of_clock(service: &str, round_trip: Duration, lead_us: i64) -> DiagnosticCheck {
    // The service read its clock at an unknown point within the round trip.
    let uncertainty_us = i64::try_from(round_trip.as_micros() / 2).unwrap_or(i64::MAX);
    let offset_us = lead_us.saturating_sub(uncertainty_us);
    let found = passed("clock", service, format!("{} from the control plane's", milliseconds(offset_us as f64)));
    if offset_us.saturating_abs().saturating_sub(uncertainty_us) > MAX_CLOCK_OFFSET_US {
        return problem(Failed, found, "synchronize the clocks of both machines with NTP");
    }
    found
}

/// `hints` has the fix for a failed measurement, and the fix for a slow one.
fn of_latency(check: &str, subject: &str, latency: &Latency, hints: [&str; 2]) -> DiagnosticCheck {
    let Some(median_us) = latency.median_us else {
        return problem(Failed, passed(check, subject, latency.error.clone().unwrap_or_default()), hints[0]);
    };
    let found = passed(check, subject, format!("median {}", milliseconds(median_us as f64)));
    if median_us > SLOW_US { problem(Warning, found, hints[1]) } else { found }
}

pub fn of_round_trip(service: &str, latency: &Latency) -> DiagnosticCheck {
    let hints = [
        "start the service at that address, or correct the address and the firewall",
        "place both services in the same region, unless they are separated for availability",
    ];
    of_latency("network", &format!("{service} to {}", latency.target), latency, hints)
}

pub fn of_measurements(service: &str, measurements: &Measurements) -> Vec<DiagnosticCheck> {
    let hints = [
        "check the free space and the permissions of the data directory",
        "move the data directory to a faster volume, such as a local SSD",
    ];
    let flush = measurements.flush.iter().map(|flush| of_latency("flush", service, flush, hints));
    flush.chain(measurements.round_trips.iter().map(|latency| of_round_trip(service, latency))).collect()
}

pub fn without_store() -> DiagnosticCheck {
    let found = passed("store", "control-plane", "no object store is configured, so the catalog has no remote copy");
    problem(Failed, found, "set OGEL_REMOTE on the control plane to the object store of the other services")
}

/// `probe` tells whether the store refused a deletion, and is `None` after a timeout.
pub fn of_store(url: &str, probe: Option<Result<bool, StoreError>>) -> DiagnosticCheck {
    let failed = |detail: &str, hint: &str| problem(Failed, passed("store", url, detail), hint);
    let unavailable = "check the store's endpoint, and that the credentials may read, write, list and delete objects";
    match probe {
        Some(Ok(false)) => passed("store", url, "reads, conditional writes, listings and deletions work"),
        Some(Ok(true)) => failed(
            "the store refuses deletions, so obsolete data accumulates",
            "allow the key to delete objects, and use object lock only on the backup repository",
        ),
        Some(Err(StoreError::Refused { cause, remedy, .. })) => failed(&cause, &remedy),
        Some(Err(error)) => failed(&error.to_string(), unavailable),
        None => failed("the store did not respond in time", unavailable),
    }
}

/// `keys` is the result of testing the control plane's operator keys, if it has any. `progress` is `None` if no
/// pageserver responded.
pub fn of_encryption(
    keys: Option<Result<(), StoreError>>,
    progress: Option<EncryptionProgress>,
) -> Option<DiagnosticCheck> {
    let found = |detail: &str| passed("encryption", "cluster", detail);
    let set_key = "set the same OGEL_KEY on all safekeepers, pageservers and control planes";
    Some(match (keys, progress) {
        (None, None | Some(EncryptionProgress { is_enabled: false, .. })) => return None,
        (None, Some(_)) => problem(Failed, found("the control plane lacks the operator key"), set_key),
        (Some(Err(StoreError::Refused { cause, remedy, .. })), _) => problem(Failed, found(&cause), &remedy),
        (Some(Err(error)), _) => problem(Failed, found(&error.to_string()), "check OGEL_KEY and the object store"),
        (_, None) => problem(Warning, found("no pageserver reports its progress"), "see the logs of the pageservers"),
        (_, Some(progress)) if !progress.is_enabled => problem(Failed, found(&progress.to_string()), set_key),
        (_, Some(progress)) if progress.error.is_some() => {
            problem(Failed, found(&progress.to_string()), "see the logs of the pageservers, and check their OGEL_KEY")
        }
        (_, Some(progress)) if !progress.is_surveyed || progress.pending_objects > 0 => {
            problem(Warning, found(&progress.to_string()), "repeat the check when the rewrite has finished")
        }
        (_, Some(progress)) => found(&progress.to_string()),
    })
}

/// The host in connection strings, unless only this machine can reach it. `proxy` is `HOST:PORT`.
pub fn public_name<'a>(domain: Option<&'a str>, proxy: Option<&'a str>) -> Option<&'a str> {
    let host = domain.or_else(|| Some(proxy?.rsplit_once(':')?.0))?;
    let is_loopback = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|address| address.is_loopback());
    (!is_loopback && host.rsplit('.').next() != Some("localhost")).then_some(host)
}

pub fn of_certificate(proxy: &str, public_name: &str, certificate: ProxyCertificate) -> DiagnosticCheck {
    let found = |detail: String| passed("tls", &Kind::Proxy.at(proxy), detail);
    if !certificate.self_signed {
        return found("a certificate authority has issued the certificate".into());
    }
    let detail = format!("the certificate is self-signed, so clients of {public_name} need a copy to verify it");
    problem(Warning, found(detail), "set OGEL_TLS_CERT and OGEL_TLS_KEY on the proxy to a certificate for that name")
}

pub fn without_backups(cause: &str) -> DiagnosticCheck {
    let hint = "configure a backup repository (docs/backup.md); outside a local cluster, also start the backup \
         service and set OGEL_BACKUP_HTTP on the control plane to its address";
    problem(Failed, passed("backup", "cluster", cause), hint)
}

fn of_location(repository: &str, primary: Option<&str>) -> DiagnosticCheck {
    let found = |detail| passed("location", repository, detail);
    let hint = "keep the backups on another machine or with another provider, in a bucket of their own";
    if primary.is_some_and(|primary| Path::new(repository).starts_with(primary)) {
        problem(Warning, found("the address of the repository is inside that of the object store"), hint)
    } else if repository.starts_with("file:") || !repository.contains("://") {
        problem(Warning, found("the repository is a directory, so it can be lost with this machine"), hint)
    } else {
        found("the repository is a bucket")
    }
}

/// `primary` is the address of the cluster's object store.
pub fn of_backups(status: &BackupStatus, primary: Option<&str>) -> Vec<DiagnosticCheck> {
    let BackupStatus { store, age_s, is_locked, allows_unlocked, troubles } = status;
    let backup = match age_s {
        Some(age_s) if troubles.is_empty() => passed("backup", store, format!("the latest backup is {age_s} s old")),
        _ => problem(
            Failed,
            passed("backup", store, troubles.join("; ")),
            "see the log of the backup service, and correct its OGEL_SECOND_* settings",
        ),
    };
    let unlocked = "deny s3:DeleteObject to the backup credentials, because S3 Object Lock alone permits delete \
         markers; on R2, add a bucket lock rule";
    let lock = match is_locked {
        Some(true) => passed("lock", store, "the repository refuses deletions"),
        Some(false) => {
            let status = if *allows_unlocked { Warning } else { Failed };
            problem(status, passed("lock", store, "the repository permits deletions"), unlocked)
        }
        None => problem(
            Warning,
            passed("lock", store, "the backup service has not tested the lock yet"),
            "repeat the check after the first backup",
        ),
    };
    vec![backup, lock, of_location(store, primary)]
}

/// A project's destinations do not count, because they receive no details of the cluster's failures.
pub fn of_destinations(destinations: &[Destination]) -> [DiagnosticCheck; 2] {
    let (heartbeats, others): (Vec<_>, Vec<_>) = destinations
        .iter()
        .filter(|destination| destination.project.is_none())
        .partition(|destination| destination.kind == DestinationType::Heartbeat);
    let check = |name: &str, found: &[&Destination], without: &str, hint: &str| {
        let names: Vec<_> = found.iter().filter(|one| one.enabled).map(|one| one.name.as_str()).collect();
        if names.is_empty() {
            let hint = if found.is_empty() { hint } else { "run `ogel notify enable`" };
            return problem(Warning, passed(name, "cluster", without), hint);
        }
        passed(name, "cluster", format!("configured: {}", names.join(", ")))
    };
    [
        check("notify", &others, "nobody is notified of a failure", "add a destination with `ogel notify add`"),
        check(
            "heartbeat",
            &heartbeats,
            "nobody is notified if the control plane is down",
            "add a monitoring service's URL with `ogel notify add --type heartbeat`",
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_response_is_not_mistaken_for_clock_skew() {
        let status =
            |round_trip_ms, lead_ms: i64| of_clock("", Duration::from_millis(round_trip_ms), lead_ms * 1000).status;
        assert_eq!([status(4000, 0), status(4000, 4000), status(2, 900)], [DiagnosticStatus::Ok; 3]);
        assert_eq!([status(2, 1100), status(2, -1100), status(4000, 5100)], [Failed; 3]);
    }

    #[test]
    fn a_slow_volume_is_a_warning_and_an_unusable_one_a_failure() {
        let status = |samples| {
            let measurements = Measurements { flush: Some(Latency::new("/data".into(), samples)), round_trips: vec![] };
            of_measurements("", &measurements)[0].status
        };
        let samples = |all: [u64; 3]| Ok(all.map(Duration::from_millis).into());
        assert_eq!(status(samples([500, 1, 2])), DiagnosticStatus::Ok);
        assert_eq!(status(samples([11, 1, 12])), Warning);
        assert_eq!(status(Err(std::io::ErrorKind::StorageFull.into())), Failed);
    }

    #[test]
    fn a_repository_that_can_be_lost_with_the_cluster_is_a_warning() {
        let status = |repository| of_location(repository, Some("s3://data/shop")).status;
        assert_eq!(["s3://data/shop/backups", "file:///backups", "/backups"].map(status), [Warning; 3]);
        assert_eq!(["s3://data/shop-backups", "gs://backups"].map(status), [DiagnosticStatus::Ok; 2]);
    }

    #[test]
    fn the_primary_store_must_permit_deletions() {
        let statuses = [Some(Ok(false)), Some(Ok(true)), None].map(|probe| of_store("", probe).status);
        assert_eq!(statuses, [DiagnosticStatus::Ok, Failed, Failed]);
    }
}
