//! Passes the archive of unlogged tables on to an upgraded timeline (H19). Its parts stay in the ancestor, as the pages
//! of other tables do, and only its manifest is rewritten. `docs/formats.md` describes both.

use std::collections::BTreeMap;

use anyhow::Context;
use bytes::Bytes;
use ogel_ids::{Lsn, TimelineId};

use crate::keyspace::{AuxFile, Key, KeyRange, RunningState};

pub const MANIFEST_PATH: &str = "ogel_unlogged/manifest";
const VERSION: u32 = 1;

/// The timeline that may extract an archive, and the state whose next transaction ID it must have.
type Owner<'a> = (TimelineId, &'a RunningState);

fn encode((timeline, state): Owner<'_>) -> Vec<u8> {
    [timeline.to_string().as_bytes(), &state.checkpoint.checkpoint.next_xid.to_ne_bytes()].concat()
}

/// Rewrites the manifest among `files` for `new`, and returns the keys of the parts. Removes a manifest that is not
/// valid for `old`.
pub fn pass_on(
    files: &mut BTreeMap<Key, Bytes>,
    old: Owner<'_>,
    new: Owner<'_>,
    lsn: Lsn,
) -> anyhow::Result<Option<KeyRange>> {
    let key = Key::aux_file(MANIFEST_PATH);
    let Some(stored) = files.remove(&key) else { return Ok(None) };
    let manifest = AuxFile::decode(&stored).and_then(|file| file.content());
    let manifest = manifest.context("could not read the archive of unlogged tables")?;
    let fields = manifest.strip_prefix(&VERSION.to_ne_bytes()).and_then(<[u8]>::split_first_chunk::<4>);
    let Some((parts, rest)) = fields else { return Ok(None) };
    let Some(counter) = rest.strip_prefix(&encode(old)[..]) else { return Ok(None) };
    let content = [&VERSION.to_ne_bytes()[..], parts, &encode(new), counter].concat();
    files.insert(key, AuxFile::encode_raw(MANIFEST_PATH, lsn, &content).into());
    Ok(Some(KeyRange { start: Key::unlogged_part(0), end: Key::unlogged_part(u32::from_ne_bytes(*parts)) }))
}
