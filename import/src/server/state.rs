//! The durable state of an import from a server. It is stored as the comment of the import role, so it commits after
//! the data that it describes, adds nothing to the imported database, and disappears with the role.

use std::collections::{BTreeMap, BTreeSet};

use ogel_import_api::ImportFinding;
use serde::{Deserialize, Serialize};

use super::definitions::compare::Digests;
use crate::{
    report::Report,
    sql::{identifier, literal},
    target::Target,
};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// The next attempt starts from the beginning.
    #[default]
    Schema,
    /// The slot exists, and the tables in `copied` are complete as of its snapshot.
    Copy,
    /// The subscription exists.
    Subscribed,
    /// All published tables are being replicated.
    Ready,
    /// The target has all data. The import can no longer return to the source.
    CutOver,
}

/// What identifies the rows of a table on the source, apart from its name.
#[derive(Debug, Serialize, Deserialize)]
pub struct Storage {
    /// A hash of its OID, its column numbers, and its entry in the publication. Empty without that entry.
    pub identity: String,
    /// Its `relfilenode`.
    pub file: String,
    /// A hash of the transaction IDs that last changed its columns.
    pub columns: String,
}

impl Storage {
    /// `TRUNCATE` and `VACUUM FULL` change only the file, and a grant changes only a column. `ALTER COLUMN … USING`
    /// changes both.
    pub fn replaces(&self, old: &Self) -> bool {
        self.identity.is_empty()
            || self.identity != old.identity
            || self.file != old.file && self.columns != old.columns
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    pub stage: Stage,
    /// The target database.
    pub database: String,
    pub replicates: bool,
    /// The source's objects when they were copied.
    pub definitions: Digests,
    /// The source's roles, as the target has them.
    pub roles: BTreeMap<String, Digests>,
    /// The published tables when they were copied.
    pub storage: BTreeMap<String, Storage>,
    /// What earlier releases recorded instead of the three fields above.
    pub fingerprint: Digests,
    /// The replicated tables. The cutover copies all others.
    pub published: BTreeSet<String>,
    pub copied: BTreeSet<String>,
    /// Postponed statements of `pg_dump`.
    pub foreign_keys: Vec<String>,
    pub refreshes: Vec<String>,
    /// The statements that run after replication has ended.
    #[serde(rename = "replica_triggers")]
    pub final_statements: Vec<String>,
    pub left_out: Vec<ImportFinding>,
    pub notes: Vec<ImportFinding>,
    /// The results of the checks after the switch, which cannot be repeated.
    pub mismatches: Vec<String>,
    pub unverified: Vec<ImportFinding>,
}

impl State {
    pub fn load(target: &Target<'_>) -> anyhow::Result<Option<Self>> {
        let query = format!(
            "SELECT description FROM pg_shdescription WHERE classoid = 'pg_authid'::regclass AND objoid = to_regrole({})",
            literal(&target.name)
        );
        Ok(target.supervisor().column(&query)?.first().map(|json| serde_json::from_str(json)).transpose()?)
    }

    pub fn save(&mut self, target: &Target<'_>) -> anyhow::Result<()> {
        let progress = target.report.status().progress;
        (self.left_out, self.notes) = (progress.left_out, progress.notes);
        if self.stage == Stage::CutOver {
            (self.mismatches, self.unverified) = (progress.mismatches, progress.unverified);
        }
        let (role, json) = (identifier(&target.name), literal(&serde_json::to_string(self)?));
        target.supervisor().execute(format!("SET synchronous_commit = on; COMMENT ON ROLE {role} IS {json}")).map(drop)
    }

    /// Restores the report of the previous process.
    pub fn resume(&self, report: &Report) {
        report.change(|status| {
            let progress = &mut status.progress;
            (progress.left_out, progress.notes) = (self.left_out.clone(), self.notes.clone());
            (progress.mismatches, progress.unverified) = (self.mismatches.clone(), self.unverified.clone());
            (progress.replicates, progress.databases) = (self.replicates, vec![self.database.clone()]);
        });
    }
}
