//! Reads a file in parts. A directory is sent as a tar archive.

use std::{
    fs::{self, File},
    io::{self, Write},
    mem,
    path::{Path, PathBuf},
    thread,
};

use anyhow::{Context, ensure};
use ogel_import_api::MAX_PART_BYTES;
use tokio::sync::mpsc::{Receiver, Sender, channel};

type Part = io::Result<Vec<u8>>;

pub enum Input {
    Stdin,
    File(File),
    Directory(Vec<PathBuf>),
}

impl Input {
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        if path == Path::new("-") {
            return Ok(Self::Stdin);
        }
        // A connection string with a mistyped scheme must not be printed with its password.
        let text = path.to_string_lossy();
        ensure!(
            path.exists() || !text.contains("://") && !text.contains("password="),
            "the source is neither a file nor a postgres:// URL"
        );
        let failed = || format!("could not read {}", path.display());
        if !path.is_dir() {
            return File::open(path).map(Self::File).with_context(failed);
        }
        ensure!(path.join("toc.dat").exists(), "directory {} is not a dump: it has no toc.dat", path.display());
        let files = fs::read_dir(path)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>());
        Ok(Self::Directory(files.with_context(failed)?.into_iter().filter(|file| file.is_file()).collect()))
    }

    /// 0 if unknown.
    pub fn size_bytes(&self) -> u64 {
        match self {
            Self::Stdin => 0,
            Self::File(file) => file.metadata().map_or(0, |file| file.len()),
            Self::Directory(files) => files.iter().flat_map(fs::metadata).map(|file| file.len()).sum(),
        }
    }

    /// Reads on a thread of its own, so that Ctrl-C does not wait for standard input.
    pub fn parts(self) -> Receiver<Part> {
        let (sender, receiver) = channel(1);
        thread::spawn(move || {
            let mut parts = Parts { sender, buffer: Vec::new() };
            if let Err(error) = self.write_to(&mut parts).and_then(|()| parts.flush()) {
                let _the_upload_may_have_ended = parts.sender.blocking_send(Err(error));
            }
        });
        receiver
    }

    fn write_to(self, output: &mut Parts) -> io::Result<()> {
        match self {
            Self::Stdin => io::copy(&mut io::stdin(), output).map(drop),
            Self::File(mut file) => io::copy(&mut file, output).map(drop),
            Self::Directory(files) => {
                let mut archive = tar::Builder::new(output);
                archive.sparse(false);
                for file in &files {
                    archive.append_path_with_name(file, file.file_name().unwrap_or_default())?;
                }
                archive.finish()
            }
        }
    }
}

struct Parts {
    sender: Sender<Part>,
    buffer: Vec<u8>,
}

impl Write for Parts {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == MAX_PART_BYTES {
            self.flush()?;
        }
        let length = data.len().min(MAX_PART_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&data[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sender.blocking_send(Ok(mem::take(&mut self.buffer))).map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}
