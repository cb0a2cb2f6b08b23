//! `/api/v2`: the interface that the clients of the Neon API speak, and `/ogel/v1` for the rest. Whoever uses them
//! shows an API key, or is a browser that has logged in with one.
//!
//! A route says with `needs` which right opens it to a key with limits. The gate sees to that, and to the `{project}`
//! of its path; a route without one leaves out by itself what the key may not see. A key that is limited to its own
//! branches can use only the routes that `own_branches` lists, and an on-call key only those that `on_call` lists.
//!
//! Changes are carried out to their end even when the one who asked goes away, and answered when they are done.

mod account;
mod activity;
mod advice;
mod branches;
mod compute_moves;
mod csv;
mod deleted;
mod diagnostics;
mod endpoints;
mod extensions;
mod follower;
mod gate;
mod history;
mod idempotency;
mod imports;
mod key_passwords;
mod keys;
mod logs;
mod masking;
mod notifications;
mod on_call;
mod optional;
mod overview;
mod own_branches;
mod pages;
mod pageservers;
mod platform;
mod project_roles;
mod projects;
mod prometheus;
mod recover;
mod replicas;
mod roles;
mod route_list;
mod series;
mod server_log;
mod sessions;
mod slots;
mod sql;
mod superuser_session;
mod tiers;
mod upgrades;
mod usage;
mod view;

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Path, Query, State},
    http::request,
    middleware::from_fn_with_state,
};
use control_plane_catalog::{
    caller::{self, CALLER},
    idempotency::{REQUEST, current},
    problem::Problem,
};
use control_plane_operations::Parts;
use futures::FutureExt;
use ogel_service::http::described::{self, Operation, Takes};
use serde::de::DeserializeOwned;
use utoipa::ToSchema;

use self::gate::Gate;
use crate::request::{Known, check_query};

pub use self::prometheus::open_routes;

type Server = State<Arc<Parts>>;
type Routes = described::Routes<Arc<Parts>>;
/// A project, and what is meant in it.
type Ids = Path<(String, String)>;

/// All paths of the interface.
pub fn routes(parts: Arc<Parts>) -> described::Routes {
    let all = Routes::default()
        .merge(account::routes())
        .merge(keys::routes())
        .merge(projects::routes())
        .merge(branches::routes())
        .merge(roles::routes())
        .merge(deleted::routes())
        .merge(endpoints::routes());
    let ours = platform::routes()
        .merge(advice::routes())
        .merge(branches::platform_routes())
        .merge(csv::routes())
        .merge(deleted::platform_routes())
        .merge(diagnostics::routes())
        .merge(extensions::routes())
        .merge(superuser_session::routes())
        .merge(logs::routes())
        .merge(history::routes())
        .merge(imports::routes())
        .merge(key_passwords::routes())
        .merge(masking::routes())
        .merge(notifications::routes())
        .merge(overview::routes())
        .merge(pageservers::routes())
        .merge(compute_moves::routes())
        .merge(project_roles::routes())
        .merge(recover::routes())
        .merge(replicas::routes())
        .merge(activity::routes())
        .merge(series::routes())
        .merge(server_log::routes())
        .merge(sessions::routes())
        .merge(slots::routes())
        .merge(sql::routes())
        .merge(tiers::routes())
        .merge(upgrades::routes())
        .merge(usage::routes());
    let routes = [("/api/v2", all), ("/ogel/v1", ours)].into_iter().fold(Routes::default(), |routes, (at, part)| {
        let gate = Gate::new(parts.clone(), at, &part);
        let part = part.wrap(|router| {
            // Clients take these words for "this server lacks the feature", and go on.
            let router = router.fallback(|| async { Problem::missing_route() });
            let router = router.method_not_allowed_fallback(|| async { Problem::missing_route() });
            router
                .layer(from_fn_with_state(gate, gate::pass))
                .layer(from_fn_with_state(parts.clone(), crate::audit::record))
        });
        routes.nest(at, part)
    });
    let is_idempotent = |path: &str| ogel_api::idempotency::created_by(path).is_some();
    routes.describe_header(idempotency::DESCRIPTION, is_idempotent).with_state(parts)
}

/// The fields of a query. What is wrong with them is answered like everything else.
struct QueryParams<T>(T);

impl<T: DeserializeOwned + ToSchema, S: Send + Sync> FromRequestParts<S> for QueryParams<T> {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut request::Parts, state: &S) -> Result<Self, Problem> {
        let query = Query::from_request_parts(head, state).await;
        let Query(fields) = query.map_err(|rejection| Problem::bad_request(rejection.body_text()))?;
        check_query(&Known::of::<T>(), &head.uri).map(|()| Self(fields))
    }
}

impl<T: ToSchema> Takes for QueryParams<T> {
    fn describe(operation: &mut Operation) {
        operation.take_query::<T>();
    }
}

/// Runs `work` in a task of its own, so that it reaches its end even when the client goes away.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, Problem>> + Send + 'static,
) -> Result<T, Problem> {
    // Boxed, so that Tokio's task code is compiled once for each result type, not for each caller.
    let work = REQUEST.scope(current(), work).boxed();
    ogel_service::task::spawn(CALLER.scope(caller::key(), work))
        .await
        .unwrap_or_else(|error| Err(Problem::internal(error)))
}
