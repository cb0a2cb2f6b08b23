//! Small files that others may read at any moment, and that nobody needs after a crash.

use std::{fs, io, path::Path};

use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

/// Puts the file `new` in the place of `path`. Readers find the old or the new one, whole.
///
/// A rename over another file makes ext4 write to the disk, and wait where that is busy. An exchange does not.
pub fn replace(new: &Path, path: &Path) -> io::Result<()> {
    // An exchange would also move a folder, which is then in the way of each later file.
    let is_file = fs::symlink_metadata(path).is_ok_and(|old| old.is_file());
    if is_file && renameat2(AT_FDCWD, new, AT_FDCWD, path, RenameFlags::RENAME_EXCHANGE).is_ok() {
        return fs::remove_file(new);
    }
    fs::rename(new, path)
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

    #[test]
    fn a_folder_is_refused_and_stays_where_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let (new, path) = (folder.path().join("new"), folder.path().join("file"));
        fs::create_dir(&path).unwrap();
        fs::write(&new, "content").unwrap();
        assert!(replace(&new, &path).is_err());
        assert!(path.is_dir() && new.is_file());
    }
}
