//! What is encrypted in both stores. Needs no operator key.

use std::collections::BTreeSet;

use ogel_ids::TenantId;
use ogel_object_store::{
    ObjectStore, StoreError,
    encryption::{KeyName, NEVER_ENCRYPTED, NO_COMMON_WRAPPER, Scope, has_common_wrapper},
    item,
};
use ogel_util::size;
use pageserver::{
    keyspace::Timestamp,
    remote::encryption::{Survey, tenants},
};
use serde::Serialize;

use super::HOW_TO_ENABLE;
use crate::inventory::{self, Inventory};

const DAY_US: i64 = 86_400 * 1_000_000;

#[derive(Default, Serialize)]
pub struct Report {
    is_enabled: bool,
    /// No object of the primary store remains to be rewritten, or lacks its key, and `key_problems` is empty.
    pub is_complete: bool,
    /// Of the operator keys that wrap at least one key.
    fingerprints: BTreeSet<String>,
    /// No single operator key wraps all keys, an erased key exists, or a key of the cluster is missing.
    key_problems: Vec<String>,
    unencrypted: Amount,
    /// Encrypted with a key that `rotate --now` has replaced.
    replaced_key: Amount,
    projects: Vec<Project>,
    backups: Option<Backups>,
    /// Why `backups` is missing although a repository is configured.
    backups_error: Option<String>,
    never_encrypted: &'static str,
}

#[derive(Default, Serialize)]
struct Amount {
    objects: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct Project {
    tenant: TenantId,
    key_number: u32,
    is_deleted: bool,
    /// The numbers of the keys that are corrupt, or that its objects need and the store lacks.
    missing_keys: BTreeSet<u32>,
    pending_objects: usize,
}

#[derive(Serialize)]
struct Backups {
    total: usize,
    /// Those that contain unencrypted data.
    unencrypted: usize,
    /// From when on pruning deletes them. `None` if there are none, or no encrypted backup exists yet.
    unencrypted_until: Option<Timestamp>,
}

pub async fn report(
    store: &ObjectStore,
    repository: Option<anyhow::Result<ObjectStore>>,
    keep_days: u32,
) -> anyhow::Result<Report> {
    let mut keys = store.key_names(Scope::Cluster).await?;
    let missing = crate::keys::missing_cluster_keys(store).await?;
    let is_enabled = !keys.is_empty() || !missing.is_empty();
    let mut report = Report { is_enabled, never_encrypted: NEVER_ENCRYPTED, ..Report::default() };
    if !report.is_enabled {
        return Ok(report);
    }
    for tenant in tenants(store).await? {
        let Survey { keys: own, has_timelines, outdated, missing_keys } = Survey::of(store, tenant).await?;
        outdated.iter().for_each(|one| report.add(one.key_number, one.object.size_bytes));
        if has_timelines || !own.is_empty() {
            let key_number = own.last().map_or(0, |newest| newest.id.number);
            report.projects.push(Project {
                tenant,
                key_number,
                is_deleted: !has_timelines,
                missing_keys,
                pending_objects: outdated.len(),
            });
        }
        keys.extend(own);
    }
    let is_catalog = |name: &str| [".base", ".wal", ".json"].iter().any(|suffix| name.ends_with(suffix));
    for object in store.list_all(item::CONTROL).await?.iter().filter(|object| is_catalog(&object.key)) {
        match store.key_number(object).await {
            Ok(0) => report.add(0, object.size_bytes),
            Ok(_) | Err(StoreError::NotFound { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    report.fingerprints = fingerprints(&keys, &store.key_fingerprints());
    report.key_problems = key_problems(&keys, &crate::keys::erased_tenants(store).await?);
    report.key_problems.extend(missing.iter().map(|number| {
        format!("the cluster's key {number} is missing; hint: `ogel store scrub` restores it from a backup")
    }));
    report.is_complete = report.unencrypted.objects + report.replaced_key.objects == 0
        && report.key_problems.is_empty()
        && report.projects.iter().all(|project| project.missing_keys.is_empty());
    if let Some(repository) = repository {
        match async { backups(&repository?, keep_days).await }.await {
            Ok(backups) => report.backups = Some(backups),
            Err(error) => report.backups_error = Some(format!("{error:#}")),
        }
    }
    Ok(report)
}

/// One entry for each operator key. The revisions of a command are shown as the one that is `configured`, if any is.
fn fingerprints(keys: &[KeyName], configured: &[String]) -> BTreeSet<String> {
    let mut known: Vec<[u8; 8]> = configured.iter().filter_map(|text| hex::FromHex::from_hex(text).ok()).collect();
    let mut found = BTreeSet::new();
    for name in keys {
        let operator = known.iter().copied().find(|fingerprint| name.is_wrapped_by(*fingerprint));
        known.extend(operator.is_none().then_some(name.wrapper));
        found.insert(hex::encode(operator.unwrap_or(name.wrapper)));
    }
    found
}

fn key_problems(keys: &[KeyName], erased: &BTreeSet<Scope>) -> Vec<String> {
    let (cause, hint) = NO_COMMON_WRAPPER;
    let returned = erased.iter().filter(|scope| keys.iter().any(|name| name.scope == **scope));
    let returned = returned.map(|scope| format!("{scope} was erased, but has a key; hint: repeat the erasure"));
    returned.chain((!has_common_wrapper(keys)).then(|| format!("{cause}; hint: {hint}"))).collect()
}

/// Only a rollback turns encryption off, so a binary search finds the first fully encrypted backup of each history.
async fn backups(repository: &ObjectStore, keep_days: u32) -> anyhow::Result<Backups> {
    let copies = inventory::copies(repository).await?;
    let rollbacks = inventory::latest_intact(repository, &copies).await?.map(|one| one.rollbacks).unwrap_or_default();
    let last_times = rollbacks.iter().filter_map(|rollback| rollback.last_abandoned_backup.parse::<Timestamp>().ok());
    let ends = last_times.map(|last| copies.partition_point(|(time, _)| *time <= last));
    let (mut start, mut unencrypted, mut until) = (0, 0, None);
    for end in ends.chain([copies.len()]).collect::<BTreeSet<_>>() {
        let (mut low, mut high) = (start, end);
        while low < high {
            let middle = low.midpoint(high);
            if Inventory::read(repository, &copies[middle].1.key).await?.is_encrypted {
                high = middle
            } else {
                low = middle + 1
            }
        }
        if low > start {
            unencrypted += low - start;
            // Pruning keeps the backup that was the newest `keep_days` ago.
            until = copies.get(low).map(|(time, _)| Timestamp(time.0 + i64::from(keep_days) * DAY_US));
        }
        start = end;
    }
    Ok(Backups { total: copies.len(), unencrypted, unencrypted_until: until })
}

impl Report {
    fn add(&mut self, key_number: u32, size_bytes: u64) {
        let amount = if key_number == 0 { &mut self.unencrypted } else { &mut self.replaced_key };
        (amount.objects, amount.bytes) = (amount.objects + 1, amount.bytes + size_bytes);
    }

    pub fn text(&self) -> String {
        if !self.is_enabled {
            return format!("encryption at rest is off; {HOW_TO_ENABLE}");
        }
        let fingerprints = Vec::from_iter(self.fingerprints.iter().map(String::as_str)).join(", ");
        let mut lines = vec![format!("encryption at rest is on; operator keys: {fingerprints}")];
        lines.extend(self.key_problems.iter().cloned());
        for (amount, what) in [(&self.unencrypted, "not encrypted yet"), (&self.replaced_key, "with a replaced key")] {
            if amount.objects > 0 {
                lines.push(format!("{what}: {} objects, {}", amount.objects, size(amount.bytes)));
            }
        }
        lines.extend(self.projects.iter().map(
            |Project { tenant, key_number, is_deleted, missing_keys, pending_objects }| {
                let state = if let Some(problem) = Survey::key_problem(missing_keys, *tenant) {
                    problem
                } else if *is_deleted {
                    "deleted, not erased".into()
                } else {
                    format!("{pending_objects} objects to rewrite")
                };
                format!("tenant {tenant}: key {key_number}, {state}")
            },
        ));
        lines.extend(self.backups.iter().map(|Backups { total, unencrypted, unencrypted_until }| {
            let until = match unencrypted_until {
                Some(time) => format!("; pruning can delete them from {time}"),
                None if *unencrypted > 0 => "; no fully encrypted backup exists yet".to_owned(),
                None => String::new(),
            };
            format!("backups with unencrypted data: {unencrypted} of {total}{until}")
        }));
        lines.extend(self.backups_error.iter().map(|error| format!("could not read the backup repository: {error}")));
        lines.push(format!("never encrypted: {}", self.never_encrypted));
        lines.join("\n")
    }
}
