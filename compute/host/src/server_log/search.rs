//! Reads a log in chunks of complete entries, so that its size does not determine the memory use.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt,
};

use ogel_api::server_log::ServerLogEntry;

use super::parse::{self, Selection, UnknownTime};

const CHUNK_BYTES: u64 = 256 << 10;
/// How far beyond its chunk an entry is followed: first the usual length, then the maximum.
const OVERHANG_BYTES: [u64; 2] = [16 << 10, 16 << 20];

/// An open file, with its size when it was opened.
pub struct LogFile {
    pub file: File,
    pub bytes: u64,
}

#[derive(Debug)]
pub enum Error {
    Io(io::Error),
    UnknownTime,
}

impl From<UnknownTime> for Error {
    fn from(UnknownTime: UnknownTime) -> Self {
        Self::UnknownTime
    }
}

/// The index of a file, and an offset in it.
pub type Chunk = (usize, u64);

pub struct Search {
    /// Oldest first.
    pub files: Vec<LogFile>,
    pub selection: Selection,
}

impl Search {
    /// The entries that begin in a chunk.
    fn read(&self, (index, offset): Chunk) -> Result<String, Error> {
        let LogFile { file, bytes } = &self.files[index];
        let mut text = Vec::new();
        for overhang in OVERHANG_BYTES {
            // The byte before the chunk shows whether a line begins with it.
            let end = (offset + CHUNK_BYTES + overhang).min(*bytes);
            text = vec![b'\n'; (end - offset) as usize + 1];
            let read = file.read_exact_at(&mut text[usize::from(offset == 0)..], offset.saturating_sub(1));
            read.map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => Error::Io(io::Error::other("the log was rotated while it was being read")),
                _ => Error::Io(error),
            })?;
            let Some(start) = parse::entry_start(&text, 0).filter(|start| *start as u64 <= CHUNK_BYTES) else {
                return Ok(String::new());
            };
            let next = parse::entry_start(&text, CHUNK_BYTES as usize).or((end == *bytes).then_some(text.len()));
            if let Some(next) = next {
                return Ok(String::from_utf8_lossy(&text[start..next]).into_owned());
            }
            text.drain(..start);
        }
        Ok(String::from_utf8_lossy(&text).into_owned() + " [truncated]")
    }

    fn newest_first(&self) -> impl Iterator<Item = Chunk> {
        let offsets = |(index, log): (usize, &LogFile)| {
            (0..log.bytes.div_ceil(CHUNK_BYTES)).map(move |number| (index, number * CHUNK_BYTES))
        };
        self.files.iter().enumerate().flat_map(offsets).rev()
    }

    /// Passes the chunks that overlap the time range to `visit`, newest first, until that returns false.
    fn visit(&self, visit: &mut dyn FnMut(Chunk, &str) -> Result<bool, Error>) -> Result<(), Error> {
        let Selection { from, to, .. } = self.selection;
        for chunk in self.newest_first() {
            let text = self.read(chunk)?;
            let first = self.selection.first_time(&text)?;
            let is_later = first.zip(to).is_some_and(|(first, to)| first >= to);
            let is_last = first.zip(from).is_some_and(|(first, from)| first < from);
            if !is_later && !visit(chunk, &text)? || is_last {
                break;
            }
        }
        Ok(())
    }

    /// The last `limit` selected entries, oldest first.
    pub fn last(&self, limit: usize) -> Result<Vec<ServerLogEntry>, Error> {
        let mut found = Vec::new();
        self.visit(&mut |_, text| {
            found.extend(parse::entries(text, &self.selection, limit - found.len())?.into_iter().rev());
            Ok(found.len() < limit)
        })?;
        found.reverse();
        found.iter_mut().for_each(|entry| entry.prefix.truncate(entry.prefix.trim_end().len()));
        Ok(found)
    }

    /// The chunks that may contain selected entries, newest first.
    pub fn chunks(&self) -> Result<Vec<Chunk>, Error> {
        let mut chunks = Vec::new();
        self.visit(&mut |chunk, _| {
            chunks.push(chunk);
            Ok(true)
        })?;
        Ok(chunks)
    }

    /// The selected entries of a chunk, in PostgreSQL's format.
    pub fn text(&self, chunk: Chunk) -> Result<String, Error> {
        Ok(parse::entries(&self.read(chunk)?, &self.selection, usize::MAX)?.iter().map(parse::format).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use jiff::Timestamp;

    use super::*;

    #[test]
    fn entries_are_neither_split_nor_repeated_at_chunk_boundaries() {
        let entry = |second: u64| {
            let prefix = format!("1970-01-01 00:00:{second:02}.000 UTC [1] ");
            let length = if second == 7 { 3 * CHUNK_BYTES } else { CHUNK_BYTES / 9 };
            format!("{prefix}ERROR:  {}\n\tmore\n{prefix}STATEMENT:  {second}\n", "x".repeat(length as usize))
        };
        let file = |seconds: std::ops::Range<u64>| {
            let (mut file, text) = (tempfile::tempfile().unwrap(), seconds.map(entry).collect::<String>());
            file.write_all(text.as_bytes()).unwrap();
            LogFile { file, bytes: text.len() as u64 }
        };
        for (from, to) in [(0, 40), (7, 8), (19, 31)] {
            let [start, end] = [from, to].map(|second| Timestamp::from_second(second as i64).ok());
            let selection = Selection { from: start, to: end, ..Selection::all() };
            let search = Search { files: vec![file(0..25), file(25..40)], selection };
            let text = search.chunks().unwrap().into_iter().rev().map(|chunk| search.text(chunk).unwrap());
            assert!(text.collect::<String>() == (from..to).map(entry).collect::<String>(), "{from} to {to}");
            let last = search.last(15).unwrap().into_iter().map(|entry| entry.time.unwrap().as_second() as u64);
            assert_eq!(last.collect::<Vec<_>>(), Vec::from_iter(from.max(to.saturating_sub(15))..to));
        }
    }
}
