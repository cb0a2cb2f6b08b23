//! Who is let in: a key, or a browser that has logged in with one. What a route needs stands in its description, and is
//! taken from there (H42).

use std::{collections::HashMap, sync::Arc};

use axum::{
    RequestExt,
    extract::{MatchedPath, RawPathParams, Request, State},
    http::{HeaderMap, Method, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use control_plane_catalog::{
    ApiKey,
    caller::{self, CALLER},
    problem::Problem,
};
use control_plane_core::access;
use control_plane_operations::Parts;
use futures::TryFutureExt;
use ogel_api::{
    client::optional,
    v2::{KeyScope, Right},
};

use super::{Routes, idempotency, on_call, own_branches};
use crate::{audit, authentication, console::login, request::FromService};

/// What stands before the routes below one root.
pub struct Gate {
    parts: Arc<Parts>,
    root: &'static str,
    /// The right that each route needs, by method and whole path. A route that names none is closed to keys with
    /// limits.
    needs: HashMap<(Method, String), Option<Right>>,
}

impl Gate {
    /// A gate for routes that will lie below this root.
    pub fn new(parts: Arc<Parts>, root: &'static str, routes: &Routes) -> Arc<Self> {
        let needs = routes.needs().map(|(path, method, right)| {
            let right =
                right.map(|right| serde_json::from_value(right.clone()).expect("routes name rights by their type"));
            ((method, format!("{root}{path}")), right)
        });
        Arc::new(Self { parts, root, needs: needs.collect() })
    }

    /// The key that is shown, where one is needed.
    async fn key(&self, headers: &HeaderMap) -> Result<Option<ApiKey>, Problem> {
        let Some(shown) = headers.get(header::AUTHORIZATION) else { return login::check(&self.parts, headers).await };
        let key =
            shown.to_str().ok().and_then(|value| value.strip_prefix("Bearer ")).ok_or_else(Problem::unauthorized)?;
        authentication::by_secret(&self.parts.store, key).await?.map(Some).ok_or_else(Problem::unauthorized)
    }

    /// Refuses a request that the key of this task does not open.
    async fn check(&self, request: &mut Request) -> Result<(), Problem> {
        if self.parts.config.follows_copies {
            super::follower::check(request)?;
        }
        let Some(key) = caller::key().filter(|key| !key.opens_everything()) else { return Ok(()) };
        let closed = || {
            Problem::forbidden(format!(
                "key {:?} has no permission to use this route; hint: use a key with wider access",
                key.name
            ))
        };
        if key.scope.is_service() {
            let is_ours = self.root == "/ogel/v1" && request.method() == Method::POST;
            return if is_ours && is_for_service(key.scope, request.uri().path()) { Ok(()) } else { Err(closed()) };
        }
        let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
        let path = request.extensions().get::<MatchedPath>().map(|path| path.as_str().to_owned());
        let found = path.and_then(|path| self.needs.get_key_value(&(method, path)));
        let ((method, route), needs) = found.ok_or_else(Problem::missing_route)?;
        if key.scope == KeyScope::OnCall {
            on_call::allows(&key, method, route).then_some(()).ok_or_else(closed)?;
        } else if !key.own_branches {
            access::check(needs.ok_or_else(closed)?, "perform this operation")?;
        } else if !own_branches::allows(method, route) {
            return Err(closed());
        }
        let named = request.extract_parts::<RawPathParams>().await;
        let named = named.map_err(|rejection| Problem::bad_request(rejection.body_text()))?;
        named.iter().filter(|(name, _)| *name == "project").try_for_each(|(_, id)| access::check_project(id))?;
        own_branches::check_path(&self.parts.store, &named).await
    }

    /// Runs a request. Its changes to a project's direct ports are in effect before the client gets the response.
    async fn run(&self, mut request: Request, next: Next) -> Response {
        let named = request.extract_parts::<RawPathParams>().await.ok().filter(|_| !request.method().is_safe());
        let project = named.and_then(|named| Some(named.iter().find(|(name, _)| *name == "project")?.1.to_owned()));
        let response = idempotency::run_once(&self.parts, self.root, request, next).await.into_response();
        let Some(project) = project.filter(|_| response.status().is_success()) else { return response };
        self.parts.direct_ports.publish_changes(&project).await.map_or_else(Problem::into_response, |()| response)
    }
}

/// Whether hosts or proxies post to this path.
fn is_for_service(scope: KeyScope, path: &str) -> bool {
    match scope {
        KeyScope::All | KeyScope::OnCall => false,
        KeyScope::Hosts => path == "/hosts",
        KeyScope::Proxies => {
            ["/logins", "/activity", "/states", "/pauses"].contains(&path)
                || path.starts_with("/endpoints/") && path.ends_with("/wake")
        }
    }
}

/// Lets a request pass, or refuses it.
pub async fn pass(State(gate): State<Arc<Gate>>, mut request: Request, next: Next) -> Response {
    let key = match gate.key(request.headers()).await {
        Ok(key) => key.map(Arc::new),
        Err(problem) => return problem.into_response(),
    };
    if [KeyScope::Hosts, KeyScope::Proxies].into_iter().any(|scope| is_for_service(scope, request.uri().path())) {
        request.extensions_mut().insert(FromService);
    }
    let answered = async move {
        match gate.check(&mut request).and_then(|()| audit::begin()).await {
            Ok(()) => gate.run(request, next).await,
            Err(problem) => problem.into_response(),
        }
    };
    let (mut response, omitted) = optional::collect(CALLER.scope(key, answered)).await;
    if let Some(omitted) = omitted.and_then(|text| header::HeaderValue::try_from(text).ok()) {
        response.headers_mut().insert(optional::OMITTED, omitted);
    }
    // Answers hold passwords, so no cache may keep them.
    response.headers_mut().insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-store"));
    // Answers also hold what people have written into their databases, which no browser may take for a page.
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, header::HeaderValue::from_static("nosniff"));
    response
}
