//! Collects the facts to which [`ogel_health`] applies the health rules.

use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use ogel_api::{client::http::Http, endpoint_cache::MAIN, storage::restore::Writes};
use ogel_diagnostics::health::{self, ClusterHealth, ServiceHealth};
use ogel_health::{
    findings::{BackupFacts, Kind, ServiceFacts},
    local::{FollowerFacts, LocalFacts},
    process::{ProcessFacts, Role},
};
use ogel_ids::TimelineId;
use ogel_process::node::Phase;
use ogel_service::auth::TokenSource;

use super::{Daemon, bring_up::local, restore_tests};
use crate::{
    cluster::Platform,
    layout::{CONTROL_PLANE, COPIER, HOST, PROXY},
    protocol::{
        answers::{Following, NodeStatus, Status},
        backups::BackupStatus,
    },
};

const SERVICE_TIMEOUT: Duration = Duration::from_secs(5);
/// The control plane itself waits for services that do not respond.
const CONTROL_PLANE_TIMEOUT: Duration = Duration::from_secs(15);

/// The services by the names of their processes.
pub type Services = Vec<(String, ServiceFacts)>;

fn kind_of(process: &str) -> Kind {
    match process {
        HOST => Kind::Host,
        CONTROL_PLANE => Kind::ControlPlane,
        PROXY => Kind::Proxy,
        COPIER => Kind::Backup,
        "pageserver" => Kind::Pageserver,
        _ => Kind::Safekeeper,
    }
}

impl Daemon {
    /// What each service reports of its jobs, credentials and disk.
    pub(super) async fn services(&self) -> Services {
        let http = &self.http.within(SERVICE_TIMEOUT);
        let services = self.all_nodes().into_iter().map(|(process, node)| async move {
            let (kind, address) = (kind_of(&process), local(node.spec.http_port));
            let health = match node.state().phase {
                Phase::Running => {
                    let health = http.get_if_found::<ServiceHealth>(&address, health::PATH).await;
                    health.map(Option::unwrap_or_default).map_err(|error| error.error)
                }
                _ => Err("it is not running".to_owned()),
            };
            (process, ServiceFacts { kind: Some(kind), name: kind.at(&address), health })
        });
        join_all(services).await
    }

    /// The control plane's assessment of the cluster, or why there is none.
    pub(super) async fn reported_health(&self, platform: &Platform) -> Result<ClusterHealth, String> {
        let read = async {
            let http = Http::new(&TokenSource::File(self.layout.data(CONTROL_PLANE).join("api.key")))?;
            anyhow::Ok(
                http.within(CONTROL_PLANE_TIMEOUT).get(&local(platform.control_plane_port), "/ogel/v1/health").await?,
            )
        };
        read.await.map_err(|error| format!("{error:#}"))
    }
}

pub fn collect(status: &Status, main: TimelineId, services: &Services, writes: Vec<Option<Writes>>) -> LocalFacts {
    let process = |node: &NodeStatus| {
        let role = match &node.branch {
            Some(branch) => Role::Compute { branch: branch.clone() },
            None => Role::Service(services.iter().find(|(name, _)| *name == node.name)?.1.clone()),
        };
        Some(ProcessFacts { name: node.name.clone(), role, phase: node.process.phase, report: node.report() })
    };
    // `second_store` has the restore test among its troubles, which is a separate fact here.
    let copier = status.nodes.iter().find(|node| node.name == COPIER).map(|node| BackupStatus::of(&node.detail));
    let follower = |Following { store, failure, taken_over, lacks, .. }: &Following| FollowerFacts {
        store: store.clone(),
        failure: failure.clone(),
        taken_over: taken_over.clone(),
        lacks: lacks.clone(),
    };
    LocalFacts {
        now_unix_ms: Timestamp::now().as_millisecond().unsigned_abs(),
        is_created: status.created,
        main,
        main_lsn: status.branches.iter().find(|branch| branch.name == MAIN).and_then(|branch| branch.last_record_lsn),
        processes: status.nodes.iter().filter_map(process).collect(),
        writes,
        daemon: ServiceHealth {
            jobs: ogel_service::health::jobs(),
            free_bytes: status.free_bytes,
            ..ServiceHealth::default()
        },
        backups: copier.map(|BackupStatus { store, troubles, warnings, .. }| BackupFacts { store, troubles, warnings }),
        failed_restore_test: status.backups().last_drill.as_ref().and_then(restore_tests::failure),
        follower: status.follows.as_ref().map(follower),
        failed_copy: status.bringing_over.as_ref().and_then(|copy| Some((copy.store.clone(), copy.failure.clone()?))),
    }
}
