//! The files that hold the pages of a file cache, one for each gigabyte (`compute-ext/cache/file_cache_io.c`).

use std::{ffi::OsStr, os::unix::fs::MetadataExt, path::Path};

const FIRST_FILE: &str = "ogel_file_cache";
const FILE_MB: u64 = 1024;

/// The position of a file among those of a cache, or `None` for any other file.
pub fn number(name: &OsStr) -> Option<u16> {
    match name.to_str()?.strip_prefix(FIRST_FILE)? {
        "" => Some(0),
        suffix => suffix.strip_prefix('.')?.parse().ok(),
    }
}

/// The size of a cache's files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CacheFiles {
    /// The disk space that they occupy.
    pub used_mb: u64,
    /// Up to the last page, including holes.
    pub length_mb: u64,
}

impl CacheFiles {
    /// Measures those in a directory. The first write to a file creates it.
    pub fn of(directory: &Path) -> Self {
        let (mut sectors, mut length_mb) = (0, 0);
        for found in directory.read_dir().into_iter().flatten().flatten() {
            let Some(number) = number(&found.file_name()) else { continue };
            if let Some(file) = found.metadata().ok().filter(|file| file.len() > 0) {
                sectors += file.blocks();
                length_mb = length_mb.max(u64::from(number) * FILE_MB + file.len().div_ceil(1 << 20));
            }
        }
        Self { used_mb: sectors >> 11, length_mb }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_length_ends_in_the_last_file_that_has_pages() {
        let directory = tempfile::tempdir().expect("a directory");
        for (suffix, mb) in [("", 9), (".2", 5), (".3", 0), ("_table", 4000)] {
            let file = std::fs::File::create(directory.path().join(format!("{FIRST_FILE}{suffix}"))).expect("a file");
            file.set_len(mb << 20).expect("a hole");
        }
        assert_eq!(CacheFiles::of(directory.path()), CacheFiles { used_mb: 0, length_mb: 2053 });
    }
}
