//! The table of contents of a `pg_dump` archive, versions 1.12 to 1.16.
//!
//! ```text
//! "PGDMP" major minor revision int_size offset_size format compression time(7 ints) 3 strings  count  entry…
//! int:    sign(1) magnitude(4, little-endian)        string: int length (negative: null), bytes
//! ```
//!
//! `pg_restore --list` shows neither the sizes of entries nor the files that it would open.

use std::{cmp::Reverse, io::Read};

use anyhow::{Context, ensure};

const CUSTOM_FORMAT: u8 = 1;
const VERSIONS: std::ops::RangeInclusive<u8> = 12..=16;

#[derive(Debug, Default)]
pub struct Entry {
    pub id: i32,
    pub is_table: bool,
    pub is_table_data: bool,
    pub is_large_objects: bool,
    /// In a directory archive.
    pub file: String,
    /// In a custom archive; 0 if unknown.
    pub offset: u64,
    pub size_bytes: u64,
}

struct Reader<R>(R);

impl<R: Read> Reader<R> {
    fn bytes<const N: usize>(&mut self) -> anyhow::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes).context("the file is truncated")?;
        Ok(bytes)
    }

    fn int(&mut self) -> anyhow::Result<i32> {
        let [sign, magnitude @ ..] = self.bytes::<5>()?;
        let value = i32::try_from(u32::from_le_bytes(magnitude)).context("the file is corrupt")?;
        Ok(if sign == 0 { value } else { -value })
    }

    /// Ends at the first NUL, as it does for `pg_restore`.
    fn string(&mut self) -> anyhow::Result<Option<String>> {
        let Ok(length) = u64::try_from(self.int()?) else { return Ok(None) };
        let mut bytes = Vec::new();
        ensure!(self.0.by_ref().take(length).read_to_end(&mut bytes)? as u64 == length, "the file is truncated");
        Ok(bytes.split(|byte| *byte == 0).next().map(|text| String::from_utf8_lossy(text).into_owned()))
    }

    fn skip(&mut self, ints: usize, strings: usize) -> anyhow::Result<()> {
        (0..ints).try_for_each(|_| self.int().map(drop))?;
        (0..strings).try_for_each(|_| self.string().map(drop))
    }
}

pub fn read(input: impl Read, is_custom: bool) -> anyhow::Result<Vec<Entry>> {
    let mut reader = Reader(input);
    ensure!(&reader.bytes()? == b"PGDMP", "the file was not written by pg_dump");
    let [major, minor, _revision, int_size, offset_size, format] = reader.bytes()?;
    ensure!(
        major == 1 && VERSIONS.contains(&minor) && (int_size, offset_size) == (4, 8),
        "archive version {major}.{minor} is not supported; hint: create a plain SQL dump"
    );
    ensure!(
        (format == CUSTOM_FORMAT) == is_custom,
        "the file is only part of a dump; hint: import the whole directory"
    );
    if minor >= 15 { reader.bytes::<1>().map(drop) } else { reader.skip(1, 0) }?;
    reader.skip(7, 3)?;
    let mut entries = Vec::new();
    for _ in 0..reader.int()? {
        let id = reader.int()?;
        reader.skip(1, 3)?;
        let kind = reader.string()?.unwrap_or_default();
        reader.skip(1, 5 + usize::from(minor >= 14))?;
        reader.skip(usize::from(minor >= 16), 2)?;
        while reader.string()?.is_some() {}
        let (is_table, is_table_data, is_large_objects) = (kind == "TABLE", kind == "TABLE DATA", kind == "BLOBS");
        let mut entry = Entry { id, is_table, is_table_data, is_large_objects, ..Entry::default() };
        if is_custom {
            let [_state, offset @ ..] = reader.bytes::<9>()?;
            entry.offset = u64::from_le_bytes(offset);
        } else {
            entry.file = reader.string()?.unwrap_or_default();
            ensure!(!entry.file.contains('/'), "the archive refers to a file outside its directory");
        }
        entries.push(entry);
    }
    Ok(entries)
}

/// Divides entries into at most `shares` lists of similar size. Each list keeps the order of the archive.
pub fn distribute<'a>(entries: &[&'a Entry], shares: usize) -> Vec<Vec<&'a Entry>> {
    let mut order: Vec<usize> = (0..entries.len()).collect();
    order.sort_by_key(|index| Reverse(entries[*index].size_bytes));
    let mut lists = vec![(0, Vec::new()); shares.min(entries.len())];
    for index in order {
        let (size, list) = lists.iter_mut().min_by_key(|(size, _)| *size).expect("there is an entry, so a list");
        *size += entries[index].size_bytes + 1;
        list.push(index);
    }
    let in_order = |(_, mut list): (u64, Vec<usize>)| {
        list.sort_unstable();
        list.into_iter().map(|index| entries[index]).collect()
    };
    lists.into_iter().map(in_order).collect()
}
