//! Fills a timeline that no key can reach, and then switches the target's branch to it in one catalog transaction.
//! Until then the timeline is unfinished, so it is removed after any failure or crash.

use std::{collections::BTreeMap, sync::Arc};

use control_plane_catalog::{
    Branch, Project, Store, find,
    masking::{Baseline, StoredMasking},
    new::new_endpoint,
    problem::Problem,
    roles, secrets,
};
use control_plane_core::{
    branches::{replace::Filled, restore::Restorer},
    computes::{runs::ComputeRuns, start::Starter, temporary::MINIMAL_PREWARM},
    extensions::enable::ProjectExtensions,
    hosts::Hosts,
    storage::{
        Source, Storage,
        pending::{PendingTimeline, PendingTimelines},
    },
    usage::budgets::Budgets,
};
use jiff::Timestamp;
use ogel_api::{
    catalog::{Authority, Change},
    copies::NO_WORKERS,
    reasons::ComputeReason,
    storage::history::{ChangesRequest, ChangesResponse},
    v2::{EndpointType, NewEndpointOptions},
};
use ogel_ids::{Lsn, TimelineId};
use ogel_import_api::{
    ImportFinding,
    masking::RefreshState,
    masking_job::{MaskingGoal, MaskingOrder, MaskingResult},
};

use super::{
    approval::{self, Request},
    source::{Job, Origin, Progress, Sources, State},
};

/// Limits the ancestors of the target's timeline, which remain for the retention period.
const MAX_UPDATES_PER_RETENTION: u32 = 1000;
const EXPIRED: &str = "the history since the last refresh is no longer retained";
/// Keeps the target from reading other servers (M14). `compute-ext/branching/disposable.c` enforces it.
const ISOLATED: (&str, &str) = ("ogel.isolated", "on");

pub struct Refresher {
    pub store: Store,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub pending: Arc<PendingTimelines>,
    pub runs: Arc<ComputeRuns>,
    pub budgets: Arc<Budgets>,
    pub starter: Arc<Starter>,
    pub restorer: Arc<Restorer>,
    pub project_extensions: Arc<ProjectExtensions>,
    pub sources: Arc<Sources>,
}

struct Refresh<'a> {
    parts: &'a Refresher,
    stored: StoredMasking,
    request: &'a Request,
    progress: &'a Arc<Progress>,
    origin: Origin,
    project: Project,
    branch: Branch,
    privileged_extensions: Vec<String>,
}

/// A compute on an unfinished timeline of the target.
struct Hidden {
    pending: PendingTimeline,
    compute: String,
}

/// Fails the refresh if there are problems.
fn refuse(progress: &Progress, problems: Vec<ImportFinding>) -> Result<(), Problem> {
    let message = problems.first().map(|ImportFinding { reason, objects, .. }| {
        let hint = if reason.contains("; hint:") {
            ""
        } else {
            "; hint: correct them, and run `ogel mask refresh --rules FILE`"
        };
        format!("the rules do not fit the source: {}: {reason}{hint}", objects.first().map_or("", String::as_str))
    });
    progress.details.lock().problems = problems;
    message.map_or(Ok(()), |message| Err(Problem::rule(message)))
}

impl Refresher {
    /// If a failure cannot be saved, the job `masking` reports the refresh as interrupted.
    pub(super) async fn run(&self, stored: StoredMasking, request: &Request, progress: &Arc<Progress>) {
        let project = stored.project.clone();
        let outcome = async { self.prepare(stored, request, progress).await?.run().await }.await;
        tracing::info!(project, succeeded = outcome.is_ok(), "refresh of a masked project ended");
        let (Err(problem), progress) = (outcome, progress.clone()) else { return };
        let saved = self.store.with(move |tx| {
            // After the switch, only the start of a compute can fail, which is reported with that compute.
            let running = StoredMasking::of(tx, &project)?.filter(|one| one.refresh.state == RefreshState::Running);
            let Some(mut stored) = running else { return Ok(()) };
            progress.copy_to(&mut stored.refresh);
            stored.end_refresh(Some(problem.message));
            stored.save(tx)
        });
        let _reported_by_the_job = saved.await;
    }

    async fn prepare<'a>(
        &'a self,
        stored: StoredMasking,
        request: &'a Request,
        progress: &'a Arc<Progress>,
    ) -> Result<Refresh<'a>, Problem> {
        let origin = self.sources.find(stored.source.clone(), stored.source_branch.clone()).await;
        let mut origin =
            origin.map_err(|problem| Problem::rule(format!("could not find the source: {}", problem.message)))?;
        let (id, branch) = (stored.project.clone(), stored.branch.clone());
        let found = self.store.with(move |tx| Ok((find::project(tx, &id)?, find::branch(tx, &id, &branch)?)));
        let (mut project, branch) = found.await?;
        self.budgets.check(&project)?;
        let rules = stored.rules.as_deref();
        let privileged_extensions =
            approval::privileged_extensions(&self.project_extensions, &mut origin.project, rules).await?;
        // The project of a first copy has no users yet.
        if stored.refresh.number > 1 && !privileged_extensions.is_empty() {
            let (id, extensions, approve) =
                (project.id.clone(), privileged_extensions.clone(), request.wanted.approve.clone());
            let marks = self.store.with(move |tx| approval::marking(tx, &id, &extensions, &approve)).await?;
            refuse(progress, Vec::from_iter(marks))?;
        }
        ProjectExtensions::inherit(&mut project, &origin.project);
        Ok(Refresh { parts: self, stored, request, progress, origin, project, branch, privileged_extensions })
    }
}

impl Refresh<'_> {
    async fn run(self) -> Result<(), Problem> {
        self.progress.step("starting temporary computes");
        let state = self.parts.sources.open(&self.origin, None).await?;
        let updated = match self.baseline() {
            Ok(baseline) => self.update(&state, &baseline).await?.map(|done| (done, baseline)),
            Err(reason) => Err(reason.to_owned()),
        };
        let ((hidden, result), updates) = match updated {
            Ok((done, Baseline { updates: (since, count), left_out, .. })) => {
                self.progress.details.lock().progress.left_out = left_out;
                (done, (since, count + 1))
            }
            Err(reason) => {
                self.progress.details.lock().full_reason = Some(reason);
                (self.copy(&state).await?, (Timestamp::now(), 0))
            }
        };
        let source = (self.origin.branch.timeline, state.look.lsn);
        drop(state);
        self.switch(hidden, result, source, updates).await
    }

    /// The state from which an update can continue, or why there is none (M9).
    fn baseline(&self) -> Result<Baseline, &'static str> {
        let missing = if self.stored.record.is_some() { "the cluster was restored" } else { "this is the first copy" };
        let mut baseline = self.stored.baseline.clone().ok_or(missing)?;
        let (now, retention_s) = (Timestamp::now(), self.parts.storage.retained_of(u32::MAX));
        if now.duration_since(baseline.updates.0).as_secs() > retention_s.into() {
            baseline.updates = (now, 0);
        }
        let reasons = [
            (self.request.wanted.full, "it was requested"),
            (baseline.source.0 != self.origin.branch.timeline, "the source was reset, upgraded or replaced"),
            (baseline.target.0 != self.branch.timeline, "the masked branch was reset or upgraded"),
            (baseline.updates.1 >= MAX_UPDATES_PER_RETENTION, "the retained history has too many refreshes"),
        ];
        reasons.into_iter().find(|(applies, _)| *applies).map_or(Ok(baseline), |(_, reason)| Err(reason))
    }

    /// Continues from the end of the previous refresh, so later writes to the branch have no effect. The inner error
    /// says why a full copy is needed.
    async fn update(
        &self,
        state: &State,
        baseline: &Baseline,
    ) -> Result<Result<(Hidden, MaskingResult), String>, Problem> {
        let start = Source::Branch(baseline.target.0, Some(baseline.target.1.to_string()));
        let (previous, hidden) =
            tokio::join!(self.parts.sources.open(&self.origin, Some(baseline.source.1)), self.hide(&start));
        let (previous, hidden) = match previous.and_then(|previous| Ok((previous, hidden?))) {
            Err(problem) if problem.status.is_client_error() => {
                let cause = problem.message.split("; hint:").next().unwrap_or_default();
                return Ok(Err(format!("{EXPIRED} ({cause})")));
            }
            opened => opened?,
        };
        self.progress.step("reading the WAL");
        let (mut changes, timeline) = (BTreeMap::new(), baseline.source.0);
        for database in &state.databases {
            let (lsn, other_lsn) = (previous.look.lsn, state.look.lsn);
            let request = ChangesRequest { lsn, other_timeline: timeline, other_lsn, database: database.oid };
            let response: ChangesResponse =
                self.parts.storage.scan((self.origin.project.tenant, timeline), "changes", &request).await?;
            match response.changes {
                None => return Ok(Err(EXPIRED.into())),
                Some(found) if found.is_database_replaced => return Ok(Err("a database was created".into())),
                Some(found) => changes.insert(database.name.clone(), serde_json::json!(found)),
            };
        }
        let mut result =
            self.fill(state, &hidden, MaskingGoal::Update { previous: previous.url.clone(), changes }).await?;
        Ok(result.needs_full.take().map_or(Ok((hidden, result)), Err))
    }

    /// Starts from an empty cluster, so nothing of an earlier state remains in the new one.
    async fn copy(&self, state: &State) -> Result<(Hidden, MaskingResult), Problem> {
        let hidden = self.hide(&Source::Template(self.origin.branch.pg_version)).await?;
        let verifier = Some(secrets::verifier(&secrets::password()));
        let owner = Change::CreateRole { name: self.stored.owner.clone(), verifier };
        self.parts.hosts.change_as(Authority::Owner, &hidden.compute, vec![owner]).await?;
        let result = self.fill(state, &hidden, MaskingGoal::Copy).await?;
        Ok((hidden, result))
    }

    async fn hide(&self, start: &Source) -> Result<Hidden, Problem> {
        let mut endpoint = new_endpoint(&self.branch.id, &NewEndpointOptions::of(EndpointType::ReadWrite));
        let settings = NO_WORKERS.into_iter().chain([("autovacuum", "off"), ISOLATED, MINIMAL_PREWARM]);
        endpoint.settings.pg_settings.extend(settings.map(|(name, value)| (name.to_owned(), value.into())));
        let pending = self.parts.pending.begin(self.project.tenant, Some(&endpoint.id)).await?;
        self.parts.storage.make(self.project.tenant, pending.timeline, start).await?;
        let served = (pending.timeline, self.origin.branch.pg_version);
        let endpoint =
            self.parts.starter.launcher.run(&self.project, endpoint, served, ComputeReason::Created.text()).await?;
        Ok(Hidden { pending, compute: endpoint.id })
    }

    async fn fill(&self, state: &State, hidden: &Hidden, goal: MaskingGoal) -> Result<MaskingResult, Problem> {
        let order = MaskingOrder {
            record: self.stored.record.clone(),
            earlier_rules: self.request.earlier_rules.clone(),
            is_approved: self.request.wanted.rules.is_some(),
            approve: approval::of_objects(&self.request.wanted.approve, &self.privileged_extensions),
            privileged_extensions: self.privileged_extensions.clone(),
            ..self.parts.sources.order(&self.origin, state, goal, self.stored.rules.clone())
        };
        let job = Job { id: self.project.tenant.to_string(), compute: &hidden.compute, owner: &self.stored.owner };
        let result = self.parts.sources.run(job, order, self.progress).await?;
        let mut details = self.progress.details.lock();
        details.progress.notes.extend(result.check.notes.clone());
        (details.warnings, details.newly_kept) = (result.check.warnings.clone(), result.check.newly_kept.clone());
        drop(details);
        refuse(self.progress, result.check.problems.clone()).map(|()| result)
    }

    /// A new branch begins after the last acknowledged commit, also if a safekeeper is down.
    async fn end_of(&self, timeline: TimelineId) -> Result<Lsn, Problem> {
        let probe = self.parts.pending.begin(self.project.tenant, None).await?;
        Ok(self
            .parts
            .storage
            .make(self.project.tenant, probe.timeline, &Source::Branch(timeline, None))
            .await?
            .start_lsn)
    }

    async fn switch(
        self,
        Hidden { pending, compute }: Hidden,
        result: MaskingResult,
        source: (TimelineId, Lsn),
        updates: (Timestamp, u32),
    ) -> Result<(), Problem> {
        let record = result.record.ok_or_else(|| Problem::internal("the masking job ended without a result"))?;
        self.progress.step("switching to the new data");
        let catalog = self.parts.hosts.catalog(&compute).await?;
        self.parts.runs.end(&compute).await?;
        let target = (pending.timeline, self.end_of(pending.timeline).await?);
        self.progress.check_cancelled()?;
        let left_out = self.progress.details.lock().progress.left_out.clone();
        let filled = Filled { pending, pg_version: self.origin.branch.pg_version, catalog };
        let (progress, is_privileged) = (self.progress.clone(), !self.privileged_extensions.is_empty());
        let (id, origin, request) = (self.project.id, self.origin.project, self.request.clone());
        let switched = self.parts.restorer.replace((id.clone(), self.branch.id), filled, move |tx| {
            let (mut stored, mut project) = (StoredMasking::find(tx, &id)?, find::project(tx, &id)?);
            ProjectExtensions::inherit(&mut project, &origin);
            project.save(tx)?;
            if is_privileged {
                roles::mark_project(tx, &stored.branch)?;
            }
            request.audit(tx, &stored, &result.check.newly_kept)?;
            (stored.record, stored.tables) = (Some(record), result.check.tables);
            stored.baseline = Some(Baseline { source, target, updates, left_out });
            stored.data_as_of = Some(stored.refresh.began_at);
            stored.stricter.retain(|name| !result.stricter.contains(name));
            stored.stricter.extend(result.stricter);
            progress.copy_to(&mut stored.refresh);
            stored.end_refresh(None);
            stored.save(tx)
        });
        switched.await
    }
}
