//! Values as several commands show them to people.

use std::array::from_fn;

use ogel_api::platform::{Outlook, Trouble, Why};
pub use ogel_recovery::text::ago;
pub use ogel_util::size;
use serde_json::Value;

use crate::cluster::Cluster;

/// Aligns the columns. A column is right-aligned if its heading begins with `>`.
pub fn columns<const N: usize>(headings: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let head = headings.map(|heading| heading.trim_start_matches('>').to_owned());
    let rows: Vec<[String; N]> = [head].into_iter().chain(rows).collect();
    let widths: [usize; N] = from_fn(|at| rows.iter().map(|row| row[at].chars().count()).max().unwrap_or_default());
    let line = |row: &[String; N]| {
        let cells: [String; N] = from_fn(|at| match headings[at].starts_with('>') {
            true => format!("{:>1$}", row[at], widths[at]),
            false => format!("{:<1$}", row[at], widths[at]),
        });
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Why a compute runs or sleeps, and what ends that.
pub fn sentence(why: &Why) -> String {
    let Why { branch, since, reason, .. } = why;
    let endpoint = if why.is_read_only { &format!("{}, read-only", why.endpoint) } else { &why.endpoint };
    if let Some(Trouble { since, reason, next, .. }) = &why.trouble {
        return format!("{branch} ({endpoint}) has failed to start since {since:.0}: {reason}; hint: {next}");
    }
    if why.is_off && !why.is_awake {
        return format!("{branch} ({endpoint}) is stopped, and refuses connections until it is started");
    }
    let length = |seconds: u64| if seconds < 120 { format!("{seconds} s") } else { format!("{} min", seconds / 60) };
    let end = match (&why.outlook, why.is_awake, why.sleeps_after_s) {
        _ if why.busy.is_some() => {
            format!("it cannot be suspended now, because {}", why.busy.as_deref().unwrap_or_default())
        }
        (Some(Outlook { until, because }), true, _) => {
            format!("it will be suspended at {until:.0} if it stays idle: {because}")
        }
        (Some(Outlook { until, because }), false, _) => {
            format!("it will wake on the next connection, or automatically at {until:.0}: {because}")
        }
        (None, false, _) => "the next connection wakes it".to_owned(),
        (None, true, Some(after)) => format!("it will be suspended after {} of inactivity", length(after)),
        (None, true, None) => "it is never suspended automatically".to_owned(),
    };
    let state = if why.is_awake { "running" } else { "suspended" };
    let loss = why.last_loss.map(|loss| format!("\nwarning: {}", loss.text())).unwrap_or_default();
    format!("{branch} ({endpoint}) has been {state} since {since:.0}, because {reason}; {end}{loss}")
}

/// Adds the addresses of the console, and of a proxy that serves other machines, to a command's JSON output. Returns
/// the same as lines of text.
pub fn add_addresses(cluster: &Cluster, output: &mut Value) -> String {
    let mut lines = String::new();
    if let Some(console) = cluster.console() {
        lines += &format!("console: {console}\n");
        output["console"] = console.into();
    }
    if cluster.listen.has_address() {
        let (listen, public) = (cluster.proxy_listen_address(), cluster.proxy_public_address());
        lines += &format!("remote clients: {public} (listening on {listen}); API and console: https://{public}\n");
        (output["listen"], output["public_name"]) = (listen.into(), public.into());
    }
    lines
}
