//! Data that a response can do without, such as a size. It is omitted if the service that has it has failed, so that
//! screens and commands keep working during an outage.
//!
//! A slow answer does not show that a service has failed, so the service is also probed. A busy one gets more time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::sleep;

use super::http::Http;

/// The response header that lists what was omitted, and why.
pub const OMITTED: &str = "ogel-omitted";
/// The usual limit for a service that responds to the probe.
pub const PATIENCE: Duration = Duration::from_secs(3);

const PROBE_AFTER: Duration = Duration::from_millis(200);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// A service without which some data cannot be read.
pub struct Source {
    kind: &'static str,
    address: String,
    http: Http,
}

impl Source {
    /// `kind` is, for example, `pageserver`. Restricted keys see it, unlike the address of its HTTP interface.
    pub fn new(kind: &'static str, address: String, http: &Http) -> Self {
        Self { kind, address, http: http.within(PROBE_TIMEOUT) }
    }
}

/// What one request has learned. A long list thus waits only once.
#[derive(Default)]
struct Omissions {
    /// The addresses of the services that have failed a probe.
    failed: BTreeSet<String>,
    /// The data that has exceeded its time limit.
    late: BTreeSet<&'static str>,
    /// The omitted data, by cause.
    omitted: BTreeMap<String, BTreeSet<&'static str>>,
}

tokio::task_local! {
    static OMISSIONS: Mutex<Omissions>;
}

fn with<T>(change: impl FnOnce(&mut Omissions) -> T) -> Option<T> {
    OMISSIONS.try_with(|all| change(&mut all.lock().unwrap_or_else(PoisonError::into_inner))).ok()
}

/// Runs a request, and describes what it has omitted: "sizes, because the pageserver is not responding".
pub async fn collect<T>(request: impl Future<Output = T>) -> (T, Option<String>) {
    let described = async {
        let response = request.await;
        let omitted = with(|all| std::mem::take(&mut all.omitted)).unwrap_or_default();
        let parts =
            omitted.into_iter().map(|(cause, data)| format!("{}, because {cause}", Vec::from_iter(data).join(" and ")));
        (response, Some(parts.collect::<Vec<_>>().join("; ")).filter(|text| !text.is_empty()))
    };
    OMISSIONS.scope(Mutex::default(), described).await
}

/// The warning with which a command reports the result of [`collect`].
pub fn warning(omitted: &str) -> String {
    format!("warning: omitted {omitted}; hint: see `ogel status`")
}

/// Records that the current request omits `what`, because a service of this kind has failed.
pub fn omit(what: &'static str, kind: &str) {
    with(|all| all.omitted.entry(format!("the {kind} is not responding")).or_default().insert(what));
}

/// The first of the sources that fails a probe.
async fn probe(sources: &[Source]) -> Option<&Source> {
    let probes = sources.iter().map(async |source| (!source.http.responds(&source.address).await).then_some(source));
    let failed = join_all(probes).await.into_iter().flatten().next()?;
    with(|all| all.failed.insert(failed.address.clone()));
    Some(failed)
}

/// Returns, and records the omission, once `what` is no longer worth waiting for.
async fn give_up(what: &'static str, sources: &[Source], limit: Duration) {
    let deadline = sleep(limit);
    sleep(PROBE_AFTER).await;
    // A port that is closed fails the probe at once, but the answer may not need that source.
    if let (Some(failed), ()) = tokio::join!(probe(sources), sleep(PROBE_TIMEOUT)) {
        return omit(what, failed.kind);
    }
    deadline.await;
    with(|all| {
        all.late.insert(what);
        all.omitted.entry(format!("there was no response within {} s", limit.as_secs())).or_default().insert(what)
    });
}

/// Whether the current request has already given up on such data.
fn is_given_up(what: &'static str, sources: &[Source]) -> bool {
    let failed = with(|all| sources.iter().find(|source| all.failed.contains(&source.address))).flatten();
    failed.inspect(|failed| omit(what, failed.kind)).is_some() || with(|all| all.late.contains(what)) == Some(true)
}

/// Waits for `answer` for about a second if one of its sources has failed, and otherwise up to `limit`. `None` means
/// that the data is omitted; `what` names it in the plural, for the user.
pub async fn wait<T, E>(
    what: &'static str,
    sources: &[Source],
    limit: Duration,
    answer: impl Future<Output = Result<T, E>>,
) -> Option<Result<T, E>> {
    if is_given_up(what, sources) {
        return None;
    }
    let answer = tokio::select! {
        biased;
        answer = answer => answer,
        () = give_up(what, sources, limit) => return None,
    };
    if answer.is_err()
        && let Some(failed) = probe(sources).await
    {
        omit(what, failed.kind);
        return None;
    }
    Some(answer)
}
