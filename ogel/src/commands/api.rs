//! `ogel api` and `ogel env`: the control plane's API for programs.

use std::process::ExitCode;

use anyhow::Context;
use reqwest::Method;
use serde_json::{Value, json};

use super::print;
use crate::{layout::Layout, platform::Api};

/// Options of `ogel api`.
#[derive(clap::Args)]
pub struct Args {
    /// Path relative to /api/v2, such as /projects, or a path that begins with /ogel/v1, such as /ogel/v1/hosts
    path: String,
    /// GET, POST, PATCH or DELETE [default: GET; POST with --data]
    #[arg(long, short = 'X', value_name = "METHOD")]
    method: Option<String>,
    /// JSON request body
    #[arg(long, short, value_name = "JSON")]
    data: Option<String>,
}

/// Asks, and prints the answer as JSON.
pub async fn run(layout: &Layout, args: &Args) -> anyhow::Result<ExitCode> {
    let data: Option<Value> = match &args.data {
        Some(text) => Some(serde_json::from_str(text).context("--data is not valid JSON")?),
        None => None,
    };
    let method = match &args.method {
        Some(name) => Method::from_bytes(name.to_uppercase().as_bytes()).context("--method")?,
        None if data.is_some() => Method::POST,
        None => Method::GET,
    };
    let path = args.path.trim_start_matches("/api/v2").trim_start_matches('/');
    let answer = Api::open(layout).await?.ask(method, &format!("/{path}"), data.as_ref()).await?;
    print(true, &answer, |_| String::new());
    Ok(ExitCode::SUCCESS)
}

/// Functions, since scripts know no aliases; those that an earlier `ogel env` has made would be taken for their names. Only bash hands functions on.
const SILENT: &str = r#"unalias neon neonctl 2>/dev/null || :
neon() { command neon --no-analytics "$@"; }
neonctl() { command neonctl --no-analytics "$@"; }
[ -z "${BASH_VERSION-}" ] || export -f neon neonctl"#;

/// Prints what leads the clients of the Neon API here. They report what they do to their vendor unless they are told not to.
pub async fn env(layout: &Layout, json: bool) -> anyhow::Result<ExitCode> {
    let api = Api::open(layout).await?;
    let variables = json!({ "NEON_API_HOST": api.url, "NEON_API_KEY": api.key });
    print(json, &variables, |_| format!("export NEON_API_HOST={}\nexport NEON_API_KEY={}\n{SILENT}", api.url, api.key));
    Ok(ExitCode::SUCCESS)
}
