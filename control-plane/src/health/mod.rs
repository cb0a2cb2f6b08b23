//! The health of the cluster, which `ogel status`, `ogel doctor`, the console and the alerts all read.
//! The rules are in [`ogel_health`].
//!
//! | Module | Purpose |
//! |---|---|
//! | [`services`] | Lists the services, with a client for each |
//! | `observe` | Collects the facts from the services and the catalog |
//! | [`metrics`] | Exports the findings |
//! | [`watch`] | Passes the findings to the notifications |

pub mod metrics;
mod observe;
pub mod services;
pub mod watch;

use std::time::Duration;

use control_plane_catalog::problem::Problem;
use control_plane_core::access;
use control_plane_operations::Parts;
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, DiagnosticStatus},
    health::ClusterHealth,
};
use ogel_health::findings::{self, Finding};

/// Several times the timeout of a request to a service, so that only a hung catalog exceeds it.
const TIMEOUT: Duration = Duration::from_secs(30);

/// For background work, which has no key. If the assessment fails, that is the only finding.
///
/// This includes the computes of the local project, which the daemon adds itself for `ogel status`.
async fn all_findings(parts: &Parts) -> Vec<Finding> {
    let local = async { Ok(observe::local_computes(parts).await) };
    let facts = async { tokio::try_join!(observe::cluster(parts), observe::projects(parts), local) };
    match tokio::time::timeout(TIMEOUT, facts).await.unwrap_or_else(|_| Err(Problem::not_now("timed out"))) {
        Ok((cluster, projects, local)) => {
            let of_cluster = findings::of_cluster(&cluster).into_iter().map(Finding::from);
            of_cluster.chain(findings::of_projects(&projects)).chain(local).collect()
        }
        Err(problem) => vec![findings::unassessed(&problem.message).into()],
    }
}

/// Assesses the cluster as the requesting key may see it.
pub async fn assess(parts: &Parts) -> Result<ClusterHealth, Problem> {
    let (cluster, projects) = tokio::try_join!(observe::cluster(parts), observe::projects(parts))?;
    let (mut findings, mut jobs) = (findings::of_cluster(&cluster), Vec::new());
    if access::is_unlimited() {
        jobs = cluster.jobs();
    } else {
        findings = Vec::from_iter(findings::redacted(&findings));
    }
    // These name branches that such a key must not know of.
    if !access::has_only_own_branches() {
        findings.extend(findings::of_projects(&projects).into_iter().map(|finding| finding.result));
    }
    let is_failure = |finding: &DiagnosticCheck| finding.status == DiagnosticStatus::Failed;
    findings.sort_by_key(|finding| !is_failure(finding));
    Ok(ClusterHealth { healthy: !findings.iter().any(is_failure), findings, jobs })
}
