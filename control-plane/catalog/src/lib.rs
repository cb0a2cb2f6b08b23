//! The catalog of the control plane: a SQLite file that one thread owns. Each piece of work is one transaction.
//!
//! | Module | Purpose |
//! |---|---|
//! | `records`, `table`, `values`, `migrations/` | Row types, their macro, column types and the schema |
//! | [`copy`], `wal_tail`, `revision` | The copy in the object store |
//! | [`problem`] | The error type of the control plane |
//! | [`caller`] | The API key on whose behalf a transaction runs |
//! | [`secrets`] | The generation and encryption of passwords |
//!
//! The other modules contain the queries of one subject each. The rows of [`usage`], [`storage_usage`], [`imports`],
//! [`restore_tests`] and [`names`] outlive their project, and [`retention`] prunes them.

pub mod audit;
pub mod bundles;
pub mod caller;
pub mod copy;
pub mod default_roles;
pub mod deleted;
pub mod find;
pub mod followed;
pub mod found;
pub mod idempotency;
pub mod imports;
pub mod lost_role_changes;
pub mod masking;
pub mod names;
pub mod new;
pub mod notifications;
pub mod operation_log;
pub mod pageservers;
pub mod password_reads;
pub mod passwords;
pub mod passwords_key;
mod port_policy;
pub mod problem;
mod records;
pub mod restore_tests;
pub mod retention;
mod revision;
pub mod revocations;
pub mod roles;
pub mod secrets;
pub mod slots;
pub mod stamp;
pub mod start_failures;
pub mod storage_usage;
pub mod superuser_sessions;
mod table;
pub mod timelines;
pub mod upgrades;
pub mod usage;
mod usage_line;
mod values;
mod wal_layout;
mod wal_tail;

use std::{
    path::Path,
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

use anyhow::{Context, bail};
use parking_lot::Mutex;
use rusqlite::{Connection, Transaction, TransactionState};
use tokio::{
    sync::{mpsc::UnboundedSender, oneshot},
    time::timeout,
};

use self::{caller::CALLER, copy::Change, problem::Problem, wal_tail::WalTail};

pub use self::port_policy::PortPolicy;
pub use self::records::{
    ApiKey, Branch, Database, Endpoint, Habit, Host, Operation, Project, Role, Snapshot, StoredTier, Unfinished,
};
pub use self::table::Record;

/// What makes the tables. A released one never changes.
const MIGRATIONS: [&str; 35] = [
    include_str!("migrations/0001.sql"),
    include_str!("migrations/0002.sql"),
    include_str!("migrations/0003.sql"),
    include_str!("migrations/0004.sql"),
    include_str!("migrations/0005.sql"),
    include_str!("migrations/0007.sql"),
    include_str!("migrations/0008.sql"),
    include_str!("migrations/0009.sql"),
    include_str!("migrations/0010.sql"),
    include_str!("migrations/0011.sql"),
    include_str!("migrations/0012.sql"),
    include_str!("migrations/0013.sql"),
    include_str!("migrations/0014.sql"),
    include_str!("migrations/0015.sql"),
    include_str!("migrations/0016.sql"),
    include_str!("migrations/0017.sql"),
    include_str!("migrations/0018.sql"),
    include_str!("migrations/0019.sql"),
    include_str!("migrations/0020.sql"),
    include_str!("migrations/0021.sql"),
    include_str!("migrations/0022.sql"),
    include_str!("migrations/0023.sql"),
    include_str!("migrations/0024.sql"),
    include_str!("migrations/0025.sql"),
    include_str!("migrations/0026.sql"),
    include_str!("migrations/0027.sql"),
    include_str!("migrations/0028.sql"),
    include_str!("migrations/0029.sql"),
    include_str!("migrations/0030.sql"),
    include_str!("migrations/0031.sql"),
    include_str!("migrations/0032.sql"),
    include_str!("migrations/0033.sql"),
    include_str!("migrations/0034.sql"),
    include_str!("migrations/0035.sql"),
    include_str!("migrations/0036.sql"),
];
/// Fewer free pages, of 4 KiB each, are not worth making the file anew.
const LEAST_FREE_PAGES: u32 = 4096;
/// How long an answer waits for the copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(15);
/// The refusal when an answer has waited for the copy in vain.
pub const NOT_COPIED: &str = "the change was applied and saved on the local disk, but is not yet in the object store, \
     which is not responding; hint: check again later";

type Job = Box<dyn FnOnce(&mut Connection) + Send>;
type Work = Box<dyn FnOnce(&Transaction<'_>) -> Result<(), Problem> + Send>;

/// When a change is uploaded to the copy, and whether the caller waits for that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Upload {
    Awaited,
    Immediate,
    Deferred,
}

/// A handle of the catalog's thread, which ends with the last handle.
#[derive(Clone)]
pub struct Store(mpsc::Sender<Job>);

impl Store {
    /// Opens the file, or makes it. Its changes go to `changes`, if there is a copy.
    pub fn open(path: &Path, changes: Option<UnboundedSender<Change>>) -> anyhow::Result<Self> {
        let mut connection = Connection::open(path).with_context(|| format!("could not open {}", path.display()))?;
        // The default of 16 is less than one request uses.
        connection.set_prepared_statement_cache_capacity(256);
        migrate(&mut connection).with_context(|| format!("could not read or create {}", path.display()))?;
        if let Err(error) = give_back_room(&connection) {
            // A failure is only logged: making the file anew takes as much room as the catalog, for a while.
            tracing::warn!(error = format!("{error:#}"), "could not compact the catalog; will retry at the next start");
        }
        let installed = followed::install(&connection).and_then(|()| idempotency::install(&connection));
        installed.context("could not create the catalog's temporary tables")?;
        let tail = changes.map(|changes| WalTail::open(path, &connection, changes)).transpose()?;
        let (sender, jobs) = mpsc::channel::<Job>();
        let work = move || {
            // The tail belongs to the thread, so that jobs need not know of it. It ends with the thread, after the
            // connection.
            TAIL.set(tail);
            jobs.into_iter().for_each(|job| job(&mut connection));
        };
        thread::Builder::new().name("catalog".into()).spawn(work).context("could not start the catalog thread")?;
        Ok(Self(sender))
    }

    /// Does something in a transaction, which is taken back when that fails. What succeeds is on the disk, and in the
    /// copy.
    pub async fn with<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        self.with_copy_if(true, work).await
    }

    /// As [`Store::with`], for what may be lost: nobody waits for the copy.
    pub async fn with_late_copy<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        self.with_copy_if(false, work).await
    }

    /// [`Store::with`] if it `waits_for_copy`, else [`Store::with_late_copy`].
    pub async fn with_copy_if<T: Send + 'static>(
        &self,
        waits_for_copy: bool,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let (work, value) = with_place(work);
        self.carry_out(work, if waits_for_copy { Upload::Awaited } else { Upload::Immediate }).await?;
        Ok(value.lock().take().expect("the work has succeeded"))
    }

    /// As [`Store::with_late_copy`], for frequent updates of counters. The change is on the local disk at once, but is
    /// uploaded together with a later one, which saves requests to the object store.
    pub async fn with_deferred_copy<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        let (work, value) = with_place(work);
        self.carry_out(work, Upload::Deferred).await?;
        Ok(value.lock().take().expect("the work has succeeded"))
    }

    /// Has the catalog's thread do the work. This is not generic: there are a hundred kinds of work, and each would get
    /// its own code.
    async fn carry_out(&self, work: Work, upload: Upload) -> Result<(), Problem> {
        let (done, answer) = oneshot::channel();
        let (caller, request) = (caller::key(), idempotency::current());
        let job = move |connection: &mut Connection| {
            let is_current = |tail: &WalTail| tail.is_current(connection).unwrap_or(false);
            let defers = upload == Upload::Deferred && TAIL.with_borrow(|tail| tail.as_ref().is_some_and(is_current));
            let result = connection.transaction().map_err(Problem::from).and_then(|transaction| {
                let work = || CALLER.sync_scope(caller, || work(&transaction));
                idempotency::attribute(&transaction, request.as_deref(), work)?;
                // A write statement counts even if it matches no row.
                let is_write = transaction.transaction_state(Some("main"))? == TransactionState::Write;
                transaction.commit()?;
                Ok(is_write)
            });
            let copied = result.and_then(|is_write| {
                let copy = |tail: &mut WalTail| match defers {
                    true => tail.defer(connection).map(|()| None),
                    false => tail.copy_new(connection),
                };
                let copied = TAIL.with_borrow_mut(|tail| tail.as_mut().map(copy));
                let copied = copied.transpose().map_err(|error| Problem::internal(format!("{error:#}")))?;
                // A read can cause the upload of deferred changes, but must not wait for the object store.
                Ok(copied.flatten().filter(|_| is_write))
            });
            let _nobody_waits_any_more = done.send(copied);
        };
        let gone = |_| Problem::internal("the catalog thread has exited");
        self.0.send(Box::new(job)).map_err(|_| gone(()))?;
        let copied = answer.await.map_err(|_| gone(()))??;
        wait_for_copy(copied.filter(|_| upload == Upload::Awaited)).await
    }

    /// Returns when the copy has all that has been read so far. A read sees changes that a takeover or the loss of the
    /// disk would drop, so nothing may be destroyed for their sake before (H97).
    pub async fn until_copied(&self) -> Result<(), Problem> {
        let (done, barrier) = oneshot::channel();
        let job = move |_: &mut Connection| _ = done.send(TAIL.with_borrow(|tail| tail.as_ref().map(WalTail::barrier)));
        let gone = || Problem::internal("the catalog thread has exited");
        self.0.send(Box::new(job)).map_err(|_| gone())?;
        wait_for_copy(barrier.await.map_err(|_| gone())?).await
    }
}

async fn wait_for_copy(copied: Option<oneshot::Receiver<()>>) -> Result<(), Problem> {
    let Some(copied) = copied else { return Ok(()) };
    match timeout(COPY_TIMEOUT, copied).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(Problem::not_now(
            "another control plane has taken over; hint: send the request to the active control plane",
        )),
        Err(_) => Err(Problem::not_now(NOT_COPIED)),
    }
}

/// Work whose value is put aside, and the place where it is then.
fn with_place<T: Send + 'static>(
    work: impl FnOnce(&Transaction<'_>) -> Result<T, Problem> + Send + 'static,
) -> (Work, Arc<Mutex<Option<T>>>) {
    let value = Arc::new(Mutex::new(None));
    let place = value.clone();
    let work = move |transaction: &Transaction<'_>| {
        *place.lock() = Some(work(transaction)?);
        Ok(())
    };
    (Box::new(work), value)
}

thread_local! {
    /// What is new for the copy. Only the catalog's thread has it.
    static TAIL: std::cell::RefCell<Option<WalTail>> = const { std::cell::RefCell::new(None) };
}

/// The room of what was forgotten is used again, and copied with the rest. When it is most of the file, that is made
/// anew.
fn give_back_room(connection: &Connection) -> anyhow::Result<()> {
    let pages = |name| connection.pragma_query_value(None, name, |row| row.get::<_, u32>(0));
    let (free, all) = (pages("freelist_count")?, pages("page_count")?);
    if free > all / 2 && free >= LEAST_FREE_PAGES {
        connection.execute_batch("VACUUM")?;
    }
    Ok(())
}

pub fn migrate(connection: &mut Connection) -> anyhow::Result<()> {
    connection.pragma_update(None, "journal_mode", "WAL")?;
    connection.pragma_update(None, "synchronous", "FULL")?;
    connection.pragma_update(None, "foreign_keys", "ON")?;
    let version: u32 = connection.pragma_query_value(None, "user_version", |row| row.get(0))?;
    if version as usize > MIGRATIONS.len() {
        bail!("the catalog was written by a newer version of the control plane; hint: run that version");
    }
    for (number, migration) in (1_u32..).zip(MIGRATIONS).skip(version as usize) {
        let transaction = connection.transaction()?;
        transaction.execute_batch(migration)?;
        transaction.pragma_update(None, "user_version", number)?;
        transaction.commit()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ogel_ids::{TenantId, TimelineId};
    use ogel_object_store::{ObjectStore, StoreMetrics, faults::Faults};
    use tokio::task::JoinHandle;

    use crate::{
        copy::{Copies, Superseded},
        secrets::random,
        *,
    };

    #[tokio::test]
    async fn what_was_read_can_be_awaited_in_the_copy() {
        let folder = tempfile::tempdir().expect("folder");
        let (path, objects) = (folder.path().join("catalog.sqlite"), ObjectStore::memory(StoreMetrics::default()));
        let copies = Copies::open(objects.clone(), "test", &path).await.expect("copies");
        let (sender, changes) = tokio::sync::mpsc::unbounded_channel();
        let store = Store::open(&path, Some(sender)).expect("opened");
        let note = "INSERT INTO unfinished VALUES ('a', 'b', NULL)";
        store.with_late_copy(move |tx| Ok(tx.execute(note, [])?)).await.expect("noted");
        assert!(timeout(Duration::from_millis(100), store.until_copied()).await.is_err(), "nobody copies yet");
        ogel_service::task::spawn(copies.run(changes));
        for _ in 0..2 {
            store.until_copied().await.expect("copied");
            assert_eq!(objects.list_all("control/test").await.expect("listed").len(), 2, "the base and the change");
        }
    }

    #[tokio::test]
    async fn deferred_changes_are_uploaded_with_the_next_change() {
        let folder = tempfile::tempdir().expect("folder");
        let (path, objects) = (folder.path().join("catalog.sqlite"), ObjectStore::memory(StoreMetrics::default()));
        let copies = Copies::open(objects.clone(), "test", &path).await.expect("copies");
        let (sender, changes) = tokio::sync::mpsc::unbounded_channel();
        let store = Store::open(&path, Some(sender)).expect("opened");
        ogel_service::task::spawn(copies.run(changes));
        let insert = |number: u32| {
            move |tx: &Transaction<'_>| -> Result<(), Problem> {
                Ok(tx.execute("INSERT INTO unfinished VALUES (?, 'b', NULL)", [number.to_string()]).map(drop)?)
            }
        };
        let count = |tx: &Transaction<'_>| -> Result<u32, Problem> {
            Ok(tx.query_row("SELECT count(*) FROM unfinished", [], |row| row.get(0))?)
        };
        for number in 1..=12 {
            store.with_deferred_copy(insert(number)).await.expect("inserted");
            assert_eq!(store.with(count).await.expect("read"), number);
        }
        store.with(insert(13)).await.expect("inserted");
        assert_eq!(objects.list_all("control/test").await.expect("listed").len(), 2, "the base and one upload");
        let elsewhere = folder.path().join("restored.sqlite");
        Copies::open(objects, "test", &elsewhere).await.expect("restored");
        assert_eq!(Store::open(&elsewhere, None).expect("opened").with(count).await.expect("read"), 13);
    }

    #[tokio::test]
    async fn what_fails_leaves_nothing() {
        let folder = tempfile::tempdir().expect("folder");
        let store = Store::open(&folder.path().join("catalog.sqlite"), None).expect("made");
        let insert = |transaction: &Transaction<'_>| {
            transaction.execute("INSERT INTO unfinished VALUES ('a', 'b', NULL)", []).map(drop)
        };
        let failed = store.with(move |tx| {
            insert(tx)?;
            Err::<(), _>(Problem::bad_request("no"))
        });
        assert!(failed.await.is_err());
        store.with(move |tx| Ok(insert(tx)?)).await.expect("the first one was taken back");
        let count =
            store.with(|tx| Ok(tx.query_row("SELECT count(*) FROM unfinished", [], |row| row.get::<_, i64>(0))?));
        assert_eq!(count.await.expect("counted"), 1);
    }

    #[test]
    fn a_file_of_each_older_version_keeps_what_it_has() {
        for version in 1..MIGRATIONS.len() {
            let folder = tempfile::tempdir().expect("folder");
            let path = folder.path().join("catalog.sqlite");
            let older = Connection::open(&path).expect("opened");
            MIGRATIONS[..version].iter().for_each(|migration| older.execute_batch(migration).expect("made"));
            older.pragma_update(None, "user_version", version as u32).expect("written");
            older.execute("INSERT INTO unfinished VALUES ('a', 'b', 'kept')", []).expect("written");
            drop(older);
            drop(Store::open(&path, None).expect("an older file is brought up to date"));
            let newer = Connection::open(&path).expect("opened");
            let kept = newer.query_row("SELECT endpoint FROM unfinished", [], |row| row.get::<_, String>(0));
            assert_eq!(kept.expect("there"), "kept", "version {version}");
            let now: u32 = newer.pragma_query_value(None, "user_version", |row| row.get(0)).expect("read");
            assert_eq!(now as usize, MIGRATIONS.len());
        }
    }

    #[tokio::test]
    async fn a_read_only_endpoint_from_before_goes_on_showing_a_moment() {
        const BEFORE: usize = 13;
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("catalog.sqlite");
        let older = Connection::open(&path).expect("opened");
        MIGRATIONS[..BEFORE].iter().for_each(|migration| older.execute_batch(migration).expect("made"));
        older.pragma_update(None, "user_version", BEFORE as u32).expect("written");
        older.pragma_update(None, "foreign_keys", "OFF").expect("set");
        let rows = "INSERT INTO endpoint (id, branch, is_read_only, is_awake, settings, created_at, updated_at) VALUES ('ep', 'br', 1, 0, '{}', 0, 0);
                    INSERT INTO deleted_endpoint SELECT 'br', * FROM endpoint";
        older.execute_batch(rows).expect("written");
        drop(older);
        let store = Store::open(&path, None).expect("brought up to date");
        for query in ["SELECT * FROM endpoint", "SELECT * FROM deleted_endpoint"] {
            let found = store.with(move |tx| Endpoint::one(tx, query, [])).await.expect("read");
            assert!(found.expect("there").shows_a_moment(), "{query}");
        }
    }

    #[tokio::test]
    async fn a_key_of_the_release_opens_what_it_did() {
        const RELEASED: usize = 5;
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("catalog.sqlite");
        let older = Connection::open(&path).expect("opened");
        MIGRATIONS[..RELEASED].iter().for_each(|migration| older.execute_batch(migration).expect("made"));
        older.pragma_update(None, "user_version", RELEASED as u32).expect("written");
        let keys = r#"INSERT INTO api_key (name, hash, created_at, scope) VALUES ('ci', 'a', 0, '"all"'), ('host', 'b', 0, '"hosts"')"#;
        older.execute(keys, []).expect("written");
        drop(older);
        let store = Store::open(&path, None).expect("brought up to date");
        let keys = store.with(|tx| ApiKey::all(tx, "SELECT * FROM api_key ORDER BY id", [])).await.expect("read");
        assert_eq!(keys.iter().map(ApiKey::opens_everything).collect::<Vec<_>>(), [true, false]);
    }

    #[test]
    fn room_is_given_back_at_a_start() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("catalog.sqlite");
        drop(Store::open(&path, None).expect("made"));
        let connection = Connection::open(&path).expect("opened");
        let grow = "INSERT INTO unfinished VALUES ('a', 'b', hex(zeroblob(15000000))), ('c', 'd', 'kept')";
        connection.execute(grow, []).expect("written");
        connection.execute("DELETE FROM unfinished WHERE timeline = 'a'", []).expect("deleted");
        drop(connection);
        let length = || std::fs::metadata(&path).expect("there").len();
        let before = length();
        drop(Store::open(&path, None).expect("opened"));
        // SQLite removes the WAL when the file is closed.
        while path.with_extension("sqlite-wal").exists() {
            thread::sleep(Duration::from_millis(1));
        }
        assert!(before > 30_000_000 && length() < 2_000_000, "{before}, now {}", length());
        let connection = Connection::open(&path).expect("opened");
        let kept = connection.query_row("SELECT endpoint FROM unfinished", [], |row| row.get::<_, String>(0));
        assert_eq!(kept.expect("there"), "kept");
    }

    #[test]
    fn a_newer_file_is_refused() {
        let folder = tempfile::tempdir().expect("folder");
        let path = folder.path().join("catalog.sqlite");
        drop(Store::open(&path, None).expect("made"));
        let connection = Connection::open(&path).expect("opened");
        connection.pragma_update(None, "user_version", MIGRATIONS.len() as u32 + 1).expect("written");
        let refusal = format!("{:#}", Store::open(&path, None).err().expect("newer"));
        assert!(refusal.contains("newer version"), "{refusal}");
    }

    async fn names(store: &Store) -> Vec<String> {
        let all = store.with(|tx| Unfinished::all(tx, "SELECT * FROM unfinished ORDER BY endpoint", [])).await;
        all.expect("read").into_iter().filter_map(|one| one.endpoint).collect()
    }

    async fn add(store: &Store, name: &str) -> Result<(), Problem> {
        let (timeline, tenant) = (TimelineId::from_bytes(random()), TenantId::from_bytes(random()));
        let one = Unfinished { timeline, tenant, endpoint: Some(name.to_owned()) };
        store.with(move |tx| one.save(tx)).await
    }

    /// A store with a copy, and what becomes of its copying.
    async fn copied(objects: &ObjectStore, folder: &Path) -> (Store, JoinHandle<Result<(), Superseded>>) {
        let path = folder.join("catalog.sqlite");
        let copies = Copies::open(objects.clone(), "test", &path).await.expect("copies");
        let (sender, changes) = tokio::sync::mpsc::unbounded_channel();
        (Store::open(&path, Some(sender)).expect("opened"), ogel_service::task::spawn(copies.run(changes)))
    }

    /// Computes fall asleep and wake by such changes.
    #[tokio::test(start_paused = true)]
    async fn some_changes_wait_for_no_copy() {
        let faults = Faults::new(|_, _| None);
        let objects = ObjectStore::memory(StoreMetrics::default()).with_faults_for_tests(faults.clone());
        let folder = tempfile::tempdir().expect("folder");
        let (store, _copying) = copied(&objects, folder.path()).await;
        faults.set_outage(true);
        store.with_late_copy(|tx| Ok(tx.execute("DELETE FROM api_key", [])?)).await.expect("it is done");
        let late = store.with(|tx| Ok(tx.execute("DELETE FROM api_key", [])?)).await.expect_err("its copy is not");
        assert!(late.message.contains("not yet in the object store"), "{}", late.message);

        // As with an overdue deferred change, the next transaction hands this one over.
        let other = Connection::open(folder.path().join("catalog.sqlite")).expect("opened");
        other.execute("INSERT INTO unfinished VALUES ('a', 'b', NULL)", []).expect("inserted");
        let count = |tx: &Transaction<'_>| Ok(tx.query_row("SELECT count(*) FROM unfinished", [], |row| row.get(0))?);
        assert_eq!(store.with::<u32>(count).await.expect("a read does not wait"), 1);
    }

    #[tokio::test]
    async fn a_lost_file_comes_back_and_the_one_who_lost_it_is_fenced() {
        let objects = ObjectStore::memory(StoreMetrics::default());
        let folders = [(); 2].map(|()| tempfile::tempdir().expect("folder"));
        let (first, copying) = copied(&objects, folders[0].path()).await;
        for name in ["a", "b", "c"] {
            add(&first, name).await.expect("copied");
        }
        let (second, _copying) = copied(&objects, folders[1].path()).await;
        assert_eq!(names(&second).await, ["a", "b", "c"]);
        add(&second, "d").await.expect("copied");
        let refusal = add(&first, "lost").await.expect_err("the second one writes now");
        assert!(refusal.message.contains("taken over") && copying.await.expect("ended").is_err());
        drop((first, second));
        // SQLite removes the WAL when the file is closed: only then may another program have the folder.
        while folders[0].path().join("catalog.sqlite-wal").exists() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        // The first folder is behind, and has a change that nobody was told of.
        let (third, _copying) = copied(&objects, folders[0].path()).await;
        assert_eq!(names(&third).await, ["a", "b", "c", "d"]);
    }

    /// Somebody reads the file while it is opened: what cannot be merged into it then must be in the copy all the same.
    #[tokio::test]
    async fn a_reader_keeps_nothing_out_of_the_copy() {
        let objects = ObjectStore::memory(StoreMetrics::default());
        let folders = [(); 2].map(|()| tempfile::tempdir().expect("folder"));
        let reader = Connection::open(folders[0].path().join("catalog.sqlite")).expect("opened");
        let (store, copying) = copied(&objects, folders[0].path()).await;
        add(&store, "a").await.expect("copied");
        reader.execute_batch("BEGIN; SELECT count(*) FROM unfinished").expect("read");
        add(&store, "b").await.expect("copied");
        drop(store);
        copying.await.expect("ended").expect("nobody else writes");
        let (again, copying) = copied(&objects, folders[0].path()).await;
        drop(again);
        copying.await.expect("ended").expect("nobody else writes");
        let (elsewhere, _copying) = copied(&objects, folders[1].path()).await;
        assert_eq!(names(&elsewhere).await, ["a", "b"]);
    }

    /// A merge that a reader does not let end: after it SQLite begins the WAL anew, and the file keeps its length.
    #[tokio::test]
    async fn a_wal_that_begins_anew_is_in_the_copy() {
        let objects = ObjectStore::memory(StoreMetrics::default());
        let folders = [(); 2].map(|()| tempfile::tempdir().expect("folder"));
        let (store, copying) = copied(&objects, folders[0].path()).await;
        for name in ["a", "b", "c", "d"] {
            add(&store, name).await.expect("copied");
        }
        let reader = Connection::open(folders[0].path().join("catalog.sqlite")).expect("opened");
        reader.execute_batch("BEGIN; SELECT count(*) FROM unfinished").expect("read");
        drop(store);
        copying.await.expect("ended").expect("nobody else writes");
        let (store, _copying) = copied(&objects, folders[0].path()).await;
        reader.execute_batch("COMMIT; PRAGMA wal_checkpoint(PASSIVE)").expect("read");
        add(&store, "e").await.expect("copied");
        add(&store, "f").await.expect("copied");
        let (elsewhere, _copying) = copied(&objects, folders[1].path()).await;
        assert_eq!(names(&elsewhere).await, ["a", "b", "c", "d", "e", "f"]);
    }

    /// The variable that tells a test in a process of its own what to look at.
    const GIVEN: &str = "OGEL_TEST_GIVEN";

    /// Runs a test of this module in another process. `sh` may begin with what shall hold there.
    fn in_another_process(test: &str, sh: &str, given: &Path) -> String {
        let script = format!("{sh} exec \"$0\" --exact tests::{test} --include-ignored --nocapture");
        let program = std::env::current_exe().expect("this program");
        let ended = std::process::Command::new("sh").arg("-c").arg(script).arg(program).env(GIVEN, given).output();
        let ended = ended.expect("sh runs");
        let (said, errors) = (String::from_utf8_lossy(&ended.stdout), String::from_utf8_lossy(&ended.stderr));
        assert!(ended.status.success() && said.contains("1 passed"), "{said}{errors}");
        said.into_owned()
    }

    #[test]
    #[ignore = "other tests run it in a process of its own"]
    fn look_into_the_catalog() {
        let Some(path) = std::env::var_os(GIVEN) else { return };
        let connection = Connection::open(path).expect("opened");
        let mut query = connection.prepare("SELECT endpoint FROM unfinished ORDER BY endpoint").expect("understood");
        let names = query.query_map([], |row| row.get(0)).expect("read").collect::<Result<Vec<String>, _>>();
        println!("seen: {}.", names.expect("read").join(" "));
    }

    /// Whoever closes a catalog that nobody else has open takes its WAL away. SQLite's locks must tell that it is in
    /// use here.
    #[tokio::test]
    async fn who_looks_into_the_catalog_takes_nothing_away() {
        let (objects, folder) = (ObjectStore::memory(StoreMetrics::default()), tempfile::tempdir().expect("folder"));
        let path = folder.path().join("catalog.sqlite");
        let (store, _copying) = copied(&objects, folder.path()).await;
        for (name, seen) in [("a", "seen: a."), ("b", "seen: a b.")] {
            add(&store, name).await.expect("copied");
            let said = in_another_process("look_into_the_catalog", "", &path);
            assert!(said.contains(seen), "{said}");
        }
    }

    /// A transaction that finds no room leaves a part of itself in the WAL, and the next ones write over that.
    #[tokio::test]
    async fn what_follows_a_failed_commit_is_in_the_copy() {
        let Some(folder) = std::env::var_os(GIVEN) else {
            let folder = tempfile::tempdir().expect("folder");
            // No file can grow beyond 2 or 4 MiB, as units go.
            let limited = "trap '' XFSZ; ulimit -f 4096;";
            in_another_process("what_follows_a_failed_commit_is_in_the_copy", limited, folder.path());
            return;
        };
        let folders = ["first", "second"].map(|name| Path::new(&folder).join(name));
        folders.iter().for_each(|folder| std::fs::create_dir(folder).expect("made"));
        let objects = ObjectStore::memory(StoreMetrics::default());
        let (store, _copying) = copied(&objects, &folders[0]).await;
        add(&store, "a").await.expect("copied");
        add(&store, &"too large".repeat(1 << 20)).await.expect_err("there is no room");
        for name in ["b", "c", "d"] {
            add(&store, name).await.expect("copied");
        }
        let (elsewhere, _copying) = copied(&objects, &folders[1]).await;
        assert_eq!(names(&elsewhere).await, ["a", "b", "c", "d"]);
    }

    #[tokio::test]
    async fn a_restart_goes_on_with_the_same_file() {
        let (objects, folder) = (ObjectStore::memory(StoreMetrics::default()), tempfile::tempdir().expect("folder"));
        for round in 0..3 {
            let (store, copying) = copied(&objects, folder.path()).await;
            assert_eq!(names(&store).await.len(), round);
            add(&store, &round.to_string()).await.expect("copied");
            drop(store);
            copying.await.expect("ended").expect("nobody else writes");
        }
        let left = objects.list_all("control/test").await.expect("listed");
        assert_eq!(left.len(), 2, "a base and what came after it");
    }
}
