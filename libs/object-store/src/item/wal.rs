//! What safekeepers and pageservers both read in the names of a timeline's WAL: the segment of an object, and the floor.
//!
//! ```text
//! wal_floor/LLLLLLLLLLLLLLLL-CCCCCCCC    L: the floor, C: CRC-32C of the content, both hexadecimal
//! ```
//!
//! The **floor** is the first byte of a segment. From there on the archived WAL has no gaps; below it only single segments are left. It never
//! falls, so the highest name counts, and whoever knows an older floor only takes more WAL to be there than is.
//!
//! The exception is the end of the archive, where parallel uploads leave temporary gaps (H145).

use std::collections::BTreeSet;

use ogel_ids::{Lsn, TenantId, TimelineId};

use super::Item;
use crate::{ObjectStore, StoreError, encryption::split_key_number};

/// Digits of PostgreSQL's name of a segment.
const SEGMENT_DIGITS: usize = 24;

/// A safekeeper uploads a segment only when all segments at least this far before it are archived. Readers of the
/// archive rely on the number to tell a temporary gap from a loss, so it is part of the format.
pub const UPLOAD_WINDOW: u64 = 8;

/// Number of the segment that has PostgreSQL's name `name`, on its timeline 1.
pub fn segment_number(name: &str, segment_size_bytes: u64) -> Option<u64> {
    let per_id = 0x1_0000_0000 / segment_size_bytes;
    let digits = hex_number(name.strip_prefix("00000001")?)?;
    let (id, low) = (digits >> 32, digits & 0xffff_ffff);
    (low < per_id).then_some(id * per_id + low)
}

/// The number that 16 hexadecimal digits in upper case say.
pub fn hex_number(digits: &str) -> Option<u64> {
    let is_hex = digits.len() == 16 && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'A'..=b'F'));
    u64::from_str_radix(digits, 16).ok().filter(|_| is_hex)
}

/// The segment of which the object with this key holds WAL, all of it or a tail; none for keys that no safekeeper makes.
pub fn segment_of(key: &str, segment_size_bytes: u64) -> Option<u64> {
    let name = split_key_number(key).0.rsplit('/').next()?;
    let (segment, rest) = name.strip_suffix(".zst").unwrap_or(name).split_at_checked(SEGMENT_DIGITS)?;
    let is_ours = match (Item::of(key)?, &rest.split('-').collect::<Vec<_>>()[..]) {
        (Item::Segment, [""]) => true,
        (Item::Tail, ["", term, end]) => hex_number(term).and(hex_number(end)).is_some(),
        _ => false,
    };
    segment_number(segment, segment_size_bytes).filter(|_| is_ours)
}

/// The first segment that may still be waiting for its upload, given the keys of a timeline's objects. An earlier one
/// that is missing was deleted or lost. A tail is uploaded only after all segments before it.
pub fn first_unconfirmed<'a>(keys: impl Iterator<Item = &'a String>, segment_size_bytes: u64) -> u64 {
    let proves = |key: &String| {
        let number = segment_of(key, segment_size_bytes)?;
        Some(if Item::of(key)? == Item::Tail { number } else { (number + 1).saturating_sub(UPLOAD_WINDOW) })
    };
    keys.filter_map(proves).max().unwrap_or(0)
}

/// The first missing segment that a safekeeper may still upload although a later one is archived.
pub fn temporary_gap<'a>(keys: impl Iterator<Item = &'a String> + Clone, segment_size_bytes: u64) -> Option<u64> {
    let segments = keys.clone().filter(|key| Item::of(key) == Some(Item::Segment));
    let present: BTreeSet<u64> = segments.filter_map(|key| segment_of(key, segment_size_bytes)).collect();
    let floor = keys.clone().filter_map(|key| floor_of(key)).max();
    // The first segment of a timeline is uploaded alone.
    let first = floor.map_or(*present.first()?, |floor| floor.segment_number(segment_size_bytes));
    (first.max(first_unconfirmed(keys, segment_size_bytes))..*present.last()?).find(|number| !present.contains(number))
}

/// Key of the object that says a floor.
pub fn floor_key(tenant: TenantId, timeline: TimelineId, floor: Lsn, content_crc32c: u32) -> String {
    format!("{}/{:016X}-{content_crc32c:08X}", Item::WalFloor.of_timeline(tenant, timeline), floor.0)
}

/// The floor that the object with this key says; none for other objects.
pub fn floor_of(key: &str) -> Option<Lsn> {
    let (floor, _) = key.rsplit('/').next()?.split_once('-')?;
    hex_number(floor).map(Lsn).filter(|_| Item::of(key) == Some(Item::WalFloor))
}

/// A timeline's floor; 0 while none of its WAL has gone.
pub async fn floor(store: &ObjectStore, tenant: TenantId, timeline: TimelineId) -> Result<Lsn, StoreError> {
    let listed = store.list_all(&Item::WalFloor.of_timeline(tenant, timeline)).await?;
    Ok(listed.iter().filter_map(|object| floor_of(&object.key)).max().unwrap_or(Lsn::INVALID))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gap_is_temporary_only_within_the_window_and_after_the_last_tail() {
        const SIZE: u64 = 16 << 20;
        let (tenant, id) = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));
        let key = |item: Item, number: u64| {
            format!("{}/{}", item.of_timeline(tenant, id), Lsn(number * SIZE).segment_file_name(SIZE))
        };
        let gap = |segments: &[u64], other: Option<String>| {
            let keys: Vec<_> = segments.iter().map(|number| key(Item::Segment, *number)).chain(other).collect();
            temporary_gap(keys.iter(), SIZE)
        };
        let tail = |number| Some(format!("{}-{:016X}-{:016X}", key(Item::Tail, number), 1, number * SIZE + 8));
        assert_eq!([gap(&[], None), gap(&[3, 4, 5], None), gap(&[3, 5, 7], None)], [None, None, Some(4)]);
        assert_eq!(gap(&[3, 5, 6, 7, 8, 9, 10, 11], None), Some(4));
        assert_eq!(gap(&[3, 5, 6, 7, 8, 9, 10, 11, 12], None), None, "12 was uploaded after 4");
        assert_eq!([gap(&[3, 5], tail(4)), gap(&[3, 5], tail(6))], [Some(4), None]);
        assert_eq!(gap(&[1, 5], Some(floor_key(tenant, id, Lsn(4 * SIZE), 0))), Some(4));
    }

    /// What has a segment is deleted some day: nothing of a stranger may have one.
    #[test]
    fn only_names_of_ours_have_a_segment_or_a_floor() {
        let (tenant, id) = (TenantId::from_bytes([1; 16]), TimelineId::from_bytes([2; 16]));
        let key = |item: Item, name: &str| format!("{}/{name}", item.of_timeline(tenant, id));
        let of = |item, name: &str| segment_of(&key(item, name), 16 << 20);
        let (whole, tail) = ("000000010000000100000002", "000000010000000100000002-0000000000000009-0000000102000050");
        for (item, name) in [(Item::Segment, whole), (Item::Tail, tail)] {
            assert_eq!([of(item, name), of(item, &format!("{name}.zst"))], [Some(258); 2]);
            assert_eq!([of(item, &format!("{name}.saved")), of(item, &name[1..]), of(Item::Layer, name)], [None; 3]);
        }
        assert_eq!([of(Item::Segment, tail), of(Item::Tail, whole), of(Item::Segment, "ä")], [None; 3]);

        let floor = floor_key(tenant, id, Lsn(0x1_0A00_0000), 0xbeef);
        assert!(floor.ends_with("/wal_floor/000000010A000000-0000BEEF"), "{floor}");
        assert_eq!(floor_of(&floor), Some(Lsn(0x1_0A00_0000)));
        assert_eq!(floor_of(&floor.replace("wal_floor", "layers")), None);
    }
}
