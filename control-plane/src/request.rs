//! The JSON body of a request, for the API and the console's login.

mod fields;

use axum::{
    body::Bytes,
    extract::{FromRequest, Query, Request},
    http::Uri,
};
use control_plane_catalog::problem::Problem;
use ogel_service::http::described::{Operation, Takes};
use serde::de::DeserializeOwned;
use serde_json::Value;
use utoipa::ToSchema;

pub use self::fields::Known;

/// Marks a request of a host or a proxy. One of a newer release can send any additional field.
#[derive(Clone, Copy)]
pub struct FromService;

/// Refuses a query parameter that is not `known`, and must not be ignored.
pub fn check_query(known: &Known, uri: &Uri) -> Result<(), Problem> {
    let query = Query::<Vec<(String, String)>>::try_from_uri(uri);
    let Query(parameters) = query.map_err(|rejection| Problem::bad_request(rejection.body_text()))?;
    known.check(&parameters.into_iter().collect())
}

async fn body_of(request: Request) -> Result<Bytes, Problem> {
    Bytes::from_request(request, &()).await.map_err(|rejection| Problem::bad_request(rejection.body_text()))
}

/// For a route that takes its parameters from the query string: refuses them in the body.
pub struct NoBody;

impl<S: Send + Sync> FromRequest<S> for NoBody {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let sent: Value = serde_json::from_slice(&body_of(request).await?).unwrap_or_default();
        Known::default().check(&sent).map(|()| Self)
    }
}

impl Takes for NoBody {}

/// A request's body. An empty one counts as an object without fields.
pub struct JsonBody<T>(pub T);

impl<T: DeserializeOwned + ToSchema, S: Send + Sync> FromRequest<S> for JsonBody<T> {
    type Rejection = Problem;

    async fn from_request(request: Request, _: &S) -> Result<Self, Problem> {
        let (is_checked, uri) = (request.extensions().get::<FromService>().is_none(), request.uri().clone());
        let body = body_of(request).await?;
        let body: &[u8] = if body.is_empty() { b"{}" } else { &body };
        let invalid = |error| Problem::bad_request(format!("invalid request body: {error}"));
        let parsed = serde_json::from_slice(body).map_err(invalid)?;
        if is_checked {
            check_query(&Known::default(), &uri)?;
            let (known, sent) = (Known::of::<T>(), serde_json::from_slice(body).map_err(invalid)?);
            known.check(&sent)?;
            crate::audit::note_body(&known.only_known(sent));
        }
        Ok(Self(parsed))
    }
}

impl<T: ToSchema> Takes for JsonBody<T> {
    fn describe(operation: &mut Operation) {
        operation.take_json::<T>();
    }
}
