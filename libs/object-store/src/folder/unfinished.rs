//! A file that is written in parallel parts, and then becomes an object of a directory store.

use std::{
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
};

use bytes::Bytes;
use ogel_service::{durable_file, task::spawn_blocking};
use parking_lot::RwLock;

use super::{COPY_BYTES, check_length};

/// Writeback starts after each step of this size, so that the final fsync does not delay commits on the same disk.
const WRITEBACK_BYTES: u64 = 1 << 20;

/// The file `KEY#NUMBER`, which no listing shows.
pub(crate) struct Unfinished {
    object: PathBuf,
    path: PathBuf,
    state: RwLock<State>,
}

enum State {
    Open(File),
    /// The outcome of [`Unfinished::finish`]. It is final, because a second fsync succeeds without writing anything.
    Finished(Result<bool, String>),
}

impl Unfinished {
    /// Blocks.
    pub(super) fn create(object: PathBuf) -> io::Result<Self> {
        let number = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let mut path = object.clone().into_os_string();
        path.push(format!("#{number}"));
        object.parent().map(durable_file::create_folders).transpose()?;
        Ok(Self { state: RwLock::new(State::Open(File::create_new(&path)?)), path: path.into(), object })
    }

    pub(crate) async fn write(self: Arc<Self>, content: Bytes, offset: u64) -> io::Result<()> {
        let write = move || {
            let mut pieces = content.chunks(WRITEBACK_BYTES as usize).zip((offset..).step_by(WRITEBACK_BYTES as usize));
            pieces.try_for_each(|(piece, offset)| self.write_piece(piece, offset))
        };
        spawn_blocking(write).await?
    }

    pub(crate) async fn copy(self: Arc<Self>, from: Arc<File>, range: Range<u64>, offset: u64) -> io::Result<()> {
        let copy = move || {
            let mut buffer = vec![0; COPY_BYTES as usize];
            range.clone().step_by(COPY_BYTES as usize).try_for_each(|start| {
                let piece = &mut buffer[..COPY_BYTES.min(range.end - start) as usize];
                from.read_exact_at(piece, start)?;
                self.write_piece(piece, offset + start - range.start)
            })
        };
        spawn_blocking(copy).await?
    }

    fn write_piece(&self, piece: &[u8], offset: u64) -> io::Result<()> {
        let State::Open(file) = &*self.state.read() else { return Err(io::Error::other("the file is finished")) };
        file.write_all_at(piece, offset)?;
        #[cfg(target_os = "linux")]
        if let end = offset + piece.len() as u64
            && end.is_multiple_of(WRITEBACK_BYTES)
        {
            // For dirty pages, this advice starts the writeback. The fsync reports its errors.
            let length = std::num::NonZero::new(WRITEBACK_BYTES);
            let _ = rustix::fs::fadvise(file, end - WRITEBACK_BYTES, length, rustix::fs::Advice::DontNeed);
        }
        Ok(())
    }

    /// Gives the file its object's name, durably. Returns `false` if that name is taken and may not be overwritten.
    pub(crate) async fn finish(self: Arc<Self>, size_bytes: u64, overwrites: bool) -> io::Result<bool> {
        let finish = move || {
            let mut state = self.state.write();
            let outcome = match std::mem::replace(&mut *state, State::Finished(Ok(false))) {
                State::Open(file) => self.publish(file, size_bytes, overwrites).map_err(|error| error.to_string()),
                State::Finished(outcome) => outcome,
            };
            *state = State::Finished(outcome.clone());
            outcome.map_err(io::Error::other)
        };
        spawn_blocking(finish).await?
    }

    fn publish(&self, file: File, size_bytes: u64, overwrites: bool) -> io::Result<bool> {
        durable_file::sync_and_read_anew(&file)?;
        // Some mounts take a file's content only when it is closed.
        drop(file);
        check_length(&self.path, size_bytes)?;
        // Unlike a rename, a link is refused where another writer was faster. Both fail after `discard`.
        match if overwrites { fs::rename(&self.path, &self.object) } else { fs::hard_link(&self.path, &self.object) } {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            named => named.and_then(|()| durable_file::sync_parent(&self.object)).map(|()| true),
        }
    }

    /// Removes the temporary name, so that a part that is still being written cannot become an object.
    pub(crate) fn discard(&self) {
        let _else_it_is_abandoned = fs::remove_file(&self.path);
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.discard();
    }
}
