//! Small files that others may read at any moment, and that nobody needs after a crash.

use std::{fs, io, path::Path};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

/// Puts the file `new` in the place of `path`. Readers find the old or the new one, whole.
///
/// A rename over another file makes ext4 write to the disk, and wait where that is busy. An exchange does not.
pub fn replace(new: &Path, path: &Path) -> io::Result<()> {
    match renameat2(AT_FDCWD, new, AT_FDCWD, path, RenameFlags::RENAME_EXCHANGE) {
        Ok(()) => fs::remove_file(new),
        // It is the first of its name, or the file system cannot exchange.
        Err(_) => fs::rename(new, path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_file_and_each_later_one_stay_alone() {
        let folder = tempfile::tempdir().unwrap();
        let (new, path) = (folder.path().join("new"), folder.path().join("file"));
        for content in ["first", "second"] {
            fs::write(&new, content).unwrap();
            replace(&new, &path).unwrap();
            assert_eq!((fs::read_to_string(&path).unwrap().as_str(), new.exists()), (content, false));
        }
        assert!(replace(&new, &path).is_err() && path.exists());
    }
}
