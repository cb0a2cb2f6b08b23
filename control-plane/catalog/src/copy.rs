//! The catalog's copy in the object store. A change is answered when it is there: so a lost volume costs nothing.
//!
//! ```text
//! control/NAME/NNNNNNNN.base    the whole file
//! control/NAME/NNNNNNNN.wal     what SQLite has committed to its WAL since the object before
//! ```
//!
//! Objects are numbered from 1 without gaps, and created if they are absent. That alone does not fence a replaced
//! writer, because a number has two names and old objects are deleted: see [`Copies::verify`].
//!
//! - [`object`]: names and contents.
//! - [`recovery`]: the choice between the local file and the copy.
//! - [`local_file`]: checks and replaces that file.

mod local_file;
mod object;
mod recovery;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::ensure;
use ogel_api::client::mandate;
use ogel_object_store::{ObjectStore, StoreError, item};
use ogel_service::health::Job;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

pub use self::local_file::wal_file;
use self::object::{Header, Kind, Name};
use crate::{revision::Revision, secrets};

pub const UPLOAD: Job = Job::critical("catalog_upload", "could not upload the catalog, so projects cannot be changed");
/// Between two tries while the store is away.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Pieces that wait together are put into one object, up to this size.
const MAX_WAL_BYTES: usize = 16 << 20;

/// Another control plane writes this catalog now.
#[derive(Debug, thiserror::Error)]
#[error("shutting down, because another control plane has taken over the catalog {0}")]
pub struct Superseded(String);

/// What has changed.
pub enum Piece {
    /// The whole file.
    Base(Vec<u8>),
    /// The next bytes of the WAL.
    Wal(Vec<u8>),
}

/// A piece, the revision that it leads to, and who waits until it is in the store.
pub type Change = (Piece, Revision, oneshot::Sender<()>);

/// Since when a change has been on its way into the store. Clones share that.
#[derive(Clone, Default)]
pub struct Backlog(Arc<Mutex<Option<Instant>>>);

impl Backlog {
    /// Zero while nothing is on its way.
    pub fn age(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Counts the time that these requests to the store take.
    pub async fn during<T>(&self, requests: impl Future<Output = T>) -> T {
        *self.0.lock() = Some(Instant::now());
        let outcome = requests.await;
        *self.0.lock() = None;
        outcome
    }
}

/// Where the copies are.
pub struct Copies {
    store: ObjectStore,
    folder: String,
    /// Header of the next object.
    header: Header,
    /// The newest base that this process has read or written.
    base: Option<Name>,
    /// Number of the next object.
    next: u32,
    pub backlog: Backlog,
}

impl Copies {
    /// Opens the copy of this name, and restores the file from it if the file is missing, outdated or corrupt.
    pub async fn open(store: ObjectStore, name: &str, catalog: &Path) -> anyhow::Result<Self> {
        let (folder, header) = (item::catalog(name), Header { writer: secrets::random(), revision: None });
        let mut copies = Self { store, folder, header, base: None, next: 1, backlog: Backlog::default() };
        copies.store.check_operator_key().await?;
        copies.recover(catalog).await?;
        Ok(copies)
    }

    fn key(&self, name: Name) -> String {
        format!("{}/{name}", self.folder)
    }

    async fn exists(&self, name: Name) -> Result<bool, StoreError> {
        let found = self.store.head(&self.key(name)).await;
        found.map(|_| true).or_else(|error| if error.is_not_found() { Ok(false) } else { Err(error) })
    }

    /// The listed objects, in order.
    async fn list(&self) -> Result<Vec<Name>, StoreError> {
        let listed = self.store.list_all(&self.folder).await?;
        let mut names: Vec<Name> = listed.iter().filter_map(|object| Name::parse(&object.key)).collect();
        names.sort_unstable();
        Ok(names)
    }

    /// Puts changes into the store, in order, as long as there are any to come. Tells those who wait for them.
    pub async fn run(mut self, mut changes: mpsc::UnboundedReceiver<Change>) -> Result<(), Superseded> {
        let mut held = None;
        while let Some((mut piece, revision, done)) = match held.take() {
            Some(change) => Some(change),
            None => changes.recv().await,
        } {
            self.header.revision = Some(revision);
            let mut waiting = vec![done];
            while let Ok((next, revision, done)) = changes.try_recv() {
                match (&mut piece, next) {
                    (Piece::Wal(bytes), Piece::Wal(more)) if bytes.len() + more.len() <= MAX_WAL_BYTES => {
                        bytes.extend(more);
                        self.header.revision = Some(revision);
                        waiting.push(done);
                    }
                    (_, next) => {
                        held = Some((next, revision, done));
                        break;
                    }
                }
            }
            // An empty piece only asks whether all before it are there.
            if !matches!(&piece, Piece::Wal(bytes) if bytes.is_empty()) {
                self.backlog.clone().during(self.put(&piece)).await?;
            }
            // A standby that has read the catalog before this object came would lack a change that was answered (H97).
            mandate::until_sure().await;
            waiting.into_iter().for_each(|done| _ = done.send(()));
        }
        Ok(())
    }

    fn encode(&self, piece: &Piece) -> (Name, Vec<u8>) {
        let (kind, content) = match piece {
            Piece::Base(bytes) => (Kind::Base, bytes),
            Piece::Wal(bytes) => (Kind::Wal, bytes),
        };
        (Name { number: self.next, kind }, object::encode(self.header, content))
    }

    /// Puts one change there, and waits for a store that is away.
    pub async fn put(&mut self, piece: &Piece) -> Result<(), Superseded> {
        let (name, object) = self.encode(piece);
        let mut said = false;
        loop {
            mandate::until_sure().await;
            let _attempt = UPLOAD.begin("");
            let result = self.try_put(name, object.clone()).await;
            UPLOAD.report("", &result);
            match result {
                Ok(true) => break,
                Ok(false) => return Err(Superseded(self.folder.clone())),
                Err(error) => {
                    if !said {
                        tracing::warn!(%error, "could not upload catalog changes to the object store; retrying");
                        said = true;
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
        self.next += 1;
        if name.is_base() {
            let _the_next_base_retries = self.delete_before(name).await;
            self.base = Some(name);
        }
        Ok(())
    }

    /// Returns false if another writer has taken the number.
    async fn try_put(&self, name: Name, object: Vec<u8>) -> anyhow::Result<bool> {
        // A losing base would stop the running writer too.
        if name.is_base() && self.exists(name.rival()).await? {
            return Ok(false);
        }
        match self.store.put_encrypted(&self.key(name), object).await {
            Err(StoreError::AlreadyExists { .. }) => return Ok(false),
            created => created?,
        };
        let has_won = self.verify(name).await?;
        if !has_won {
            let _recovery_ignores_it = self.store.delete(&self.key(name)).await;
        }
        Ok(has_won)
    }

    /// Whether this writer was the first to take the number of the object that it has just created.
    ///
    /// Each of two rivals looks for the other after its own upload, so at most one wins. An earlier object with this
    /// number is deleted only after all bases before it. So there was none if, afterwards, `self.base` still exists.
    async fn verify(&self, name: Name) -> anyhow::Result<bool> {
        if self.exists(name.rival()).await? {
            return Ok(false);
        }
        if let Some(base) = self.base
            && self.exists(base).await?
        {
            return Ok(true);
        }
        let is_last = self.list().await?.iter().all(|other| other.number <= name.number);
        // The listing is late, or the store has lost the base. An acknowledgement would be wrong in both cases.
        ensure!(
            !is_last || self.base.is_none(),
            "the base object in {} is missing; hint: restart the control plane to upload the catalog again",
            self.folder
        );
        Ok(is_last)
    }

    /// Deletes the objects that a new base replaces, in the order that [`Copies::verify`] relies on.
    async fn delete_before(&self, new: Name) -> Result<(), StoreError> {
        let old = self.list().await?.into_iter().filter(|name| name.number < new.number);
        let (bases, wal): (BTreeSet<Name>, _) = old.chain(self.base).partition(Name::is_base);
        for base in bases {
            self.store.delete(&self.key(base)).await?;
        }
        let keys: Vec<String> = wal.into_iter().map(|name| self.key(name)).collect();
        self.store.delete_all(keys).await
    }
}
