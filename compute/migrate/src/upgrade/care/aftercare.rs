//! The care of an upgraded compute while it serves. Each part looks first at what is left to do, so it can be repeated.
//!
//! `ANALYZE` and `REINDEX` run a table's functions as that table's owner, whoever gives the command. In a trial
//! upgrade, they are restricted like replayed statements. That setting has no effect on a branch's own compute.

use std::{path::Path, time::Instant};

use compute::postgres::session;
use compute_http::sql::refused;
use ogel_api::{
    copies::REPLAY,
    upgrade::{Aftercare, AftercareReport, AftercareTask, IndexToRebuild},
};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;

use super::{message, open_databases};
use crate::upgrade::server::rows;

/// A statement that waits for a lock has all later statements wait behind it.
const BRIEF_LOCKS: &str = "SET lock_timeout = '5s'";

/// With the owner, where the extension's scripts are not written to be run by a superuser, or guard against the
/// owner's functions only in that role's session.
const OUTDATED_EXTENSIONS: &str = "
    SELECT format('ALTER EXTENSION %I UPDATE', extname),
        CASE WHEN NOT superuser OR trusted AND extowner IN (SELECT oid FROM pg_roles WHERE NOT rolsuper)
        THEN pg_get_userbyid(extowner) END
    FROM pg_extension JOIN pg_available_extensions AS available ON available.name = extname
    JOIN pg_available_extension_versions AS version ON (version.name, version.version) = (extname, default_version)
    WHERE extversion <> default_version ORDER BY pg_extension.oid";

/// `pg_upgrade` keeps the statistics of columns, but not extended ones. A table that is known to be empty gets none.
const WITHOUT_STATISTICS: &str = "
    SELECT format('ANALYZE %s', class.oid::regclass) FROM pg_class AS class
    WHERE class.oid >= 16384 AND relkind IN ('r', 'm', 'p') AND relpersistence = 'p' AND reltuples <> 0 AND (
        EXISTS (SELECT FROM pg_attribute
                WHERE attrelid IN (SELECT class.oid UNION ALL
                                   SELECT indexrelid FROM pg_index WHERE indrelid = class.oid AND 0 = ALL (indkey))
                AND attnum > 0 AND NOT attisdropped AND attstattarget IS DISTINCT FROM 0 AND attgenerated <> 'v'
                AND NOT EXISTS (SELECT FROM pg_statistic WHERE starelid = attrelid AND staattnum = attnum))
        OR EXISTS (SELECT FROM pg_statistic_ext AS extended WHERE stxrelid = class.oid AND stxstattarget IS DISTINCT FROM 0
                   AND NOT EXISTS (SELECT FROM pg_statistic_ext_data WHERE stxoid = extended.oid)))
    ORDER BY relpages LIMIT 10000";

/// Fails only if PostgreSQL cannot be asked. What fails of the care itself is in the report.
pub async fn run(socket: &Path, wanted: &Aftercare) -> Result<AftercareReport, ApiError> {
    let mut tasks = Vec::new();
    if wanted.update_extensions || wanted.analyze {
        for database in open_databases(socket).await? {
            let Some(mut care) = Care::of(socket, &database, wanted.dry_run, &mut tasks).await.map_err(refused)? else {
                continue;
            };
            if wanted.update_extensions {
                care.update_extensions(socket).await.map_err(refused)?;
            }
            if wanted.analyze {
                care.analyze().await.map_err(refused)?;
            }
        }
    }
    for index in &wanted.indexes {
        match Care::of(socket, &index.database, wanted.dry_run, &mut tasks).await.map_err(refused)? {
            Some(mut care) => care.rebuild(index).await.map_err(refused)?,
            None if wanted.dry_run => {}
            None => tasks.push(AftercareTask {
                database: index.database.clone(),
                sql: index.statement(),
                ms: 0,
                error: Some("the database no longer exists, or does not accept connections".into()),
            }),
        }
    }
    Ok(AftercareReport { tasks })
}

/// A session in one database, and where its tasks are noted.
struct Care<'a> {
    client: Client,
    database: &'a str,
    dry_run: bool,
    tasks: &'a mut Vec<AftercareTask>,
}

impl<'a> Care<'a> {
    async fn of(
        socket: &Path,
        database: &'a str,
        dry_run: bool,
        tasks: &'a mut Vec<AftercareTask>,
    ) -> Result<Option<Self>, WireError> {
        let client = session::connect_to_with(socket, database, &[(REPLAY, "on")]).await?;
        Ok(client.map(|client| Self { client, database, dry_run, tasks }))
    }

    async fn update_extensions(&mut self, socket: &Path) -> Result<(), WireError> {
        self.client.simple_query(BRIEF_LOCKS).await?;
        for [sql, owner] in rows(&mut self.client, OUTDATED_EXTENSIONS).await? {
            if owner.is_empty() || self.dry_run {
                self.run(sql).await?;
                continue;
            }
            let began = Instant::now();
            let updated = async {
                let mut client = session::connect_as(socket, self.database, &owner).await?;
                client.simple_query(&format!("{BRIEF_LOCKS}; {sql}")).await
            };
            let error = updated.await.err();
            self.note(sql, began, error.as_ref());
        }
        self.client.simple_query("RESET lock_timeout").await.map(drop)
    }

    async fn analyze(&mut self) -> Result<(), WireError> {
        for [sql] in rows(&mut self.client, WITHOUT_STATISTICS).await? {
            self.run(sql).await?;
        }
        Ok(())
    }

    /// The name comes from the catalogs, not from the request.
    async fn rebuild(&mut self, index: &IndexToRebuild) -> Result<(), WireError> {
        let query = format!(
            "SELECT indexrelid::regclass, indrelid, indisvalid, indisexclusion, relfilenode
             FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid WHERE indexrelid = {}",
            index.oid
        );
        let found = rows(&mut self.client, &query).await?.pop();
        let Some([name, table, is_valid, is_exclusion, file_number]) = found else { return Ok(()) };
        self.drop_leftovers(&table).await?;
        // One that is not valid is what a rebuild had replaced when it was cut short.
        if is_valid != "t" || index.file_number.is_some_and(|old| old.to_string() != file_number) {
            return Ok(());
        }
        let index = IndexToRebuild { name, is_exclusion: is_exclusion == "t", ..index.clone() };
        if index.is_exclusion {
            self.client.simple_query(BRIEF_LOCKS).await?;
        }
        self.run(index.statement()).await?;
        self.drop_leftovers(&table).await
    }

    /// A rebuild that fails leaves an index behind, which every write would go on maintaining.
    async fn drop_leftovers(&mut self, table: &str) -> Result<(), WireError> {
        let query = format!(
            r"SELECT format('DROP INDEX CONCURRENTLY IF EXISTS %s', indexrelid::regclass)
              FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
              WHERE indrelid = {table} AND NOT indisvalid AND relname ~ '_cc(new|old)\d*$' AND NOT EXISTS (
                  SELECT FROM pg_stat_progress_create_index WHERE relid = indrelid AND datname = current_database())"
        );
        for [sql] in rows(&mut self.client, &query).await? {
            self.run(sql).await?;
        }
        Ok(())
    }

    async fn run(&mut self, sql: String) -> Result<(), WireError> {
        let began = Instant::now();
        if self.dry_run {
            self.note(sql, began, None);
            return Ok(());
        }
        match self.client.simple_query(&sql).await {
            Ok(_) => self.note(sql, began, None),
            Err(error @ WireError::Server(_)) => self.note(sql, began, Some(&error)),
            Err(lost) => return Err(lost),
        }
        Ok(())
    }

    fn note(&mut self, sql: String, began: Instant, error: Option<&WireError>) {
        let ms = began.elapsed().as_millis() as u64;
        self.tasks.push(AftercareTask { database: self.database.to_owned(), sql, ms, error: error.map(message) });
    }
}
