//! Blocks: codec u8, raw length u32, stored bytes, crc32c u32 over all before it.

use std::{cell::RefCell, io};

use bytes::Bytes;

use super::{
    Packing, differences,
    format::{number, take},
};
use crate::{
    keyspace::{KEY_SIZE, Key, KeyRange},
    layer::{VersionKind, file::format::BlockRef, tombstone::Tombstone},
};
use ogel_ids::Lsn;
use wal_decoder::key::{PAGE_SIZE, Page};
use zstd::bulk::{Compressor, Decompressor};

const RAW: u8 = 0;
const ZSTD: u8 = 1;
const DIFFERENCES: u8 = 2;
const HEAD: usize = 5;
const CHECKSUM: usize = 4;
/// Longest block that is unpacked: PostgreSQL's longest record, and then some. A damaged length must not cost memory.
const MAX_RAW_BYTES: usize = 1100 << 20;

thread_local! {
    /// A context is 100 KiB and more: made for each block, it costs more than the work on the block.
    static CONTEXTS: RefCell<Contexts> = const { RefCell::new(Contexts { compressor: None, decompressor: None }) };
}

/// Of zstd, one of each kind per thread that ever needed it.
struct Contexts {
    compressor: Option<Compressor<'static>>,
    decompressor: Option<Decompressor<'static>>,
}

fn compress(raw: &[u8], level: i32) -> io::Result<Vec<u8>> {
    CONTEXTS.with_borrow_mut(|contexts| {
        let compressor = match &mut contexts.compressor {
            Some(compressor) => compressor,
            none => none.insert(Compressor::new(level)?),
        };
        compressor.set_compression_level(level)?;
        compressor.compress(raw)
    })
}

fn decompress(stored: &[u8], raw_len: usize) -> io::Result<Vec<u8>> {
    with_decompressor(|decompressor| decompressor.decompress(stored, raw_len))
}

fn with_decompressor<T>(work: impl FnOnce(&mut Decompressor<'static>) -> io::Result<T>) -> io::Result<T> {
    CONTEXTS.with_borrow_mut(|contexts| match &mut contexts.decompressor {
        Some(decompressor) => work(decompressor),
        none => work(none.insert(Decompressor::new()?)),
    })
}

/// Encodes a block; compresses when asked to and when that makes it smaller.
pub(super) fn encode(raw: &[u8], packing: Packing) -> Vec<u8> {
    let compressed = packing.zstd_level().and_then(|level| compress(raw, level).ok());
    let (codec, stored) = match &compressed {
        Some(stored) if stored.len() < raw.len() => (ZSTD, stored.as_slice()),
        _ => (RAW, raw),
    };
    seal(codec, raw.len(), stored)
}

/// Encodes a page image as a block of its own. `frame` is its compressed form, if that is known.
pub(super) fn encode_page(page: &[u8], frame: Option<&PackedPage>, packing: Packing) -> Vec<u8> {
    match frame.filter(|_| packing.zstd_level().is_some()) {
        Some(frame) => seal(ZSTD, page.len(), frame.frame()),
        None => encode(page, packing.of_pages()),
    }
}

pub(super) fn encode_index(entries: &[IndexEntry], packing: Packing) -> Vec<u8> {
    let raw_len = entries.len() * IndexEntry::SIZE;
    if packing.has_differences() {
        return seal(DIFFERENCES, raw_len, &differences::pack(entries));
    }
    let mut raw = Vec::with_capacity(raw_len);
    entries.iter().for_each(|entry| entry.encode(&mut raw));
    encode(&raw, packing)
}

fn seal(codec: u8, raw_len: usize, stored: &[u8]) -> Vec<u8> {
    let raw_len = u32::try_from(raw_len).expect("values are below 4 GiB and so are blocks");
    let mut block = Vec::with_capacity(HEAD + stored.len() + CHECKSUM);
    block.push(codec);
    block.extend_from_slice(&raw_len.to_be_bytes());
    block.extend_from_slice(stored);
    block.extend_from_slice(&crc32c::crc32c(&block).to_be_bytes());
    block
}

/// Checks and unpacks a block.
pub(super) fn decode(block: &[u8]) -> Result<Vec<u8>, &'static str> {
    let Checked { codec, raw_len, stored } = check(block)?;
    let raw = match codec {
        RAW => stored.to_vec(),
        ZSTD => decompress(stored, raw_len).map_err(|_| "could not decompress a block")?,
        DIFFERENCES => differences::unpack(stored, raw_len).ok_or("could not decode an index block")?,
        _ => return Err("a block has an unknown codec"),
    };
    if raw.len() != raw_len { Err("a block has the wrong length") } else { Ok(raw) }
}

/// Verifies and decodes the index block of a chunk.
pub(super) fn decode_index(block: &[u8]) -> Result<Vec<IndexEntry>, &'static str> {
    let Checked { codec, raw_len, stored } = check(block)?;
    differences::entries(stored, raw_len).filter(|_| codec == DIFFERENCES).ok_or("could not decode an index block")
}

/// Like [`decode_index`], but returns only the first entry, and the entries of `key`.
pub(super) fn decode_index_of(block: &[u8], key: &Key) -> Result<(IndexEntry, Vec<IndexEntry>), &'static str> {
    let Checked { codec, raw_len, stored } = check(block)?;
    let found = differences::entries_of(stored, raw_len, key);
    found.filter(|_| codec == DIFFERENCES).ok_or("could not decode an index block")
}

/// A block whose checksum is right.
struct Checked<'a> {
    codec: u8,
    raw_len: usize,
    stored: &'a [u8],
}

fn check(block: &[u8]) -> Result<Checked<'_>, &'static str> {
    if block.len() < HEAD + CHECKSUM {
        return Err("a block is too short");
    }
    let (content, checksum) = block.split_at(block.len() - CHECKSUM);
    if crc32c::crc32c(content).to_be_bytes() != checksum {
        return Err("block checksum mismatch");
    }
    let raw_len = u32::from_be_bytes(take(content, 1)) as usize;
    if raw_len > MAX_RAW_BYTES {
        return Err("a block exceeds the maximum size");
    }
    Ok(Checked { codec: content[0], raw_len, stored: &content[HEAD..] })
}

/// A page as it is stored when it has a block for itself: a zstd frame, shorter than the page.
#[derive(Debug, Clone)]
pub struct PackedPage(Bytes);

impl PackedPage {
    /// Checks a block and takes the page out of it, if it holds a packed page and nothing else.
    pub(super) fn of(block: &Bytes) -> Result<Option<Self>, &'static str> {
        if block.first() == Some(&RAW) {
            return Ok(None); // verified when it is decoded
        }
        let Checked { codec, raw_len, stored } = check(block)?;
        let is_page = codec == ZSTD && raw_len == PAGE_SIZE && stored.len() < PAGE_SIZE;
        Ok(is_page.then(|| Self(block.slice_ref(stored))))
    }

    /// One that was taken out of its block before.
    pub(super) fn cached(frame: Bytes) -> Self {
        Self(frame)
    }

    /// The frame.
    pub fn frame(&self) -> &Bytes {
        &self.0
    }

    pub(super) fn to_bytes(&self) -> Result<Bytes, &'static str> {
        let page = decompress(&self.0, PAGE_SIZE).ok().filter(|page| page.len() == PAGE_SIZE);
        page.map(Bytes::from).ok_or("could not decompress a block")
    }

    /// Unpacks it. `false` when the frame does not hold a page; `page` is undefined then.
    pub fn unpack(&self, page: &mut Page) -> bool {
        let unpacked = with_decompressor(|decompressor| decompressor.decompress_to_buffer(&self.0, &mut page[..]));
        unpacked.is_ok_and(|length| length == PAGE_SIZE)
    }
}

/// One version in an index block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct IndexEntry {
    pub key: Key,
    pub lsn: Lsn,
    pub kind: VersionKind,
    pub block: BlockRef,
    /// Of the value in the unpacked block.
    pub offset: u32,
    pub len: u32,
}

impl IndexEntry {
    pub const SIZE: usize = KEY_SIZE + 8 + 1 + 12 + 8;

    #[inline]
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&[0; Self::SIZE]);
        let bytes = &mut out[start..][..Self::SIZE];
        bytes[..18].copy_from_slice(self.key.as_bytes());
        bytes[18..26].copy_from_slice(&self.lsn.0.to_be_bytes());
        bytes[26] = self.kind as u8;
        bytes[27..35].copy_from_slice(&self.block.offset.to_be_bytes());
        bytes[35..39].copy_from_slice(&self.block.len.to_be_bytes());
        bytes[39..43].copy_from_slice(&self.offset.to_be_bytes());
        bytes[43..].copy_from_slice(&self.len.to_be_bytes());
    }

    /// The entry at this place of an unpacked index block; the caller has checked the bounds.
    pub fn decode(block: &[u8], place: usize) -> Result<Self, &'static str> {
        let bytes = &block[place * Self::SIZE..(place + 1) * Self::SIZE];
        Ok(Self {
            key: Key::from_bytes(take(bytes, 0)),
            lsn: Lsn(number(bytes, 18)),
            kind: VersionKind::from_number(bytes[26]).ok_or("an index entry has an unknown kind")?,
            block: BlockRef { offset: number(bytes, 27), len: u32::from_be_bytes(take(bytes, 35)) },
            offset: u32::from_be_bytes(take(bytes, 39)),
            len: u32::from_be_bytes(take(bytes, 43)),
        })
    }

    /// Whether the value may be a page that has the block for itself.
    pub fn may_be_lone_page(&self) -> bool {
        self.offset == 0 && self.len as usize == PAGE_SIZE && self.kind == VersionKind::Image
    }

    /// Key and LSN at this place, as bytes, which compare as they do.
    pub fn position(block: &[u8], place: usize) -> &[u8] {
        &block[place * Self::SIZE..place * Self::SIZE + KEY_SIZE + 8]
    }
}

/// One index block in the root block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RootEntry {
    /// Key and LSN of the block's first version.
    pub first: [u8; KEY_SIZE + 8],
    pub block: BlockRef,
}

impl RootEntry {
    pub const SIZE: usize = KEY_SIZE + 8 + 12;

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.first);
        out.extend_from_slice(&self.block.offset.to_be_bytes());
        out.extend_from_slice(&self.block.len.to_be_bytes());
    }

    pub fn decode(bytes: &[u8; Self::SIZE]) -> Self {
        let block = BlockRef { offset: number(bytes, 26), len: u32::from_be_bytes(take(bytes, 34)) };
        Self { first: take(bytes, 0), block }
    }
}

const TOMBSTONE_SIZE: usize = 2 * KEY_SIZE + 8;

pub(super) fn encode_tombstone(tombstone: &Tombstone, out: &mut Vec<u8>) {
    out.extend_from_slice(tombstone.range.start.as_bytes());
    out.extend_from_slice(tombstone.range.end.as_bytes());
    out.extend_from_slice(&tombstone.lsn.0.to_be_bytes());
}

pub(super) fn decode_tombstones(raw: &[u8]) -> Result<impl Iterator<Item = Tombstone> + '_, &'static str> {
    if !raw.len().is_multiple_of(TOMBSTONE_SIZE) {
        return Err("the tombstone block has the wrong length");
    }
    Ok(raw.as_chunks::<TOMBSTONE_SIZE>().0.iter().map(|bytes| Tombstone {
        range: KeyRange { start: Key::from_bytes(take(bytes, 0)), end: Key::from_bytes(take(bytes, KEY_SIZE)) },
        lsn: Lsn(number(bytes, 2 * KEY_SIZE)),
    }))
}
