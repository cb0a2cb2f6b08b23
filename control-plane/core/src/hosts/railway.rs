//! Railway's API: the deployment that runs the hosts is stopped and started. A stopped one costs nothing.

use std::{path::PathBuf, time::Duration};

use anyhow::Context;
use clap::Args;
use fleet::host_power::Order;
use reqwest::{Client, StatusCode, header};
use serde::Deserialize;
use serde_json::{Value, json};

/// A slow platform must not keep anybody from asking again.
const TIMEOUT: Duration = Duration::from_secs(30);
const TOKEN: &str = "OGEL_RAILWAY_TOKEN";
const DEPLOYMENTS: &str = "query($environmentId: String!, $serviceId: String!) {
    serviceInstance(environmentId: $environmentId, serviceId: $serviceId) {
        latestDeployment { id status deploymentStopped } activeDeployments { id status deploymentStopped } } }";
const STOP: &str = "mutation($id: String!) { deploymentStop(id: $id) }";
/// Without `usePreviousImageTag`, Railway builds the image again.
const REDEPLOY: &str = "mutation($id: String!) { deploymentRedeploy(id: $id, usePreviousImageTag: true) { id } }";
const IN_PROGRESS: [&str; 6] = ["QUEUED", "WAITING", "NEEDS_APPROVAL", "INITIALIZING", "BUILDING", "DEPLOYING"];

/// The deployments of a service. The latest one can be unfinished or failed while an earlier one is still active.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Deployments {
    latest_deployment: Option<Deployment>,
    active_deployments: Vec<Deployment>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Deployment {
    id: String,
    /// A stopped deployment keeps the status `SUCCESS`.
    status: String,
    deployment_stopped: bool,
}

impl Deployments {
    fn is_in_progress(&self) -> bool {
        self.latest_deployment.as_ref().is_some_and(|latest| IN_PROGRESS.contains(&latest.status.as_str()))
    }

    fn successful(&self) -> impl Iterator<Item = &Deployment> {
        self.active_deployments.iter().filter(|deployment| deployment.status == "SUCCESS")
    }

    fn running(&self) -> impl Iterator<Item = &Deployment> {
        self.successful().filter(|deployment| !deployment.deployment_stopped)
    }
}

/// Where the hosts' service is.
#[derive(Debug, Clone, Args)]
pub struct RailwayArgs {
    /// ID of the Railway service that runs the compute hosts. With a project token in OGEL_RAILWAY_TOKEN, the service
    /// is stopped while idle and started when a client connects [default: the hosts keep running]
    #[arg(long, env = "OGEL_RAILWAY_SERVICE", value_name = "ID", requires = "railway_environment")]
    pub railway_service: Option<String>,
    /// ID of the Railway environment of that service
    #[arg(long, env = "RAILWAY_ENVIRONMENT_ID", value_name = "ID")]
    pub railway_environment: Option<String>,
    /// Seconds without a running compute after which the hosts are stopped
    #[arg(long, env = "OGEL_HOSTS_STOP_AFTER_S", value_name = "SECONDS", default_value_t = 7200)]
    pub hosts_stop_after_s: u64,
    /// URL of the Railway API
    #[arg(
        long,
        env = "OGEL_RAILWAY_API",
        value_name = "URL",
        default_value = "https://backboard.railway.com/graphql/v2"
    )]
    pub railway_api: String,
    /// File that contains the Railway project token
    #[arg(long, env = "OGEL_RAILWAY_TOKEN_FILE", value_name = "FILE")]
    pub railway_token_file: Option<PathBuf>,
}

/// The hosts' service.
pub struct Railway {
    http: Client,
    url: String,
    token: header::HeaderValue,
    place: Value,
    /// When it is stopped.
    pub stops_after: Duration,
}

/// It was not done.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal {
    /// In the platform's words.
    pub reason: String,
    /// It asks to be left alone for so long.
    pub retry_after: Option<Duration>,
}

impl Railway {
    /// None where the hosts stay.
    pub fn new(args: &RailwayArgs) -> anyhow::Result<Option<Self>> {
        let (Some(service), Some(environment)) = (&args.railway_service, &args.railway_environment) else {
            return Ok(None);
        };
        let token = match &args.railway_token_file {
            Some(file) => std::fs::read_to_string(file)
                .with_context(|| format!("OGEL_RAILWAY_TOKEN_FILE (--railway-token-file) {}", file.display()))?,
            None => std::env::var(TOKEN).unwrap_or_default(),
        };
        let token = token.trim();
        if token.is_empty() {
            tracing::warn!("idle hosts will not be stopped, because {TOKEN} does not contain a Railway project token");
            return Ok(None);
        }
        let mut token =
            header::HeaderValue::try_from(token).with_context(|| format!("{TOKEN} must be a single line of text"))?;
        token.set_sensitive(true);
        Ok(Some(Self {
            http: ogel_service::http_client::external().timeout(TIMEOUT).build()?,
            url: args.railway_api.clone(),
            token,
            place: json!({"environmentId": environment, "serviceId": service}),
            stops_after: Duration::from_secs(args.hosts_stop_after_s),
        }))
    }

    /// Reads the state of the service first, so that repeating an order does not repeat a deployment.
    pub async fn carry_out(&self, order: Order) -> Result<(), Refusal> {
        let refusal = |reason: String| Refusal { reason, retry_after: None };
        let found = self.ask(DEPLOYMENTS, &self.place).await?;
        let deployments = Deployments::deserialize(&found["serviceInstance"])
            .map_err(|error| refusal(format!("could not parse the response of the Railway API: {error}")))?;
        match order {
            // The new deployment would keep running after the current one has stopped.
            Order::Stop if deployments.is_in_progress() => {
                Err(refusal("a deployment of the Railway service is in progress".into()))
            }
            Order::Stop => {
                for deployment in deployments.running() {
                    self.ask(STOP, &json!({ "id": deployment.id })).await?;
                }
                Ok(())
            }
            _ if deployments.is_in_progress() => Ok(()),
            Order::Start if deployments.running().next().is_some() => Ok(()),
            Order::Start | Order::Restart => {
                let last = deployments.successful().next().or(deployments.latest_deployment.as_ref());
                let last = last.ok_or_else(|| refusal("the Railway service has no deployment".into()))?;
                self.ask(REDEPLOY, &json!({ "id": last.id })).await.map(drop)
            }
        }
    }

    async fn ask(&self, query: &str, variables: &Value) -> Result<Value, Refusal> {
        ogel_api::client::mandate::until_sure().await;
        let request = self
            .http
            .post(&self.url)
            .header("Project-Access-Token", self.token.clone())
            .header(header::CONTENT_TYPE, "application/json")
            .body(json!({"query": query, "variables": variables}).to_string());
        let away = |error: reqwest::Error| {
            let reason = if error.is_timeout() {
                "the request to the Railway API timed out".into()
            } else {
                error.without_url().to_string()
            };
            Refusal { reason, retry_after: None }
        };
        let response = request.send().await.map_err(away)?;
        let status = response.status();
        let retry_after =
            response.headers().get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let retry_after = retry_after.map(Duration::from_secs);
        let text = response.bytes().await.map_err(away)?;
        let answer: Value = serde_json::from_slice(&text).unwrap_or_default();
        // Refusals have the status 200, too.
        match answer["errors"][0]["message"].as_str() {
            Some(reason) => Err(Refusal { reason: reason.to_owned(), retry_after }),
            None if status == StatusCode::OK && answer["data"].is_object() => Ok(answer["data"].clone()),
            None => Err(Refusal { reason: format!("the Railway API returned {status}"), retry_after }),
        }
    }
}
