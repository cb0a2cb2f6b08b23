//! Writes and removes large files in small steps, so that commits on the same disk do not wait for them.
//!
//! The fsync of a large file fills the disk's queue, and so does the discard of its blocks. Either delays a concurrent
//! WAL flush until it has finished. Outside Linux, files are written and removed as usual.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::Path,
};

const WRITEBACK_BYTES: u64 = 1 << 20;

/// A new file that is written sequentially, and whose writeback starts meanwhile. It still needs an fsync.
pub struct WriteBehind {
    file: File,
    written_bytes: u64,
    started_bytes: u64,
}

impl WriteBehind {
    /// The file must be empty.
    pub fn new(file: File) -> Self {
        Self { file, written_bytes: 0, started_bytes: 0 }
    }

    /// Ends the sequential writes.
    pub fn into_file(self) -> File {
        self.file
    }
}

impl Write for WriteBehind {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.written_bytes += count as u64;
        // The last memory page would be written twice if it were incomplete.
        let end = self.written_bytes - self.written_bytes % WRITEBACK_BYTES;
        if end > self.started_bytes {
            #[cfg(target_os = "linux")]
            linux::start_writeback(&self.file, self.started_bytes..end);
            self.started_bytes = end;
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Keeps the blocks of a large file allocated while its name is removed. When this is dropped, a background thread
/// frees them gradually, unless the file still has a name or is open elsewhere.
pub struct Removal(Option<File>);

impl Removal {
    /// Returns `None` if the file is small, or cannot be freed gradually. Blocks.
    pub fn prepare(path: &Path) -> Option<Self> {
        #[cfg(target_os = "linux")]
        return linux::open_if_large(path).map(|file| Self(Some(file)));
        #[cfg(not(target_os = "linux"))]
        path.exists().then_some(Self(None))
    }
}

impl Drop for Removal {
    fn drop(&mut self) {
        #[cfg(target_os = "linux")]
        self.0.take().into_iter().for_each(linux::free_later);
    }
}

/// Like [`fs::remove_file`], but the space of a large file becomes free a few seconds later at most.
pub fn remove(path: &Path) -> io::Result<()> {
    let _removal = Removal::prepare(path);
    fs::remove_file(path)
}

/// The number of files that can wait to be freed. Further ones are freed at once, so that the disk does not fill up.
pub const MAX_WAITING_FILES: usize = 8;

#[cfg(target_os = "linux")]
mod linux {
    use std::{
        fs::{self, File},
        io,
        ops::Range,
        os::{fd::AsRawFd, unix::fs::MetadataExt},
        path::Path,
        sync::{LazyLock, mpsc},
        time::Instant,
    };

    const TRUNCATE_BYTES: u64 = 8 << 20;
    /// ext4, XFS and Btrfs. Network and FUSE file systems may keep a removed file visible while it is open.
    const FILE_SYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
    const F_SETSIG: libc::c_int = 10;

    /// This call does not wait for the writes, so it leaves their errors to the fsync.
    pub fn start_writeback(file: &File, range: Range<u64>) {
        let (start, length) = (range.start as i64, (range.end - range.start) as i64);
        // SAFETY: the descriptor is open, and the call takes no pointers.
        unsafe { libc::sync_file_range(file.as_raw_fd(), start, length, libc::SYNC_FILE_RANGE_WRITE) };
    }

    pub fn open_if_large(path: &Path) -> Option<File> {
        let is_large = fs::symlink_metadata(path).ok()?.len() > 2 * TRUNCATE_BYTES;
        let is_suitable = is_large && FILE_SYSTEMS.contains(&(rustix::fs::statfs(path).ok()?.f_type as u32));
        is_suitable.then(|| File::open(path).ok())?
    }

    pub fn free_later(file: File) {
        static QUEUE: LazyLock<mpsc::SyncSender<File>> = LazyLock::new(|| {
            let (sender, files) = mpsc::sync_channel(super::MAX_WAITING_FILES);
            let free_all = move || files.into_iter().for_each(|file| _ = free_gradually(file));
            _ = std::thread::Builder::new().name("free-files".into()).spawn(free_all);
            sender
        });
        // After any failure, closing the file frees it at once.
        _ = QUEUE.try_send(file);
    }

    /// Returns the number of bytes that it has freed.
    fn free_gradually(readable: File) -> io::Result<u64> {
        let metadata = readable.metadata()?;
        if metadata.nlink() > 0 {
            return Ok(0);
        }
        let file = File::options().write(true).open(format!("/proc/self/fd/{}", readable.as_raw_fd()))?;
        drop(readable);
        if is_open_elsewhere(&file) {
            return Ok(0);
        }
        for step in (0..metadata.len().div_ceil(TRUNCATE_BYTES)).rev() {
            let began = Instant::now();
            file.set_len(step * TRUNCATE_BYTES)?;
            std::thread::sleep(began.elapsed());
        }
        Ok(metadata.len() - file.metadata()?.len())
    }

    /// The kernel grants a write lease only if no process has opened the file a second time.
    fn is_open_elsewhere(file: &File) -> bool {
        // SAFETY: the descriptor is open, and the commands take integers.
        let fails = |command, argument: libc::c_int| unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } != 0;
        // A concurrent open sends a signal. SIGURG is ignored, whereas the default would terminate the process.
        fails(F_SETSIG, libc::SIGURG)
            || fails(libc::F_SETLEASE, libc::F_WRLCK)
            || fails(libc::F_SETLEASE, libc::F_UNLCK)
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        const SIZE: u64 = 3 * TRUNCATE_BYTES + 1;

        #[test]
        fn only_a_file_that_nobody_can_read_is_truncated() {
            let directory = tempfile::tempdir().unwrap();
            let (path, link) = (directory.path().join("layer"), directory.path().join("link"));
            File::create(&path).unwrap().set_len(SIZE).unwrap();
            fs::hard_link(&path, &link).unwrap();

            let file = File::open(&path).unwrap();
            fs::remove_file(&path).unwrap();
            assert_eq!(free_gradually(file).unwrap(), 0, "it has a second name");

            let (file, reader) = (File::open(&link).unwrap(), File::open(&link).unwrap());
            fs::remove_file(&link).unwrap();
            assert_eq!(free_gradually(file).unwrap(), 0, "it has a reader");
            assert_eq!(reader.metadata().unwrap().len(), SIZE);

            assert_eq!(free_gradually(reader).unwrap(), SIZE);
        }
    }
}
