//! `/ogel/v1`: reads the audit log and the log of operations.

use std::cmp::Reverse;

use axum::{Json, extract::State};
use control_plane_catalog::{
    Operation, Record, audit,
    caller::seen_projects,
    names::{self, Name},
    problem::Problem,
};
use control_plane_core::access;
use jiff::{SignedDuration, Timestamp};
use ogel_api::{
    audit::{AuditEntry, AuditFilter, AuditLog},
    overview::{AskedPage, Log, LogEntry},
    v2::Right,
};
use ogel_service::http::described::get;
use serde::Deserialize;
use utoipa::ToSchema;

use super::{QueryParams, Routes, Server, pages::position};

pub fn routes() -> Routes {
    let both = "Lists completed operations, newest first. An unrestricted key also gets the entries of the audit log.";
    Routes::default()
        .at("/audit", get("Returns the audit log, newest entry first.", audit_log))
        .at("/log", get(both, log).needs(Right::Read))
}

/// Shortens a list to one page, and returns the cursor of the next.
fn truncate<T>(entries: &mut Vec<T>, limit: u32, time: fn(&T) -> Timestamp) -> Option<String> {
    let has_more = entries.len() > limit as usize;
    entries.truncate(limit as usize);
    entries.last().filter(|_| has_more).map(|last| time(last).as_microsecond().to_string())
}

async fn audit_log(
    State(parts): Server,
    QueryParams(page): QueryParams<AskedPage>,
    QueryParams(filter): QueryParams<AuditFilter>,
) -> Result<Json<AuditLog>, Problem> {
    let (after, limit) = position(&page)?;
    let _the_job_reports_a_failure = parts.audit_log.flush().await;
    let mut entries =
        parts.store.with(move |tx| audit::list(tx, page.project.as_deref(), &filter, (after, limit + 1))).await?;
    let next = truncate(&mut entries, limit, |entry| entry.at);
    Ok(Json(AuditLog { entries, next, retention_s: parts.config.audit_retention_s }))
}

#[derive(Deserialize, ToSchema)]
struct LogFilter {
    /// Omit the entries of the audit log.
    #[serde(default)]
    operations_only: bool,
}

/// The log is ordered by `ended_at`, and the audit log by `at`, so the two must be equal.
fn as_operation(request: &AuditEntry) -> Operation {
    Operation {
        id: format!("audit-{}", request.id),
        project: request.project.clone().unwrap_or_default(),
        branch: None,
        endpoint: None,
        action: request.action.clone(),
        began_at: request.at - SignedDuration::from_millis(request.ms.into()),
        ended_at: request.at,
        by: request.key.clone(),
    }
}

async fn log(
    State(parts): Server,
    QueryParams(page): QueryParams<AskedPage>,
    QueryParams(filter): QueryParams<LogFilter>,
) -> Result<Json<Log>, Problem> {
    let (after, limit) = position(&page)?;
    let found = parts.store.with(move |tx| {
        let query = "SELECT operation.* FROM operation LEFT JOIN project ON project.id = operation.project
                     WHERE (?1 = 0 OR ended_at < ?1) AND (?2 IS NULL OR operation.project = ?2 OR project.name = ?2)
                     AND (?4 IS NULL OR operation.project IN (SELECT value FROM json_each(?4)))
                     ORDER BY ended_at DESC LIMIT ?3";
        let operations = Operation::all(tx, query, (after, &page.project, limit + 1, seen_projects()))?;
        let mut entries = Vec::from_iter(operations.into_iter().map(|operation| (operation, None)));
        if access::is_unlimited() && !filter.operations_only {
            let requests = audit::list(tx, page.project.as_deref(), &AuditFilter::default(), (after, limit + 1))?;
            entries.extend(requests.into_iter().map(|request| (as_operation(&request), Some(request))));
            entries.sort_by_key(|(entry, _)| Reverse(entry.ended_at));
        }
        let ids = entries.iter().flat_map(|(entry, _)| [&entry.project].into_iter().chain(&entry.branch));
        let names = names::of_all(tx, ids)?;
        Ok((entries, names))
    });
    let (mut found, names) = found.await?;
    let next = truncate(&mut found, limit, |(entry, _)| entry.ended_at);
    let name = |id: &String| names.get(id);
    let entries = found.into_iter().map(|(entry, request)| LogEntry {
        project_name: name(&entry.project).and_then(Name::now),
        former_project_name: name(&entry.project).and_then(Name::former),
        branch_name: entry.branch.as_ref().and_then(name).and_then(Name::now),
        former_branch_name: entry.branch.as_ref().and_then(name).and_then(Name::former),
        id: entry.id,
        at: entry.ended_at,
        action: entry.action,
        by: entry.by,
        project: entry.project,
        branch: entry.branch,
        endpoint: entry.endpoint,
        ms: u64::try_from(entry.ended_at.duration_since(entry.began_at).as_millis()).unwrap_or(0),
        request,
    });
    Ok(Json(Log { entries: entries.collect(), next }))
}
