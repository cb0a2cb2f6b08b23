//! The readiness probe for rolling restarts. Only the control plane knows which timelines must be here, so it decides.

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use axum::{Json, extract::State};
use ogel_service::{
    handover::rollout_route,
    http::{
        ApiError, Sent,
        described::{Routes, get},
    },
};
use ogel_storage_api::safekeeper::{ROLLOUT_STATE_PATH, RolloutState, RolloutVerdict};
use parking_lot::Mutex;

type Shared = Arc<Mutex<RolloutState>>;

pub fn routes(store_uuid: ogel_ids::StoreUuid) -> Routes {
    let run = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64);
    let verdict = RolloutVerdict { run, obstacle: Some("the control plane has not checked its timelines yet".into()) };
    let state = Shared::new(Mutex::new(RolloutState { store_uuid, is_probed: false, verdict }));
    let methods =
        get("Get the state of /rolloutz.", show).put("Set the result of /rolloutz. Used by the control plane.", set);
    Routes::default().at(ROLLOUT_STATE_PATH, methods).with_state(state.clone()).merge(rollout_route(move || {
        let mut state = state.lock();
        state.is_probed = true;
        state.verdict.obstacle.clone().map_or(Ok(()), Err)
    }))
}

async fn show(State(state): State<Shared>) -> Json<RolloutState> {
    Json(state.lock().clone())
}

async fn set(State(state): State<Shared>, body: Sent<RolloutVerdict>) -> Result<Json<RolloutState>, ApiError> {
    let (verdict, mut state) = (body.read(r#"send {"run": NUMBER, "obstacle": null}"#)?, state.lock());
    if verdict.run != state.verdict.run {
        return Err(ApiError::conflict("the safekeeper has restarted", "check it again"));
    }
    state.verdict = verdict;
    Ok(Json(state.clone()))
}
