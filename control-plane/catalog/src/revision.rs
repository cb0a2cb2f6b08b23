//! A change counter inside the catalog, which shows whether a file contains everything that a stored object contains.
//!
//! Each run of a control plane has its own row, so a file that diverged before another run took over never passes for a
//! descendant of that run. The table is created here and not by a migration: only a catalog with a copy needs it, and
//! it is read before migrations run. No row is deleted, because timeline IDs refer to them.

use rusqlite::Connection;

use crate::secrets;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Revision {
    /// Random for each run.
    pub run: i64,
    pub counter: i64,
}

impl Revision {
    /// Records a new run in the catalog.
    pub fn begin(connection: &Connection) -> rusqlite::Result<Self> {
        let run = i64::from_le_bytes(secrets::random());
        let tx = connection.unchecked_transaction()?;
        tx.execute_batch(&format!(
            "CREATE TABLE IF NOT EXISTS revision (id INTEGER PRIMARY KEY, run INTEGER NOT NULL, counter INTEGER NOT NULL);
             INSERT INTO revision (run, counter) VALUES ({run}, 0)"
        ))?;
        tx.commit()?;
        Ok(Self { run, counter: 0 })
    }

    /// Counts the changes that were just committed. This needs no fsync: a file that loses the update is restored.
    pub fn advance(&mut self, connection: &Connection) -> rusqlite::Result<()> {
        self.counter += 1;
        let mut update = connection.prepare_cached(
            "UPDATE revision SET counter = ? WHERE id = (SELECT id FROM revision WHERE run = ? ORDER BY id DESC LIMIT 1)",
        )?;
        connection.pragma_update(None, "synchronous", "NORMAL")?;
        let updated = update.execute([self.counter, self.run]);
        connection.pragma_update(None, "synchronous", "FULL")?;
        updated.map(drop)
    }

    pub fn is_in(self, connection: &Connection) -> rusqlite::Result<bool> {
        connection.prepare("SELECT 1 FROM revision WHERE run = ? AND counter >= ?")?.exists([self.run, self.counter])
    }
}
