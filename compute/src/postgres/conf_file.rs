//! `postgresql.conf` of the current life, and the settings that change while Postgres runs.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use anyhow::Context;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use ogel_api::postgres::PgMajor;
use ogel_service::disk_space;
use parking_lot::Mutex;

use crate::{
    pageserver::{MAX_ADDRESS_BYTES, Pageserver, check_address},
    postgres::{
        disk_space::{DiskSpace, Limits},
        processes,
        run_user::RunUser,
        settings::{self, Machine},
        tenant_file,
    },
    volatile_file,
};

/// Below this, parallel queries would run out of `/dev/shm`.
const SMALL_SHARED_MEMORY_BYTES: u64 = 256 << 20;

const FILE_CACHE_SIZE: &str = "ogel.file_cache_size";
/// The extension writes the address there that it has put into shared memory (`compute-ext/page_address.c`).
const PAGESERVER_RECEIPT: &str = "ogel_page_server";

#[derive(Clone)]
struct Inner {
    user: BTreeMap<String, String>,
    space: DiskSpace,
    saves_disk: bool,
    /// Whether clients are let in; `None` where they do not wait for that.
    accepts_clients: Option<bool>,
    life: Option<LifeConf>,
}

/// As it was when the life began: some settings cannot change while Postgres runs.
#[derive(Clone)]
struct LifeConf {
    pgdata: PathBuf,
    machine: Machine,
}

/// Shared by the lives, which write the file, and HTTP, which changes it. A change outlives the life in which it was
/// made, but not the supervisor.
#[derive(Clone)]
pub struct ConfFile {
    pg_version: PgMajor,
    pageserver: Pageserver,
    run_user: RunUser,
    disk_limit: Option<u64>,
    inner: Arc<Mutex<Inner>>,
}

impl ConfFile {
    /// With the user's settings; `disk_limit` is for all local files.
    pub fn new(
        pg_version: PgMajor,
        user: BTreeMap<String, String>,
        pageserver: Pageserver,
        run_user: RunUser,
        disk_limit: Option<u64>,
    ) -> Self {
        let inner = Inner { user, space: DiskSpace::Enough, saves_disk: false, accepts_clients: None, life: None };
        Self { pg_version, pageserver, run_user, disk_limit, inner: Arc::new(Mutex::new(inner)) }
    }

    /// From the next life on, Postgres lets clients in when it is told to.
    pub fn have_clients_wait(&self) {
        self.inner.lock().accepts_clients = Some(false);
    }

    /// Writes the file of a new life. So many bytes of the disk are about to be free.
    pub fn begin(&self, pgdata: PathBuf, soon_free_bytes: u64) -> anyhow::Result<()> {
        let mut inner = self.inner.lock();
        let free_bytes = disk_space::free_bytes(&pgdata).context("asking how much disk space is free")?;
        let free_disk_bytes = (free_bytes + soon_free_bytes).min(self.disk_limit.unwrap_or(u64::MAX));
        let machine = Machine { shared_memory_is_small: shared_memory_is_small(), free_disk_bytes };
        inner.life = Some(LifeConf { pgdata, machine });
        inner.accepts_clients = inner.accepts_clients.map(|_before| false);
        self.write(&inner)
    }

    /// The life is over, and its folder goes.
    pub fn end(&self) {
        let mut inner = self.inner.lock();
        (inner.life, inner.space, inner.saves_disk) = (None, DiskSpace::Enough, false);
    }

    /// Makes the local file cache this large, in the running Postgres (`postmaster`) and in later lives.
    pub fn resize_file_cache(&self, size_mb: u32, postmaster: Option<i32>) -> anyhow::Result<()> {
        self.change(postmaster, |inner| {
            inner.user.insert(FILE_CACHE_SIZE.to_owned(), format!("{size_mb}MB"));
        })
    }

    /// Gives the running Postgres the pageserver's present address.
    pub fn write_anew(&self, postmaster: Option<i32>) -> anyhow::Result<()> {
        self.change(postmaster, |_| ())
    }

    /// The pageserver that the next read goes to; between two lives, the one that is wanted. `None`: Postgres has not
    /// said it yet.
    pub fn pageserver_in_use(&self) -> Option<String> {
        let inner = self.inner.lock();
        let Some(life) = &inner.life else { return Some(self.pageserver.address()) };
        let receipt = tenant_file::read(&life.pgdata.join(PAGESERVER_RECEIPT), MAX_ADDRESS_BYTES as u64 + 1);
        let address = String::from_utf8(receipt.ok()?).ok()?;
        check_address(&address).is_ok().then_some(address)
    }

    /// Where the running Postgres needs more room.
    pub fn disk_space_limits(&self) -> Limits {
        let machine = self.inner.lock().life.as_ref().map(|life| life.machine);
        machine.map_or(Limits::new(0, 0), |machine| Limits::new(machine.max_apply_lag_mb(), machine.file_cache_mb()))
    }

    /// Lets the running Postgres make do with so much.
    pub fn set_disk_space(&self, space: DiskSpace, postmaster: Option<i32>) -> anyhow::Result<()> {
        self.change(postmaster, |inner| inner.space = space)
    }

    /// Lets the running Postgres do without what it can on the disk, or take it again.
    pub fn save_disk(&self, saves_disk: bool, postmaster: Option<i32>) -> anyhow::Result<()> {
        self.change(postmaster, |inner| inner.saves_disk = saves_disk)
    }

    /// Lets clients into the running Postgres, or no further ones.
    pub fn accept_clients(&self, accepts: bool, postmaster: i32) -> anyhow::Result<()> {
        if self.inner.lock().accepts_clients == Some(accepts) {
            return Ok(());
        }
        self.change(Some(postmaster), |inner| inner.accepts_clients = Some(accepts))
    }

    /// What the local file cache takes when it is not given up.
    pub fn file_cache_bytes(&self) -> u64 {
        let inner = self.inner.lock();
        let set = inner.user.get(FILE_CACHE_SIZE).and_then(|size| size.strip_suffix("MB")?.trim().parse::<u64>().ok());
        set.or_else(|| inner.life.as_ref().map(|life| life.machine.file_cache_mb())).unwrap_or(0) << 20
    }

    fn change(&self, postmaster: Option<i32>, change: impl FnOnce(&mut Inner)) -> anyhow::Result<()> {
        let mut inner = self.inner.lock();
        let mut changed = inner.clone();
        change(&mut changed);
        self.write(&changed)?;
        *inner = changed;
        // One that has ended was waited for by the thread that runs this, so its id is still its own or no child of
        // ours.
        match postmaster.filter(|pid| inner.life.is_some() && processes::is_child(Pid::from_raw(*pid))) {
            None => Ok(()),
            Some(pid) => {
                kill(Pid::from_raw(pid), Signal::SIGHUP).context("Postgres cannot be told of its new settings")
            }
        }
    }

    fn write(&self, inner: &Inner) -> anyhow::Result<()> {
        let Some(LifeConf { pgdata, machine }) = &inner.life else { return Ok(()) };
        let space = if inner.saves_disk { inner.space.max(DiskSpace::Scarce) } else { inner.space };
        let gate = match inner.accepts_clients {
            Some(false) => "accept_clients = off\n",
            Some(true) | None => "",
        };
        let conf = settings::postgresql_conf(self.pg_version, &inner.user, &self.pageserver.address(), *machine)
            + space.settings()
            + gate;
        // Postgres may be reading the old one.
        let (path, beside) = (pgdata.join("postgresql.conf"), pgdata.join("postgresql.conf.new"));
        // Left by a write for which there was no room.
        let _is_not_there = std::fs::remove_file(&beside);
        self.run_user
            .write_file(&beside, conf.as_bytes())
            .and_then(|()| volatile_file::replace(&beside, &path))
            .context("writing postgresql.conf")
    }
}

fn shared_memory_is_small() -> bool {
    nix::sys::statvfs::statvfs("/dev/shm")
        .map_or(true, |fs| fs.blocks() * fs.fragment_size() < SMALL_SHARED_MEMORY_BYTES)
}
