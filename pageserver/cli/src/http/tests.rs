//! The HTTP interface: what its description says is what is there, and what a person or a program gets from it.

use std::{path::Path, sync::Arc};

use crate::support::{self, FakeSafekeeper, TENANT, TIMELINE, template};
use ogel_ids::Lsn;
use ogel_service::{
    Shutdown,
    http::{self, Readiness},
};
use pageserver::{config::Config, metrics::Metrics, pageserver::Pageserver};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::net::TcpListener;

/// A pageserver's HTTP side.
struct Api {
    base: String,
    client: reqwest::Client,
    pageserver: Arc<Pageserver>,
}

impl Api {
    async fn start(data: &Path, arguments: &[&str]) -> Api {
        let arguments = [&["pageserver", "--data-dir", data.to_str().unwrap()], arguments].concat();
        let config: Config = ogel_service::config::parse_from(arguments).unwrap();
        let (metrics, registry) = Metrics::registered();
        let shutdown = Shutdown::new();
        let pageserver = Pageserver::start(&config, metrics, shutdown.clone()).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        let readiness = Readiness::starting();
        readiness.set_ready();
        let usual = http::base_routes(readiness, Arc::new(registry));
        let routes = super::routes(usual, pageserver.clone());
        ogel_service::task::spawn(http::serve(listener, routes, shutdown));
        Api { base, client: ogel_service::http_client::internal().build().unwrap(), pageserver }
    }

    async fn stop(self) {
        self.pageserver.shutdown.begin();
        self.pageserver.stop().await;
        support::released(self.pageserver).await;
    }

    async fn send(&self, method: Method, path: &str, body: Option<Value>) -> reqwest::Response {
        let request = self.client.request(method, format!("{}{path}", self.base));
        match body {
            Some(body) => request.json(&body),
            None => request,
        }
        .send()
        .await
        .unwrap()
    }

    async fn json(&self, method: Method, path: &str, body: Option<Value>) -> (StatusCode, Value) {
        let response = self.send(method, path, body).await;
        (response.status(), response.json().await.unwrap())
    }

    async fn get(&self, path: &str) -> Value {
        let (status, value) = self.json(Method::GET, path, None).await;
        assert_eq!(status, StatusCode::OK, "{path}: {value}");
        value
    }

    /// A refusal says what happened and what to do.
    async fn refused(&self, method: Method, path: &str, body: Option<Value>, expected: u16) -> String {
        let (status, value) = self.json(method, path, body).await;
        assert_eq!(status.as_u16(), expected, "{path}: {value}");
        assert!(!value["next"].as_str().unwrap().is_empty());
        value["error"].as_str().unwrap().to_owned()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_not_served_is_refused_with_the_way_to_what_is() {
    let folder = tempfile::tempdir().unwrap();
    let api = Api::start(folder.path(), &["--safekeepers", "127.0.0.1:1"]).await;
    for path in ["/", "/v1", "/v1/status/"] {
        let (status, answer) = api.json(Method::GET, path, None).await;
        assert_eq!(status, StatusCode::NOT_FOUND, "{path}");
        assert!(answer["next"].as_str().unwrap().contains("/v1/openapi.json"), "{answer}");
    }
    api.refused(Method::DELETE, "/v1/config", None, 405).await;
    api.refused(Method::PUT, "/v1/config", Some(json!({"more": "x".repeat(3 << 20)})), 413).await;
    api.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeline_is_made_from_the_template_of_the_version_that_is_asked_for() {
    let [Some(old), Some(new)] = [17, 18].map(ogel_test_postgres::template_of) else { return };
    let folder = tempfile::tempdir().unwrap();
    let safekeeper = FakeSafekeeper::start(Default::default()).await;
    let templates = format!("{},{}", new.display(), old.display());
    let api = Api::start(folder.path(), &["--template", &templates, "--safekeepers", &safekeeper.address]).await;
    let path = |number: u32| format!("/v1/tenant/{TENANT}/timeline/{number:032x}");
    let of = |major: Option<u32>| Some(json!({"source": "template", "pg_version": major}));
    // The last one is there already.
    for (number, asked, expected) in [(1, None, 17), (2, Some(17), 17), (3, Some(18), 18), (1, Some(18), 17)] {
        let made = api.json(Method::PUT, &path(number), of(asked)).await.1;
        assert_eq!(made["pg_version_num"].as_u64().map(|num| num / 10_000), Some(expected), "{made}");
        assert_eq!(api.get(&path(number)).await["pg_version_num"], made["pg_version_num"]);
    }
    let error = api.refused(Method::PUT, &path(4), of(Some(16)), 409).await;
    assert!(error.contains("no template of PostgreSQL 16, only of 17 and 18"), "{error}");
    let branch = json!({"source": {"branch": {"ancestor": format!("{:032x}", 1)}}, "pg_version": 18});
    api.refused(Method::PUT, &path(4), Some(branch), 400).await;
    api.refused(Method::GET, &path(4), None, 404).await;
    api.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deletion_does_not_overtake_an_abandoned_creation() {
    let Some(template) = template() else { return };
    let folder = tempfile::tempdir().unwrap();
    let safekeeper = FakeSafekeeper::start(Default::default()).await;
    let api = Api::start(folder.path(), &["--template", &template, "--safekeepers", &safekeeper.address]).await;
    let path = format!("/v1/tenant/{TENANT}/timeline/{TIMELINE}");
    let directory = folder.path().join(format!("tenants/{TENANT}/timelines/{TIMELINE}"));
    let has_started = async {
        while !directory.exists() {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        _ = api.send(Method::PUT, &path, Some(json!({"source": "template"}))) => assert!(directory.exists()),
        () = has_started => {}
    }
    assert_eq!(api.json(Method::DELETE, &path, None).await.0, StatusCode::OK);
    assert!(!directory.exists());
    api.refused(Method::GET, &path, None, 404).await;
    api.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timeline_can_be_looked_into() {
    let Some(template) = template() else { return };
    let folder = tempfile::tempdir().unwrap();
    let safekeeper = FakeSafekeeper::start(Default::default()).await;
    let api = Api::start(folder.path(), &["--template", &template, "--safekeepers", &safekeeper.address]).await;
    let tenant = format!("/v1/tenant/{TENANT}");
    let path = format!("{tenant}/timeline/{TIMELINE}");
    api.refused(Method::GET, &path, None, 404).await;
    api.refused(Method::GET, &tenant, None, 404).await;
    api.refused(Method::PUT, &path, Some(json!({"source": "template", "more": 1})), 400).await;
    let create = || api.json(Method::PUT, &path, Some(json!({"source": "template"})));
    assert_eq!((create().await.0, create().await.0), (StatusCode::CREATED, StatusCode::OK));
    assert_eq!(api.get("/v1/tenant").await, json!({"tenants": [{"tenant": TENANT, "open_timelines": 1}]}));
    assert_eq!(api.get(&format!("{tenant}/timeline")).await["timelines"][0]["timeline"], json!(TIMELINE));

    let (status, checkpoint) = api.json(Method::POST, &format!("{path}/checkpoint"), None).await;
    assert_eq!(
        (status, &checkpoint["disk_consistent_lsn"]),
        (StatusCode::OK, &api.get(&path).await["last_record_lsn"])
    );
    let layers = api.get(&format!("{path}/layers")).await;
    let places: Vec<_> = layers["layers"].as_array().unwrap().iter().map(|layer| layer["place"].clone()).collect();
    assert_eq!(places, ["memory", "local"]);

    let (status, merged) = api.json(Method::POST, &format!("{path}/compact?full=true"), None).await;
    assert!(status == StatusCode::OK && merged["merges"].is_u64(), "{merged}");
    let (status, kept) = api.json(Method::POST, &format!("{path}/gc"), None).await;
    assert!(status == StatusCode::OK && kept["cutoff"].is_string(), "{kept}");

    let relations = api.get(&format!("{path}/relations")).await;
    let largest = relations["relations"].as_array().unwrap().iter().max_by_key(|rel| rel["blocks"].as_u64()).unwrap();
    let (rel, blocks) = (largest["rel"].as_str().unwrap(), largest["blocks"].as_u64().unwrap());
    assert!(blocks > 10, "{largest}");
    let pages = api.send(Method::GET, &format!("{path}/pages?rel={rel}&first=0&count={blocks}"), None).await;
    let pages = pages.bytes().await.unwrap();
    assert_eq!(pages.len() as u64, blocks * 8192);
    for block in [0, 1, blocks - 1] {
        let page = api.send(Method::GET, &format!("{path}/page?rel={rel}&block={block}"), None).await;
        assert_eq!(page.headers()["ogel-lsn"].to_str().unwrap(), relations["lsn"].as_str().unwrap());
        assert_eq!(page.bytes().await.unwrap(), pages[block as usize * 8192..][..8192]);
    }
    let hex = api.send(Method::GET, &format!("{path}/page?rel={rel}&block=0&format=hex"), None).await;
    assert!(hex.text().await.unwrap().starts_with("0000  "));

    let start: Lsn = api.get(&path).await["start_lsn"].as_str().unwrap().parse().unwrap();
    let page = format!("{path}/page?rel={rel}&block=0");
    api.refused(Method::GET, &format!("{page}&lsn={}", Lsn(start.0 - 8)), None, 409).await;
    api.refused(Method::GET, &format!("{page}&lsn={}", Lsn(start.0 + 8)), None, 409).await;
    for (fields, what) in [("", "rel"), ("?rel=x&block=1", "does not name"), ("?rel=1/2/3&block=99999999999", "block")]
    {
        let error = api.refused(Method::GET, &format!("{path}/page{fields}"), None, 400).await;
        assert!(error.contains(what), "{error}");
    }
    api.refused(Method::GET, &format!("{path}/pages?rel=1/2/3&first=4294967295&count=2"), None, 400).await;
    api.refused(Method::GET, &format!("{path}/pages?rel=1/2/3&first=0&count=1025"), None, 400).await;
    api.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cache_budgets_change_while_it_runs_and_survive_a_restart() {
    let Some(template) = template() else { return };
    let folder = tempfile::tempdir().unwrap();
    let safekeeper = FakeSafekeeper::start(Default::default()).await;
    let arguments = ["--template", &template, "--safekeepers", &safekeeper.address, "--page-cache-mb", "16"];
    let api = Api::start(folder.path(), &arguments).await;
    let tenant = format!("/v1/tenant/{TENANT}");
    let config = format!("{tenant}/config");
    api.json(Method::PUT, &format!("{tenant}/timeline/{TIMELINE}"), Some(json!({"source": "template"}))).await;
    assert_eq!(api.get(&config).await, json!({"page_cache_mb": null}));
    let set = |mb: Value| api.json(Method::PUT, &config, Some(json!({"page_cache_mb": mb})));
    assert_eq!(set(json!(4)).await, (StatusCode::OK, json!({"page_cache_mb": 4})));
    for (mb, status) in [(json!(16), 409), (json!(0), 400), (json!(-1), 400), (json!("4"), 400)] {
        let error = api.refused(Method::PUT, &config, Some(json!({"page_cache_mb": mb})), status).await;
        assert!(!error.is_empty());
    }
    api.refused(Method::PUT, "/v1/config", Some(json!({"page_cache_mb": 4})), 409).await;
    let (_, process) =
        api.json(Method::PUT, "/v1/config", Some(json!({"page_cache_mb": 8, "block_cache_mb": 5}))).await;
    assert_eq!((&process["page_cache_mb"], &process["block_cache_mb"]), (&json!(8), &json!(5)));

    // Pages are kept from their second read on; the third is a hit of the tenant's own.
    let timeline = api.pageserver.timeline(TENANT, TIMELINE).unwrap();
    let relation = &api.get(&format!("{tenant}/timeline/{TIMELINE}/relations")).await["relations"][0]["rel"];
    let page = format!("{tenant}/timeline/{TIMELINE}/page?rel={}&block=0", relation.as_str().unwrap());
    for _ in 0..3 {
        api.send(Method::GET, &page, None).await;
    }
    assert!(api.get(&tenant).await["page_cache"]["used_bytes"].as_u64().unwrap() > 8192);
    let metrics = api.send(Method::GET, "/metrics", None).await.text().await.unwrap();
    let hits = format!("pageserver_cache_hits_total{{level=\"2_pages\",tenant=\"{TENANT}\"}} 1");
    assert!(metrics.contains(&hits), "{metrics}");
    drop(timeline);
    api.stop().await;

    let api = Api::start(folder.path(), &arguments).await;
    assert_eq!(api.get(&config).await, json!({"page_cache_mb": 4}));
    api.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orders_of_a_move_are_answered_and_wrong_ones_refused() {
    let Some(template) = template() else { return };
    let folder = tempfile::tempdir().unwrap();
    let settings = ["--safekeepers", "127.0.0.1:1", "--listen-pg", "127.0.0.1:6411", "--advertise", "pages-2"];
    let api = Api::start(folder.path(), &[&settings[..], &["--template", &template]].concat()).await;
    let path = |rest: &str| format!("/v1/tenant/{TENANT}/{rest}");
    assert_eq!(api.get(&path("owner")).await["generation"], 0);
    api.refused(Method::PUT, &path("pause"), None, 404).await;
    api.refused(Method::DELETE, &path("owner"), None, 404).await;
    api.refused(Method::PUT, &path("owner"), Some(json!({"after": -1})), 400).await;
    let claim = async |after: u32| api.json(Method::PUT, &path("owner"), Some(json!({"after": after}))).await.1;
    assert_eq!(claim(5).await["is_granted"], false);
    let granted = claim(0).await;
    api.json(Method::PUT, &path(&format!("timeline/{TIMELINE}")), Some(json!({"source": "template"}))).await;

    let node = api.get("/v1/node").await;
    assert_eq!((&node["advertised_host"], &node["pg_port"]), (&json!("pages-2"), &json!(6411)));
    assert_eq!(granted["owner"], json!({"generation": 1, "node_id": 1, "folder_id": node["folder_id"]}));
    let cache = api.get(&path("cache")).await;
    assert_eq!(node["tenants"][0]["disk_bytes"], cache["layers"][0]["size_bytes"]);
    assert_eq!(api.json(Method::PUT, &path("pause"), None).await.1["is_paused"], true);
    assert_eq!(api.json(Method::DELETE, &path("pause"), None).await.1, api.get(&path("positions")).await);
    api.refused(Method::DELETE, &path("owner"), None, 409).await;

    let list = |name: &str, size_bytes: u64| {
        let timeline = format!("{:032x}", 1);
        Some(json!({"layers": [{"timeline": timeline, "name": name, "size_bytes": size_bytes}]}))
    };
    api.refused(Method::PUT, &path("cache"), list("../x.layer", 1), 400).await;
    for size_bytes in [100, u64::MAX] {
        let gone = list("0000000000001000-00000001-00000007.layer", size_bytes);
        let warmth = api.json(Method::PUT, &path("cache"), gone).await.1;
        assert_eq!((&warmth["missing_bytes"], &warmth["skipped_bytes"]), (&json!(0), &json!(size_bytes)), "{warmth}");
    }
    api.stop().await;
}
