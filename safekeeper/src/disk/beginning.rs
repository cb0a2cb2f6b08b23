//! The beginning of a segment, packed: what a log that nobody writes to needs of its last one.
//!
//! A new branch gets its parent's WAL up to its start, and a timeline at rest keeps what it has of the last segment: then it goes on without an object store.
//! `.packed-SEGMENT` holds it as the archive's objects do ([`packed`]). All of that is committed and never changes, so it is true whenever it is
//! there, whatever the segment's own file has: readers take it from here first. It goes when the file has it too.
//!
//! Branches that begin at one position share it, as links of one file: who has a branch for each test has thousands of them.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use ogel_service::durable_file;

use crate::archive::packed::{self, HEAD_BYTES, Index, PIECE_BYTES, PackedError};

/// How the names begin.
pub const PREFIX: &str = ".packed-";
/// Less than this is not worth the work.
const LEAST_BYTES: usize = 64 << 10;
/// So many parents can have branches made at the same time.
const MOST_SHARED: usize = 16;

/// Those that were made last, for the next ones that are the same.
static LAST: Mutex<VecDeque<PathBuf>> = Mutex::new(VecDeque::new());

/// Where it is, for a segment's own file.
fn path(segment: &Path) -> PathBuf {
    let name = segment.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    segment.with_file_name(format!("{PREFIX}{name}"))
}

fn damaged(error: PackedError) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("could not decompress the initial part of a WAL segment: {error}"),
    )
}

/// Keeps this WAL, if that takes much less room than a file of it. Tells whether it did; what it keeps is durable.
pub fn keep(segment: &Path, wal: &[u8]) -> io::Result<bool> {
    if wal.len() < LEAST_BYTES || is_incompressible(wal)? {
        return Ok(false);
    }
    let packed = packed::pack(wal)?;
    let is_worth_it = is_worth_packing(wal, &packed);
    if is_worth_it && !share(&path(segment), &packed)? {
        keep_packed(segment, &packed)?;
    }
    Ok(is_worth_it)
}

fn is_worth_packing(wal: &[u8], packed: &[u8]) -> bool {
    packed.len() < wal.len() / 2
}

/// Judges by a sample, because compressing 16 MiB in vain would dominate the creation of a branch.
fn is_incompressible(wal: &[u8]) -> io::Result<bool> {
    let sample: Vec<u8> = wal.as_chunks::<{ 1 << 20 }>().0.iter().flat_map(|part| &part[..32 << 10]).copied().collect();
    Ok(!sample.is_empty() && !is_worth_packing(&sample, &packed::pack(&sample)?))
}

/// Lets the next timelines of its tenant have what was kept, if they begin with the same. The segment is where it stays.
pub fn share_with_next(segment: &Path) {
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
    last.push_front(path(segment));
    last.truncate(MOST_SHARED);
}

/// The folder that has those of a tenant: a safekeeper shares nothing with another one on the same disk.
fn tenant(path: &Path) -> Option<&Path> {
    path.parent()?.parent()
}

/// Has a file of the same content here, too. Such files are replaced, and never written to.
fn share(own: &Path, packed: &[u8]) -> io::Result<bool> {
    let last = LAST.lock().unwrap_or_else(PoisonError::into_inner).clone();
    // Where there are no links, or no more of them, it gets a file of its own. The other name may stand for another file by now, so the link is read.
    let is_linked = last.iter().filter(|other| tenant(other) == tenant(own) && holds(other, packed)).any(|other| {
        let is_same = fs::hard_link(other, own).is_ok() && holds(own, packed);
        if !is_same {
            drop(fs::remove_file(own)); // else it is replaced
        }
        is_same
    });
    if is_linked && let Some(folder) = own.parent() {
        durable_file::sync_folder(folder)?;
    }
    Ok(is_linked)
}

/// Keeps WAL that is packed already. What is there already may be shared, and stays so.
pub fn keep_packed(segment: &Path, packed: &[u8]) -> io::Result<()> {
    let path = path(segment);
    if holds(&path, packed) { Ok(()) } else { durable_file::replace(&path, packed) }
}

fn holds(path: &Path, packed: &[u8]) -> bool {
    fs::metadata(path).is_ok_and(|known| known.len() == packed.len() as u64)
        && fs::read(path).is_ok_and(|known| known == packed)
}

/// Whether anything is kept of a segment, be it damaged.
pub fn is_there(segment: &Path) -> bool {
    path(segment).exists()
}

/// Whether a timeline's folder keeps anything packed.
pub fn is_any_in(folder: &Path) -> bool {
    let names = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names.into_iter().any(|name| name.as_encoded_bytes().starts_with(PREFIX.as_bytes()))
}

/// How much WAL is kept of a segment, if any.
pub fn kept_bytes(segment: &Path) -> io::Result<Option<u64>> {
    Ok(open(segment)?.map(|(_, wal_bytes)| wal_bytes))
}

fn open(segment: &Path) -> io::Result<Option<(File, u64)>> {
    let file = match File::open(path(segment)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut head = [0; HEAD_BYTES as usize];
    file.read_exact_at(&mut head, 0)?;
    let wal_bytes = packed::wal_bytes(&head).map_err(damaged)?;
    Ok(Some((file, wal_bytes)))
}

/// Reads what is kept of the segment from `offset` on; returns how much of `into` that is. Every piece is checked.
pub fn read(segment: &Path, offset: u64, into: &mut [u8]) -> io::Result<usize> {
    let Some((file, wal_bytes)) = open(segment)? else { return Ok(0) };
    let range = offset..wal_bytes.min(offset + into.len() as u64);
    if range.is_empty() {
        return Ok(0);
    }
    let wal = read_range(&file, wal_bytes, range)?;
    into[..wal.len()].copy_from_slice(&wal);
    Ok(wal.len())
}

/// All that is kept of the segment.
pub fn read_all(segment: &Path) -> io::Result<Option<Bytes>> {
    let Some((file, wal_bytes)) = open(segment)? else { return Ok(None) };
    read_range(&file, wal_bytes, 0..wal_bytes).map(Some)
}

/// The CRC-32C of all that is kept of the segment. Every piece is checked, and only one is in memory at a time.
pub fn checksum(segment: &Path) -> io::Result<Option<u32>> {
    let Some((file, wal_bytes)) = open(segment)? else { return Ok(None) };
    let mut checksum = 0;
    for start in (0..wal_bytes).step_by(PIECE_BYTES as usize) {
        let piece = read_range(&file, wal_bytes, start..wal_bytes.min(start + PIECE_BYTES))?;
        checksum = crc32c::crc32c_append(checksum, &piece);
    }
    Ok(Some(checksum))
}

fn read_range(file: &File, wal_bytes: u64, range: Range<u64>) -> io::Result<Bytes> {
    let piece = |range: Range<u64>| {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
    };
    let index = Index::parse(&piece(0..packed::index_bytes(wal_bytes))?, wal_bytes).map_err(damaged)?;
    let stored = piece(index.stored_range(&range))?;
    index.unpack(range, &stored).map_err(damaged)
}

/// Forgets it.
pub fn remove(segment: &Path) -> io::Result<()> {
    match fs::remove_file(path(segment)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn what_is_kept_is_read_in_any_part() {
        let folder = tempfile::tempdir().unwrap();
        let segment = folder.path().join("000000010000000000000001");
        let wal: Vec<u8> = (0..600_000_u32).flat_map(|number| (number / 1000).to_be_bytes()).collect();
        assert!(!keep(&segment, &wal[..1000]).unwrap(), "so little has no file of its own");
        assert_eq!((kept_bytes(&segment).unwrap(), read_all(&segment).unwrap()), (None, None));
        assert!(keep(&segment, &wal).unwrap());
        let stored = fs::metadata(path(&segment)).unwrap().len();
        assert!(stored < wal.len() as u64 / 10, "{stored} bytes");
        assert_eq!(kept_bytes(&segment).unwrap(), Some(wal.len() as u64));
        assert_eq!(read_all(&segment).unwrap().unwrap(), wal);
        for (offset, length, kept) in [(0, 10, 10), (262_000, 1000, 1000), (2_399_990, 100, 10), (2_400_000, 5, 0)] {
            let mut into = vec![0; length];
            assert_eq!(read(&segment, offset as u64, &mut into).unwrap(), kept);
            assert_eq!(into[..kept], wal[offset..offset + kept]);
        }
        // One piece is damaged: the others are read.
        let mut bytes = fs::read(path(&segment)).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path(&segment), bytes).unwrap();
        assert_eq!(read(&segment, 0, &mut [0; 100]).unwrap(), 100);
        assert_eq!(read_all(&segment).unwrap_err().kind(), io::ErrorKind::InvalidData);
        remove(&segment).unwrap();
        assert_eq!(kept_bytes(&segment).unwrap(), None);
    }

    #[test]
    fn branches_of_one_position_share_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let segment = |place: &str| {
            let timeline = folder.path().join(place);
            fs::create_dir_all(&timeline).unwrap();
            timeline.join("000000010000000000000001")
        };
        let links = |segment: &Path| fs::metadata(path(segment)).unwrap().nlink();
        let wal = |last: u8| [vec![7; 200_000], vec![last]].concat();
        let made = |place: &str, last: u8| {
            let segment = segment(place);
            assert!(keep(&segment, &wal(last)).unwrap());
            share_with_next(&segment);
            segment
        };
        let (first, second) = (made("tenant/1", 1), made("tenant/2", 1));
        assert_eq!([links(&made("tenant/3", 2)), links(&made("another/4", 1)), links(&first)], [1, 1, 2]);
        // Its tail is archived.
        keep_packed(&first, &packed::pack(&wal(1)).unwrap()).unwrap();
        assert_eq!(links(&first), 2);
        // One is written to, and comes to rest again.
        keep_packed(&first, &packed::pack(&wal(3)).unwrap()).unwrap();
        assert_eq!(read_all(&second).unwrap().unwrap(), wal(1));
        remove(&second).unwrap();
        assert_eq!(read_all(&first).unwrap().unwrap(), wal(3));
    }

    #[test]
    fn what_does_not_pack_stays_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let mut random = 1_u64;
        let noise = || {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (random >> 56) as u8
        };
        let wal: Vec<u8> = std::iter::repeat_with(noise).take(200_000).collect();
        assert!(!keep(&folder.path().join("segment"), &wal).unwrap());
    }
}
