//! A pageserver that a test can have killed.

use std::{
    path::Path,
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicU16, Ordering},
    time::Duration,
};

use ogel_ids::TimelineId;
use reqwest::{Method, StatusCode};
use serde_json::Value;

use crate::support::{TENANT, TIMELINE};

pub const PATIENCE: Duration = Duration::from_secs(60);

/// Below the ports that the system hands out: one of those may go to any connection before the pageserver listens.
fn free_port() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(10_000);
    let addresses = std::iter::repeat_with(|| format!("127.0.0.1:{}", NEXT.fetch_add(1, Ordering::Relaxed)));
    addresses.take(1000).find(|address| std::net::TcpListener::bind(address).is_ok()).expect("a free port")
}

/// A pageserver in a process of its own.
pub struct Process {
    child: Child,
    pub wire_address: String,
    base: String,
    client: reqwest::Client,
}

impl Process {
    pub async fn start(folder: &Path, safekeeper: &str, settings: &[&str], failpoint: Option<&str>) -> Process {
        let (wire_address, http) = (free_port(), free_port());
        let mut command = Command::new(env!("CARGO_BIN_EXE_pageserver"));
        command.args(["--data-dir", folder.to_str().unwrap(), "--safekeepers", safekeeper]).args(settings);
        command.args(["--listen-pg", &wire_address, "--listen-http", &http, "--retention-s", "0"]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        if let Some(failpoint) = failpoint {
            command.env("OGEL_FAILPOINT", failpoint);
        }
        let client = ogel_service::http_client::internal().timeout(PATIENCE).build().unwrap();
        let mut process =
            Process { child: command.spawn().unwrap(), wire_address, base: format!("http://{http}"), client };
        let deadline = tokio::time::Instant::now() + PATIENCE;
        while process.is_alive() && process.send(Method::GET, "/v1/status", None).await.is_none() {
            assert!(tokio::time::Instant::now() < deadline, "the pageserver does not start");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        process
    }

    pub fn is_alive(&mut self) -> bool {
        self.child.try_wait().unwrap().is_none()
    }

    /// `None`: no answer came.
    pub async fn send(&self, method: Method, path: &str, body: Option<Value>) -> Option<(StatusCode, Value)> {
        let request = self.client.request(method, format!("{}{path}", self.base));
        let request = match body {
            Some(body) => request.json(&body),
            None => request,
        };
        let response = request.send().await.ok()?;
        let status = response.status();
        Some((status, response.json().await.ok()?))
    }

    pub async fn timeline(&self, method: Method, more: &str, body: Option<Value>) -> Option<(StatusCode, Value)> {
        self.send(method, &path(TIMELINE, more), body).await
    }

    pub async fn get(&self, path: &str) -> Value {
        let (status, value) = self.send(Method::GET, path, None).await.expect("an answer");
        assert_eq!(status, StatusCode::OK, "{path}: {value}");
        value
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub fn path(timeline: TimelineId, more: &str) -> String {
    format!("/v1/tenant/{TENANT}/timeline/{timeline}{more}")
}
