//! Reads the health of a remote cluster.

use ogel_api::{
    host::{HostState, KnownHost},
    pageservers::Pageserver,
    platform::Troubles,
};
use ogel_diagnostics::{
    cluster::{DiagnosticCheck, DiagnosticStatus},
    health::ClusterHealth,
};
use reqwest::StatusCode;

use super::projects::ask;
use crate::{
    platform::{Api, Refused},
    received::Received,
};

/// Returns `None` if the control plane is of a release that lacks the route.
pub async fn read(api: &Api) -> anyhow::Result<Option<ClusterHealth>> {
    match ask(api, "health").await {
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => Ok(None),
        health => health.map(Some),
    }
}

/// What an earlier control plane can report, with a warning that names the rest.
pub async fn of_earlier_release(
    api: &Api,
    hosts: &[Received<KnownHost>],
    pageservers: &[Received<Pageserver>],
    has_no_sizes: bool,
) -> anyhow::Result<ClusterHealth> {
    let Troubles { troubles, slots, upgrades, settings, .. } = ask(api, "troubles").await?;
    let starts = troubles.iter().map(|one| {
        let (name, trouble) = (&one.name, &one.trouble);
        format!("{name} has failed to start since {:.0}: {}; hint: {}", trouble.since, trouble.reason, trouble.next)
    });
    let lost = hosts.iter().filter(|host| host.state != HostState::Answers && host.computes > 0);
    let failures: Vec<String> = starts
        .chain(lost.map(|host| format!("host {} is not responding", host.address)))
        .chain(has_no_sizes.then(|| "the pageserver is not responding; hint: see its log".to_owned()))
        .chain(pageservers.iter().filter_map(|one| one.trouble.clone()))
        .collect();
    let unchecked = "the safekeepers, backups and background jobs were not checked; hint: upgrade the control plane";
    let warnings = (slots.into_iter().map(|slot| slot.warning))
        .chain(upgrades.into_iter().map(|upgrade| upgrade.warning))
        .chain(settings.into_iter().map(|setting| setting.warning))
        .chain([unchecked.to_owned()]);
    let finding = |status| {
        move |detail| DiagnosticCheck { check: "service".into(), subject: "cluster".into(), status, detail, hint: None }
    };
    let healthy = failures.is_empty();
    let failures = failures.into_iter().map(finding(DiagnosticStatus::Failed));
    let findings = failures.chain(warnings.map(finding(DiagnosticStatus::Warning))).collect();
    Ok(ClusterHealth { healthy, findings, jobs: Vec::new() })
}
