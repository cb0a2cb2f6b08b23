//! Deletes the data folders of processes that are not needed any more.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// How the name of a folder ends that is being deleted. No node is called so.
pub const DELETED: &str = ".deleted";

/// Deletes a folder, if it is there.
pub fn delete(folder: &Path) -> io::Result<()> {
    match put_aside(folder) {
        Ok(aside) => aside.map_or(Ok(()), |aside| remove(&aside)),
        // A mounted one keeps its name.
        Err(_) => remove(folder),
    }
}

/// Gives a folder that is to be deleted another name, and returns that; none if it is not there. Whoever is killed while a folder is deleted leaves half of
/// it, and a process that finds half of its folder takes it for somebody else's.
fn put_aside(folder: &Path) -> io::Result<Option<PathBuf>> {
    let named = |number: u32| {
        let mut name = folder.as_os_str().to_owned();
        name.push(format!(".{number}{DELETED}"));
        PathBuf::from(name)
    };
    let free = (0..).map(named).find(|aside| aside.symlink_metadata().is_err()).unwrap_or_default();
    match fs::rename(folder, &free) {
        Ok(()) => Ok(Some(free)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::atomic::{AtomicBool, Ordering},
        thread,
    };

    use super::*;

    #[test]
    fn nobody_ever_finds_a_half() {
        let above = tempfile::tempdir().expect("a folder");
        let folder = above.path().join("compute");
        let make = |path: &Path| {
            fs::create_dir_all(path.join("lives")).expect("a folder");
            (0..2000).for_each(|number| fs::write(path.join(format!("lives/{number}")), "").expect("a file"));
            fs::write(path.join("marker"), "1").expect("a file");
        };
        make(&folder);
        // Somebody was killed here before.
        make(&above.path().join(format!("compute.0{DELETED}")));
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let looker = scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    let files = fs::read_dir(folder.join("lives")).map_or(2000, Iterator::count);
                    assert!(files == 2000 || !folder.exists(), "{files} are left");
                }
            });
            delete(&folder).expect("deleted");
            is_over.store(true, Ordering::Relaxed);
            looker.join().expect("it was whole, or gone");
        });
        let left: Vec<_> = fs::read_dir(above.path()).expect("there").flatten().map(|one| one.file_name()).collect();
        assert_eq!(left, ["compute.0.deleted"], "somebody may still be at work there");
        delete(&folder).expect("it is gone already");
    }
}
