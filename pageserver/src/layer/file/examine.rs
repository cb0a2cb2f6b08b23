//! A whole layer file looked through: every checksum, every bound, every order. For tools; readers check what they read.

use std::collections::{BTreeMap, HashMap};

use ogel_ids::Lsn;
use ogel_object_store::transfer::Reader;
use wal_decoder::key::PAGE_SIZE;

use super::{
    FORMAT_VERSION, LayerHeader, LayerKind,
    block::{self, IndexEntry, RootEntry},
    chunk::Chunk,
    examine_input::{Blocks, Streamed},
    format::{BlockRef, FOOTER_SIZE, Footer, FormatError, HEADER_SIZE, is_chunked, take},
    locator::Locator,
};
use crate::{
    keyspace::{Key, KeyRange},
    layer::{VersionKind, tombstone::Tombstone},
};

/// Findings that are told; a file with more is as useless.
const MAX_PROBLEMS: usize = 50;
const TOO_SHORT: &str = "the file is too short to be a layer file";

/// What a file holds and what is wrong with it.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Examined {
    /// As the file says.
    #[serde(skip)]
    pub header: LayerHeader,
    /// Versions in the index.
    pub versions: u64,
    /// Blocks of values.
    pub data_blocks: u64,
    /// From here to the end is the separable index.
    pub index_offset: u64,
    /// Tombstones.
    #[serde(skip)]
    pub tombstones: Vec<Tombstone>,
    /// What is wrong; empty when the file is sound.
    pub problems: Vec<String>,
}

/// One version, as the index has it.
#[derive(Debug, Clone)]
pub struct ExaminedVersion<'a> {
    /// Whose.
    pub key: Key,
    /// End of its record.
    pub lsn: Lsn,
    /// How it is stored.
    pub kind: VersionKind,
    /// Its value; `None` when its block is damaged.
    pub value: Option<&'a [u8]>,
}

/// Looks through a file; `visit` is shown every version that the index still names. `Err`: nothing in it can be read, and why.
pub fn examine(mut bytes: &[u8], mut visit: impl FnMut(ExaminedVersion<'_>)) -> Result<Examined, String> {
    let ends = (bytes.first_chunk::<HEADER_SIZE>(), bytes.last_chunk::<FOOTER_SIZE>());
    let (Some(head), Some(end), true) = (ends.0, ends.1, bytes.len() >= HEADER_SIZE + FOOTER_SIZE) else {
        return Err(TOO_SHORT.to_owned());
    };
    let ends = Ends::decode(head, end, bytes.len() as u64)?;
    Ok(Examiner::run(&mut bytes, &ends, None, &mut visit))
}

/// The same checks while a file is downloaded, with only its index in memory. `visit` sees the versions of `wanted`, in
/// any order.
pub fn examine_stream(
    reader: &mut Reader<'_>,
    wanted: Option<Key>,
    visit: &mut dyn FnMut(ExaminedVersion<'_>),
) -> Result<Examined, String> {
    let (size_bytes, failed) = (reader.size_bytes(), |error: std::io::Error| error.to_string());
    if size_bytes < (HEADER_SIZE + FOOTER_SIZE) as u64 {
        return Err(TOO_SHORT.to_owned());
    }
    let end = reader.peek(size_bytes - FOOTER_SIZE as u64..size_bytes).map_err(failed)?;
    let head = reader.read_range(0..HEADER_SIZE as u64).map_err(failed)?;
    let ends = Ends::decode(&take(&head, 0), &take(&end, 0), size_bytes)?;
    let mut blocks = Streamed::new(reader, end, ends.footer.index_offset).map_err(failed)?;
    let deferred = Some(Deferred { wanted, blocks: BTreeMap::new() });
    let examined = Examiner::run(&mut blocks, &ends, deferred, &mut |version| {
        if Some(version.key) == wanted {
            visit(version);
        }
    });
    blocks.finish().map(|()| examined).map_err(failed)
}

struct Ends {
    header: LayerHeader,
    is_chunked: bool,
    footer: Footer,
    size_bytes: u64,
}

impl Ends {
    fn decode(head: &[u8; HEADER_SIZE], end: &[u8; FOOTER_SIZE], size_bytes: u64) -> Result<Self, String> {
        if ogel_object_store::encryption::envelope::is_encrypted(head) {
            return Err("the file is encrypted; `pageserver check --deep` verifies it with OGEL_KEY".to_owned());
        }
        let (header, footer) = (LayerHeader::decode(head).map_err(told)?, Footer::decode(end).map_err(told)?);
        Ok(Self { header, is_chunked: is_chunked(head), footer, size_bytes })
    }
}

/// Before format version 3, the index does not name the data blocks in file order. A stream reads them afterwards.
struct Deferred {
    wanted: Option<Key>,
    /// By place: the entry that reaches furthest into the block, and the entries of `wanted`.
    blocks: BTreeMap<(u64, u32), (IndexEntry, Vec<IndexEntry>)>,
}

fn told(error: FormatError) -> String {
    match error {
        FormatError::Damaged(what) => what.to_owned(),
        FormatError::FutureVersion(found) => {
            format!("the file has format version {found}, but this release supports versions up to {FORMAT_VERSION}")
        }
    }
}

struct Examiner<'a> {
    blocks: &'a mut dyn Blocks,
    deferred: Option<Deferred>,
    examined: Examined,
    /// Every block seen.
    places: Vec<BlockRef>,
    /// The data block looked at last, and a page that has one for itself, by place; `None` when it is damaged.
    data: HashMap<(u64, u32), Option<Vec<u8>>>,
}

impl Examiner<'_> {
    fn run(
        blocks: &mut dyn Blocks,
        ends: &Ends,
        deferred: Option<Deferred>,
        mut visit: &mut dyn FnMut(ExaminedVersion<'_>),
    ) -> Examined {
        let Ends { header, footer, .. } = *ends;
        let (index_offset, tombstones) = (footer.index_offset, Vec::new());
        let examined = Examined { header, versions: 0, data_blocks: 0, index_offset, tombstones, problems: Vec::new() };
        let mut examiner = Examiner { blocks, deferred, examined, places: Vec::new(), data: HashMap::new() };
        examiner.tombstones(&footer);
        if ends.is_chunked {
            examiner.chunks(&footer, &mut visit);
        } else {
            examiner.versions(&footer, &mut visit);
        }
        for (furthest, wanted) in examiner.deferred.take().into_iter().flat_map(|all| all.blocks.into_values()) {
            let block = examiner.block("data block", furthest.block);
            examiner.examined.data_blocks += 1;
            examiner.value(&furthest, block.as_deref(), &mut |_| {});
            wanted.iter().for_each(|entry| examiner.value(entry, block.as_deref(), visit));
        }
        examiner.count(&footer);
        examiner.gaps(ends.size_bytes);
        examiner.examined
    }

    fn problem(&mut self, what: impl Into<String>) {
        if self.examined.problems.len() < MAX_PROBLEMS {
            self.examined.problems.push(what.into());
        }
    }

    fn block(&mut self, what: &str, place: BlockRef) -> Option<Vec<u8>> {
        self.places.push(place);
        match self.blocks.stored(place).as_deref().ok_or("the block is outside the file").and_then(block::decode) {
            Ok(raw) => Some(raw),
            Err(error) => {
                self.problem(format!("{what} at {}: {error}", place.offset));
                None
            }
        }
    }

    fn tombstones(&mut self, footer: &Footer) {
        let Some(raw) = self.block("tombstones", footer.tombstones) else { return };
        let tombstones: Vec<Tombstone> = match block::decode_tombstones(&raw) {
            Ok(tombstones) => tombstones.collect(),
            Err(error) => return self.problem(error),
        };
        let lsns = self.examined.header.lsns;
        for tombstone in &tombstones {
            if tombstone.range.start >= tombstone.range.end || tombstone.lsn > lsns.end {
                self.problem(format!("invalid tombstone at LSN {} for key {}", tombstone.lsn, tombstone.range.start));
            }
        }
        if !tombstones.is_sorted() {
            self.problem("the tombstones are out of order");
        }
        self.examined.tombstones = tombstones;
    }

    fn versions(&mut self, footer: &Footer, visit: &mut impl FnMut(ExaminedVersion<'_>)) {
        let Some(root) = self.block("root", footer.root) else { return };
        if root.len() % RootEntry::SIZE != 0 {
            return self.problem("the root block has the wrong length");
        }
        let mut last: Option<(Key, Lsn)> = None;
        for entry in root.as_chunks().0.iter().map(RootEntry::decode) {
            let Some(index) = self.block("index block", entry.block) else { continue };
            if index.is_empty() || index.len() % IndexEntry::SIZE != 0 {
                self.problem(format!("index block at {} has the wrong length", entry.block.offset));
                continue;
            }
            if IndexEntry::position(&index, 0) != entry.first {
                self.problem(format!(
                    "the first entry of the index block at {} does not match the root block",
                    entry.block.offset
                ));
            }
            for place in 0..index.len() / IndexEntry::SIZE {
                self.examined.versions += 1;
                match IndexEntry::decode(&index, place) {
                    Ok(entry) => self.version(&entry, &mut last, visit),
                    Err(error) => self.problem(format!("index block at {}: {error}", entry.block.offset)),
                }
            }
        }
    }

    fn chunks(&mut self, footer: &Footer, visit: &mut impl FnMut(ExaminedVersion<'_>)) {
        let Some(raw) = self.block("locator", footer.root) else { return };
        let Some(locator) = Locator::decode(&raw, footer.index_offset) else {
            return self.problem("the layer's key index (locator) is malformed");
        };
        let mut last: Option<(Key, Lsn)> = None;
        for place in locator.chunks_in(KeyRange::ALL) {
            self.places.push(place.place);
            self.examined.data_blocks += 1;
            let stored = self.blocks.stored(place.place);
            let checked = stored.ok_or("the block is outside the file").and_then(|stored| {
                let chunk = Chunk::decode(&stored, &place)?;
                let mut is_located = last.is_none_or(|(key, _)| key != place.key || place.continues(&key));
                for entry in &chunk.entries {
                    self.examined.versions += 1;
                    self.position(entry, &mut last);
                    is_located &= locator.present.contains(&entry.key);
                    let value = chunk.bytes(entry)?;
                    visit(ExaminedVersion { key: entry.key, lsn: entry.lsn, kind: entry.kind, value: Some(&value) });
                }
                is_located.then_some(()).ok_or("a key is missing from the layer's key index (locator)")
            });
            if let Err(error) = checked {
                self.problem(format!("chunk at {}: {error}", place.place.offset));
            }
        }
    }

    fn count(&mut self, footer: &Footer) {
        if self.examined.versions != footer.entries && self.examined.problems.is_empty() {
            self.problem(format!(
                "the file contains {} versions, but its footer specifies {}",
                self.examined.versions, footer.entries
            ));
        }
    }

    fn position(&mut self, entry: &IndexEntry, last: &mut Option<(Key, Lsn)>) {
        let what = || format!("{} at {}", entry.key.describe(), entry.lsn);
        let LayerHeader { lsns, keys, kind, .. } = self.examined.header;
        if last.replace((entry.key, entry.lsn)).is_some_and(|last| last > (entry.key, entry.lsn)) {
            self.problem(format!("{}: the entry is out of order", what()));
        }
        if !keys.contains(&entry.key) {
            self.problem(format!("{}: the key is outside the file's range", what()));
        }
        if entry.lsn > lsns.end || kind == LayerKind::Delta && entry.lsn <= lsns.start {
            self.problem(format!("{}: the LSN is outside the file's range", what()));
        }
    }

    fn version(
        &mut self,
        entry: &IndexEntry,
        last: &mut Option<(Key, Lsn)>,
        visit: &mut impl FnMut(ExaminedVersion<'_>),
    ) {
        self.position(entry, last);
        let place = (entry.block.offset, entry.block.len);
        if let Some(deferred) = &mut self.deferred {
            let reach = |entry: &IndexEntry| u64::from(entry.offset) + u64::from(entry.len);
            let (furthest, wanted) = deferred.blocks.entry(place).or_insert((*entry, Vec::new()));
            *furthest = std::cmp::max_by_key(*furthest, *entry, reach);
            return wanted.extend(Some(*entry).filter(|entry| Some(entry.key) == deferred.wanted));
        }
        let mut is_lone_page = false;
        if !self.data.contains_key(&place) {
            let block = self.block("data block", entry.block);
            self.examined.data_blocks += 1;
            is_lone_page = entry.may_be_lone_page() && block.as_ref().is_some_and(|block| block.len() == PAGE_SIZE);
            if !is_lone_page {
                self.data.clear(); // values of a block lie side by side in the index, but for pages with blocks of their own
            }
            self.data.insert(place, block);
        }
        let block = self.data.remove(&place).flatten();
        self.value(entry, block.as_deref(), visit);
        if !is_lone_page {
            self.data.insert(place, block);
        }
    }

    fn value(&mut self, entry: &IndexEntry, block: Option<&[u8]>, visit: &mut dyn FnMut(ExaminedVersion<'_>)) {
        let (start, len) = (entry.offset as usize, entry.len as usize);
        let value = block.map(|block| start.checked_add(len).and_then(|end| block.get(start..end)));
        visit(ExaminedVersion { key: entry.key, lsn: entry.lsn, kind: entry.kind, value: value.flatten() });
        if value == Some(None) {
            self.problem(format!("{} at {}: its value is outside its block", entry.key.describe(), entry.lsn));
        }
    }

    /// Every byte between header and footer belongs to one block.
    fn gaps(&mut self, size_bytes: u64) {
        self.places.sort_unstable_by_key(|place| (place.offset, place.len));
        self.places.dedup();
        let mut at = HEADER_SIZE as u64;
        let mut wrong = None;
        for place in &self.places {
            if place.offset != at {
                wrong.get_or_insert(at.min(place.offset));
            }
            at = place.end();
        }
        if at != size_bytes - FOOTER_SIZE as u64 {
            wrong.get_or_insert(at);
        }
        if let Some(wrong) = wrong.filter(|_| self.examined.problems.is_empty()) {
            self.problem(format!("blocks overlap or leave a gap at offset {wrong}"));
        }
    }
}
