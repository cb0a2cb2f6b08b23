//! Why a request is refused, as `/api/v2` answers it.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Response},
};
use ogel_api::v2::Refusal;
use ogel_service::http::{
    ApiError, ErrorCode,
    described::{Answers, Operation},
};
use ogel_util::quote::argument;

use crate::secrets;

/// A refusal. Clients print its message; some look for words such as "already exists" and "not found".
#[derive(Debug, Clone)]
pub struct Problem {
    /// 400, 401, 403, 404, 409, 412, 422, 500 or 503.
    pub status: StatusCode,
    /// Never changes.
    pub code: &'static str,
    /// What and why, and what to do next.
    pub message: String,
    /// The code with which another service has refused a request. It is not sent to clients.
    pub cause: ErrorCode,
}

/// The command that gives a role a new password, for a hint.
pub fn new_password_command(project: &str, branch: &str, role: &str) -> String {
    format!("ogel role password {} --new -p {} --branch {branch}", argument(role), argument(project))
}

impl Problem {
    pub fn new(status: StatusCode, code: &'static str, message: impl ToString) -> Self {
        Self { status, code, message: message.to_string(), cause: ErrorCode::Other }
    }

    /// The request cannot be understood.
    pub fn bad_request(message: impl ToString) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BAD_REQUEST", message)
    }

    /// Nobody known asks.
    pub fn unauthorized() -> Self {
        let message = "a valid API key is required; hint: send Authorization: Bearer KEY; `ogel env` prints a key for \
             the local cluster";
        Self::new(StatusCode::UNAUTHORIZED, "UNAUTHORIZED", message)
    }

    /// Whoever asks may not.
    pub fn forbidden(message: impl ToString) -> Self {
        Self::new(StatusCode::FORBIDDEN, "FORBIDDEN", message)
    }

    /// Nothing is served at this path.
    pub fn missing_route() -> Self {
        Self::new(StatusCode::NOT_FOUND, "", "this route does not exist")
    }

    /// It is not there.
    pub fn not_found(what: &str, id: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NOT_FOUND", format!("{what} {id} not found"))
    }

    /// The name is taken.
    pub fn exists(what: &str, name: &str) -> Self {
        Self::new(
            StatusCode::CONFLICT,
            "ALREADY_EXISTS",
            format!("{what} {name} already exists; hint: choose another name"),
        )
    }

    /// A name that leads to several.
    pub fn ambiguous(message: impl ToString) -> Self {
        Self::new(StatusCode::CONFLICT, "AMBIGUOUS", message)
    }

    /// A password that is not known here.
    pub fn no_password(project: &str, branch: &str, role: &str) -> Self {
        let message = format!(
            "the password of role {role} is not available: it was set with SQL or encrypted with another \
             passwords.key, or the role has none; hint: set a new one with `{}`",
            new_password_command(project, branch, role)
        );
        Self::new(StatusCode::PRECONDITION_FAILED, "PASSWORD_UNKNOWN", message)
    }

    /// A rule forbids it.
    pub fn rule(message: impl ToString) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, "NOT_ALLOWED", message)
    }

    /// Something that is needed does not answer.
    pub fn not_now(message: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "NOT_NOW", message)
    }

    /// A fault of ours.
    pub fn internal(message: impl ToString) -> Self {
        let message = message.to_string();
        tracing::error!(message, "request failed with an internal error; please report this as a bug");
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "INTERNAL", message)
    }
}

impl From<rusqlite::Error> for Problem {
    fn from(error: rusqlite::Error) -> Self {
        Self::internal(format!("could not access the catalog: {error}"))
    }
}

/// Of another service: what is wrong with the request stays so, the rest is "not now".
impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        let message =
            if error.next.is_empty() { error.error } else { format!("{}; hint: {}", error.error, error.next) };
        let problem = match error.status {
            StatusCode::BAD_REQUEST => Self::bad_request(message),
            StatusCode::NOT_FOUND => Self::new(StatusCode::NOT_FOUND, "NOT_FOUND", message),
            StatusCode::CONFLICT => Self::rule(message),
            _ => Self::not_now(message),
        };
        Self { cause: error.code, ..problem }
    }
}

impl Answers for Problem {
    fn describe(operation: &mut Operation) {
        operation.answer_json::<Refusal>("default", "Refused.");
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let body = Refusal { request_id: secrets::uuid(), code: self.code.to_owned(), message: self.message };
        (self.status, Json(body)).into_response()
    }
}
