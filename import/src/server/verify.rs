//! Compares the target with the source. Only the checks before the switch can refuse the cutover; the later ones
//! report differences.

use std::collections::BTreeSet;

use anyhow::ensure;

use super::{
    Migration,
    checksum::{self, Scan, Sum},
    definitions::compare::{self, Difference},
    fence, snapshots,
    tables::Table,
};
use crate::{sql::literal, wire::Connection};

/// Each further round compares the tables that were truncated during the previous one.
const MAX_ROUNDS: usize = 3;
const STILL_WRITES: &str = "hint: stop the clients that connect as a superuser or as the import's role, and any \
    background workers that write";
/// Queries on the source for data that the cutover transfers, but does not compare.
const NOT_COMPARED: [(&str, &str); 2] = [
    (
        "the contents and privileges of large objects were not compared",
        "SELECT count(*) || ' large objects' FROM pg_largeobject_metadata HAVING count(*) > 0",
    ),
    (
        "this materialized view was refreshed, and its contents were not compared",
        "SELECT oid::regclass FROM pg_class WHERE relkind = 'm' AND relispopulated",
    ),
];

fn differs((expected, found): &(Sum, Sum)) -> bool {
    (expected.rows, expected.hash) != (found.rows, found.hash)
}

impl Migration<'_> {
    /// Compares the replicated tables while the source is written to. Returns those that are equal.
    pub(super) fn compare_replicated(&mut self, tables: &[Table]) -> anyhow::Result<BTreeSet<String>> {
        let wanted = &self.target.job.order.cutover;
        let scan = Scan::ThrottledChecksum { mb_per_s: wanted.checksum_mb_per_s };
        let (mut equal, mut different) = (BTreeSet::new(), Vec::new());
        let mut waiting: Vec<_> =
            tables.iter().filter(|one| self.state.published.contains(&one.name)).cloned().collect();
        for _ in 0..MAX_ROUNDS {
            if waiting.is_empty() || wanted.skip_checksums {
                break;
            }
            self.report.step("comparing checksums", waiting.iter().map(|table| table.size_bytes).sum());
            let (mut from, mut to) = self.matching_snapshots()?;
            let sums = checksum::both(&mut from, &mut to, &waiting, scan, self.report)?;
            for (table, pair) in std::mem::take(&mut waiting).into_iter().zip(sums) {
                match pair {
                    (expected, found) if expected.is_lost || found.is_lost => waiting.push(table),
                    _ if differs(&pair) => different.push(table.name),
                    _ => equal.extend([table.name]),
                }
            }
        }
        self.exclude_tables(&different, "the cutover copies this table, because its checksums differed")?;
        ensure!(
            different.is_empty(),
            "the rows of {} differ between the source and the target; hint: repeat the cutover, which then copies \
             these tables while writes are paused",
            different.join(", ")
        );
        Ok(equal)
    }

    /// The source's position of the last transaction that has changed the target.
    pub(super) fn applied_position(&self) -> anyhow::Result<Vec<String>> {
        self.target.supervisor().column(&format!(
            "SELECT remote_lsn FROM pg_replication_origin_status JOIN pg_subscription s ON external_id = 'pg_' || s.oid
             WHERE subname = '{}'",
            self.target.name
        ))
    }

    /// Fails if the source was written to after the target had reached `position`, or after `copied` were copied.
    /// `is_exposed`: the source has accepted all connections meanwhile.
    pub(super) fn check_quiet(
        &mut self,
        position: &[String],
        copied: &[Table],
        is_exposed: bool,
        from: &mut Connection,
        to: &mut Connection,
    ) -> anyhow::Result<()> {
        let sessions =
            self.control.query::<2>(&format!("SELECT usename, backend_xid {}", fence::other_sessions(self.source)))?;
        for [role, xid] in &sessions {
            ensure!(xid.is_empty(), "a session of role {role} still writes to the source; {STILL_WRITES}");
        }
        self.catch_up()?;
        ensure!(self.applied_position()? == position, "the source still commits changes; {STILL_WRITES}");
        // This lengthens the pause, so it is left until after the switch unless a client may have got past the fence.
        if (is_exposed || !sessions.is_empty()) && !copied.is_empty() && !self.target.job.order.cutover.skip_checksums {
            from.execute(snapshots::BEGIN)?;
            to.execute(snapshots::BEGIN)?;
            let sums = checksum::both(from, to, copied, Scan::Checksum, self.report)?;
            for (table, pair) in copied.iter().zip(&sums) {
                ensure!(!differs(pair), "table {} still changes on the source; {STILL_WRITES}", table.name);
            }
            from.execute("COMMIT")?;
            to.execute("COMMIT")?;
        }
        Ok(())
    }

    /// Counts the rows of all tables in snapshots of the switch, and compares the checksums of the copied ones.
    pub(super) fn compare_at_switch(
        &mut self,
        tables: &[Table],
        equal: &BTreeSet<String>,
        from: &mut Connection,
        to: &mut Connection,
    ) -> anyhow::Result<()> {
        let skips = self.target.job.order.cutover.skip_checksums;
        let (counted, hashed): (Vec<_>, Vec<_>) =
            tables.iter().cloned().partition(|table| skips || self.state.published.contains(&table.name));
        for (tables, scan) in [(hashed, Scan::Checksum), (counted, Scan::Count)] {
            for (table, pair) in tables.iter().zip(checksum::both(from, to, &tables, scan, self.report)?) {
                let (name, (expected, found)) = (&table.name, pair);
                if expected.is_lost || found.is_lost {
                    self.report.not_verified("the table was truncated or rewritten before it was compared", name);
                    continue;
                }
                self.report.compare_rows(name, expected.rows, found.rows);
                self.report.advance(0, found.rows);
                match scan {
                    _ if expected.rows != found.rows => {}
                    _ if differs(&pair) => self.report.mismatch(name, "the checksums differ"),
                    Scan::Count if skips => self.report.not_verified("the table's checksums were skipped", name),
                    Scan::Count if !equal.contains(name) => {
                        self.report.not_verified("the table was truncated whenever its checksums were computed", name);
                    }
                    _ => self.report.change(|status| status.progress.checksummed_tables += 1),
                }
            }
        }
        for (reason, query) in NOT_COMPARED {
            self.control.column(query)?.iter().for_each(|object| self.report.not_verified(reason, object));
        }
        Ok(())
    }

    /// The source's roles that the import has created. The others were reported.
    pub(super) fn imported_roles(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut roles = BTreeSet::new();
        for role in self.state.roles.keys() {
            let query = format!("SELECT FROM pg_roles WHERE rolname = {}", literal(role));
            let exists = self.target.supervisor().exists(&query)?;
            if !exists || self.target.has_imported(role)? {
                roles.insert(role.clone());
            }
        }
        Ok(roles)
    }

    /// Compares schemas, roles and privileges, after the import has removed its own objects from both servers.
    pub(super) fn compare_definitions(&mut self, roles: &BTreeSet<String>) -> anyhow::Result<()> {
        let mut supervisor = self.target.supervisor_in(&self.state.database)?;
        let (source, target) = (self.reader.all(&mut self.control, roles)?, self.reader.all(&mut supervisor, roles)?);
        for (object, difference) in compare::differences(&source, &target, self.report.has_left_out()) {
            let reason = match difference {
                Difference::Missing => "the source has this object, but the target does not",
                Difference::Extra => "the target has this object, but the source does not",
                Difference::Text if self.control.major() != supervisor.major() => {
                    self.report.not_verified("the two PostgreSQL versions print this definition differently", object);
                    continue;
                }
                _ => "the definition, owner or privileges differ between the source and the target",
            };
            self.report.leave_out(reason, object);
        }
        Ok(())
    }
}
