//! Which PostgreSQL settings a request may add or change.
//!
//! The rules never apply to a value that is already stored. It does not prevent a start, and a client may send it again
//! with another change, because the API replaces all settings at once.

mod allow_list;

use control_plane_catalog::{new::texts, problem::Problem};
use ogel_api::v2::PgSettings;

pub use self::allow_list::{affects_only_its_compute, size_bytes};
use crate::access;

/// A replica cannot honor this: each start begins at the end of the WAL, and reads wait for the client's own writes.
pub const APPLY_DELAY: &str = "recovery_min_apply_delay";

/// Checks the settings that differ from `stored`. `follows` is true for a replica that replays WAL.
pub fn check(wanted: &PgSettings, stored: &PgSettings, follows: bool) -> Result<(), Problem> {
    let stored = texts(stored);
    for (name, value) in texts(wanted).iter().filter(|(name, value)| stored.get(*name) != Some(*value)) {
        let (name, value) = (name.trim(), value.trim());
        let is_delay = name == APPLY_DELAY && value.trim_end_matches(char::is_alphabetic).trim() != "0";
        if is_delay || follows && name.starts_with("recovery_target") {
            return Err(Problem::bad_request(format!(
                "cannot set {name}, because a replica always shows the current state of its branch; hint: to read an \
                 earlier state, use `ogel psql --at TIME` or `ogel branch create NAME --at TIME`"
            )));
        }
        if !access::is_unlimited() {
            allow_list::check(name, value).map_err(|reason| {
                Problem::forbidden(format!(
                    "a limited API key cannot set {name:?}, because {reason}; hint: change the request, or use a key \
                     without limits"
                ))
            })?;
        }
    }
    Ok(())
}
