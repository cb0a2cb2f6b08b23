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
    limits,
    pageserver::{MAX_ADDRESS_BYTES, Pageserver, check_address},
    postgres::{
        buffer_budget::Reservation,
        cache_claim::{CacheClaim, next_size_mb},
        cache_files::CacheFiles,
        cache_size::{FileCache, INITIAL_TIER_CACHE_MB, MAX_TIER_CACHE_MB, wanted_shared_buffers_mb},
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
const FILE_CACHE_MAX_SIZE: &str = "ogel.file_cache_max_size";
/// The extension writes the address there that it has put into shared memory
/// (`compute-ext/page_client/page_address.c`).
const PAGESERVER_RECEIPT: &str = "ogel_page_server";

#[derive(Clone)]
struct Inner {
    user: BTreeMap<String, String>,
    /// Whether the settings of the start, rather than a later request, contain the file cache's size.
    has_configured_cache: bool,
    space: DiskSpace,
    saves_disk: bool,
    accepts_clients: bool,
    /// Whether each run begins without accepting clients.
    clients_wait: bool,
    /// The tier's file cache size before scaling, if the cache follows a tier.
    tier_cache_mb: Option<u64>,
    life: Option<LifeConf>,
}

impl Inner {
    /// The user's settings, and the tier's for parameters that the user has not set.
    fn settings(&self) -> BTreeMap<String, String> {
        let mut settings = self.user.clone();
        if let (Some(tier_mb), Some(life)) = (self.tier_cache_mb, &self.life) {
            let size_mb = life.granted_cache_mb.unwrap_or(life.scaled_mb(tier_mb)).min(life.cache_limit_mb(tier_mb));
            for (name, mb) in [(FILE_CACHE_SIZE, size_mb), (FILE_CACHE_MAX_SIZE, life.max_tier_cache_mb)] {
                settings.entry(name.to_owned()).or_insert_with(|| format!("{mb}MB"));
            }
        }
        settings
    }
}

/// As it was when the life began: some settings cannot change while Postgres runs.
#[derive(Clone)]
struct LifeConf {
    pgdata: PathBuf,
    machine: Machine,
    max_tier_cache_mb: u64,
    /// The share of the host's budget, which replaces the tier's size.
    granted_cache_mb: Option<u64>,
    _shared_buffers: Arc<Reservation>,
}

impl LifeConf {
    fn scaled_mb(&self, tier_mb: u64) -> u64 {
        tier_mb * self.machine.file_cache.tier_scale()
    }

    /// Beyond its tier's size, a cache grows only as far as the compute's disk and memory limits allow.
    fn cache_limit_mb(&self, tier_mb: u64) -> u64 {
        if tier_mb == 0 {
            return 0;
        }
        self.machine.file_cache.size_mb().min(self.max_tier_cache_mb).max(self.scaled_mb(tier_mb))
    }
}

/// Shared by the lives, which write the file, and HTTP, which changes it. A change outlives the life in which it was
/// made, but not the supervisor.
#[derive(Clone)]
pub struct ConfFile {
    pg_version: PgMajor,
    pageserver: Pageserver,
    run_user: RunUser,
    limits: limits::Limits,
    host_memory_bytes: u64,
    inner: Arc<Mutex<Inner>>,
}

impl ConfFile {
    /// With the user's settings. The limits and the host's memory determine defaults.
    pub fn new(
        pg_version: PgMajor,
        user: BTreeMap<String, String>,
        pageserver: Pageserver,
        run_user: RunUser,
        limits: limits::Limits,
        host_memory_bytes: u64,
    ) -> Self {
        let inner = Inner {
            has_configured_cache: user.contains_key(FILE_CACHE_SIZE),
            user,
            space: DiskSpace::Enough,
            saves_disk: false,
            accepts_clients: true,
            clients_wait: false,
            tier_cache_mb: None,
            life: None,
        };
        Self { pg_version, pageserver, run_user, limits, host_memory_bytes, inner: Arc::new(Mutex::new(inner)) }
    }

    /// From the next life on, Postgres lets clients in when it is told to.
    pub fn have_clients_wait(&self) {
        self.inner.lock().clients_wait = true;
    }

    /// Whether clients wait in a socket that outlives PostgreSQL.
    pub fn clients_wait(&self) -> bool {
        self.inner.lock().clients_wait
    }

    /// From the next start on, the file cache has the size of a tier instead of the host's default.
    pub fn use_tier_cache(&self) {
        self.inner.lock().tier_cache_mb = Some(INITIAL_TIER_CACHE_MB);
    }

    /// Sets or removes one of the user's settings. Must be called while PostgreSQL is not running.
    pub fn set_for_next_start(&self, name: &str, value: Option<&String>) {
        let mut inner = self.inner.lock();
        match value {
            Some(value) => inner.user.insert(name.to_owned(), value.clone()),
            None => inner.user.remove(name),
        };
        if name == FILE_CACHE_SIZE {
            inner.has_configured_cache = value.is_some();
        }
    }

    /// Whether the user has set the file cache's size, which no tier may change.
    pub fn has_configured_cache(&self) -> bool {
        self.inner.lock().has_configured_cache
    }

    /// Writes the file of a new life. So many bytes of the disk are about to be free.
    pub fn begin(&self, pgdata: PathBuf, soon_free_bytes: u64, database_bytes: Option<u64>) -> anyhow::Result<()> {
        let mut inner = self.inner.lock();
        let free_bytes = disk_space::free_bytes(&pgdata).context("could not determine the free disk space")?;
        let CacheFiles { used_mb: adopted_mb, length_mb: adopted_length_mb } = CacheFiles::of(&pgdata);
        let free_disk_bytes = self.within_disk_limit(free_bytes + soon_free_bytes + (adopted_mb << 20));
        let memory_bytes = self.host_memory_bytes.min(self.limits.memory_bytes.unwrap_or(u64::MAX));
        let database_bytes = database_bytes.unwrap_or(0);
        let buffered_bytes = if inner.user.contains_key("shared_buffers") { 0 } else { database_bytes };
        // Releases the reservation of an earlier attempt.
        inner.life = None;
        let buffers = Reservation::take(wanted_shared_buffers_mb(buffered_bytes, memory_bytes), self.host_memory_bytes);
        let machine = Machine {
            shared_memory_is_small: shared_memory_is_small(),
            free_disk_bytes,
            file_cache: FileCache::new(free_disk_bytes, memory_bytes, database_bytes).holding(adopted_length_mb),
            shared_buffers_mb: buffers.size_mb(),
        };
        let max_tier_cache_mb = machine.file_cache.max_tier_cache_mb();
        // The tier's size would truncate an adopted cache before the host has granted it more.
        let tier_mb = inner.tier_cache_mb.unwrap_or(0) * machine.file_cache.tier_scale();
        let granted_cache_mb = (adopted_length_mb > 0).then(|| next_size_mb(adopted_length_mb - 1).max(tier_mb));
        inner.life =
            Some(LifeConf { pgdata, machine, max_tier_cache_mb, granted_cache_mb, _shared_buffers: Arc::new(buffers) });
        inner.accepts_clients = !inner.clients_wait;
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

    /// Sets the tier's file cache size. Returns that size, scaled for the database and the host.
    pub fn resize_tier_cache(&self, tier_mb: u32, postmaster: Option<i32>) -> anyhow::Result<u32> {
        if self.inner.lock().tier_cache_mb.is_none() {
            return self.resize_file_cache(tier_mb, postmaster).map(|()| tier_mb);
        }
        let (tier_mb, mut scaled_mb) = (u64::from(tier_mb).min(MAX_TIER_CACHE_MB), 0);
        self.change(postmaster, |inner| {
            inner.user.remove(FILE_CACHE_SIZE);
            let previous_mb = inner.tier_cache_mb.replace(tier_mb).unwrap_or(0);
            if let Some(life) = &mut inner.life {
                scaled_mb = life.scaled_mb(tier_mb);
                // Unless the budget is exhausted, a higher tier need not wait for the host's next round.
                let sufficient = life.scaled_mb(previous_mb)..scaled_mb;
                life.granted_cache_mb.take_if(|mb| sufficient.contains(mb));
            }
        })?;
        Ok(u32::try_from(scaled_mb)?)
    }

    /// `None` unless PostgreSQL runs with a file cache that follows a tier.
    pub fn cache_claim(&self) -> Option<CacheClaim> {
        let inner = self.inner.lock();
        let tier_mb = inner.tier_cache_mb.filter(|_| !inner.user.contains_key(FILE_CACHE_SIZE))?;
        let life = inner.life.as_ref()?;
        let CacheFiles { used_mb, length_mb } = CacheFiles::of(&life.pgdata);
        let (tier_mb, max_mb) = (life.scaled_mb(tier_mb), life.cache_limit_mb(tier_mb));
        Some(CacheClaim { tier_mb, max_mb, used_mb, length_mb, granted_mb: life.granted_cache_mb })
    }

    /// Applies a share of the host's budget until PostgreSQL stops. An explicit size takes precedence.
    pub fn grant_cache(&self, size_mb: u64, postmaster: Option<i32>) -> anyhow::Result<()> {
        let grant = |inner: &mut Inner| {
            if let Some(life) = &mut inner.life {
                life.granted_cache_mb = Some(size_mb);
            }
        };
        // Most first grants confirm the tier's size, and need no reload.
        if size_mb == self.file_cache_bytes() >> 20 {
            grant(&mut self.inner.lock());
            return Ok(());
        }
        self.change(postmaster, grant)
    }

    /// Adapts a file cache of default size to the free space, and to the size of all of the compute's files.
    pub fn fit_file_cache(&self, free_bytes: u64, own_bytes: u64, postmaster: Option<i32>) -> anyhow::Result<()> {
        let (current, files) = match &*self.inner.lock() {
            Inner { life: Some(life), user, .. } if !user.contains_key(FILE_CACHE_SIZE) => {
                (life.machine.file_cache, CacheFiles::of(&life.pgdata))
            }
            _ => return Ok(()),
        };
        let other_bytes = own_bytes.saturating_sub(files.used_mb << 20);
        let fitted = current.fitted(self.within_disk_limit(free_bytes + own_bytes), other_bytes);
        if fitted == current {
            return Ok(());
        }
        tracing::info!(size_mb = fitted.size_mb(), "resizing the file cache to match the free disk space");
        self.change(postmaster, |inner| {
            if let Some(life) = &mut inner.life {
                life.machine.file_cache = fitted;
            }
        })
    }

    fn within_disk_limit(&self, bytes: u64) -> u64 {
        bytes.min(self.limits.disk_bytes.unwrap_or(u64::MAX))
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

    /// The data directory of the current run of PostgreSQL.
    pub fn pgdata(&self) -> Option<PathBuf> {
        self.inner.lock().life.as_ref().map(|life| life.pgdata.clone())
    }

    /// Where the running Postgres needs more room.
    pub fn disk_space_limits(&self) -> Limits {
        let machine = self.inner.lock().life.as_ref().map(|life| life.machine);
        let file_cache_mb = self.file_cache_bytes() >> 20;
        machine.map_or(Limits::new(0, 0), |machine| {
            Limits::new(machine.max_apply_lag_mb(), file_cache_mb.min(machine.file_cache.size_mb()))
        })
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
        if self.inner.lock().accepts_clients == accepts {
            return Ok(());
        }
        self.change(Some(postmaster), |inner| inner.accepts_clients = accepts)
    }

    /// What the local file cache takes when it is not given up.
    pub fn file_cache_bytes(&self) -> u64 {
        let inner = self.inner.lock();
        let set = inner.settings().get(FILE_CACHE_SIZE).and_then(|size| settings::parse_size(size));
        set.or_else(|| inner.life.as_ref().map(|life| life.machine.file_cache.size_mb() << 20)).unwrap_or(0)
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
            Some(pid) => kill(Pid::from_raw(pid), Signal::SIGHUP)
                .context("could not signal PostgreSQL to reload its configuration"),
        }
    }

    fn write(&self, inner: &Inner) -> anyhow::Result<()> {
        let Some(LifeConf { pgdata, machine, .. }) = &inner.life else { return Ok(()) };
        let space = if inner.saves_disk { inner.space.max(DiskSpace::Scarce) } else { inner.space };
        let gate = if inner.accepts_clients { "" } else { "accept_clients = off\n" };
        let conf = settings::postgresql_conf(self.pg_version, &inner.settings(), &self.pageserver.address(), *machine)
            + &limits::slots::retention_setting(&inner.user, self.limits.disk_bytes)
            + space.settings()
            + gate;
        // Postgres may be reading the old one.
        let (path, beside) = (pgdata.join("postgresql.conf"), pgdata.join("postgresql.conf.new"));
        // Left by a write for which there was no room.
        let _is_not_there = std::fs::remove_file(&beside);
        self.run_user
            .write_file(&beside, conf.as_bytes())
            .and_then(|()| volatile_file::replace(&beside, &path))
            .context("could not write postgresql.conf")
    }
}

fn shared_memory_is_small() -> bool {
    nix::sys::statvfs::statvfs("/dev/shm")
        .map_or(true, |fs| fs.blocks() * fs.fragment_size() < SMALL_SHARED_MEMORY_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tier_cache_scales_with_the_database_and_the_host() {
        let sizes = |database_gb: u64, disk_gb: u64, explicit_mb: Option<u32>| {
            let pgdata = tempfile::tempdir().expect("a directory");
            let user = [("shared_buffers".to_owned(), "1MB".to_owned())].into();
            let limits = limits::Limits { disk_bytes: Some(88 << 30), ..Default::default() };
            let pageserver = Pageserver::new("pageserver:1", None);
            let file = ConfFile::new(PgMajor::default(), user, pageserver, RunUser::Same, limits, 16 << 30);
            file.use_tier_cache();
            file.begin(pgdata.path().to_owned(), 88 << 30, Some(database_gb << 30)).expect("written");
            file.resize_tier_cache(1024, None).expect("written");
            file.fit_file_cache(disk_gb << 30, 0, None).expect("written");
            if let Some(size_mb) = explicit_mb {
                file.resize_file_cache(size_mb, None).expect("written");
            }
            let text = std::fs::read_to_string(pgdata.path().join("postgresql.conf")).expect("written");
            [FILE_CACHE_SIZE, FILE_CACHE_MAX_SIZE].map(|name| {
                let value = text.lines().find_map(|line| line.strip_prefix(name)?.split('\'').nth(1));
                value.and_then(settings::parse_size).expect("a size") >> 30
            })
        };
        assert_eq!(sizes(2, 88, None), [1, 16]);
        assert_eq!(sizes(5, 88, None), [3, 32]);
        assert_eq!(sizes(1000, 88, None), [18, 64], "limited by the host");
        assert_eq!(sizes(1000, 48, None), [9, 64], "the disk has filled");
        assert_eq!(sizes(1000, 88, Some(2048)), [2, 64], "an explicit size is not scaled");
    }
}
