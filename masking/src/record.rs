//! What a refresh must know about the previous one. The control plane stores it, and the target never sees it.

use std::collections::{BTreeMap, BTreeSet};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::{
    partitions::Parentage,
    plan::TablePlan,
    review::{Conditions, Exposure},
};

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TableRecord {
    pub fingerprint: String,
    pub rows: u64,
    /// Rows that were inserted or deleted since the last `VACUUM`.
    pub changes: u64,
}

/// The catalog stores this as JSON, so a new field needs a default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// By name. An entry outlives its column, so that a later column of that name is recognized as another one.
    pub exposures: BTreeMap<String, Exposure>,
    /// The names and identities of the columns and tables that are masked, omitted or computed from masked values.
    pub masked: BTreeSet<String>,
    /// A digest of the roles, the schemas and the key.
    pub definitions: String,
    /// By label.
    pub tables: BTreeMap<String, TableRecord>,
    /// Refreshes since the last full copy.
    pub increments: u64,
    /// The text of the rules that were applied; empty if only the schema was copied. Earlier releases omit it.
    pub rules: Option<String>,
    /// Those rules have version 2.
    pub has_own_mappings: bool,
    /// The version of the keyed functions; 0 stands for 1.
    pub functions: u32,
    /// By name of the table.
    pub conditions: BTreeMap<String, Conditions>,
    /// By identity of the table.
    pub parents: BTreeMap<String, Parentage>,
    /// Digests of the approved definitions that contain a password.
    pub credentials: BTreeSet<String>,
}

impl Record {
    /// Whether nothing has been copied yet.
    pub fn is_empty(&self) -> bool {
        self.definitions.is_empty()
    }
}

pub fn hash(value: &impl Serialize) -> String {
    hex::encode(&digest(&SHA256, &serde_json::to_vec(value).expect("all keys are strings")).as_ref()[..12])
}

/// Changes whenever equal pages of the source could give different rows in the target.
pub fn fingerprint(plan: &TablePlan<'_>) -> String {
    let columns: Vec<_> = plan.table.columns.iter().map(|one| (one.number, &one.name, &one.signature)).collect();
    hash(&(plan.table.oid, plan.has_rows, columns, &plan.rules, &plan.treatments, &plan.omitted_when))
}
