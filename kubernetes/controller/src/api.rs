//! Requests to the active control plane.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, anyhow, bail};
use reqwest::{Certificate, Client, Method, StatusCode};
use serde_json::Value;

/// The name in the certificate of every service.
const SERVICE_NAME: &str = "services.ogelbase.internal";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(clap::Args)]
pub struct ControlPlanes {
    /// HTTP addresses of the control plane and its standby
    #[arg(long, env = "OGEL_CONTROL_PLANE", value_delimiter = ',', required = true)]
    control_plane: Vec<String>,
    /// File with an API key that can create projects
    #[arg(long, env = "OGEL_API_KEY_FILE")]
    api_key_file: PathBuf,
    /// File with the cluster's CA. Without it, requests are not encrypted
    #[arg(long, env = "OGEL_CLUSTER_CA")]
    cluster_ca: Option<PathBuf>,
    /// File with the CA of the proxies, for connection Secrets
    #[arg(long, env = "OGEL_PROXY_CA")]
    pub proxy_ca: Option<PathBuf>,
}

impl ControlPlanes {
    /// Returns null if the object of a GET or DELETE does not exist. Every request must be safe to repeat.
    pub async fn request(&self, method: Method, path: &str, body: Option<&Value>) -> anyhow::Result<Value> {
        let mut failures = Vec::new();
        for address in &self.control_plane {
            match self.send(address, method.clone(), path, body).await {
                Ok((status, answer)) if status.is_success() => return Ok(answer),
                Ok((StatusCode::NOT_FOUND, _)) if body.is_none() => return Ok(Value::Null),
                Ok((StatusCode::SERVICE_UNAVAILABLE, answer)) => failures.push(message(&answer)),
                Ok((_, answer)) => bail!(message(&answer)),
                Err(error) => failures.push(format!("{address}: {error:#}")),
            }
        }
        Err(anyhow!(failures.join("; ")))
    }

    pub async fn get(&self, path: &str) -> anyhow::Result<Value> {
        self.request(Method::GET, path, None).await
    }

    pub async fn post(&self, path: &str, body: &Value) -> anyhow::Result<Value> {
        self.request(Method::POST, path, Some(body)).await
    }

    /// Reads the files each time, because Secrets can be replaced.
    async fn send(
        &self,
        address: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> anyhow::Result<(StatusCode, Value)> {
        let read =
            |file: &PathBuf| fs::read_to_string(file).with_context(|| format!("could not read {}", file.display()));
        let (scheme, roots) = match &self.cluster_ca {
            Some(file) => ("https", Certificate::from_pem_bundle(read(file)?.as_bytes())?),
            None => ("http", Vec::new()),
        };
        let addresses: Vec<_> = tokio::net::lookup_host(address).await?.collect();
        let client = Client::builder().no_proxy().tls_certs_only(roots).resolve_to_addrs(SERVICE_NAME, &addresses);
        let client = client.connect_timeout(CONNECT_TIMEOUT).timeout(TIMEOUT).build()?;
        let request = client.request(method, format!("{scheme}://{SERVICE_NAME}{path}"));
        let request = request.bearer_auth(read(&self.api_key_file)?.trim());
        let response = body.into_iter().fold(request, |request, body| request.json(body)).send().await?;
        Ok((response.status(), response.json().await?))
    }
}

fn message(refusal: &Value) -> String {
    refusal["message"].as_str().map_or_else(|| refusal.to_string(), str::to_owned)
}

/// A field that the API always returns.
pub fn text(object: &Value, field: &str) -> anyhow::Result<String> {
    object[field].as_str().map(str::to_owned).with_context(|| format!("the API's response has no {field}"))
}
