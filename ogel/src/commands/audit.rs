//! `ogel audit`: the audit log.

use std::{collections::BTreeMap, process::ExitCode};

use anyhow::bail;
use jiff::Timestamp;
use ogel_api::audit::AuditEntry;
use reqwest::StatusCode;
use serde_json::json;

use super::{line, say, text::columns};
use crate::{
    layout::Layout,
    moment::Moment,
    platform::{Api, Refused, responses::AuditPage},
    received::parse,
};

/// Options of `ogel audit`.
#[derive(clap::Args)]
pub struct Args {
    /// Show only the requests for this project, by name or ID; it may be deleted [default: all requests]
    #[arg(long, short)]
    project: Option<String>,
    /// Show only the requests of this key, by name or ID
    #[arg(long)]
    key: Option<String>,
    /// Show only the requests since this time, such as "2 hours ago"
    #[arg(long, value_name = "TIME", value_parser = time)]
    since: Option<Timestamp>,
    /// Show only the requests whose key was invalid or lacked a permission
    #[arg(long)]
    refused: bool,
    /// The maximum number of entries
    #[arg(short = 'n', long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

fn time(text: &str) -> anyhow::Result<Timestamp> {
    let Moment::Time(time) = Moment::parse_now(text)? else { bail!("specify a time, not an LSN") };
    Ok(time)
}

async fn page(api: &Api, args: &Args, after: Option<String>, limit: usize) -> anyhow::Result<AuditPage> {
    let since = args.since.map(|time| time.to_string());
    let mut url = reqwest::Url::parse(&format!("http://x/?limit={limit}&refused={}", args.refused))?;
    for (name, value) in [("project", &args.project), ("key", &args.key), ("since", &since), ("after", &after)] {
        url.query_pairs_mut().extend_pairs(value.iter().map(|value| (name, value)));
    }
    let path = format!("/ogel/v1/audit?{}", url.query().unwrap_or_default());
    let response =
        api.get(&path).await.map_err(|error| Refused::with_hint(error, StatusCode::NOT_FOUND, "update the cluster"))?;
    parse(response)
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let (api, limit) = (Api::open(layout).await?, args.limit as usize);
    let mut log = page(&api, args, None, limit).await?;
    while log.next.is_some() && log.entries.len() < limit {
        let older = page(&api, args, log.next, limit - log.entries.len()).await?;
        log.entries.extend(older.entries);
        log.next = older.next;
    }
    if json {
        line(&format!("{:#}", json!({ "entries": log.entries, "next": log.next, "retention_s": log.retention_s })));
    } else if log.entries.is_empty() {
        say("the audit log has no matching entries");
    } else {
        line(&columns(
            ["TIME", "KEY", "ADDRESS", "OUTCOME", ">COUNT", "REQUEST"],
            log.entries.iter().map(|entry| row(entry)),
        ));
        if log.next.is_some() {
            say("there are older entries; hint: raise --limit");
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The route with the names of its objects, followed by the other objects and the fields.
fn request(AuditEntry { action, object, details, .. }: &AuditEntry) -> String {
    let mut others: BTreeMap<_, _> = object.iter().map(|(kind, name)| (kind.as_str(), name.as_str())).collect();
    let route = action.replace("/api/v2", "").replace("/ogel/v1", "");
    let path =
        Vec::from_iter(route.split('/').map(|part| {
            part.strip_prefix('{').and_then(|kind| others.remove(kind.trim_end_matches('}'))).unwrap_or(part)
        }));
    others.extend(details.iter().map(|(field, value)| (field.as_str(), value.as_str())));
    others.iter().fold(path.join("/"), |text, (name, value)| format!("{text} {name}={value}"))
}

/// Clients choose the names, so control characters must not reach the terminal.
fn row(entry: &AuditEntry) -> [String; 6] {
    let [key, address] = [&entry.key, &entry.address].map(|text| text.clone().unwrap_or("-".into()));
    let (outcome, count) = (json!(entry.outcome).as_str().unwrap_or_default().to_owned(), entry.count.to_string());
    let address = entry.via.iter().fold(address, |address, via| format!("{address} via {via}"));
    [format!("{:.0}", entry.at), key, address, outcome, count, request(entry)]
        .map(|text| text.replace(char::is_control, " "))
}
