//! What an on-call key can do (G10). A route is refused until it is listed here, whatever level it needs.
//!
//! List only routes that run no SQL of the caller, wake no branch, and return no password, row or literal.

use axum::http::Method;
use control_plane_catalog::ApiKey;
use control_plane_core::computes::settings::hide_secret;
use ogel_api::{ignored_settings::IgnoredSetting, v2::PgSettings};

use super::route_list::{self, RouteList};

const ROUTES: RouteList = &[
    ("GET", "/api/v2/auth"),
    ("GET", "/api/v2/projects"),
    ("GET", "/api/v2/P"),
    ("GET", "/api/v2/P/branches"),
    ("GET", "/api/v2/P/endpoints"),
    ("GET", "/api/v2/B/endpoints"),
    ("GET", "/ogel/v1/overview"),
    ("GET", "/ogel/v1/health"),
    ("GET", "/ogel/v1/troubles"),
    ("GET", "/ogel/v1/replicas"),
    ("GET", "/ogel/v1/P/replicas"),
    ("GET", "/ogel/v1/P/branches"),
    ("GET", "/ogel/v1/P/states"),
    ("GET", "/ogel/v1/P/why"),
    ("GET", "/ogel/v1/B/series"),
    ("GET", "/ogel/v1/B/activity"),
    ("GET", "/ogel/v1/B/advice"),
    ("GET", "/ogel/v1/B/sessions"),
    ("POST", "/ogel/v1/B/sessions/{backend}/cancel"),
    ("POST", "/ogel/v1/B/sessions/{backend}/terminate"),
];

/// The log contains row data, so these need a separate grant.
const LOG_ROUTES: RouteList = &[
    ("GET", "/ogel/v1/P/endpoints/{endpoint}/server-log"),
    ("GET", "/ogel/v1/P/endpoints/{endpoint}/server-log/download"),
];

/// The settings as the caller may see them. An on-call key gets only the name of one that could contain a secret.
pub fn visible(settings: &PgSettings) -> PgSettings {
    let mut visible = settings.clone();
    visible.iter_mut().for_each(|(name, value)| hide_secret(name, value));
    visible
}

/// The same for the reasons why settings are ignored, which can quote their values.
pub fn visible_reasons(mut ignored: Vec<IgnoredSetting>) -> Vec<IgnoredSetting> {
    ignored.iter_mut().for_each(|setting| hide_secret(&setting.name, &mut setting.reason));
    ignored
}

pub fn allows(key: &ApiKey, method: &Method, route: &str) -> bool {
    route_list::contains(ROUTES, method, route) || key.server_log && route_list::contains(LOG_ROUTES, method, route)
}
