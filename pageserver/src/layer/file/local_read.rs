//! Reads a range of a local file into a new buffer, without initializing that first.

use std::{fs::File, io, ops::Range, os::fd::AsRawFd};

use nix::libc;

/// Fails if the file ends within the range.
pub fn exact(file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
    while range.start + (bytes.len() as u64) < range.end {
        match read_more(file, &range, &mut bytes, 0) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            _ => {}
        }
    }
    Ok(bytes)
}

/// Returns `None` unless the kernel has cached the whole range. The kernel then begins to read the rest.
pub fn without_waiting(file: &File, range: Range<u64>) -> Option<Vec<u8>> {
    let wanted = (range.end - range.start) as usize;
    let mut bytes = Vec::with_capacity(wanted);
    (read_more(file, &range, &mut bytes, libc::RWF_NOWAIT).ok()? == wanted).then_some(bytes)
}

/// Appends the next bytes of the range, and returns their number.
fn read_more(file: &File, range: &Range<u64>, bytes: &mut Vec<u8>, flags: libc::c_int) -> io::Result<usize> {
    let at = range.start + bytes.len() as u64;
    let spare = &mut bytes.spare_capacity_mut()[..(range.end - at) as usize];
    let piece = libc::iovec { iov_base: spare.as_mut_ptr().cast(), iov_len: spare.len() };
    let offset = at.try_into().map_err(|_| io::ErrorKind::InvalidInput)?;
    // SAFETY: the kernel writes only to `spare`, which is borrowed exclusively.
    let count = unsafe { libc::preadv2(file.as_raw_fd(), &raw const piece, 1, offset, flags) };
    let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
    // SAFETY: the kernel has initialized so many bytes of `spare`, which directly follows the content.
    unsafe { bytes.set_len(bytes.len() + count) };
    Ok(count)
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_range_is_returned_whole_or_not_at_all() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"0123456789").unwrap();
        assert_eq!(exact(&file, 3..7).unwrap(), b"3456");
        assert_eq!(exact(&file, 10..10).unwrap(), b"");
        assert_eq!(exact(&file, 8..11).unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(without_waiting(&file, 8..11), None);
        // Some file systems support no reads without waiting.
        assert!(without_waiting(&file, 3..7).is_none_or(|bytes| bytes == b"3456"));
    }
}
