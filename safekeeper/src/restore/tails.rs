//! `POST /v1/tails`: the beginning of each timeline's last segment goes into the object store now, although the
//! timeline is not idle. The copier of a second store asks for that, so that a copy lacks no commit from before it.

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use axum::{
    Json,
    extract::{Query, State, rejection::QueryRejection},
};
use futures::{StreamExt, stream};
use ogel_ids::{Lsn, TimelineId};
use ogel_service::http::{
    ApiError, asked,
    described::{Routes, post},
};
use ogel_storage_api::restore::{Tail, Tails};
use serde::Deserialize;
use tokio::{sync::Mutex, time::timeout};
use utoipa::ToSchema;

use crate::{disk::control_file, registry::Registry, timeline::Timeline, timeline_key::TimelineKey};

/// A commit that a client has been told of is known here to be one a moment later.
const NEWS_PATIENCE: Duration = Duration::from_secs(1);
/// For the segments in front of a tail, which another member may be uploading.
const SEGMENTS_PATIENCE: Duration = Duration::from_secs(20);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
const PARALLEL: usize = 8;

struct Node {
    registry: Arc<Registry>,
    /// The last answer: those who have not moved since cost no request. Held while one is made.
    stored: Mutex<HashMap<TimelineKey, Lsn>>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Selection {
    /// Only this timeline. Its WAL is uploaded again if the object store has lost it.
    recheck: Option<TimelineId>,
}

/// What shows that the object store has the end of a timeline.
#[derive(Clone, Copy, PartialEq)]
enum Evidence {
    /// The control file, or the position in the previous response.
    EarlierUpload(Option<Lsn>),
    /// Only the object itself, because the store may have been rolled back (H143).
    Object,
}

/// The route.
pub fn routes(registry: Arc<Registry>) -> Routes {
    let says = "Upload the remaining committed WAL of each timeline to the object store, and return the end positions.";
    Routes::default()
        .at("/v1/tails", post(says, store_all))
        .with_state(Arc::new(Node { registry, stored: Mutex::default() }))
}

async fn store_all(
    State(node): State<Arc<Node>>,
    query: Result<Query<Selection>, QueryRejection>,
) -> Result<Json<Tails>, ApiError> {
    let Selection { recheck } = asked(query, "specify recheck=TIMELINE, or no parameter")?;
    let is_selected = |key: &TimelineKey| recheck.is_none_or(|timeline| key.timeline == timeline);
    let mut stored = node.stored.lock().await;
    let keys = node.registry.keys().await;
    let keys = keys.map_err(|error| ApiError::internal(error, "check the disk and the permissions"))?;
    let evidence =
        |key| recheck.map_or_else(|| Evidence::EarlierUpload(stored.get(&key).copied()), |_| Evidence::Object);
    let asks: Vec<_> =
        keys.into_iter().filter(is_selected).map(|key| tell(node.registry.clone(), key, evidence(key))).collect();
    let mut timelines: Vec<Tail> = stream::iter(asks).buffer_unordered(PARALLEL).collect().await;
    let key = |tail: &Tail| TimelineKey { tenant: tail.tenant, timeline: tail.timeline };
    timelines.retain(|tail| !node.registry.is_deleted(key(tail)));
    stored.retain(|key, _| !is_selected(key));
    stored.extend(timelines.iter().filter_map(|tail| Some((key(tail), tail.stored_lsn?))));
    Ok(Json(Tails { timelines }))
}

async fn tell(registry: Arc<Registry>, key: TimelineKey, evidence: Evidence) -> Tail {
    let mut stored = store(&registry, key, evidence).await;
    if stored.is_err() {
        // The segment may have been finished and removed meanwhile.
        stored = store(&registry, key, evidence).await;
    }
    let error = stored.as_ref().err().map(|error| format!("{error:#}"));
    let stopped_at = stopped_at(&registry, key).await;
    Tail { tenant: key.tenant, timeline: key.timeline, stored_lsn: stored.ok(), error, stopped_at }
}

/// Where the log ends for good, if this node is stopped and its last proposer has gone.
async fn stopped_at(registry: &Registry, key: TimelineKey) -> Option<Lsn> {
    if !registry.shared().writes.is_stopped() {
        return None;
    }
    if let Some(end) = end_at_rest(registry, key).await {
        return Some(end);
    }
    let timeline = registry.get(key).await.ok()?;
    (!timeline.connected().0).then(|| timeline.watch().borrow().flush_lsn)
}

/// Of a timeline whose WAL is all in the object store. It is not opened for this.
async fn end_at_rest(registry: &Registry, key: TimelineKey) -> Option<Lsn> {
    let path = registry.path(key);
    let state = ogel_service::task::spawn_blocking(move || control_file::read(&path)).await.ok()?.ok()?;
    Some(state.archived_tail?.end)
}

async fn store(registry: &Registry, key: TimelineKey, evidence: Evidence) -> anyhow::Result<Lsn> {
    let archive = registry.shared().archive.as_ref().context("this safekeeper has no object store (--remote)")?;
    if evidence != Evidence::Object
        && let Some(end) = end_at_rest(registry, key).await
    {
        return Ok(end);
    }
    let timeline = registry.get(key).await.map_err(|refused| anyhow!(refused.text))?;
    let flushed = timeline.watch().borrow().flush_lsn;
    let _never_committed = wait(&timeline, NEWS_PATIENCE, |timeline| timeline.progress().0 >= flushed).await;
    let (local, end) = (timeline.local_wal(), timeline.progress().0);
    if evidence == Evidence::EarlierUpload(Some(end)) || end == local.identity.start_lsn {
        return Ok(end);
    }
    // First, because a segment that contradicts the archive must also keep the tail after it out (H140).
    let segment = end.segment_start(local.folder.segment_size_bytes());
    let is_archived = wait(&timeline, SEGMENTS_PATIENCE, |timeline| timeline.state().backup_lsn >= segment).await;
    ensure!(is_archived, "the segments before {end} are not archived");
    // An idle timeline looks for its tail under the name that it has recorded.
    let recorded = timeline.state().archived_tail.filter(|tail| tail.end == end).map(|tail| tail.term);
    let term = recorded.unwrap_or_else(|| timeline.watch().borrow().history.last_log_term(end));
    archive.upload_tail(&local, term, end).await?;
    if registry.is_deleted(key) {
        // Its deletion may have listed the tails before this one came.
        archive.delete_tails(&local, end).await;
        return Ok(end);
    }
    timeline.old_tails_flag().store(true, Ordering::Relaxed);
    archive.delete_tails(&local, Lsn(end.0 - 1)).await;
    Ok(end)
}

/// Tells whether it came to that in time.
async fn wait(timeline: &Timeline, patience: Duration, is_done: impl Fn(&Timeline) -> bool) -> bool {
    let done = async {
        while !is_done(timeline) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    };
    timeout(patience, done).await.is_ok()
}
