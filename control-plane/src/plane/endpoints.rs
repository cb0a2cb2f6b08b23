//! Endpoints: the computes of branches, started and stopped.

use std::collections::BTreeMap;

use fleet::catalog::ids::Kind;
use jiff::Timestamp;
use ogel_api::{
    doors::DoorAction,
    replicas::ReplicaKind,
    v2::{EndpointType, NewEndpointOptions, PgSettings},
};
use ogel_ids::TimelineId;
use rusqlite::Transaction;
use serde_json::Value;

use super::{Plane, access, branch, catalog, endpoint, limits::check_awake, new_id, note, project, replicas};
use crate::{
    problem::Problem,
    storage::Source,
    store::{Branch, Endpoint, Operation, Project, Record, Unfinished},
};

/// What every compute has that shows a moment.
const READ_ONLY: [(&str, &str); 2] = [("default_transaction_read_only", "on"), ("autovacuum", "off")];

/// An endpoint that runs.
pub struct Started {
    /// As it is now.
    pub endpoint: Endpoint,
    /// What was done.
    pub operation: Operation,
}

/// An endpoint that is not made yet.
pub fn new_endpoint(branch: &str, options: &NewEndpointOptions) -> Endpoint {
    let now = Timestamp::now();
    Endpoint {
        id: new_id(Kind::Endpoint),
        branch: branch.to_owned(),
        is_read_only: options.kind == EndpointType::ReadOnly,
        follows: options.kind == EndpointType::ReadOnly && options.replica_kind != Some(ReplicaKind::Moment),
        timeline: None,
        is_awake: false,
        reason: "it was never started".into(),
        since: now,
        address: None,
        settings: options.settings.clone(),
        min_cu: options.autoscaling_limit_min_cu,
        max_cu: options.autoscaling_limit_max_cu,
        suspend_s: options.suspend_timeout_seconds,
        created_at: now,
        updated_at: now,
    }
}

/// Settings as texts, by their names in small letters.
pub(super) fn texts(settings: &PgSettings) -> BTreeMap<String, String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    settings.iter().map(|(name, value)| (name.to_ascii_lowercase(), text(value))).collect()
}

/// Settings as a compute takes them: the endpoint's before those that it has from its writer, and these before those of its project.
fn settings(project: &Project, inherited: &PgSettings, endpoint: &Endpoint) -> BTreeMap<String, String> {
    let mut all = texts(&project.defaults.pg_settings);
    all.extend(texts(inherited));
    if endpoint.follows {
        all.retain(|name, _| replicas::takes_over(name));
    }
    all.extend(texts(&endpoint.settings.pg_settings));
    if project.publishes {
        super::publishing::add_settings(&mut all);
    }
    if endpoint.shows_a_moment() {
        all.extend(READ_ONLY.map(|(name, value)| (name.to_owned(), value.to_owned())));
    }
    all
}

impl Plane {
    /// Refuses settings that would keep a compute from starting, or that whoever asks may not choose.
    pub async fn check_settings(&self, settings: &PgSettings) -> Result<(), Problem> {
        let settings = texts(settings);
        settings.keys().try_for_each(|name| access::check_setting(name))?;
        self.hosts.check_settings(settings).await
    }

    /// Runs an endpoint's compute on a timeline; returns the endpoint as it is then. Nothing is entered in the catalog. The `reason` counts when it slept.
    pub(super) async fn run(
        &self,
        project: &Project,
        endpoint: Endpoint,
        timeline: TimelineId,
        reason: &str,
    ) -> Result<Endpoint, Problem> {
        if self.is_door(project, &endpoint) {
            return self.order_door(&project.id, &endpoint, DoorAction::Start, reason).await;
        }
        // Clients of a proxy do not know the port, and somebody else may have it by now. One that runs keeps its own.
        let before = endpoint.address.as_ref().filter(|_| self.config.proxy.is_none());
        let port = before.and_then(|address| address.rsplit(':').next()?.parse().ok());
        let settings = settings(project, &self.inherited_settings(&endpoint).await?, &endpoint);
        let life = (self.next_life(&endpoint.id).await?, self.vault.ticket_secret(&endpoint.id, timeline));
        let start = self.hosts.start(&endpoint.id, (project.tenant, timeline, endpoint.follows), port, settings, life);
        let compute = match self.series.started(&endpoint, reason, start).await {
            Ok(compute) => compute,
            Err(problem) => return Err(self.in_trouble(project, &endpoint, problem).await),
        };
        self.out_of_trouble(&endpoint.id).await?;
        let (address, now) = (Some(compute.sql_address), Timestamp::now());
        let (reason, since) = if endpoint.is_awake { (endpoint.reason, endpoint.since) } else { (reason.into(), now) };
        Ok(Endpoint { is_awake: true, reason, since, address, updated_at: now, ..endpoint })
    }

    /// Starts an endpoint's compute, for a reason that people are told. One that runs is left alone; one that shows a moment gets the present one.
    pub async fn start(&self, project_id: &str, id: &str, reason: &str) -> Result<Started, Problem> {
        let began_at = Timestamp::now();
        let (project_id, id) = (project_id.to_owned(), id.to_owned());
        let (project, endpoint, branch) = self
            .store
            .with(move |tx| {
                let (endpoint, branch) = endpoint(tx, &project_id, &id)?;
                let project = project(tx, &project_id)?;
                check_awake(tx, &project, &endpoint)?;
                Ok((project, endpoint, branch))
            })
            .await?;
        self.check_budget(&project)?;
        let mut making = None;
        let mut endpoint = endpoint;
        let old = endpoint.timeline;
        if endpoint.shows_a_moment() {
            // With its name: should this end half-way, the compute is stopped before its timeline goes.
            let made = self.begin(project.tenant, Some(&endpoint.id)).await?;
            self.storage.make(project.tenant, made.timeline, &Source::Branch(branch.timeline, None)).await?;
            endpoint.timeline = Some(made.timeline);
            making = Some(made);
        }
        self.shorten_replay(&endpoint).await?;
        let timeline = endpoint.timeline.unwrap_or(branch.timeline);
        let endpoint = self.run(&project, endpoint, timeline, reason).await?;
        if endpoint.follows {
            self.give_replica_passwords(&project, &branch, &endpoint.id).await?;
        }
        let catalog = match endpoint.is_read_only {
            true => None,
            false => Some(match self.give_passwords(&branch.id, &endpoint.id).await? {
                Some(catalog) => catalog,
                None => self.hosts.catalog(&endpoint.id).await?,
            }),
        };
        let entered = endpoint.clone();
        // A client may wait for a replica that follows, of which nothing is lost with the catalog's last change.
        let operation = self.store.with_copy_if(!endpoint.follows, move |tx| {
            entered.save(tx)?;
            if let Some(timeline) = old.filter(|_| entered.is_read_only) {
                Unfinished { timeline, tenant: project.tenant, endpoint: None }.save(tx)?;
            }
            if let Some(catalog) = catalog {
                catalog::enter(tx, &branch.id, &catalog, Timestamp::now())?;
            }
            if let Some(timeline) = entered.timeline {
                Unfinished::forget(tx, timeline)?;
            }
            note(tx, "start_compute", &branch, Some(&entered.id), began_at)
        });
        let operation = operation.await?;
        drop(making);
        Ok(Started { endpoint, operation })
    }

    /// Has a compute run that shall run: mostly it does, and nothing is noted.
    pub(super) async fn run_again(&self, project_id: &str, endpoint: Endpoint) -> Result<Endpoint, Problem> {
        let (project_id, branch_id) = (project_id.to_owned(), endpoint.branch.clone());
        let found = self.store.with(move |tx| Ok((project(tx, &project_id)?, branch(tx, &project_id, &branch_id)?)));
        let (project, branch) = found.await?;
        let timeline = endpoint.timeline.unwrap_or(branch.timeline);
        let before = endpoint.address.clone();
        let endpoint = self.run(&project, endpoint, timeline, "").await?;
        if endpoint.address != before {
            let moved = endpoint.clone();
            self.store.with(move |tx| moved.save(tx)).await?;
        }
        // Whoever has begun to start it may not have come that far.
        if !endpoint.is_read_only
            && let Some(catalog) = self.give_passwords(&branch.id, &endpoint.id).await?
        {
            self.store.with(move |tx| catalog::enter(tx, &branch.id, &catalog, Timestamp::now())).await?;
        }
        Ok(endpoint)
    }

    /// Stops an endpoint's compute, after it has said which roles and databases there are. It sleeps until it is started, or somebody connects.
    pub async fn suspend(&self, project: &str, id: &str) -> Result<Started, Problem> {
        let (project_id, asked) = (project.to_owned(), id.to_owned());
        let (found, branch) = self.store.with(move |tx| endpoint(tx, &project_id, &asked)).await?;
        self.refresh(project, &branch.id).await?;
        self.look_at_slots(&found, true).await?;
        let reason = "somebody has suspended it";
        if self.hosts.is_door(id) {
            return self.stop((self.order_door(project, &found, DoorAction::Sleep, reason).await?, branch)).await;
        }
        let wanted = self.want_asleep(project, id, Some(reason.into())).await?;
        self.put_away(id, Timestamp::now(), false).await?;
        self.stop(wanted).await
    }

    /// Notes that an endpoint shall sleep, and why; without a reason, that it shall run after all. That waits for no copy: while the object store is away,
    /// a note that counts as failed would end the compute under its clients.
    pub(super) async fn want_asleep(
        &self,
        project: &str,
        id: &str,
        reason: Option<String>,
    ) -> Result<(Endpoint, Branch), Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let noted = self.store.with_late_copy(move |tx| {
            let (before, branch) = endpoint(tx, &project, &id)?;
            let (now, is_awake) = (Timestamp::now(), reason.is_none());
            let reason = reason.unwrap_or_else(|| "somebody connected when it was falling asleep".into());
            let endpoint = match before.is_awake == is_awake {
                true => before,
                false => Endpoint { is_awake, reason, since: now, updated_at: now, ..before },
            };
            endpoint.save(tx)?;
            Ok((endpoint, branch))
        });
        noted.await
    }

    /// Stops the compute of an endpoint that shall sleep.
    pub(super) async fn stop(&self, (endpoint, branch): (Endpoint, Branch)) -> Result<Started, Problem> {
        let began_at = Timestamp::now();
        self.end(&endpoint.id).await?;
        let id = endpoint.id.clone();
        let operation = self.store.with(move |tx| note(tx, "suspend_compute", &branch, Some(&id), began_at)).await?;
        Ok(Started { endpoint, operation })
    }

    /// Adds an endpoint to a branch. It sleeps until it is started, or somebody connects.
    pub(super) async fn enter_endpoint(
        &self,
        project: &str,
        id: &str,
        options: &NewEndpointOptions,
    ) -> Result<Endpoint, Problem> {
        replicas::check_kind(options)?;
        let (project, id, options) = (project.to_owned(), id.to_owned(), options.clone());
        let entered = self.store.with(move |tx| {
            let branch = branch(tx, &project, &id)?;
            let endpoint = new_endpoint(&branch.id, &options);
            check_writers(tx, &branch, &endpoint)?;
            endpoint.save(tx)?;
            Ok(endpoint)
        });
        entered.await
    }

    /// Adds an endpoint to a branch and starts it.
    pub async fn add_endpoint(
        &self,
        project: &str,
        id: &str,
        options: &NewEndpointOptions,
    ) -> Result<Started, Problem> {
        let _turn = self.turn(project).await;
        let id = self.enter_endpoint(project, id, options).await?.id;
        let started = self.start_new(project, &id, options).await;
        if started.is_err() {
            self.store.with(move |tx| Ok(tx.execute("DELETE FROM endpoint WHERE id = ?", [id])?)).await?;
        }
        started
    }

    /// Stops an endpoint's compute and forgets the endpoint.
    pub async fn delete_endpoint(&self, project_id: &str, id: &str) -> Result<Started, Problem> {
        let _turn = self.turn(project_id).await;
        if self.hosts.is_door(id) {
            self.check_not_local(project_id, "each of its branches has a compute; suspend it, or delete the branch")?;
        }
        let Started { endpoint, operation } = self.suspend(project_id, id).await?;
        let (project_id, deleted) = (project_id.to_owned(), endpoint.clone());
        let removed = self.store.with(move |tx| {
            if let Some(timeline) = deleted.timeline {
                Unfinished { timeline, tenant: project(tx, &project_id)?.tenant, endpoint: None }.save(tx)?;
            }
            tx.execute("DELETE FROM endpoint WHERE id = ?", [&deleted.id])?;
            Ok(())
        });
        removed.await?;
        self.making.ended.notify_one();
        Ok(Started { endpoint, operation })
    }
}

/// Two computes that write one branch would fence each other.
fn check_writers(tx: &Transaction<'_>, branch: &Branch, endpoint: &Endpoint) -> Result<(), Problem> {
    let query = "SELECT * FROM endpoint WHERE branch = ? AND NOT is_read_only";
    match Endpoint::one(tx, query, [&branch.id])? {
        Some(other) if !endpoint.is_read_only => Err(Problem::rule(format!(
            "branch {} has a compute that takes writes already ({}), and can have one: add a read_only one",
            branch.name, other.id
        ))),
        _ => Ok(()),
    }
}
