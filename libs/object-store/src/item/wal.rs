//! What safekeepers and pageservers both read in the names of a timeline's WAL: the segment of an object, and the floor.
//!
//! ```text
//! wal_floor/LLLLLLLLLLLLLLLL-CCCCCCCC    L: the floor, C: CRC-32C of the content, both hexadecimal
//! ```
//!
//! The **floor** is the first byte of a segment. From there on the archived WAL has no gaps; below it only single segments are left. It never
//! falls, so the highest name counts, and whoever knows an older floor only takes more WAL to be there than is.

use ogel_ids::{Lsn, TenantId, TimelineId};

use super::Item;
use crate::{ObjectStore, StoreError, encryption::split_key_number};

/// Digits of PostgreSQL's name of a segment.
const SEGMENT_DIGITS: usize = 24;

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
