//! Detects the format of an uploaded file from its first bytes, and extracts archives under a quota.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Cursor, Read},
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use ogel_import_api::job::{Job, UPLOAD_FILE};

use super::toc::{self, Entry};
use crate::{sql::split::BUFFER_BYTES, user::work_directory};

const UNSUPPORTED: [(&[u8], &str); 4] =
    [(b"\xfd7zXZ", "xz"), (b"BZh", "bzip2"), (b"\x04\x22\x4d\x18", "lz4"), (b"PK\x03\x04", "zip")];
const TAR_BLOCK_BYTES: u64 = 512;
/// Each extracted file counts as at least one block of the file system.
const MIN_FILE_BYTES: u64 = 4096;

pub enum Dump {
    /// `size_bytes` is 0 if the file is compressed.
    Script {
        input: Box<dyn BufRead>,
        size_bytes: u64,
        is_transcoded: bool,
    },
    Archive {
        path: PathBuf,
        entries: Vec<Entry>,
    },
}

/// The job's directory.
pub struct Spool<'a> {
    job: &'a Job,
    free_bytes: u64,
}

impl<'a> Spool<'a> {
    pub fn new(job: &'a Job) -> Self {
        Self { job, free_bytes: job.quota_bytes.saturating_sub(job.order.file_bytes) }
    }

    fn write(&mut self, path: &Path, input: impl Read) -> anyhow::Result<u64> {
        let length = io::copy(&mut input.take(self.free_bytes.saturating_add(1)), &mut File::create_new(path)?)?;
        self.free_bytes = self.free_bytes.checked_sub(length.max(MIN_FILE_BYTES)).context(
            "the extracted archive does not fit on the host's disk; hint: free disk space, or import a plain SQL dump",
        )?;
        Ok(length)
    }

    /// Extracts the regular files into one flat directory. An extracted tar archive is a valid directory archive.
    fn extract(&mut self, input: impl Read) -> anyhow::Result<PathBuf> {
        let directory = work_directory(self.job).join("archive");
        fs::create_dir(&directory)?;
        let mut archive = tar::Archive::new(input);
        for member in archive.entries()? {
            let member = member?;
            let (name, size) = (member.path()?.file_name().map(ToOwned::to_owned), member.size());
            if let Some(name) = name.filter(|_| member.header().entry_type().is_file()) {
                ensure!(self.write(&directory.join(name), member)? == size, "the file is truncated");
            }
        }
        // The checksum of a compressed file is at its end.
        io::copy(&mut archive.into_inner(), &mut io::sink())?;
        Ok(directory)
    }
}

fn peek(mut input: Box<dyn Read>) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut start = Vec::new();
    input.by_ref().take(TAR_BLOCK_BYTES).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(input))))
}

pub fn open(spool: &mut Spool<'_>) -> anyhow::Result<Dump> {
    let (job, upload) = (spool.job, spool.job.directory.join(UPLOAD_FILE));
    ensure!(job.order.file_bytes > 0, "the file is empty");
    let size = fs::metadata(&upload).map_or(0, |file| file.len());
    ensure!(
        size == job.order.file_bytes,
        "the upload is incomplete, or the host was restarted ({size} bytes are there)"
    );
    let (start, input) = peek(Box::new(File::open(&upload)?))?;
    if let Some((_, name)) = UNSUPPORTED.iter().find(|(magic, _)| start.starts_with(magic)) {
        bail!("the file is compressed with {name}; hint: decompress it first, or use gzip or zstd");
    }
    let (is_compressed, input): (bool, Box<dyn Read>) = match start[..] {
        [0x1f, 0x8b, ..] => (true, Box::new(Decompressed(flate2::read::MultiGzDecoder::new(input)))),
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => {
            (true, Box::new(Decompressed(zstd::Decoder::new(input)?)))
        }
        _ => (false, input),
    };
    let (start, mut input) = peek(input)?;
    if start.starts_with(b"PGDMP") {
        let path = if is_compressed { work_directory(job).join("archive") } else { upload };
        if is_compressed {
            spool.write(&path, input)?;
        }
        let entries = custom_entries(&path).context("could not read the archive")?;
        return Ok(Dump::Archive { path, entries });
    }
    if start.get(257..262) == Some(b"ustar") {
        let path = spool.extract(input).context("could not extract the archive")?;
        let entries = directory_entries(&path).context("could not read the archive")?;
        return Ok(Dump::Archive { path, entries });
    }
    let (mark_bytes, decode): (usize, Option<Decode>) = match start[..] {
        [0xff, 0xfe, ..] => (2, Some(u16::from_le_bytes)),
        [0xfe, 0xff, ..] => (2, Some(u16::from_be_bytes)),
        [0xef, 0xbb, 0xbf, ..] => (3, None),
        _ if start.contains(&0) => bail!("the file is neither SQL nor an archive of pg_dump"),
        _ => (0, None),
    };
    input.read_exact(&mut vec![0; mark_bytes])?;
    if let Some(decode) = decode {
        input = Box::new(Utf16 { input: BufReader::new(input), decode, pending: Cursor::default() });
    }
    let size_bytes = if is_compressed || decode.is_some() { 0 } else { size };
    let input = Box::new(BufReader::with_capacity(BUFFER_BYTES, input));
    Ok(Dump::Script { input, size_bytes, is_transcoded: mark_bytes > 0 })
}

fn custom_entries(path: &Path) -> anyhow::Result<Vec<Entry>> {
    let mut entries = toc::read(BufReader::new(File::open(path)?), true)?;
    let mut end = fs::metadata(path)?.len();
    for entry in entries.iter_mut().rev().filter(|entry| entry.offset > 0) {
        (entry.size_bytes, end) = (end.saturating_sub(entry.offset), entry.offset.min(end));
    }
    Ok(entries)
}

/// Refuses an archive that would make `pg_restore` read a file outside the directory (H115).
fn directory_entries(directory: &Path) -> anyhow::Result<Vec<Entry>> {
    let file = File::open(directory.join("toc.dat")).ok().context(
        "it has no toc.dat, so pg_dump has not written it; hint: extract the archive, and import the dump in it",
    )?;
    let mut entries = toc::read(BufReader::new(file), false)?;
    let variants = |file: &str| ["", ".gz", ".lz4", ".zst"].map(|suffix| directory.join(format!("{file}{suffix}")));
    for entry in entries.iter_mut().filter(|entry| !entry.file.is_empty() && !entry.is_large_objects) {
        let found = variants(&entry.file).iter().find_map(|path| fs::metadata(path).ok());
        entry.size_bytes = found.with_context(|| format!("the file {} is missing", entry.file))?.len();
    }
    // In a tar archive, the entry names another file than the one that lists the large objects.
    let large_objects = || entries.iter().filter(|entry| entry.is_large_objects);
    for entry in large_objects() {
        let list = directory.join(format!("blobs_{}.toc", entry.id));
        if list.exists() && !directory.join(&entry.file).exists() {
            fs::rename(list, directory.join(&entry.file))?;
        }
    }
    // These lists name further files. Older archives always use `blobs.toc`, whatever their entry says.
    for list in large_objects().map(|entry| entry.file.as_str()).chain(["blobs.toc"]) {
        let [plain, compressed @ ..] = variants(list);
        let has_paths = fs::read(plain).is_ok_and(|names| names.contains(&b'/'));
        let is_plain = list.is_ascii() && ![".gz", ".lz4", ".zst"].iter().any(|suffix| list.ends_with(suffix));
        let is_valid = is_plain && !has_paths && !compressed.iter().any(|path| path.exists());
        ensure!(is_valid, "the list of large objects in {list} is invalid");
    }
    Ok(entries)
}

/// Explains the errors of a decoder.
struct Decompressed<R>(R);

impl<R: Read> Read for Decompressed<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).map_err(|error| io::Error::other(format!("the file is truncated or corrupt: {error}")))
    }
}

type Decode = fn([u8; 2]) -> u16;

/// Converts UTF-16 to UTF-8.
struct Utf16<R> {
    input: R,
    decode: Decode,
    pending: Cursor<Vec<u8>>,
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.pending.fill_buf()?.is_empty() {
            let mut units = Vec::new();
            let is_high_surrogate = |unit: &u16| (0xd800..0xdc00).contains(unit);
            while (units.len() < 4096 || units.last().is_some_and(is_high_surrogate) && units.len() == 4096)
                && !self.input.fill_buf()?.is_empty()
            {
                let mut unit = [0; 2];
                self.input.read_exact(&mut unit)?;
                units.push((self.decode)(unit));
            }
            let text = String::from_utf16(&units).map_err(|_| io::Error::other("the file is not valid UTF-16"))?;
            self.pending = Cursor::new(text.into_bytes());
        }
        self.pending.read(buffer)
    }
}
