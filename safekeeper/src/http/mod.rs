//! The HTTP port: `docs/protocols.md` §6.

mod deletion;
mod membership;

use std::sync::Arc;

use axum::{
    Json,
    body::Body,
    extract::{Path, Query, State, rejection::QueryRejection},
};
use futures::TryStreamExt;
use ogel_ids::{Generation, Lsn, NodeId, StoreUuid, TenantId, TimelineId};
use ogel_service::http::{
    ApiError, ErrorCode, Made, asked,
    described::{Routes, delete, get, post},
};
use ogel_storage_api::safekeeper::{self as api, Status, TimelineEntry};
use quorum::{AcceptorState, Member, Membership, RefusalCode, Refused, acceptor::TimelineIdentity};
use serde::Deserialize;
use utoipa::ToSchema;

use crate::{
    node_folder::creation::CreationError,
    peers::report::{shown, shown_history},
    registry::{Created, Registry},
    rejoin::Rejoin,
    timeline::Timeline,
    timeline_key::TimelineKey,
};

#[derive(Clone)]
struct Node {
    registry: Arc<Registry>,
    me: Member,
    rejoin: Arc<Rejoin>,
}

/// Everything below `/v1`.
pub fn routes(registry: Arc<Registry>, me: Member, rejoin: Arc<Rejoin>) -> Routes {
    let timeline = |rest: &str| format!("/v1/tenant/{{tenant}}/timeline/{{timeline}}{rest}");
    Routes::default()
        .at("/v1/status", get("Get the status of the node and its timelines.", status))
        .at(
            &timeline(""),
            get("Get a timeline.", timeline_state)
                .put("Create a timeline; the body is the WAL from the start of start_lsn's segment.", create_timeline)
                .delete("Permanently delete a timeline on this node.", deletion::delete_timeline),
        )
        .at(
            &timeline("/membership"),
            get("Get the durable state and membership of a timeline on this node.", membership::tell)
                .put("Set the membership to the current or the next generation.", membership::adopt),
        )
        .at(&timeline("/depose"), post("Fence any primary whose term is at most the given term.", membership::depose))
        .at(&timeline("/pull"), post("Copy a timeline that this node lacks from its peers.", membership::pull))
        .at(
            "/v1/rejoin",
            get("Get this safekeeper's progress in rejoining the quorum.", membership::rejoin_status)
                .post("Rejoin the quorum after this node has lost its data.", membership::start_rejoin),
        )
        .at("/v1/tenant/{tenant}", delete("Permanently delete a tenant on this node.", deletion::delete_tenant))
        .with_state(Node { registry, me, rejoin })
        // The registry's locks must outlast the blocking tasks that create, open and delete directories.
        .uninterrupted()
}

async fn status(State(node): State<Node>) -> Result<Json<Status>, ApiError> {
    let timelines = node.registry.list().await.map_err(|error| {
        ApiError::internal(format!("could not list the data directory: {error}"), "check the disk and the permissions")
    })?;
    let entry =
        |(key, state): (TimelineKey, String)| TimelineEntry { tenant: key.tenant, timeline: key.timeline, state };
    Ok(Json(Status {
        node_id: node.me.node_id,
        store_uuid: node.me.store_uuid,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        object_store: node.registry.shared().object_store(),
        timelines: timelines.into_iter().map(entry).collect(),
    }))
}

async fn timeline_state(
    State(node): State<Node>,
    Path(path): Path<(String, String)>,
) -> Result<Json<api::Timeline>, ApiError> {
    let key = parse_key(&path)?;
    let code = || if node.registry.is_deleted(key) { ErrorCode::TimelineDeleted } else { ErrorCode::Other };
    let timeline = node.registry.get(key).await.map_err(|refused| refused_error(&refused).with_code(code()))?;
    Ok(Json(describe(&timeline)))
}

fn describe(timeline: &Timeline) -> api::Timeline {
    let (state, durable) = (timeline.state(), timeline.status());
    let (proposer_connected, feedback) = timeline.connected();
    api::Timeline {
        term: durable.term,
        last_log_term: durable.last_log_term(),
        term_history: shown_history(&durable.history),
        flush_lsn: durable.flush_lsn,
        commit_lsn: durable.commit_lsn,
        timeline_start_lsn: state.identity.start_lsn,
        system_identifier: state.identity.system_identifier.to_string(),
        pg_version_num: state.identity.pg_version_num,
        wal_segment_size: state.identity.wal_segment_size_bytes,
        membership: shown(&state.membership),
        proposer_connected,
        waits_for_space: timeline.space_lack(),
        waits_for_archive: timeline.waits_for_archive(),
        last_record_lsn: feedback.last_record_lsn,
        disk_consistent_lsn: feedback.disk_consistent_lsn,
        remote_consistent_lsn: feedback.remote_consistent_lsn.max(durable.remote_consistent_lsn),
        backup_lsn: durable.backup_lsn,
        wal_dropped: state.archived_tail.is_some(),
    }
}

/// Parameters of a creation.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Creation {
    system_identifier: u64,
    pg_version_num: u32,
    wal_segment_size: u32,
    start_lsn: Lsn,
    generation: Generation,
    /// `1:UUID,2:UUID,3:UUID`
    members: String,
}

async fn create_timeline(
    State(node): State<Node>,
    Path(path): Path<(String, String)>,
    query: Result<Query<Creation>, QueryRejection>,
    body: Body,
) -> Result<Made<api::Timeline>, ApiError> {
    let key = parse_key(&path)?;
    let next =
        "specify system_identifier, pg_version_num, wal_segment_size, start_lsn, generation and members=ID:UUID,…";
    let creation = asked(query, next)?;
    let members = parse_members(&creation.members)?;
    let membership = Membership::new(creation.generation, members, None)
        .map_err(|error| ApiError::bad_request(error, "list each member once as ID:UUID"))?;
    let identity = TimelineIdentity {
        tenant: key.tenant,
        timeline: key.timeline,
        system_identifier: creation.system_identifier,
        pg_version_num: creation.pg_version_num,
        wal_segment_size_bytes: creation.wal_segment_size,
        start_lsn: creation.start_lsn,
    };
    let body = read_prefix(body, &identity).await?;
    let created = node.registry.create(key, AcceptorState::new(identity, membership), body).await;
    match created {
        Ok(created @ (Created::New | Created::Present)) => {
            let timeline = node.registry.get_created(key, &created).await.map_err(|refused| refused_error(&refused))?;
            Ok(Made { is_new: created == Created::New, answer: describe(&timeline) })
        }
        Ok(Created::Differs(how)) => {
            let text = format!("timeline {key} already exists and differs: {how}");
            Err(ApiError::conflict(text, "use another timeline id, or the parameters that it was created with"))
        }
        Err(CreationError::Invalid(text)) => Err(ApiError::bad_request(text, "correct the request")),
        Err(error @ CreationError::NoSpace) => Err(ApiError::unavailable(error, "free disk space, then try again")),
        Err(error @ CreationError::Io(_)) => {
            Err(ApiError::internal(error, "check the disk and the permissions, then try again"))
        }
    }
}

/// The body has exactly the bytes of the segment before start_lsn: a longer one is refused before it is read.
async fn read_prefix(body: Body, identity: &TimelineIdentity) -> Result<axum::body::Bytes, ApiError> {
    let segment_size = identity.wal_segment_size_bytes;
    if !wal_decoder::stream::is_valid_segment_size(segment_size) {
        let error = format!("invalid wal_segment_size {segment_size}");
        return Err(ApiError::bad_request(error, "specify a power of two from 1 MiB to 1 GiB"));
    }
    let expected = identity.start_lsn.segment_offset(segment_size.into()) as usize;
    let refused = |reason: &dyn std::fmt::Display| {
        let error = format!("could not read the body ({reason}); it must have {expected} bytes");
        ApiError::bad_request(error, "send the WAL from the start of start_lsn's segment up to start_lsn")
    };
    // Collecting the frames first would hold the segment in memory twice.
    let (mut prefix, mut frames) = (Vec::with_capacity(expected), body.into_data_stream());
    while let Some(frame) = frames.try_next().await.map_err(|error| refused(&error))? {
        if frame.len() > expected - prefix.len() {
            return Err(refused(&"it is too long"));
        }
        prefix.extend_from_slice(&frame);
    }
    Ok(prefix.into())
}

fn parse_members(text: &str) -> Result<Vec<Member>, ApiError> {
    let one = |text: &str| {
        let (node_id, uuid) = text.split_once(':')?;
        Some(Member { node_id: NodeId(node_id.parse().ok()?), store_uuid: uuid.parse::<StoreUuid>().ok()? })
    };
    text.split(',')
        .map(|part| {
            one(part).ok_or_else(|| {
                let next = "specify members=ID:UUID,ID:UUID,…; GET /v1/status on each safekeeper returns its node_id and \
                     store_uuid";
                ApiError::bad_request(format!("invalid member {part:?}"), next)
            })
        })
        .collect()
}

fn parse_key((tenant, timeline): &(String, String)) -> Result<TimelineKey, ApiError> {
    let wrong = |error: ogel_ids::IdParseError| ApiError::bad_request(error, "specify ids as 32 hexadecimal digits");
    Ok(TimelineKey {
        tenant: tenant.parse::<TenantId>().map_err(wrong)?,
        timeline: timeline.parse::<TimelineId>().map_err(wrong)?,
    })
}

fn refused_error(refused: &Refused) -> ApiError {
    match refused.code {
        RefusalCode::UnknownTimeline => ApiError::not_found(&refused.text, "check the ids, or create the timeline"),
        RefusalCode::OutOfSpace => {
            ApiError::unavailable(&refused.text, "raise the limit of open files, then try again")
        }
        _ => ApiError::conflict(&refused.text, "look at this safekeeper's log; the other safekeepers have the WAL"),
    }
}
