//! Which project and branch each timeline of the storage is.

use ogel_api::storage::store::{TimelineName, TimelineNames};
use rusqlite::{Row, Transaction};

use super::{records::Record, values::Text};
use crate::problem::Problem;

impl Record for TimelineName {
    fn read(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            tenant: row.get::<_, Text<_>>("tenant")?.0,
            timeline: row.get::<_, Text<_>>("timeline")?.0,
            project: row.get("project")?,
            name: row.get("name")?,
            is_snapshot: row.get("is_snapshot")?,
        })
    }
}

/// Of all branches and snapshots.
pub fn names(tx: &Transaction<'_>) -> Result<TimelineNames, Problem> {
    let query = "SELECT tenant, timeline, project.name AS project, named.name AS name, is_snapshot
                 FROM (SELECT project, timeline, name, 0 AS is_snapshot FROM branch
                       UNION ALL SELECT project, timeline, name, 1 FROM snapshot) AS named
                 JOIN project ON project.id = named.project";
    Ok(TimelineNames { timelines: TimelineName::all(tx, query, [])? })
}
