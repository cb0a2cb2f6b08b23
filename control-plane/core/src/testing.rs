//! A control plane for tests. Ports on loopback answer for a pageserver, a safekeeper and a host, as the test says.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{
    Json, Router,
    body::Bytes,
    extract::State,
    http::{HeaderMap, Method, StatusCode, Uri},
    response::{IntoResponse, Response},
};
use clap::Parser;
use control_plane_catalog::{
    Branch, Endpoint, Project, Record, Store,
    new::{new_endpoint, new_id},
    secrets::random,
};
use fleet::catalog::ids::Kind;
use jiff::Timestamp;
use ogel_api::{
    busy::Busy,
    catalog::{Catalog, Change, Changes},
    host::{Compute, ComputeSpec, ComputeState, Computes, Lag, TICKET_SECRET, Used},
    platform::Limits,
    postgres::PgMajor,
    storage::pageserver::{MadeTimeline, Timeline},
    v2::{BareNames, EndpointDefaults, EndpointType, NewEndpointOptions},
};
use ogel_ids::{Lsn, TenantId, TimelineId};
use ogel_service::{
    Shutdown,
    http::{ApiError, ErrorCode, serve},
};
use parking_lot::Mutex;
use serde_json::json;
use tempfile::TempDir;
use tokio::{net::TcpListener, sync::Notify};

use crate::{
    Core, computes::start_missing::StartMissing, config::Config, hosts::poll::HostPoller, jobs::runner::BackgroundJob,
};

/// What the host has, and what is wrong with it.
#[derive(Default)]
pub struct Machines {
    pub running: Mutex<BTreeMap<String, ComputeSpec>>,
    /// The secrets by which computes know proxies.
    pub secrets: Mutex<BTreeMap<String, String>>,
    /// Computes that do not start, and what they say.
    pub broken: Mutex<BTreeMap<String, String>>,
    /// Computes whose start does not end.
    pub hanging: Mutex<BTreeSet<String>>,
    /// Computes that get a client after the host has last counted none.
    pub late_clients: Mutex<BTreeSet<String>>,
    /// Computes whose next suspension succeeds, but gets no usable response.
    pub unanswered: Mutex<BTreeSet<String>>,
    /// Computes that cannot be stopped.
    pub stuck: Mutex<BTreeSet<String>>,
    /// What PostgreSQL has, by compute.
    pub catalogs: Mutex<BTreeMap<String, Catalog>>,
    /// The catalog of a compute that has no entry in `catalogs`.
    pub default_catalog: Mutex<Catalog>,
    /// What PostgreSQL has when it starts the next time, from its data.
    pub stored: Mutex<BTreeMap<String, Catalog>>,
    /// What computes count, as text.
    pub metrics: Mutex<BTreeMap<String, String>>,
    /// What they have counted some seconds ago: those hear it who do not ask for more.
    pub metrics_before: Mutex<BTreeMap<String, String>>,
    /// Timelines that the pageserver was told to remove.
    pub removed: Mutex<Vec<String>>,
    /// The time of the last commit on every timeline.
    pub newest_commit: Mutex<Option<Timestamp>>,
    /// How far replicas are behind.
    pub lags: Mutex<BTreeMap<String, Lag>>,
    /// The host knows no replicas that follow, and does not tell what keeps a compute busy.
    pub is_older: AtomicBool,
    /// The pageserver knows no replicas that follow.
    pub has_older_pageserver: AtomicBool,
    /// The host does not say what it runs.
    pub is_silent: AtomicBool,
}

/// A control plane and what it works with.
pub struct World {
    pub core: Arc<Core>,
    pub machines: Arc<Machines>,
    _folder: TempDir,
}

fn described(id: &str, spec: &ComputeSpec) -> Compute {
    Compute {
        last_loss: None,
        settings_digest: None,
        is_reconfigured: false,
        id: id.to_owned(),
        tenant: spec.tenant,
        timeline: spec.timeline,
        state: ComputeState::Running,
        sql_address: "127.0.0.1:1".into(),
        clients: 0,
        idle_ms: None,
        restarts: 0,
        used: Used::default(),
        error: None,
        lag: None,
        pageserver: spec.pageserver.clone(),
        ignored_settings: Vec::new(),
        failing_workers: Vec::new(),
    }
}

fn metrics(machines: &Machines, id: &str, uri: &Uri) -> String {
    let before = machines.metrics_before.lock().get(id).cloned().filter(|_| uri.query().is_none_or(str::is_empty));
    before.or_else(|| machines.metrics.lock().get(id).cloned()).unwrap_or_default()
}

fn listed(computes: Vec<Compute>) -> Computes {
    Computes {
        computes,
        available_bytes: 1 << 40,
        available_processes: None,
        is_leaving: false,
        losses: BTreeMap::new(),
        postgres: None,
        pg_versions: BTreeMap::new(),
        platform: None,
        outdated_extensions: Vec::new(),
    }
}

async fn host(
    State(machines): State<Arc<Machines>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, ApiError> {
    let missing = || ApiError::not_found("it is not there", "ask for another");
    let path: Vec<&str> = uri.path().split('/').skip(1).collect();
    while method == Method::PUT && path.last().is_some_and(|id| machines.hanging.lock().contains(*id)) {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    let (mut running, is_older) = (machines.running.lock(), machines.is_older.load(Ordering::Relaxed));
    match (method.as_str(), &path[..]) {
        ("GET", ["readyz"]) => Ok("ready".into_response()),
        ("GET", ["v1", "computes"]) if machines.is_silent.load(Ordering::Relaxed) => {
            Err(ApiError::unavailable("it hangs", "wait"))
        }
        ("GET", ["v1", "computes"]) => {
            let lag = |id: &str| machines.lags.lock().get(id).cloned();
            let computes = running.iter().map(|(id, spec)| Compute { lag: lag(id), ..described(id, spec) }).collect();
            Ok(Json(listed(computes)).into_response())
        }
        ("GET", ["v1", "computes", id]) => {
            running.get(*id).map(|spec| Json(described(id, spec)).into_response()).ok_or_else(missing)
        }
        ("PUT", ["v1", "computes", id]) => {
            if let Some(said) = machines.broken.lock().get(*id) {
                return Err(ApiError::unavailable(said, "fix the cause and try again"));
            }
            let spec: ComputeSpec = serde_json::from_slice(&body).expect("a compute is described");
            if spec.follows && is_older {
                // A released host sends no code.
                let refusal = json!({ "error": "unknown field `follows`, expected one of `tenant`", "next": "correct the request" });
                return Ok((StatusCode::BAD_REQUEST, Json(refusal)).into_response());
            }
            if spec.follows && machines.has_older_pageserver.load(Ordering::Relaxed) {
                let refusal = ApiError::unavailable("the compute does not start", "fix the cause and try again");
                return Err(refusal.with_code(ErrorCode::OlderPageserver));
            }
            let compute = described(id, &spec);
            running.insert((*id).to_owned(), spec);
            let secret = headers.get(TICKET_SECRET).and_then(|value| value.to_str().ok()).expect("a secret");
            machines.secrets.lock().insert((*id).to_owned(), secret.to_owned());
            if let Some(stored) = machines.stored.lock().remove(*id) {
                machines.catalogs.lock().insert((*id).to_owned(), stored);
            }
            Ok(Json(compute).into_response())
        }
        ("DELETE", ["v1", "computes", id]) | ("POST", [.., id, "suspend"]) if machines.stuck.lock().contains(*id) => {
            Err(ApiError::internal("it does not end", "see the host's log"))
        }
        ("POST", ["v1", "computes", id, "suspend"]) if !is_older => {
            let stopped = !machines.late_clients.lock().contains(*id);
            running.retain(|other, _| !stopped || other != id);
            Ok(Json(json!({ "stopped": (!machines.unanswered.lock().remove(*id)).then_some(stopped) })).into_response())
        }
        ("DELETE", ["v1", "computes", id]) => {
            Ok(Json(json!({ "stopped": running.remove(*id).is_some() })).into_response())
        }
        ("GET", ["v1", "computes", id, "metrics"]) if is_older => Ok(metrics(&machines, id, &uri).into_response()),
        ("GET", ["v1", "computes", id, "busy"]) if !is_older => {
            Ok(Json(Busy::from_metrics(&metrics(&machines, id, &uri))).into_response())
        }
        ("GET", ["v1", "computes", id, "schema"]) if running.contains_key(*id) => Ok((*id).to_owned().into_response()),
        (method, ["v1", "computes", id, "catalog"]) => {
            let mut catalogs = machines.catalogs.lock();
            let catalog = catalogs.entry((*id).to_owned()).or_insert_with(|| machines.default_catalog.lock().clone());
            if method == "POST" {
                set_passwords(catalog, serde_json::from_slice(&body).expect("changes"));
            }
            Ok(Json(catalog.clone()).into_response())
        }
        _ => Err(missing()),
    }
}

fn set_passwords(catalog: &mut Catalog, changes: Changes) {
    for change in changes.changes {
        let (name, verifier) = match change {
            Change::SetPassword { name, verifier } => (name, Some(verifier)),
            Change::ReplacePassword { name, verifier } => (name, verifier),
            Change::RemoveStoredPasswords { .. } => continue,
            _ => panic!("{change:?} is not known here"),
        };
        let role = catalog.roles.iter_mut().find(|role| role.name == name).expect("the role is there");
        role.verifier = verifier;
    }
}

/// A pageserver that has every timeline.
async fn pageserver(State(machines): State<Arc<Machines>>, method: Method, uri: Uri) -> Result<Response, ApiError> {
    let start_lsn = Lsn(0x100_0000);
    match (method.as_str(), uri.path().rsplit('/').next()) {
        (_, Some("wal_prefix")) => Ok("".into_response()),
        (_, Some("lsn_by_time")) if uri.query().is_some_and(|query| query.starts_with("at=9999")) => {
            Ok(Json(json!({ "kind": "future", "newest_commit": *machines.newest_commit.lock() })).into_response())
        }
        ("GET", _) => {
            let has = Some(start_lsn);
            let timeline = Timeline {
                state: "active".into(),
                start_lsn: has,
                last_record_lsn: has,
                logical_size_bytes: Some(8 << 20),
                ..Timeline::default()
            };
            Ok(Json(timeline).into_response())
        }
        ("DELETE", Some(timeline)) => {
            machines.removed.lock().push(timeline.to_owned());
            Ok(Json(()).into_response())
        }
        ("PUT", _) => Ok(Json(MadeTimeline {
            system_identifier: "1".into(),
            pg_version_num: 170_000,
            wal_segment_size: 16 << 20,
            start_lsn,
            ancestor: None,
        })
        .into_response()),
        _ => Ok(Json(()).into_response()),
    }
}

/// A safekeeper that has no timeline yet.
async fn safekeeper(method: Method, uri: Uri) -> Result<Response, ApiError> {
    match method.as_str() {
        "GET" if uri.path() == "/v1/status" => {
            let (store, nothing) = ("00000000000000000000000000000001", [(); 0]);
            let status =
                json!({ "node_id": 1, "store_uuid": store, "version": "", "object_store": null, "timelines": nothing });
            Ok(Json(status).into_response())
        }
        "GET" => Err(ApiError::not_found("it is not there", "make it")),
        _ => Ok(Json(json!({})).into_response()),
    }
}

async fn served(routes: Router) -> String {
    let port = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = port.local_addr().expect("bound").to_string();
    ogel_service::task::spawn(serve(port, routes, Shutdown::new()));
    address
}

impl World {
    pub async fn new() -> Self {
        let machines = Arc::<Machines>::default();
        let host = served(Router::new().fallback(host).with_state(machines.clone())).await;
        let pageserver = served(Router::new().fallback(pageserver).with_state(machines.clone())).await;
        let safekeeper = served(Router::new().fallback(safekeeper)).await;
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().to_str().expect("plain");
        let settings = ["control-plane", "--data-dir", path, "--pageserver", &pageserver, "--safekeepers", &safekeeper];
        let settings = settings.into_iter().chain(["--host", &host, "--proxy", "proxy.example:5432"]);
        let store = Store::open(&folder.path().join("catalog.sqlite"), None).expect("made");
        let core = Core::open(Config::parse_from(settings), store).await.expect("opened");
        Self { core, machines, _folder: folder }
    }

    /// Has all run that shall, as far as it can.
    pub async fn settle(&self) {
        let settled = Arc::new(Notify::new());
        let poll = HostPoller::new(&self.core).poll().await.expect("the host answers");
        StartMissing::new(&self.core, settled.clone()).round(poll).await.expect("nothing has failed");
        settled.notified().await;
    }

    /// Enters a project whose compute shall run, and sleep when nobody has used it for a second. Returns the project's
    /// id.
    pub async fn enter(&self, endpoint: &str) -> String {
        let now = Timestamp::now();
        let project = Project {
            id: new_id(Kind::Project),
            tenant: TenantId::from_bytes(random()),
            name: endpoint.to_owned(),
            history_retention_s: 0,
            defaults: EndpointDefaults::default(),
            limits: Limits::default(),
            bare_names: BareNames::Single,
            publishes: false,
            direct_ports: None,
            is_builtin: false,
            has_fixed_parents: false,
            architecture: None,
            has_superuser: false,
            locale: None,
            extensions: Default::default(),
            pg_version: PgMajor::V17,
            created_at: now,
            updated_at: now,
        };
        let timeline = TimelineId::from_bytes(random());
        let branch = Branch::root(&project.id, &new_id(Kind::Branch), "main", (timeline, PgMajor::V17), now);
        let new = new_endpoint(&branch.id, &NewEndpointOptions::of(EndpointType::ReadWrite));
        let endpoint = Endpoint { id: endpoint.to_owned(), is_awake: true, suspend_s: Some(1), ..new };
        let id = project.id.clone();
        let entered = self.core.store.with(move |tx| {
            project.save(tx)?;
            branch.save(tx)?;
            endpoint.save(tx)
        });
        entered.await.expect("entered");
        id
    }

    pub async fn endpoint(&self, id: &str) -> Endpoint {
        let id = id.to_owned();
        let query = "SELECT * FROM endpoint WHERE id = ?";
        let found = self.core.store.with(move |tx| Endpoint::one(tx, query, [id])).await;
        found.expect("read").expect("there")
    }
}
