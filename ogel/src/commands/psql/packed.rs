//! Dumps that are not SQL as they are: psql would print the first kilobyte of noise.

use std::{
    fs::File,
    io::{self, Read, Seek},
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::{FileExt, FileTypeExt},
    },
};

use anyhow::bail;

/// How such files begin, and what makes SQL of them.
const PACKED: [(&[u8], &str, &str); 8] = [
    (b"\x1f\x8b", "compressed by gzip", "gunzip < FILE | ogel psql …"),
    (b"\x28\xb5\x2f\xfd", "compressed by zstd", "zstdcat FILE | ogel psql …"),
    (b"\xfd7zXZ", "compressed by xz", "xzcat FILE | ogel psql …"),
    (b"BZh", "compressed by bzip2", "bzcat FILE | ogel psql …"),
    (b"\x04\x22\x4d\x18", "compressed by lz4", "lz4cat FILE | ogel psql …"),
    (b"PGDMP", "a dump in the custom format", "ogel import FILE"),
    (b"\xff\xfe", "encoded in UTF-16", "ogel import FILE"),
    (b"\xfe\xff", "encoded in UTF-16", "ogel import FILE"),
];
const LONGEST: usize = 6;

/// Says what to do with a script that is packed. Nothing of it is taken away.
pub fn refuse_packed(script: impl AsFd) -> anyhow::Result<()> {
    let begins = beginning(script).unwrap_or_default();
    match PACKED.iter().find(|(magic, ..)| begins.starts_with(magic)) {
        Some((_, what, command)) => bail!("the input is not plain SQL: it is {what}; hint: run `{command}`"),
        None => Ok(()),
    }
}

/// The first bytes that a program would read there.
fn beginning(script: impl AsFd) -> io::Result<Vec<u8>> {
    let (mut file, mut bytes) = (File::from(script.as_fd().try_clone_to_owned()?), vec![0; LONGEST]);
    let kind = file.metadata()?.file_type();
    let length = if kind.is_file() {
        let place = file.stream_position()?;
        file.read_at(&mut bytes, place)?
    } else if kind.is_fifo() {
        let (mut copy, into) = io::pipe()?;
        // SAFETY: both are open pipes, and no memory is handed over.
        let copied = unsafe { libc::tee(file.as_raw_fd(), into.as_raw_fd(), LONGEST, 0) };
        usize::try_from(copied).map_or_else(|_| Err(io::Error::last_os_error()), |_| Ok(()))?;
        drop(into);
        copy.read(&mut bytes)?
    } else {
        0
    };
    bytes.truncate(length);
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::io::{SeekFrom, Write};

    use super::*;

    #[test]
    fn packed_scripts_are_refused_and_others_are_left_whole() {
        let mut file = tempfile::tempfile().expect("file");
        file.write_all(b"\n\x1f\x8b\x08").expect("written");
        for (place, is_packed) in [(0, false), (1, true)] {
            file.seek(SeekFrom::Start(place)).expect("there");
            let refused = refuse_packed(&file).err().map(|error| error.to_string());
            assert_eq!(refused.is_some_and(|error| error.contains("gunzip")), is_packed);
            assert_eq!(file.stream_position().expect("there"), place);
        }
        for (script, is_packed) in [("PGDMP and so on", true), ("SELECT 1", false), ("", false), (";", false)] {
            let (mut reader, mut writer) = io::pipe().expect("pipe");
            writer.write_all(script.as_bytes()).expect("written");
            drop(writer);
            assert_eq!(refuse_packed(&reader).is_err(), is_packed, "{script}");
            let mut rest = String::new();
            reader.read_to_string(&mut rest).expect("read");
            assert_eq!(rest, script);
        }
    }
}
