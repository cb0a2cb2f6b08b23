//! Files in the folder of a running Postgres. It is the tenant's, who could put a link or a pipe there.

use std::{
    fs::File,
    io::{self, Read},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

/// Opens it for reading. That follows no link of this name, and waits for no writer.
pub fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// At most `limit_bytes` of the file.
pub fn read(path: &Path, limit_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    open(path)?.take(limit_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}
