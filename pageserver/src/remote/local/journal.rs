//! The file with a timeline's durable manifest: a full manifest, and the entries of the log after it.
//!
//! Each record is a length and a CRC-32C (u32), a [`Head`] as one line of JSON, and a body. The file is valid up to its
//! first damaged record, and its last base applies. All functions block.

use std::{
    fs::{self, File},
    io::{self, Write},
    ops::Range,
    path::Path,
};

use ogel_ids::{Generation, Lsn, ObjectStoreId};
use ogel_service::durable_file;
use serde::{Deserialize, Serialize};

use crate::{
    manifest::{Edit, Manifest},
    remote::layout::LogPlace,
};

pub const FILE_NAME: &str = "manifest-journal";
pub(super) const VERSION: u32 = 1;
const FRAME_BYTES: usize = 8;

/// Describes one object of the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub(super) version: u32,
    pub store: ObjectStoreId,
    /// That of the claim under which it was written.
    pub writer: String,
    pub generation: Generation,
    pub(super) sequence: u32,
    pub disk_consistent_lsn: Lsn,
    /// The body is a full manifest. Otherwise it is an edit, or empty for an object that changes nothing.
    pub(super) is_base: bool,
}

impl Head {
    pub fn place(&self) -> LogPlace {
        LogPlace { generation: self.generation, sequence: self.sequence }
    }

    pub(super) fn encode(&self, body: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        out.extend(u32::try_from(line.len() + body.len()).map_err(io::Error::other)?.to_be_bytes());
        out.extend(crc32c::crc32c_append(crc32c::crc32c(&line), body).to_be_bytes());
        out.extend(line);
        out.extend(body);
        Ok(())
    }
}

/// The valid part of a journal.
pub struct Recorded {
    /// Of the last record.
    pub head: Head,
    bytes: Vec<u8>,
    /// Those of the last base and of the records after it.
    bodies: Vec<Range<usize>>,
}

/// The head of the record at this offset, and where its body is.
fn decode(bytes: &[u8], offset: usize) -> Option<(Head, Range<usize>)> {
    let number = |at: usize| Some(u32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
    let start = offset + FRAME_BYTES;
    let content = bytes.get(start..start + number(offset)? as usize)?;
    if crc32c::crc32c(content) != number(offset + 4)? {
        return None;
    }
    let line = content.iter().position(|byte| *byte == b'\n')?;
    let head = serde_json::from_slice::<Head>(&content[..line]).ok().filter(|head| head.version == VERSION)?;
    Some((head, start + line + 1..start + content.len()))
}

impl Recorded {
    pub fn read(directory: &Path) -> Option<Self> {
        Self::parse(fs::read(directory.join(FILE_NAME)).ok()?)
    }

    fn parse(mut bytes: Vec<u8>) -> Option<Self> {
        let (mut head, first) = decode(&bytes, 0).filter(|(head, _)| head.is_base)?;
        let (mut end, mut bodies) = (first.end, vec![first]);
        while let Some((next, body)) = decode(&bytes, end) {
            if next.is_base {
                bodies.clear();
            }
            (head, end) = (next, body.end);
            bodies.push(body);
        }
        bytes.truncate(end);
        Some(Self { head, bytes, bodies })
    }

    pub fn manifest(&self) -> anyhow::Result<Manifest> {
        let mut bodies = self.bodies.iter().map(|range| &self.bytes[range.clone()]);
        let mut manifest = Manifest::decode(bodies.next().unwrap_or_default())?;
        for body in bodies.filter(|body| !body.is_empty()) {
            manifest.apply(&Edit::decode(body)?)?;
        }
        Ok(manifest)
    }

    /// The valid bytes of the file, and those of its last base.
    pub(super) fn sizes(&self) -> (u64, u64) {
        (self.bytes.len() as u64, self.bodies.first().map_or(0, |base| base.len() as u64))
    }
}

/// Writes records after the first `valid_bytes` of the file. A crash leaves at least those, if they were durable.
pub(super) fn append(directory: &Path, valid_bytes: u64, records: &[u8]) -> io::Result<File> {
    let mut file = File::options().append(true).create(valid_bytes == 0).open(directory.join(FILE_NAME))?;
    file.set_len(valid_bytes)?;
    file.write_all(records)?;
    Ok(file)
}

/// Replaces the file durably with records that begin with a base.
pub(super) fn replace(directory: &Path, records: &[u8]) -> io::Result<()> {
    durable_file::replace(&directory.join(FILE_NAME), records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::{Lease, codec::tests::sample};

    #[test]
    fn a_torn_journal_yields_the_state_of_its_last_complete_record() -> anyhow::Result<()> {
        let (mut manifest, mut bytes, mut states) = (sample(), Vec::new(), Vec::new());
        for sequence in 0..5 {
            let lease = Lease { lsn: manifest.gc_cutoff, expires_s: 1 };
            let edit = Edit::LeaseAdded { id: format!("lease {sequence}"), lease };
            manifest.apply(&edit)?;
            let head = Head {
                version: VERSION,
                store: ObjectStoreId::from_bytes([1; 16]),
                writer: "ab".into(),
                generation: Generation(2),
                sequence,
                disk_consistent_lsn: manifest.disk_consistent_lsn,
                is_base: sequence % 3 == 0,
            };
            head.encode(&if head.is_base { manifest.encode() } else { edit.encode() }, &mut bytes)?;
            states.push((bytes.len(), head, manifest.clone()));
        }
        for length in states.iter().flat_map(|(end, ..)| [end - 20, end - 1, *end]) {
            let expected = states.iter().rfind(|(end, ..)| *end <= length).cloned();
            // After a crash the file may have its full length, and zeros at its end.
            let mut torn = bytes[..length].to_vec();
            torn.resize(bytes.len(), 0);
            let found =
                Recorded::parse(torn).map(|one| anyhow::Ok((one.bytes.len(), one.head.clone(), one.manifest()?)));
            assert_eq!(found.transpose()?, expected, "{length} bytes");
        }
        Ok(())
    }
}
