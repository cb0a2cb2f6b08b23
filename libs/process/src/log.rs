//! The log file of a process: reading its end, and rotating it.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use ogel_service::health::Job;

/// The rotation of all logs that this process owns.
pub const ROTATION: Job = Job::routine("log_rotation", "could not rotate a log");
/// A larger log is rotated.
const MAX_BYTES: u64 = 64 << 20;
/// The interval between two checks of a log's size.
pub const ROTATION_INTERVAL: Duration = Duration::from_secs(10);

/// So much of a log's end is read for its last line.
const LAST_LINE_BYTES: u64 = 16 << 10;

/// The last bytes of a log, as many as that at most.
pub fn end_of(log: &Path, bytes: u64) -> io::Result<Vec<u8>> {
    let (mut file, mut end) = (File::open(log)?, Vec::new());
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(bytes)))?;
    file.take(bytes).read_to_end(&mut end)?;
    Ok(end)
}

/// Its last line that says something: mostly why the process ended, or what it waits for.
pub fn last_line(log: &Path) -> String {
    let end = end_of(log, LAST_LINE_BYTES).unwrap_or_default();
    let text = String::from_utf8_lossy(&end);
    text.lines()
        .rev()
        .map(str::trim)
        .find(|line| !line.is_empty())
        .unwrap_or("the process produced no output")
        .to_owned()
}

/// The file that holds the previous contents of `log`.
pub fn rotated(log: &Path) -> PathBuf {
    let mut name = log.as_os_str().to_owned();
    name.push(".1");
    name.into()
}

/// Moves the contents of a log that exceeds 64 MB to [`rotated`]. The writer keeps its descriptor, which must be in
/// append mode. A line that it writes between the end of the copy and the truncation is lost.
pub fn rotate(log: &Path) -> io::Result<()> {
    rotate_above(log, MAX_BYTES)
}

fn rotate_above(log: &Path, max_bytes: u64) -> io::Result<()> {
    let length = match log.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?.len(),
    };
    if length <= max_bytes {
        return Ok(());
    }
    let mut file = File::options().read(true).write(true).open(log)?;
    // A log that has never been rotated can be larger than the free disk space, so only its end is copied.
    file.seek(SeekFrom::Start(length.saturating_sub(2 * max_bytes)))?;
    let mut copy = File::options().write(true).create(true).truncate(true).mode(0o600).open(rotated(log))?;
    io::copy(&mut file, &mut copy)?;
    file.set_len(0)
}

/// Runs [`rotate`] without blocking the runtime, and reports a failure to the health model and on standard error.
pub async fn rotate_or_report(log: &Path) {
    // The usual case needs no thread, which would otherwise never be idle for long enough to exit.
    if log.metadata().map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |file| file.len() <= MAX_BYTES) {
        return ROTATION.succeed(log.display());
    }
    let path = log.to_owned();
    let Ok(result) = ogel_service::task::spawn_blocking(move || rotate(&path)).await else { return };
    ROTATION.report(log.display(), &result);
    if let Err(error) = result {
        // `eprintln!` would panic if standard error is on the same full disk.
        let _unreported = writeln!(io::stderr(), "ogel: could not rotate {}: {error}", log.display());
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn rotation_keeps_the_end_and_the_writer_continues() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("proxy.log");
        rotate_above(&log, 4).unwrap();
        let mut writer = File::options().create(true).append(true).open(&log).unwrap();
        let mut after = |text: &str| {
            writer.write_all(text.as_bytes()).unwrap();
            rotate_above(&log, 4).unwrap();
            [&log, &rotated(&log)].map(|path| fs::read_to_string(path).unwrap_or_default())
        };
        assert_eq!(after("abcd"), ["abcd", ""]);
        assert_eq!(after("e"), ["", "abcde"]);
        assert_eq!(after("f"), ["f", "abcde"]);
        assert_eq!(after("0123456789"), ["", "23456789"]);
    }
}
