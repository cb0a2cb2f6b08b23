//! A file that a client uploads to its SQL session, because an import reads it more than once.
//!
//! The file is unlinked as soon as it is created, so it disappears with the session or the process.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

use control_plane_catalog::{problem::Problem, secrets};
use ogel_csv::{Scan, Source};
use ogel_service::disk_space::free_bytes;

/// The catalog is on the same disk, and must remain writable.
const MIN_FREE_BYTES: u64 = 256 << 20;

pub struct Upload {
    file: File,
    pub size_bytes: u64,
    /// The latest scan of the file, which makes answering a question fast.
    pub scan: Option<Scan>,
}

fn storage_problem(error: io::Error) -> Problem {
    Problem::not_now(format!("could not store the file in the control plane's data directory: {error}"))
}

/// Refuses to store `more_bytes` of a file unless the disk could then hold the whole file once more.
pub fn check_space(directory: &Path, more_bytes: u64, file_bytes: u64) -> Result<(), Problem> {
    let free = free_bytes(directory).map_err(storage_problem)?;
    let needed = more_bytes.saturating_add(file_bytes.max(MIN_FREE_BYTES));
    if free < needed {
        return Err(Problem::rule(format!(
            "the file needs {} of free disk space on the control plane, which has {}; hint: compress the file \
             with gzip, or split it",
            ogel_util::size(needed),
            ogel_util::size(free)
        )));
    }
    Ok(())
}

impl Upload {
    pub fn create(directory: &Path) -> Result<Self, Problem> {
        let path = directory.join(format!("upload-{}", secrets::uuid()));
        let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let file = file.and_then(|file| std::fs::remove_file(&path).map(|()| file)).map_err(storage_problem)?;
        Ok(Self { file, size_bytes: 0, scan: None })
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Problem> {
        self.file.write_all_at(bytes, self.size_bytes).map_err(storage_problem)?;
        self.size_bytes += bytes.len() as u64;
        self.scan = None;
        Ok(())
    }

    /// The file as a source that reports the fraction read to `progress`, and fails once that returns false.
    pub fn source<F: Fn(f64) -> bool>(&self, progress: F) -> Watched<'_, F> {
        Watched { upload: self, progress }
    }
}

pub struct Watched<'a, F> {
    upload: &'a Upload,
    progress: F,
}

impl<F: Fn(f64) -> bool> Source for Watched<'_, F> {
    fn open(&self) -> Box<dyn Read + '_> {
        Box::new(Pass { source: self, offset: 0 })
    }
}

struct Pass<'a, F> {
    source: &'a Watched<'a, F>,
    offset: u64,
}

impl<F: Fn(f64) -> bool> Read for Pass<'_, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Watched { upload, progress } = self.source;
        if !progress(self.offset as f64 / upload.size_bytes.max(1) as f64) {
            return Err(io::Error::other("the import was cancelled"));
        }
        // A failed append may have left bytes after the end.
        let length = (upload.size_bytes - self.offset).min(buffer.len() as u64) as usize;
        let read = upload.file.read_at(&mut buffer[..length], self.offset)?;
        self.offset += read as u64;
        Ok(read)
    }
}
