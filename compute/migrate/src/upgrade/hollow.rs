//! The data folder of a timeline at one position, with its catalogs and without its tables.
//!
//! File numbers do not tell catalogs from tables, because `VACUUM FULL` gives catalogs new ones. So the relation maps
//! name the first catalogs to fetch, and `pg_class` among them names the rest. A catalog that is missed makes the
//! server fail. It cannot lose data, because `survey` asks the server which relations are the users'.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use anyhow::{Context, bail, ensure};
use compute::{basebackup::Manifest, postgres::slot_file::LogicalSlot};
use ogel_ids::Lsn;
use ogel_service::disk_space;
use wal_decoder::{control_file::ControlFile, key::Fork};

use super::{job::Refusal, shared::FileNumber};
use crate::export::{
    Moment, heap,
    inventory::{self, Inventory, SizedFork},
    relations,
    source::Source,
    start,
};

const CONTROL_PATH: &str = "global/pg_control";
const PG_CLASS: u32 = 1259;
/// The offset of `relfilenode` in a row of `pg_class`.
const RELFILENODE: usize = 88;
/// `FirstNormalObjectId`: `initdb` made all that has a lower OID.
const FIRST_USER_OID: u32 = 16384;
/// `pg_largeobject` and its index hold data, and are shared like tables.
const LARGE_OBJECTS: [u32; 2] = [2613, 2683];
/// This database is fetched whole, because `survey` may copy it.
const TEMPLATE0_OID: u32 = 4;
/// Connections that fetch pages at the same time.
const CONNECTIONS: usize = 2;
/// The new folder, the dumps and the WAL of the restore are about as large as the old catalogs each.
const TIMES_CATALOGS: u64 = 4;
/// The room that the new folder and the WAL segments take without any catalog.
const SPARE_BYTES: u64 = 160 << 20;

pub struct Hollow {
    path: PathBuf,
    pub manifest: Manifest,
    inventory: Inventory,
    /// All relations of databases that the pageserver has at that position.
    pub stored: BTreeSet<FileNumber>,
    /// Of the pages that were fetched.
    pub read_bytes: u64,
}

impl Hollow {
    /// Leases the position, and unpacks its basebackup.
    pub async fn begin(source: &Source, lsn: Option<Lsn>, path: PathBuf) -> anyhow::Result<Self> {
        let manifest = source.begin(lsn.map(Moment::Lsn), &path).await?;
        let inventory = Inventory::parse(&fs::read(path.join(inventory::NAME))?)?;
        if fs::read_dir(path.join("pg_twophase"))?.next().is_some() {
            bail!(Refusal(
                "cannot upgrade while a prepared transaction is open; end those in pg_prepared_xacts with COMMIT \
                 PREPARED or ROLLBACK PREPARED"
                    .into()
            ));
        }
        let mut stored: BTreeSet<_> = inventory.forks.iter().map(file_number).collect();
        // The inventory leaves out unlogged relations, whose initial forks are in the basebackup.
        for database in databases(&path)? {
            for entry in fs::read_dir(path.join(folder_of(database)))? {
                let name = entry?.file_name();
                let number = name.to_str().and_then(|name| name.strip_suffix("_init")?.parse().ok());
                stored.extend(number.map(|number| FileNumber { database, number }));
            }
        }
        Ok(Self { path, manifest, inventory, stored, read_bytes: 0 })
    }

    pub fn logical_slots(&self) -> &[String] {
        &self.inventory.logical_slots
    }

    /// The logical slots that are neither invalidated nor corrupt.
    pub fn usable_slots(&self) -> Vec<LogicalSlot> {
        self.inventory.logical_slot_states.iter().filter_map(|state| LogicalSlot::parse(state)).collect()
    }

    /// Fetches the catalogs, and makes the folder that of a server which was stopped cleanly.
    pub async fn fill(&mut self, source: &Arc<Source>) -> anyhow::Result<()> {
        let control = fs::read(self.path.join(CONTROL_PATH))?;
        let control = ControlFile::parse(&control).context("could not parse pg_control of the base backup")?;
        let mut first = BTreeSet::new();
        let mut classes = Vec::new();
        for database in databases(&self.path)? {
            // A database whose creation was cut short may lack its map, and `pg_database` does not have it.
            let Ok(map) = heap::relation_map(&self.path, &folder_of(database)) else { continue };
            first.extend(map.values().map(|&number| FileNumber { database, number }));
            classes.extend(map.get(&PG_CLASS).map(|&number| FileNumber { database, number }));
        }
        self.fetch(source, &control, |file| file.database == 0 || first.contains(&file)).await?;
        let mut others = BTreeSet::new();
        for FileNumber { database, number } in classes.into_iter().filter(|class| self.stored.contains(class)) {
            let is_catalog = |row: &heap::Row<'_>| {
                row.oid(0) < FIRST_USER_OID && (database == TEMPLATE0_OID || !LARGE_OBJECTS.contains(&row.oid(0)))
            };
            heap::scan(&self.path, (&folder_of(database), number), is_catalog, |row| {
                others.insert(FileNumber { database, number: row.oid(RELFILENODE) });
            })?;
        }
        self.fetch(source, &control, |file| others.contains(&file) && !first.contains(&file)).await?;
        let control = start::on_its_own(&self.path, self.manifest.lsn, control)?;
        fs::write(self.path.join(CONTROL_PATH), control.encode()).context("could not write pg_control")
    }

    async fn fetch(
        &mut self,
        source: &Arc<Source>,
        control: &ControlFile,
        is_wanted: impl Fn(FileNumber) -> bool,
    ) -> anyhow::Result<()> {
        // A server does without the maps of free space and visibility, which are a third of the files.
        let is_needed = |sized: &&SizedFork| sized.fork.fork == Fork::Main && is_wanted(file_number(sized));
        let forks: Vec<_> = self.inventory.forks.iter().filter(is_needed).copied().collect();
        self.read_bytes += inventory::size_bytes(&forks);
        let (needed, free) = (self.read_bytes * TIMES_CATALOGS + SPARE_BYTES, disk_space::free_bytes(&self.path)?);
        ensure!(
            needed <= free,
            "the upgrade requires {} on the host's disk, but only {} are free",
            ogel_util::size(needed),
            ogel_util::size(free)
        );
        let parts = relations::plan(&forks, control.relation_segment_blocks);
        relations::copy(source, self.manifest.lsn, parts, &self.path, CONNECTIONS, relations::Fate::ThrownAway).await
    }
}

fn file_number(sized: &SizedFork) -> FileNumber {
    FileNumber { database: sized.fork.rel.db, number: sized.fork.rel.rel }
}

fn folder_of(database: u32) -> String {
    format!("base/{database}")
}

/// The OIDs of the databases that have a folder.
fn databases(pgdata: &Path) -> anyhow::Result<Vec<u32>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(pgdata.join("base"))? {
        found.extend(entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()));
    }
    Ok(found)
}
