//! Masked projects.

use jiff::{SignedDuration, Timestamp};
use ogel_ids::{Lsn, TimelineId};
use ogel_import_api::{
    ImportFinding, ImportState,
    masking::{MaskedTable, MaskingRefresh, RefreshState},
};
use rusqlite::Transaction;
use serde::{Deserialize, Serialize};

use crate::{
    problem::Problem,
    table::{Column, Record, table},
    values::Json,
};

/// The positions at which the source and the target had corresponding rows.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Baseline {
    pub source: (TimelineId, Lsn),
    pub target: (TimelineId, Lsn),
    /// A time, and the number of updates since then. Each adds an ancestor to the target's timeline.
    pub updates: (Timestamp, u32),
    /// What the last full copy could not create.
    pub left_out: Vec<ImportFinding>,
}

impl Column for Baseline {
    type Stored = Json<Self>;

    fn from_stored(stored: Json<Self>) -> Self {
        stored.0
    }

    fn to_stored(&self) -> Json<Self> {
        Json(self.clone())
    }
}

table! {
    struct StoredMasking in "masking" {
        project: String = Key,
        /// The branch that refreshes replace.
        branch: String = Once,
        /// The role that replaces the source's superuser.
        owner: String = Once,
        source: String = Once,
        source_branch: Option<String> = Once,
        every_s: Option<u32>,
        due_at: Option<Timestamp>,
        /// The last refresh that has ended failed.
        has_failed: bool,
        data_as_of: Option<Timestamp>,
        /// None if the next refresh must be a full one.
        baseline: Option<Baseline>,
        refresh: MaskingRefresh,
        stricter: Vec<String>,
        /// None if only the schema is copied.
        rules: Option<String>,
        tables: Vec<MaskedTable>,
        /// The JSON of a `masking::record::Record`.
        record: Option<String>,
    }
}

impl StoredMasking {
    pub fn of(tx: &Transaction<'_>, project: &str) -> Result<Option<Self>, Problem> {
        Self::one(tx, "SELECT * FROM masking WHERE project = ?", [project])
    }

    pub fn find(tx: &Transaction<'_>, project: &str) -> Result<Self, Problem> {
        let name = crate::find::project(tx, project)?.name;
        let plain = || Problem::rule(format!("project {name} is not masked; hint: see `ogel mask create --help`"));
        Self::of(tx, project)?.ok_or_else(plain)
    }

    pub fn schedule_from(&mut self, time: Timestamp) {
        self.due_at = self.every_s.map(|seconds| time + SignedDuration::from_secs(seconds.into()));
    }

    /// Ends the current refresh, and schedules the next.
    pub fn end_refresh(&mut self, error: Option<String>) {
        self.has_failed = error.is_some();
        let (refresh, now) = (&mut self.refresh, Timestamp::now());
        let progress = &mut refresh.details.get_or_insert_default().progress;
        (refresh.state, progress.state) = match error {
            None => (RefreshState::Completed, ImportState::Completed),
            Some(_) => (RefreshState::Failed, ImportState::Failed),
        };
        (refresh.ended_at, progress.error, progress.step) = (Some(now), error, String::new());
        self.schedule_from(now);
    }
}
