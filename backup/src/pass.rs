//! One pass over a store that is in use: afterwards the other store has all that an [`Inventory`] names.
//!
//! The catalog is read first. So whatever it names was there before the rest was looked at, and is in the copy unless somebody has deleted it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use anyhow::{Context, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use ogel_ids::{TenantId, TimelineId};
use ogel_object_store::StoreError;
use ogel_object_store::item::{CONTROL, EXTENSIONS};
use pageserver::{keyspace::Timestamp, remote::backup_holds::Needs};

use super::{
    carrier::Carrier,
    holds::Holder,
    increments,
    inventory::{Entry, Inventory, Objects, Problem, Tenant},
    keys, lost_changes,
    safekeepers::{Ends, Safekeepers},
    survey::{self, Catalogs, Depth, Subject, SurveyError},
};

/// Looks at something that changes meanwhile. Those that leave less to copy than any before are not counted.
const LOOKS: u32 = 8;
const PARALLEL_TENANTS: usize = 4;
/// A concurrent pruning deletes in batches, so it can affect more than one attempt.
const MAX_ATTEMPTS: u32 = 3;
/// This much is copied in about a second, so it is first tried without a hold.
const UNHELD_BYTES: u64 = 64 << 20;
const LOST_HINT: &str = "hint: run `ogel recover`; a soft-deleted branch counts until it is deleted with --permanent";

pub struct Pass<'a, S> {
    pub carrier: &'a Carrier,
    pub safekeepers: &'a S,
    pub before: Option<&'a Inventory>,
    pub depth: Depth,
    pub began_at: Timestamp,
}

/// What has come of a tenant.
#[derive(Default)]
struct Outcome {
    tenant: Tenant,
    problems: Vec<Problem>,
    /// Those that the store does not have.
    vanished: Vec<TimelineId>,
    /// Timelines that could not be copied.
    failed: Vec<TimelineId>,
}

impl<S: Safekeepers> Pass<'_, S> {
    /// Copies the objects, and returns their inventory. A reused object that was pruned meanwhile is copied again.
    pub async fn run(&self) -> anyhow::Result<Inventory> {
        let mut attempts = 1;
        loop {
            let inventory = self.run_once().await?;
            match self.carrier.confirm_reused().await {
                Ok(()) => return Ok(inventory),
                Err(error) if error.is_not_found() && attempts < MAX_ATTEMPTS => attempts += 1,
                Err(error) => {
                    return Err(error).context("could not confirm that the repository still has a reused object");
                }
            }
        }
    }

    async fn run_once(&self) -> anyhow::Result<Inventory> {
        let mut inventory = Inventory::empty(self.began_at);
        let catalogs = again_while_it_changes(async |_: &mut u64| self.copy_catalogs().await).await?;
        (inventory.control, inventory.problems) = (catalogs.objects, catalogs.problems);
        inventory.needed_bundles = catalogs.needed_bundles;
        // Listed before safekeepers are asked: then the WAL at which these branches begin is stored.
        let mut known = match self.depth {
            Depth::Everything => survey::timelines(&self.carrier.from).await?,
            Depth::Changes => Vec::new(),
        };
        let ends = self.safekeepers.store_tails().await;
        if self.depth == Depth::Changes && ends.stored.is_empty() {
            known = survey::timelines(&self.carrier.from).await?;
        }
        let mut wanted = BTreeMap::<TenantId, BTreeSet<TimelineId>>::new();
        for (tenant, timeline) in known.into_iter().chain(ends.stored.keys().copied()) {
            wanted.entry(tenant).or_default().insert(timeline);
        }
        for (id, tenant) in self.before.iter().flat_map(|before| &before.tenants) {
            wanted.entry(*id).or_default().extend(tenant.timelines.keys());
        }
        let told = &ends;
        let tenants = stream::iter(wanted)
            .map(|(id, all)| async move { self.tenant(id, all, told).await.map(|done| (id, done)) });
        let outcomes: BTreeMap<_, _> = tenants.buffer_unordered(PARALLEL_TENANTS).try_collect().await?;
        inventory.add_problems(ends.problems);
        inventory.has_last_ends = ends.are_final;
        self.enter(outcomes, &ends.alive, &mut inventory).await;
        ensure!(!inventory.tenants.is_empty(), "{} contains no project; hint: check the URL", self.carrier.from.url());
        inventory.newer_than_catalog = self.newer_than_catalog(&inventory).await;
        self.keep_lost_catalogs(&mut inventory);
        keys::back_up(self.carrier, (self.before, self.depth), &mut inventory).await?;
        self.carrier.annotate(&mut inventory);
        for (key, defect) in inventory.corrupt.clone() {
            let mut timelines = inventory.tenants.values().flat_map(|tenant| &tenant.timelines);
            let owner = timelines.find(|(_, entry)| entry.objects.contains_key(&key)).map(|(timeline, _)| *timeline);
            let message = format!(
                "{key} {defect}, and the primary object store has no intact version: restore one there, and the next \
                 backup will use it"
            );
            inventory.add_problems([(owner, message)]);
        }
        Ok(inventory)
    }

    /// The timelines that are new in this backup, if a catalog has changed since it was read.
    async fn newer_than_catalog(&self, inventory: &Inventory) -> Vec<TimelineId> {
        let timelines = |copy: &Inventory| -> BTreeSet<TimelineId> {
            copy.tenants.values().flat_map(|tenant| tenant.timelines.keys().copied()).collect()
        };
        let new = &timelines(inventory) - &self.before.map(timelines).unwrap_or_default();
        if new.is_empty()
            || survey::catalogs(&self.carrier.from).await.is_ok_and(|now| now.objects == inventory.control)
        {
            return Vec::new();
        }
        new.into_iter().collect()
    }

    /// What the store has lost of a catalog is a problem, and stays in the backup if the repository has it.
    async fn copy_catalogs(&self) -> Result<Catalogs, SurveyError> {
        let Catalogs { mut objects, mut problems, mut needed_bundles } = survey::catalogs(&self.carrier.from).await?;
        self.carrier.carry(&objects).await?;
        let mut lost: BTreeSet<_> = needed_bundles.iter().filter(|key| !objects.contains_key(*key)).cloned().collect();
        if let Some(before) = self.before.filter(|_| problems.is_empty()) {
            lost.extend(lost_changes::find(&self.carrier.from, before, &objects).await?);
            needed_bundles.extend(&lost & &before.needed_bundles);
        }
        for key in lost {
            let size_bytes = self.before.and_then(|before| before.control.get(&key));
            let kept = size_bytes.map(|size| Objects::from([(key.clone(), *size)])).filter(|one| self.carrier.has(one));
            let what = if kept.is_some() { "the previous backup's copy is kept" } else { "the backup omits it" };
            problems.push(format!(
                "the primary object store has lost {key}: {what}; hint: restart the control plane, which uploads it \
                 again; if it stays lost, run `ogel store scrub`"
            ));
            objects.extend(kept.unwrap_or_default());
        }
        Ok(Catalogs { objects, problems, needed_bundles })
    }

    /// No catalog is ever removed but with its cluster. Without it a restore brings back no project (H53).
    fn keep_lost_catalogs(&self, inventory: &mut Inventory) {
        let folder_of = |key: &String| key.rsplit_once('/').map(|(folder, _)| folder.to_owned()).unwrap_or_default();
        let mut lost = BTreeMap::<String, Objects>::new();
        for (key, size) in self.before.iter().flat_map(|before| &before.control) {
            // A catalog's extension bundles are kept with it.
            let catalog = folder_of(key)
                .strip_prefix(EXTENSIONS)
                .map_or_else(|| folder_of(key), |name| format!("{CONTROL}{name}"));
            lost.entry(catalog).or_default().insert(key.clone(), *size);
        }
        for key in inventory.control.keys() {
            lost.remove(&folder_of(key));
        }
        lost.retain(|_, objects| objects.keys().any(|key| key.starts_with(CONTROL)));
        for (folder, objects) in lost {
            // Those of a local cluster end with its tenant.
            let owner = folder.rsplit(['/', '-']).next().and_then(|name| name.parse::<TenantId>().ok());
            if owner.is_some_and(|tenant| !inventory.tenants.contains_key(&tenant)) {
                continue;
            }
            let is_kept = self.carrier.has(&objects);
            let what =
                if is_kept { "the version from the previous backup is kept" } else { "it is omitted from the backup" };
            inventory.problems.push(format!("the primary object store has lost {folder}: {what}"));
            inventory.control.extend(objects.into_iter().filter(|_| is_kept));
        }
    }

    /// A timeline that safekeepers still have was not deleted: the first store has lost it, and the second keeps what it has.
    async fn enter(
        &self,
        outcomes: BTreeMap<TenantId, Outcome>,
        alive: &BTreeSet<(TenantId, TimelineId)>,
        inventory: &mut Inventory,
    ) {
        let vanished =
            outcomes.iter().flat_map(|(id, outcome)| outcome.vanished.iter().map(|timeline| (*id, *timeline)));
        let alive = self.without_deleted(vanished.filter(|ids| alive.contains(ids)).collect()).await;
        for (id, Outcome { mut tenant, problems, vanished, .. }) in outcomes {
            inventory.add_problems(problems);
            for timeline in vanished.into_iter().filter(|timeline| alive.contains(&(id, *timeline))) {
                let what = self.fall_back(id, timeline, &mut tenant);
                let message =
                    format!("the primary object store has lost timeline {id}/{timeline}: {what}; {LOST_HINT}");
                inventory.add_problems([(Some(timeline), message)]);
            }
            let is_rootless = |all: &BTreeMap<TimelineId, Entry>, entry: &Entry| {
                entry.ancestor.is_some_and(|ancestor| !all.contains_key(&ancestor))
            };
            while let Some((&timeline, _)) =
                tenant.timelines.iter().find(|(_, entry)| is_rootless(&tenant.timelines, entry))
            {
                tenant.timelines.remove(&timeline);
                let message = format!("timeline {id}/{timeline} is omitted: its ancestor is missing");
                inventory.add_problems([(Some(timeline), message)]);
            }
            if !tenant.timelines.is_empty() {
                inventory.tenants.insert(id, tenant);
            }
        }
    }

    /// A deletion reaches the safekeepers after the object store, so one that is in progress looks like a loss.
    async fn without_deleted(
        &self,
        mut vanished: BTreeSet<(TenantId, TimelineId)>,
    ) -> BTreeSet<(TenantId, TimelineId)> {
        for delay_ms in S::DELETION_DELAYS_MS {
            if !vanished.is_empty() {
                tokio::time::sleep(Duration::from_millis(*delay_ms)).await;
                vanished = &vanished & &self.safekeepers.store_tails().await.alive;
            }
        }
        vanished
    }

    /// As the copy before has it, if the second store still has all that.
    fn as_before(&self, tenant: TenantId, timeline: TimelineId) -> Option<&Entry> {
        let entry = self.before?.tenants.get(&tenant)?.timelines.get(&timeline)?;
        self.carrier.has(&entry.objects).then_some(entry)
    }

    /// Enters a timeline that cannot be copied as it was before, and tells so.
    fn fall_back(&self, id: TenantId, timeline: TimelineId, tenant: &mut Tenant) -> &'static str {
        let Some(entry) = self.as_before(id, timeline) else { return "it is omitted from the backup" };
        tenant.timelines.insert(timeline, Entry { stored_lsn: None, ..entry.clone() });
        "the version from the previous backup is kept"
    }

    async fn tenant(&self, id: TenantId, all: BTreeSet<TimelineId>, ends: &Ends) -> Result<Outcome, StoreError> {
        let mut outcome = Outcome::default();
        let before = self.before.and_then(|before| before.tenants.get(&id));
        outcome.tenant.claims = before.map(|before| before.claims.clone()).unwrap_or_default();
        let mut due = Vec::new();
        for timeline in all {
            let told = ends.stored.get(&(id, timeline)).copied().flatten();
            let same = self.as_before(id, timeline).filter(|entry| told.is_some() && entry.stored_lsn == told);
            let same = same.filter(|entry| !entry.objects.keys().any(|key| self.carrier.is_corrupt(key)));
            match same.filter(|_| self.depth == Depth::Changes) {
                Some(entry) => drop(outcome.tenant.timelines.insert(timeline, entry.clone())),
                None => due.push(timeline),
            }
        }
        let (mut asked_for, mut rechecked) = (BTreeSet::new(), BTreeSet::new());
        while let Some(timeline) = due.pop().or_else(|| next_disowned(&outcome.tenant.timelines, &mut rechecked)) {
            let stored_lsn = ends.stored.get(&(id, timeline)).copied().flatten();
            let is_archiving = ends.stored.contains_key(&(id, timeline));
            let subject = Subject { store: &self.carrier.from, tenant: id, timeline, stored_lsn, is_archiving };
            self.timeline(&subject, &mut outcome).await?;
            // Without its record of a branch, an ancestor would give up the history that the branch reads.
            let timelines = &outcome.tenant.timelines;
            if let Some(ancestor) = timelines.get(&timeline).and_then(|entry| entry.ancestor)
                && timelines.get(&ancestor).is_none_or(|entry| !entry.branches.contains(&timeline))
                && !due.contains(&ancestor)
                && asked_for.insert((timeline, ancestor))
            {
                due.insert(0, ancestor);
            }
        }
        // The ancestor forgets a branch when that is deleted.
        let timelines = &mut outcome.tenant.timelines;
        while let Some((&deleted, _)) = timelines.iter().find(|(timeline, entry)| {
            let ancestor = entry.ancestor.and_then(|ancestor| timelines.get(&ancestor));
            ancestor.is_some_and(|ancestor| !ancestor.branches.contains(timeline))
        }) {
            timelines.remove(&deleted);
            if outcome.failed.contains(&deleted) {
                let message = format!(
                    "timeline {id}/{deleted} is omitted after all: its ancestor no longer retains the previous version"
                );
                outcome.problems.push((Some(deleted), message));
            }
        }
        for (key, defect) in self.carrier.carry_available(&outcome.tenant.claims).await? {
            outcome.tenant.claims.remove(&key);
            outcome.problems.push((None, format!("{key} {defect}")));
        }
        Ok(outcome)
    }

    /// A hold costs requests, so a timeline gets one only if much is to be copied, or after an object has disappeared.
    async fn copy_timeline(
        &self,
        subject: &Subject<'_>,
        claims: &mut Objects,
        holder: &Holder<'_>,
    ) -> Result<Option<Entry>, SurveyError> {
        let (before, mut is_first) = (self.as_before(subject.tenant, subject.timeline), true);
        again_while_it_changes(async |remaining_bytes: &mut u64| {
            let mut may_hold = std::mem::take(&mut is_first);
            if !may_hold {
                holder.hold_everything().await;
            }
            loop {
                let Some(mut entry) = subject.entry(claims, before, self.depth).await? else { return Ok(None) };
                if let Some(before) = before {
                    increments::substitute(self.carrier, &before.objects, &mut entry.objects).await?;
                }
                let mut due = self.carrier.due(&entry.objects);
                *remaining_bytes = due.values().sum();
                // A hold protects only what is found after its creation.
                if std::mem::take(&mut may_hold) && *remaining_bytes > UNHELD_BYTES && holder.hold_everything().await {
                    continue;
                }
                let captured = self.carrier.capture(&mut due).await?;
                holder.narrow(Needs::of(due.keys())).await;
                self.carrier.carry(claims).await?;
                self.carrier.carry_rest(due, captured).await?;
                return Ok(Some(entry));
            }
        })
        .await
    }

    /// One that is damaged keeps nobody from the others.
    async fn timeline(&self, subject: &Subject<'_>, outcome: &mut Outcome) -> Result<(), StoreError> {
        let Subject { tenant: id, timeline, .. } = *subject;
        let holder = Holder::new(self.carrier.is_backup.then_some(&self.carrier.from), id, timeline);
        let (claims, mut upload_problems) = (&mut outcome.tenant.claims, Vec::new());
        let copy = async {
            let entry = self.copy_timeline(subject, claims, &holder).await?;
            if subject.stored_lsn.is_none() || entry.as_ref().is_none_or(|entry| entry.stored_lsn.is_some()) {
                return Ok(entry);
            }
            // Safekeepers remember their uploads, and do not notice that a rollback has removed one (H143).
            upload_problems = self.safekeepers.store_tail_again(timeline).await.problems;
            self.copy_timeline(subject, claims, &holder).await
        };
        match holder.during(copy).await {
            Ok(Some(entry)) => {
                if let (Some(told), None) = (subject.stored_lsn, entry.stored_lsn) {
                    let lack = format!(
                        "the primary object store lacks WAL of timeline {id}/{timeline} before {told}; hint: if the \
                         store was rolled back, run `ogel recover`, then write to the branch"
                    );
                    outcome.problems.push((Some(timeline), lack));
                    outcome.problems.extend(upload_problems.into_iter().filter(|(one, _)| *one == Some(timeline)));
                }
                if let (None, Some(gap)) = (subject.stored_lsn, &entry.wal_gap) {
                    outcome.problems.push((Some(timeline), format!("timeline {id}/{timeline} {gap}")));
                }
                outcome.tenant.timelines.insert(timeline, entry);
            }
            Ok(None) => {
                outcome.tenant.timelines.remove(&timeline);
                outcome.vanished.push(timeline);
            }
            Err(SurveyError::Store(error)) => return Err(error),
            Err(error) => {
                let what = self.fall_back(id, timeline, &mut outcome.tenant);
                outcome.failed.push(timeline);
                let hint = if matches!(error, SurveyError::Gone(_)) { holder.hint().await } else { String::new() };
                let message = format!("could not back up timeline {id}/{timeline} ({error}): {what}{hint}");
                outcome.problems.push((Some(timeline), message));
            }
        }
        Ok(())
    }
}

/// A timeline whose ancestor is gone or does not list it, and that has not been read again since. It may have absorbed
/// that ancestor after its entry was made.
fn next_disowned(
    timelines: &BTreeMap<TimelineId, Entry>,
    rechecked: &mut BTreeSet<(TimelineId, TimelineId)>,
) -> Option<TimelineId> {
    let mut links = timelines.iter().filter_map(|(timeline, entry)| Some((*timeline, entry.ancestor?)));
    let found = links.find(|&(timeline, ancestor)| {
        timelines.get(&ancestor).is_none_or(|entry| !entry.branches.contains(&timeline))
            && rechecked.insert((timeline, ancestor))
    });
    found.map(|(timeline, _)| timeline)
}

/// Merges, new owners and deletions take objects away: then what names them is read again (H54).
/// `look` reports how many bytes it found still to copy.
async fn again_while_it_changes<T>(
    mut look: impl AsyncFnMut(&mut u64) -> Result<T, SurveyError>,
) -> Result<T, SurveyError> {
    let (mut least_bytes, mut stalled) = (u64::MAX, 0);
    loop {
        let mut remaining_bytes = u64::MAX;
        let outcome = look(&mut remaining_bytes).await;
        stalled = if remaining_bytes < least_bytes { 1 } else { stalled + 1 };
        least_bytes = least_bytes.min(remaining_bytes);
        if stalled == LOOKS || !matches!(outcome, Err(SurveyError::Gone(_))) {
            return outcome;
        }
    }
}
