//! What `ogel status` shows.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use ogel_api::{
    client::{
        http::Http,
        optional::{self, Source},
    },
    doors::Door,
    postgres::{Newer, PgMajor, version_in},
    storage::{
        pageserver::{self, Timeline},
        restore::{Writes, stop_of},
    },
};
use ogel_health::local::{Assessment, assess};
use ogel_ids::TimelineId;
use ogel_process::node::{Phase, State};
use ogel_service::{auth::TokenSource, disk_space, http::ErrorCode};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{
    cluster::{Cluster, Platform},
    layout::{CONTROL_PLANE, COPIER, HOST, PROXY},
    protocol::answers::{BranchStatus, ListedBranch, NodeStatus, Status},
};

use super::{Daemon, bring_up::local, facts, specs, takeover};

/// A node that does not answer within this time has trouble; long enough for a machine under load.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// For times, which the pageserver tells only when it has heard from a majority of the safekeepers. People wait for the
/// rest.
const TIME_TIMEOUT: Duration = Duration::from_secs(3);

impl Daemon {
    pub async fn status(&self) -> anyhow::Result<Status> {
        let (status, Assessment { summary, findings, jobs, .. }) = self.observe().await?;
        let (healthy, health) = (summary.is_healthy(), summary.text());
        Ok(Status { healthy, health, problems: summary.problems, warnings: summary.warnings, findings, jobs, ..status })
    }

    /// Describes the loss, if a majority of the safekeepers has lost the WAL of `main`.
    pub(super) async fn lost_majority(&self) -> anyhow::Result<Option<String>> {
        let (_, assessment) = self.observe().await?;
        Ok(assessment.is_majority_lost.then(|| assessment.summary.text()))
    }

    /// Every node's process, what it reports of the timeline of `main`, and the result of the health rules.
    async fn observe(&self) -> anyhow::Result<(Status, Assessment)> {
        let cluster = self.current().await;
        let main = cluster.branch("main")?.timeline;
        let timeline = format!("/v1/tenant/{}/timeline/{main}", cluster.tenant);
        let mut asks: Vec<(String, u16, String)> = cluster
            .safekeepers
            .iter()
            .map(|node| (format!("safekeeper-{}", node.id), node.http_port, timeline.clone()))
            .collect();
        asks.push(("pageserver".into(), cluster.pageserver.http_port, timeline));
        let doors = self.doors().await.doors;
        asks.extend(cluster.local.branches.iter().map(|branch| {
            let port = doors.get(&branch.node()).map_or(branch.http_port, |door| door.http_port);
            (branch.node(), port, "/v1/status".into())
        }));
        let services = [HOST, CONTROL_PLANE, PROXY, COPIER].into_iter().filter_map(|name| self.node(name).ok());
        asks.extend(services.map(|node| (node.spec.name.clone(), node.spec.http_port, "/v1/status".into())));
        let (cluster, doors) = (&cluster, &doors);
        let answers = join_all(asks.iter().map(|(name, port, path)| async move {
            let branch = cluster.local.branches.iter().find(|branch| branch.node() == *name).map(|branch| &branch.name);
            let process = match branch {
                Some(_) => doors.get(name).map_or_else(State::default, |door| door.process.clone()),
                None => self.node(name)?.state(),
            };
            let detail = match process.phase {
                Phase::Running => {
                    let mut detail = self.detail(&local(*port), path).await;
                    // The timeline of main was made on all of them: one that does not know it started with an empty
                    // disk.
                    if cluster.created && name.starts_with("safekeeper-") && detail["unknown"] == true {
                        detail["lost"] = true.into();
                    }
                    if name == PROXY && self.proxy_is_unknown(cluster).await {
                        detail["error"] =
                            "the control plane rejects the proxy's API key, so clients cannot wake suspended \
                             computes; hint: run `ogel restart` to create a new key"
                                .into();
                    }
                    detail
                }
                _ => Value::Null,
            };
            anyhow::Ok(NodeStatus { name: name.clone(), branch: branch.cloned(), process, http_port: *port, detail })
        }));
        let (answers, writes, services, reported) =
            tokio::join!(answers, self.writes(cluster), self.services(), self.reported_health(&cluster.platform));
        let nodes = answers.into_iter().collect::<anyhow::Result<_>>()?;
        let status = self.describe(cluster, nodes, &writes, self.branch_list(cluster, doors).await).await;
        let assessment = assess(&facts::collect(&status, main, &services, writes), reported);
        Ok((status, assessment))
    }

    pub(super) fn source(&self, kind: &'static str, port: u16) -> Source {
        Source::new(kind, local(port), &self.http)
    }

    async fn timeline_state(&self, cluster: &Cluster, id: TimelineId) -> Option<Timeline> {
        let path = format!("/v1/tenant/{}/timeline/{id}", cluster.tenant);
        let port = cluster.pageserver.http_port;
        let (sources, address) = ([self.source("pageserver", port)], local(port));
        optional::wait("sizes", &sources, ANSWER_TIMEOUT, self.http.get(&address, &path)).await?.ok()
    }

    /// A commit time on the way to this time: of the newest commit up to it, or of the first one when all are later.
    async fn commit_time(&self, cluster: &Cluster, id: TimelineId, time: &str) -> Option<String> {
        let path = format!("/v1/tenant/{}/timeline/{id}/lsn_by_time?at={time}", cluster.tenant);
        let port = cluster.pageserver.http_port;
        let (sources, address) = ([self.source("pageserver", port)], local(port));
        let found = self.http.get::<pageserver::Moment>(&address, &path);
        optional::wait("commit times", &sources, TIME_TIMEOUT, found).await?.ok()?.newest_commit
    }

    /// All branches, and how far back one can go in each.
    pub(super) async fn branches_with_times(&self, cluster: &Cluster) -> Vec<ListedBranch> {
        let first = join_all(
            cluster
                .local
                .branches
                .iter()
                .map(|branch| self.commit_time(cluster, branch.timeline, "1970-01-01T00:00:00Z")),
        );
        let branches = self.branch_list(cluster, &self.optional_doors().await.doors).await;
        let listed = branches.into_iter().zip(first.await);
        listed.map(|(status, first_moment)| ListedBranch { status, first_moment }).collect()
    }

    /// All branches with what the pageserver tells of them.
    async fn branch_list(&self, cluster: &Cluster, doors: &BTreeMap<String, Door>) -> Vec<BranchStatus> {
        join_all(cluster.local.branches.iter().map(|branch| async move {
            let state = self.timeline_state(cluster, branch.timeline).await.unwrap_or_default();
            let parent = state.ancestor.map(|ancestor| ancestor.timeline).or(branch.parent);
            let name = |timeline: Option<TimelineId>| cluster.local.name_of(timeline?).map(str::to_owned);
            BranchStatus {
                name: branch.name.clone(),
                timeline: Some(branch.timeline),
                pg_version: branch.pg_version,
                parent: name(parent),
                branched_at: state.ancestor.map(|ancestor| ancestor.lsn),
                made_at: branch.made_at,
                resets_to: name(branch.parent),
                kept_from: name(branch.kept_from),
                kept_at: branch.kept_until,
                last_record_lsn: state.last_record_lsn,
                logical_size_bytes: state.logical_size_bytes,
                compute: doors.get(&branch.node()).map(|door| door.process.phase).unwrap_or_default(),
                is_off: doors.get(&branch.node()).map(|door| !door.is_awake && !door.wakes),
                protected: branch.is_protected,
                expires_at: branch.expires_at,
                own_passwords: branch.has_own_passwords,
                connection_string: branch.url(),
            }
        }))
        .await
    }

    /// Adds what is known of the cluster as a whole.
    async fn describe(
        &self,
        cluster: &Cluster,
        nodes: Vec<NodeStatus>,
        writes: &[Option<Writes>],
        branches: Vec<BranchStatus>,
    ) -> Status {
        let mut told = self.troubles(&cluster.platform).await;
        let mut take = |field: &str| told.get_mut(field).map(Value::take).unwrap_or_default();
        let (troubles, slot_troubles, upgrade_troubles) = (take("troubles"), take("slots"), take("upgrades"));
        let copier = nodes.iter().find(|node| node.name == COPIER);
        let second_store = copier.map(|node| node.detail.clone()).unwrap_or_default();
        let second_store = self.with_restore_test(second_store);
        let releases = self.releases.get_or_init(|| self.ask_for_releases()).await;
        let used = releases.iter().filter(|(major, _)| branches.iter().any(|branch| branch.pg_version == **major));
        let postgres = Newer::most_urgent(used.map(|(_, release)| release.as_str()));
        // The control plane knows the versions of projects, too.
        let postgres = serde_json::from_value(take("postgres")).ok().or(postgres);
        Status {
            follows: self.following(cluster.follows.as_ref()),
            bringing_over: self.still_bringing_over(),
            writes_stopped: stop_of(writes),
            is_copy_overdue: takeover::is_overdue(writes),
            dir: self.layout.root().to_owned(),
            tenant: Some(cluster.tenant),
            created: cluster.created,
            nodes,
            branches,
            free_bytes: disk_space::free_bytes(self.layout.root()).ok(),
            postgres,
            pg_versions: releases.values().cloned().collect(),
            second_store,
            troubles,
            slot_troubles,
            upgrade_troubles,
            setting_problems: take("settings"),
            ..Status::default()
        }
    }

    /// The release of each installed PostgreSQL, such as `18.6`.
    async fn ask_for_releases(&self) -> BTreeMap<PgMajor, String> {
        let asked = self.install.all().map(async |postgres| {
            let said = Command::new(postgres.program("postgres")).arg("-V").output().await.ok()?;
            Some((postgres.major, version_in(&String::from_utf8_lossy(&said.stdout))?.to_owned()))
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Databases of projects that do not start, and slots in trouble, as the control plane tells it.
    async fn troubles(&self, platform: &Platform) -> Value {
        let Ok(http) = Http::new(&TokenSource::File(self.layout.data(CONTROL_PLANE).join("api.key"))) else {
            return Value::Null;
        };
        let address = local(platform.control_plane_port);
        let told = http.within(ANSWER_TIMEOUT).get::<Value>(&address, "/ogel/v1/troubles").await;
        told.unwrap_or_default()
    }

    /// Whether the control plane has forgotten the key that the proxy shows. With a known key, this empty login
    /// gets status 400, which the audit log does not record.
    async fn proxy_is_unknown(&self, cluster: &Cluster) -> bool {
        let Ok(http) = Http::new(&TokenSource::File(specs::proxy_key(&self.layout))) else { return false };
        let address = local(cluster.platform.control_plane_port);
        let asked = http.within(ANSWER_TIMEOUT).post::<Value>(&address, "/ogel/v1/logins", &json!({})).await;
        asked.is_err_and(|refusal| refusal.status.as_u16() == 401)
    }

    /// What a node says of itself. `unknown`: the timeline is not there, and never was on this disk.
    async fn detail(&self, address: &str, path: &str) -> Value {
        match self.http.within(ANSWER_TIMEOUT).get(address, path).await {
            Ok(detail) => detail,
            Err(error) if error.status.as_u16() == 404 => {
                json!({ "unknown": error.code != ErrorCode::TimelineDeleted, "error": format!("{error:#}") })
            }
            Err(error) => json!({ "error": format!("{error:#}") }),
        }
    }
}
