//! The health of the cluster, which `ogel status`, `ogel doctor`, the console and the alerts all read.
//! The rules are in [`ogel_health`].
//!
//! | Module | Purpose |
//! |---|---|
//! | [`services`] | Lists the services, with a client for each |
//! | `observe` | Collects the facts from the services and the catalog |
//! | [`metrics`] | Exports the number of findings |

pub mod metrics;
mod observe;
pub mod services;

use control_plane_catalog::problem::Problem;
use control_plane_core::access;
use control_plane_operations::Parts;
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, DiagnosticStatus},
    health::ClusterHealth,
};
use ogel_health::findings;

/// Assesses the cluster as the requesting key may see it.
pub async fn assess(parts: &Parts) -> Result<ClusterHealth, Problem> {
    let (cluster, projects) = tokio::try_join!(observe::cluster(parts), observe::projects(parts))?;
    let (mut findings, mut jobs) = (findings::of_cluster(&cluster), Vec::new());
    if access::is_unlimited() {
        jobs = cluster.jobs();
    } else {
        findings = Vec::from_iter(findings::redacted(&findings));
    }
    findings.extend(findings::of_projects(&projects));
    let is_failure = |finding: &DiagnosticCheck| finding.status == DiagnosticStatus::Failed;
    findings.sort_by_key(|finding| !is_failure(finding));
    Ok(ClusterHealth { healthy: !findings.iter().any(is_failure), findings, jobs })
}
