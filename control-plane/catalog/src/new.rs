//! Ids and rows of what is being made.

use std::collections::BTreeMap;

use fleet::catalog::ids::{self, Kind};
use jiff::Timestamp;
use ogel_api::{
    platform::Limits,
    postgres::PgMajor,
    replicas::ReplicaKind,
    v2::{BareNames, EndpointDefaults, EndpointType, NewEndpointOptions, PgSettings},
};
use ogel_ids::TenantId;
use serde_json::Value;

use crate::{Endpoint, Project, problem::Problem, secrets};

/// How far back a project can go unless somebody says otherwise. The storage keeps it for all projects alike.
pub const HISTORY_S: u32 = 7 * 24 * 3600;

pub fn new_id(kind: Kind) -> String {
    ids::id(kind, secrets::random())
}

/// A project with default settings.
pub fn new_project(tenant: TenantId, name: &str, pg_version: PgMajor) -> Project {
    let now = Timestamp::now();
    Project {
        id: new_id(Kind::Project),
        tenant,
        name: name.to_owned(),
        history_retention_s: HISTORY_S,
        defaults: EndpointDefaults::default(),
        limits: Limits::default(),
        bare_names: BareNames::Single,
        publishes: false,
        direct_ports: None,
        is_builtin: false,
        has_fixed_parents: false,
        has_superuser: false,
        locale: None,
        architecture: None,
        extensions: Default::default(),
        pg_version,
        created_at: now,
        updated_at: now,
    }
}

/// Gives a new endpoint the project's idle timeout, unless it has its own.
pub fn with_defaults(endpoint: Endpoint, project: &Project) -> Endpoint {
    let default_s = project.defaults.suspend_timeout_seconds.filter(|seconds| *seconds != 0);
    Endpoint {
        suspend_s: endpoint.suspend_s.filter(|seconds| *seconds != 0).or(default_s).or(endpoint.suspend_s),
        ..endpoint
    }
}

pub fn new_endpoint(branch: &str, options: &NewEndpointOptions) -> Endpoint {
    let now = Timestamp::now();
    Endpoint {
        id: new_id(Kind::Endpoint),
        branch: branch.to_owned(),
        is_read_only: options.kind == EndpointType::ReadOnly,
        follows: follows(options),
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

/// Whether a new endpoint is a replica that replays WAL.
pub fn follows(options: &NewEndpointOptions) -> bool {
    options.kind == EndpointType::ReadOnly && options.replica_kind != Some(ReplicaKind::Moment)
}

/// Settings as texts, by their names in small letters.
pub fn texts(settings: &PgSettings) -> BTreeMap<String, String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    settings.iter().map(|(name, value)| (name.to_ascii_lowercase(), text(value))).collect()
}

/// Refuses a kind of replica for an endpoint that is none.
pub fn check_kind(options: &NewEndpointOptions) -> Result<(), Problem> {
    match options.replica_kind.filter(|_| options.kind == EndpointType::ReadWrite) {
        Some(kind) => Err(Problem::bad_request(format!(
            "replica_kind `{kind}` applies only to read-only endpoints; hint: omit it, or request the type read_only"
        ))),
        None => Ok(()),
    }
}
