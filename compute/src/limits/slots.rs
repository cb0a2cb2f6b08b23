//! Holds replication slots to the disk limit: the files of logical decoding, and the WAL that a slot retains.

use std::{
    collections::{BTreeMap, HashMap},
    path::Path,
};

use ogel_api::slots::RUNNING_KEEP_SIZE;
use ogel_pgwire::WireError;

use crate::postgres::{session, settings::parse_size};

/// The process that is decoding each slot.
pub async fn decoders(socket: &Path) -> Result<HashMap<String, i32>, WireError> {
    let Some(mut client) = session::connect(socket).await? else { return Ok(HashMap::new()) };
    let query = "SELECT slot_name, active_pid FROM pg_replication_slots WHERE slot_type = 'logical'";
    let decoder = |row: Vec<Option<String>>| {
        let [slot, process] = row.try_into().ok()?;
        Some((slot?, process?.parse().ok()?))
    };
    Ok(client.simple_query(query).await?.rows.into_iter().filter_map(decoder).collect())
}

/// A line of `postgresql.conf` that lowers a slot's WAL retention to an explicit disk limit, or nothing.
///
/// The default limit does not apply. It follows the free space, so another project could invalidate the slot.
pub fn retention_setting(user: &BTreeMap<String, String>, disk_limit_bytes: Option<u64>) -> String {
    let wanted_bytes = user.get(RUNNING_KEEP_SIZE).and_then(|size| parse_size(size)).unwrap_or(u64::MAX);
    let lowered = disk_limit_bytes.filter(|limit| *limit < wanted_bytes);
    lowered.map(|bytes| format!("{RUNNING_KEEP_SIZE} = '{}MB'\n", bytes >> 20)).unwrap_or_default()
}
