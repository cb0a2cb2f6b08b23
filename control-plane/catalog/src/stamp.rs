//! Timeline IDs that contain the catalog revision which created them, so that a rolled-back catalog can recognize the
//! timelines of its lost history (H154). The layout is in `docs/formats.md`.

use std::collections::HashMap;

use ogel_ids::{TenantId, TimelineId};
use ring::digest::{SHA256, digest};
use rusqlite::Connection;

use crate::secrets;

const RUN_MASK: i64 = 0xff_ffff;

/// The revisions that a catalog contains.
pub struct History {
    /// The name and the `application_id` of the catalog. The IDs of other catalogs fail the checksum.
    identity: String,
    /// The last counter of each run, by the part of the run that an ID contains. Empty for a catalog that has no copy.
    runs: HashMap<i64, i64>,
}

/// Makes all existing IDs foreign to a restored catalog. A backup can have timelines later than its catalog.
pub fn renew_identity(connection: &Connection) -> rusqlite::Result<()> {
    connection.pragma_update(None, "application_id", i32::from_le_bytes(secrets::random()))
}

impl History {
    pub fn read(connection: &Connection, catalog: &str) -> rusqlite::Result<Self> {
        Self::read_latest(connection, catalog, i64::MAX)
    }

    fn read_latest(connection: &Connection, catalog: &str, limit: i64) -> rusqlite::Result<Self> {
        let id: i32 = connection.pragma_query_value(None, "application_id", |row| row.get(0))?;
        let mut runs = HashMap::new();
        if connection.prepare_cached("SELECT 1 FROM sqlite_schema WHERE name = 'revision'")?.exists([])? {
            let mut query = connection.prepare_cached("SELECT run, counter FROM revision ORDER BY id DESC LIMIT ?")?;
            for row in query.query_map([limit], |row| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?)))? {
                let (run, counter) = row?;
                let last = runs.entry(run & RUN_MASK).or_insert(counter);
                *last = counter.max(*last);
            }
        }
        Ok(Self { identity: format!("{catalog}/{id}"), runs })
    }

    /// The ID for a timeline that the current transaction records.
    pub fn new_timeline(connection: &Connection, catalog: &str, tenant: TenantId) -> rusqlite::Result<TimelineId> {
        let current = Self::read_latest(connection, catalog, 1)?;
        let mut id: [u8; 16] = secrets::random();
        if let Some((run, counter)) = current.runs.iter().next() {
            id[5..8].copy_from_slice(&run.to_be_bytes()[5..]);
            id[8..12].copy_from_slice(&u32::try_from(counter + 1).unwrap_or(u32::MAX).to_be_bytes());
            let checksum = current.checksum(tenant, &id);
            id[12..].copy_from_slice(&checksum);
        }
        Ok(TimelineId::from_bytes(id))
    }

    /// Whether this catalog created the timeline in a revision that it does not contain.
    pub fn lacks(&self, tenant: TenantId, timeline: TimelineId) -> bool {
        let id = timeline.as_bytes();
        let run = i64::from(u32::from_be_bytes([0, id[5], id[6], id[7]]));
        let counter = i64::from(u32::from_be_bytes([id[8], id[9], id[10], id[11]]));
        self.runs.get(&run).is_none_or(|last| *last < counter) && id[12..] == self.checksum(tenant, id)
    }

    fn checksum(&self, tenant: TenantId, id: &[u8; 16]) -> [u8; 4] {
        let hash = digest(&SHA256, &[self.identity.as_bytes(), tenant.as_bytes(), &id[..12]].concat());
        *hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::revision::Revision;

    #[test]
    fn only_an_earlier_state_of_the_same_catalog_lacks_a_timeline() -> rusqlite::Result<()> {
        let (connection, tenant) = (Connection::open_in_memory()?, TenantId::from_bytes([1; 16]));
        let read = |name| History::read(&connection, name);
        let mut revision = Revision::begin(&connection)?;
        let timeline = History::new_timeline(&connection, "ours", tenant)?;
        assert!(read("ours")?.lacks(tenant, timeline));
        assert!(!read("other")?.lacks(tenant, timeline));
        assert!(!read("ours")?.lacks(tenant, TimelineId::from_bytes([2; 16])), "created by hand");

        revision.advance(&connection)?;
        let later = History::new_timeline(&connection, "ours", tenant)?;
        for _ in 0..1000 {
            Revision::begin(&connection)?;
        }
        assert_eq!([timeline, later].map(|id| read("ours").unwrap().lacks(tenant, id)), [false, true]);

        renew_identity(&connection)?;
        assert!(!read("ours")?.lacks(tenant, later), "restored from a backup");
        Ok(())
    }
}
