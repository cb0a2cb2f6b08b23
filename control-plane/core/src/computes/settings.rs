//! The PostgreSQL settings that a compute gets.

use std::collections::BTreeMap;

use control_plane_catalog::{Endpoint, Project, new::texts};
use ogel_api::{copies::Disposable, slots::add_publisher_settings, v2::PgSettings};

/// The endpoint's settings count before those that it has from its writer, and these before those of its project.
pub fn settings(project: &Project, inherited: &PgSettings, endpoint: &Endpoint) -> BTreeMap<String, String> {
    let mut all = texts(&project.defaults.pg_settings);
    all.extend(texts(inherited));
    if endpoint.follows {
        all.retain(|name, _| takes_over(name));
    }
    all.extend(texts(&endpoint.settings.pg_settings));
    project.extensions.apply(&mut all);
    if project.publishes {
        add_publisher_settings(&mut all);
    }
    if endpoint.shows_a_moment() {
        all.extend(Disposable::PointInTime.settings());
    }
    all
}

/// Whether a replica that follows takes over a setting of its project or its writer. The others do nothing on a writer,
/// and a replica refuses them.
fn takes_over(name: &str) -> bool {
    !["hot_standby_feedback", super::setting_rules::APPLY_DELAY].contains(&name) && !name.starts_with("recovery_target")
}
