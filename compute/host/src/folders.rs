//! Data folders of computes that have ended: moved out of the way at once, so that the next compute can have the place, and deleted behind that.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use compute::life::{data_dir, leftovers::Leftovers};
use ogel_service::{
    privacy::{self, Others},
    shared_memory,
};

/// Where they wait.
pub struct EndedFolders {
    folder: PathBuf,
    next: AtomicU64,
    leftovers: Leftovers,
}

fn names(folder: &Path) -> Vec<fs::DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten().collect()
}

impl EndedFolders {
    /// Below the host's folder. What an earlier host has left there is deleted, too: what it holds is with the storage.
    pub fn new(folder: PathBuf) -> io::Result<Self> {
        privacy::create_folder(&folder, Others::StayOut)?;
        let (left, leftovers) = (names(&folder), Leftovers::start()?);
        let numbers = left.iter().filter_map(|entry| entry.file_name().to_str()?.parse::<u64>().ok());
        let next = AtomicU64::new(numbers.max().map_or(0, |last| last + 1));
        let ended = Self { folder, next, leftovers };
        left.iter().for_each(|entry| ended.delete(entry.path()));
        Ok(ended)
    }

    /// Takes the directories of an earlier host's computes, whose processes must have exited.
    pub fn take_all(&self, computes: &Path) -> io::Result<()> {
        for folder in names(computes).iter().map(fs::DirEntry::path) {
            if folder.join(data_dir::MARKER).exists() {
                self.take(&folder)?;
            }
        }
        Ok(())
    }

    /// Takes a compute's folder, if it is there. Nothing works in it any more.
    pub fn take(&self, compute: &Path) -> io::Result<()> {
        let place = self.folder.join(self.next.fetch_add(1, Ordering::Relaxed).to_string());
        match fs::rename(compute, &place) {
            Ok(()) => self.delete(place),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            // It is a mount point, or on another file system.
            Err(_) => ogel_process::folder::delete(compute)?,
        }
        Ok(())
    }

    /// The disk space that their large files still occupy.
    pub fn bytes(&self) -> u64 {
        self.leftovers.bytes()
    }

    /// Waits until nothing of them is left.
    pub async fn deleted(&self) {
        self.leftovers.deleted().await;
    }

    fn delete(&self, folder: PathBuf) {
        shared_memory::remove_of_compute(&folder);
        // A kept cache has its files at the top.
        let large = [data_dir::large_files(&folder), vec![folder.clone()]].concat();
        self.leftovers.delete(folder, &large);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_place_is_free_at_once() {
        let folder = tempfile::tempdir().expect("a folder");
        let (computes, ended) = (folder.path().join("computes"), folder.path().join("ended"));
        let make = |path: &Path| {
            fs::create_dir_all(path.join("lives/1/pgdata")).expect("folders");
            fs::write(path.join(data_dir::MARKER), "1\n").expect("a file");
        };
        make(&computes.join("left"));
        make(&ended.join("7"));
        let folders = EndedFolders::new(ended.clone()).expect("writable");
        folders.take_all(&computes).expect("moved");
        assert!(!computes.join("left").exists(), "the next one with this name needs the place");
        make(&computes.join("ep-1"));
        folders.take(&computes.join("ep-1")).expect("moved");
        assert!(!computes.join("ep-1").exists());
        folders.take(&computes.join("ep-1")).expect("it is gone already");
        folders.deleted().await;
        assert_eq!(fs::read_dir(&ended).expect("there").count(), 0);
    }
}
