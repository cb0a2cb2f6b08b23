//! `ogel diagnose`: the activity history of a branch, with the likely causes of its load.

use std::process::ExitCode;

use anyhow::{Context, bail};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use ogel_activity::{
    findings::Finding,
    report::{NameShare, Report},
};
use serde::Deserialize;

use super::{line, place, text::columns};
use crate::{
    layout::Layout,
    moment::Moment,
    target::{self, Named},
};

/// `--at` covers this much on each side.
const AROUND: SignedDuration = SignedDuration::from_mins(5);
const MAX_ROWS: usize = 10;
const STATEMENT_CHARS: usize = 100;

/// Options of `ogel diagnose`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    branch: Option<String>,
    /// Start of the period, such as 2h or "2026-11-21 14:00" [default: one hour before its end]
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// End of the period [default: now]
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Examine the five minutes before and after this time, such as 14:05
    #[arg(long, value_name = "TIME", conflicts_with_all = ["since", "until"])]
    at: Option<String>,
}

fn time(option: &str, text: Option<&str>) -> anyhow::Result<Option<Timestamp>> {
    match text.map(Moment::parse_now).transpose().with_context(|| format!("invalid value for {option}"))? {
        Some(Moment::Lsn(_)) => bail!("{option} takes a time, not an LSN"),
        Some(Moment::Time(time)) => Ok(Some(time)),
        None => Ok(None),
    }
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let (from, to) = match time("--at", args.at.as_deref())? {
        Some(at) => (Some(at.checked_sub(AROUND)?), Some(at.checked_add(AROUND)?)),
        None => (time("--since", args.since.as_deref())?, time("--until", args.until.as_deref())?),
    };
    let query = [("from", from), ("to", to)].into_iter().filter_map(|(name, time)| Some(format!("{name}={}", time?)));
    let query = query.collect::<Vec<_>>().join("&");
    let project = target::project(layout, args.named.project.as_deref()).await?;
    let branch = place::branch(&project.api, &project.id, args.branch.as_deref()).await?;
    let path = format!("/ogel/v1/projects/{}/branches/{}/activity?{query}", project.id, branch.id);
    let response = project.api.get(&path).await?;
    let report = Report::deserialize(&response).context("could not parse the control plane's response")?;
    if json {
        let escape = |c: char| if c != '\n' && is_unsafe(c) { format!("\\u{:04x}", u32::from(c)) } else { c.into() };
        line(&format!("{response:#}").chars().map(escape).collect::<String>());
    } else {
        line(&text(&format!("{}/{}", project.name, branch.name), &report, &TimeZone::system()));
    }
    Ok(ExitCode::SUCCESS)
}

/// Control characters, and those that reorder or break a line.
fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A tenant's text must not control the terminal, or add lines to the output (G5).
fn plain(text: &str) -> String {
    text.replace(is_unsafe, "\u{fffd}")
}

fn short(statement: &str) -> String {
    let cut = statement.char_indices().nth(STATEMENT_CHARS).map(|(end, _)| format!("{}…", &statement[..end]));
    plain(cut.as_deref().unwrap_or(statement))
}

fn name(name: &str) -> String {
    if name.is_empty() { "-".into() } else { plain(name) }
}

fn seconds(seconds: f64) -> String {
    if seconds < 600.0 { format!("{seconds:.1} s") } else { format!("{:.0} min", seconds / 60.0) }
}

fn period(from: Timestamp, to: Timestamp, zone: &TimeZone) -> String {
    let [from, to] = [from, to].map(|time| time.to_zoned_datetime(zone.clone()));
    let end = if from.date() == to.date() { "%H:%M %:z" } else { "%Y-%m-%d %H:%M %:z" };
    format!("{} to {}", from.strftime("%Y-%m-%d %H:%M"), to.strftime(end))
}

fn finding(heading: &str, finding: &Finding, zone: &TimeZone) -> String {
    let Finding { class, from, to, statement, blocker, summary, remedy, .. } = finding;
    let mut lines = vec![
        format!("{heading}: {}", plain(summary)),
        format!("  When:       {}", period(*from, *to, zone)),
        format!("  Wait:       {}, {} in all sessions", class.name(), seconds(finding.seconds)),
    ];
    lines.extend(statement.iter().map(|statement| format!("  Statement:  {}", plain(&statement.text))));
    let last = blocker.iter().map(|blocker| &blocker.session.statement.text).filter(|text| !text.is_empty());
    lines.extend(last.map(|text| format!("  Holder ran: {}", plain(text))));
    lines.push(format!("  Remedy:     {}", plain(remedy)));
    lines.join("\n")
}

fn table<const N: usize>(headings: [&str; N], rows: impl Iterator<Item = [String; N]>) -> Option<String> {
    let rows: Vec<_> = rows.take(MAX_ROWS).collect();
    (!rows.is_empty()).then(|| columns(headings, rows))
}

fn tables(report: &Report) -> [Option<String>; 6] {
    let waits = report.waits.iter().map(|one| [seconds(one.seconds), one.class.name().into(), plain(&one.event)]);
    let statements = report
        .statements
        .iter()
        .map(|one| [seconds(one.seconds), one.class.name().into(), name(&one.database), short(&one.statement.text)]);
    let blockers = report.blockers.iter().map(|one| {
        let (session, pid) = (&one.blocker.session, one.blocker.pid.map_or_else(|| "-".into(), |pid| pid.to_string()));
        let (role, application, text) =
            (name(&session.role), name(&session.application), short(&session.statement.text));
        [seconds(one.seconds), pid, plain(&one.blocker.state), role, application, text]
    });
    let names = |heading, all: &[NameShare]| {
        table([">TIME", heading], all.iter().map(|one| [seconds(one.seconds), name(&one.name)]))
    };
    let calls = report.calls.iter().map(|one| {
        let [calls, rows, pages] = [one.calls, one.rows, one.pages].map(|count| count.to_string());
        [seconds(one.total_ms / 1000.0), calls, rows, pages, short(&one.statement.text)]
    });
    [
        table([">TIME", "WAIT", "EVENT"], waits),
        table([">TIME", "MAIN WAIT", "DATABASE", "SAMPLED STATEMENT"], statements),
        table([">BLOCKED", ">PID", "STATE", "ROLE", "APPLICATION", "LAST STATEMENT"], blockers),
        names("ROLE", &report.roles),
        names("APPLICATION", &report.applications),
        table([">TIME", ">CALLS", ">ROWS", ">PAGES", "COMPLETED STATEMENT"], calls),
    ]
}

fn text(branch: &str, report: &Report, zone: &TimeZone) -> String {
    let sampled_s: u32 = report.sampled_s.iter().sum();
    let (range, sampled) = (period(report.from, report.to, zone), seconds(f64::from(sampled_s)));
    let mut parts = vec![format!("{}, {range}; sampled for {sampled}", plain(branch))];
    let headings = std::iter::once("Likely cause").chain(std::iter::repeat("Also"));
    parts.extend(headings.zip(&report.findings).map(|(heading, one)| finding(heading, one, zone)));
    if report.findings.is_empty() && sampled_s == 0 {
        parts.push("There are no samples: the compute was not running, or its history was not collected.".into());
    } else if report.findings.is_empty() {
        parts.push("No finding: no wait or CPU use was sustained.".into());
    }
    parts.extend(tables(report).into_iter().flatten());
    if report.unattributed_s > 0.0 {
        parts.push(format!("{} of small groups are listed only by wait.", seconds(report.unattributed_s)));
    }
    let storage = &report.storage;
    if let Some(mean_us) = storage.pageserver_us.checked_div(storage.pageserver_requests) {
        let (cached, fetched, mean_ms) = (storage.file_cache_hits, storage.pageserver_pages, mean_us as f64 / 1000.0);
        parts.push(format!(
            "Pages read: {cached} from the file cache, {fetched} from the pageserver ({mean_ms:.1} ms per request)"
        ));
    }
    parts.join("\n\n")
}
