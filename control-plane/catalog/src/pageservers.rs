//! Pageservers, whom each serves, and the moves that are under way.

use std::collections::BTreeMap;

use fleet::pageservers::roster::Listing;
use jiff::Timestamp;
use ogel_api::pageservers::MoveReason;
use ogel_ids::{NodeId, TenantId, TimelineId};
use rusqlite::{OptionalExtension, Row, Transaction, params};

use crate::{
    problem::Problem,
    values::{Json, Text, Time},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredMove {
    pub from: NodeId,
    pub to: NodeId,
    pub reason: MoveReason,
    pub began_at: Timestamp,
}

/// All rows of the four tables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Assignments {
    pub pageservers: BTreeMap<NodeId, Listing>,
    /// The pageserver of each tenant, and whether somebody has chosen it.
    pub served: BTreeMap<TenantId, (NodeId, bool)>,
    pub moves: BTreeMap<TenantId, StoredMove>,
    /// The tenants that have the option of a secondary, and its pageserver.
    pub secondaries: BTreeMap<TenantId, Option<NodeId>>,
}

fn rows<K: Ord, V>(
    tx: &Transaction<'_>,
    query: &str,
    read: impl FnMut(&Row<'_>) -> rusqlite::Result<(K, V)>,
) -> Result<BTreeMap<K, V>, Problem> {
    Ok(tx.prepare_cached(query)?.query_map([], read)?.collect::<rusqlite::Result<_>>()?)
}

fn number(row: &Row<'_>, column: &str) -> rusqlite::Result<NodeId> {
    Ok(NodeId(row.get::<_, i64>(column)?.cast_unsigned()))
}

fn tenant(row: &Row<'_>) -> rusqlite::Result<TenantId> {
    Ok(row.get::<_, Text<_>>("tenant")?.0)
}

/// Each key whose value differs, with the new one; none where it is gone.
fn changes<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    let gone = old.keys().filter(|key| !new.contains_key(key)).map(|key| (key, None));
    gone.chain(new.iter().filter(|(key, value)| old.get(key) != Some(value)).map(|(key, value)| (key, Some(value))))
}

impl Assignments {
    pub fn read(tx: &Transaction<'_>) -> Result<Self, Problem> {
        let pageservers = rows(tx, "SELECT * FROM pageserver", |row| {
            let listing = Listing {
                folder: row.get::<_, Option<Text<_>>>("folder")?.map(|folder| folder.0),
                address: row.get("address")?,
                page_address: row.get("page_address")?,
                is_draining: row.get("is_draining")?,
                is_filling: row.get("is_filling")?,
            };
            Ok((number(row, "number")?, listing))
        })?;
        let served = rows(tx, "SELECT * FROM served", |row| {
            Ok((tenant(row)?, (number(row, "pageserver")?, row.get("is_pinned")?)))
        })?;
        let moves = rows(tx, "SELECT * FROM move", |row| {
            let (from, to) = (number(row, "old_pageserver")?, number(row, "new_pageserver")?);
            let (reason, began_at) = (row.get::<_, Json<_>>("reason")?.0, row.get::<_, Time>("began_at")?.0);
            Ok((tenant(row)?, StoredMove { from, to, reason, began_at }))
        })?;
        let secondaries = rows(tx, "SELECT * FROM secondary", |row| {
            let number = row.get::<_, Option<i64>>("pageserver")?;
            Ok((tenant(row)?, number.map(|number| NodeId(number.cast_unsigned()))))
        })?;
        Ok(Self { pageservers, served, moves, secondaries })
    }

    /// Writes the rows that differ from those of `old`.
    pub fn save(&self, tx: &Transaction<'_>, old: &Self) -> Result<(), Problem> {
        let stored = |number: &NodeId| number.0.cast_signed();
        for (number, listing) in changes(&old.pageservers, &self.pageservers) {
            match listing {
                None => tx.execute("DELETE FROM pageserver WHERE number = ?", [stored(number)])?,
                Some(Listing { folder, address, page_address, is_draining, is_filling }) => tx.execute(
                    "REPLACE INTO pageserver VALUES (?, ?, ?, ?, ?, ?)",
                    params![stored(number), folder.map(Text), address, page_address, is_draining, is_filling],
                )?,
            };
        }
        for (tenant, served) in changes(&old.served, &self.served) {
            match served {
                None => tx.prepare_cached("DELETE FROM served WHERE tenant = ?")?.execute([Text(tenant)])?,
                Some((number, is_pinned)) => tx
                    .prepare_cached("REPLACE INTO served VALUES (?, ?, ?)")?
                    .execute(params![Text(tenant), stored(number), is_pinned])?,
            };
        }
        for (tenant, under_way) in changes(&old.moves, &self.moves) {
            match under_way {
                None => tx.execute("DELETE FROM move WHERE tenant = ?", [Text(tenant)])?,
                Some(StoredMove { from, to, reason, began_at }) => tx.execute(
                    "REPLACE INTO move VALUES (?, ?, ?, ?, ?)",
                    params![Text(tenant), stored(from), stored(to), Json(reason), Time(*began_at)],
                )?,
            };
        }
        for (tenant, secondary) in changes(&old.secondaries, &self.secondaries) {
            match secondary {
                None => tx.execute("DELETE FROM secondary WHERE tenant = ?", [Text(tenant)])?,
                Some(number) => tx.execute(
                    "REPLACE INTO secondary VALUES (?, ?)",
                    params![Text(tenant), number.as_ref().map(stored)],
                )?,
            };
        }
        Ok(())
    }
}

pub struct DefaultBranch {
    pub project_id: String,
    pub project: String,
    pub timeline: TimelineId,
}

/// The default branches of these tenants, except those whose project is deleted.
pub fn default_branches(
    tx: &Transaction<'_>,
    tenants: &[TenantId],
) -> Result<BTreeMap<TenantId, DefaultBranch>, Problem> {
    let mut query = tx.prepare_cached(
        "SELECT project.id, project.name, timeline FROM project JOIN branch ON branch.project = project.id
         WHERE tenant = ? AND is_default",
    )?;
    let read = |row: &Row<'_>| {
        Ok(DefaultBranch { project_id: row.get(0)?, project: row.get(1)?, timeline: row.get::<_, Text<_>>(2)?.0 })
    };
    let mut found = BTreeMap::new();
    for tenant in tenants {
        found.extend(query.query_row([Text(tenant)], read).optional()?.map(|branch| (*tenant, branch)));
    }
    Ok(found)
}

/// Every tenant that the storage may be asked about, with the name of its project unless that is deleted or unfinished.
pub fn tenants(tx: &Transaction<'_>) -> Result<BTreeMap<TenantId, Option<String>>, Problem> {
    let query = "SELECT tenant, max(name) AS name FROM (
                     SELECT tenant, name FROM project UNION ALL SELECT tenant, NULL FROM deleted_project
                     UNION ALL SELECT tenant, NULL FROM unfinished
                     UNION ALL SELECT tenant, NULL FROM upgrade WHERE sweep_at IS NOT NULL
                 ) GROUP BY tenant";
    rows(tx, query, |row| Ok((tenant(row)?, row.get("name")?)))
}

/// How many projects have a compute that shall run.
pub fn awake_projects(tx: &Transaction<'_>) -> Result<u64, Problem> {
    let query =
        "SELECT count(DISTINCT project) FROM endpoint JOIN branch ON branch.id = endpoint.branch WHERE is_awake";
    Ok(tx.query_row(query, [], |row| row.get::<_, i64>(0))?.cast_unsigned())
}
