//! `ogel doctor`: checks a deployment. The control plane runs the checks, because it can reach every service.

use std::process::ExitCode;

use anyhow::bail;
use ogel_diagnostics::cluster::{DiagnosticCheck, DiagnosticStatus};
use reqwest::{Method, StatusCode};
use serde_json::json;

use super::print;
use crate::{
    client::Client,
    cluster::Cluster,
    encryption,
    layout::{CONTROL_PLANE, Layout},
    platform::{Api, Place, Refused, responses::CheckList},
    received::{Received, parse},
};

/// Exits with status 3 if a check fails. Warnings do not change the exit status.
pub async fn run(layout: &Layout, json: bool) -> anyhow::Result<ExitCode> {
    let checks = run_checks(layout).await?;
    let count = |status| checks.iter().filter(|check| check.status == status).count();
    let (failed, warnings) = (count(DiagnosticStatus::Failed), count(DiagnosticStatus::Warning));
    print(json, &json!({ "healthy": failed == 0, "checks": checks }), |_| {
        let lines: Vec<String> = checks.iter().map(|check| line(check)).collect();
        format!("{}\n\nchecks: {}, failed: {failed}, warnings: {warnings}", lines.join("\n"), checks.len())
    });
    Ok(if failed == 0 { ExitCode::SUCCESS } else { ExitCode::from(3) })
}

/// Starts no service of a local cluster, so that one that has exited is reported.
async fn run_checks(layout: &Layout) -> anyhow::Result<Vec<Received<DiagnosticCheck>>> {
    let api = if Place::find()?.is_some() {
        Api::open(layout).await?
    } else {
        Client::connect_running(layout).await?;
        Api::as_it_runs(layout, Cluster::load_existing(layout)?.platform.control_plane_port)?
    };
    let response = match api.ask(Method::POST, "/ogel/v1/diagnostics", None).await {
        Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => {
            bail!("could not run the checks: the control plane predates 0.4.0; hint: upgrade and restart the cluster")
        }
        Err(error) if api.is_local && !error.is::<Refused>() => {
            return Ok(vec![
                DiagnosticCheck {
                    check: "service".into(),
                    subject: CONTROL_PLANE.into(),
                    status: DiagnosticStatus::Failed,
                    detail: "it does not respond, so the other checks were not run".into(),
                    hint: Some("run `ogel up`, and read `ogel logs control-plane` for the cause".into()),
                }
                .into(),
            ]);
        }
        response => response?,
    };
    let mut checks = parse::<CheckList>(response)?.checks;
    if api.is_local && !encryption::Saved::load(layout)?.is_confirmed() {
        let unconfirmed = DiagnosticCheck {
            check: "key-copy".into(),
            subject: "operator key".into(),
            status: DiagnosticStatus::Warning,
            detail: "no copy is confirmed; without the key, no data or backup can be read".into(),
            hint: Some("copy the key to another machine, and run `ogel encryption confirm`".into()),
        };
        checks.push(unconfirmed.into());
    }
    Ok(checks)
}

fn line(check: &DiagnosticCheck) -> String {
    let status = match check.status {
        DiagnosticStatus::Ok => "ok",
        DiagnosticStatus::Warning => "warning",
        DiagnosticStatus::Failed => "FAILED",
    };
    format!("{status:<8} {:<10} {check}", check.check)
}
