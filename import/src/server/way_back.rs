//! Keeps the source current after the cutover, with a subscription to the target.
//!
//! It is created while neither side is written to, and the import's own subscription is dropped before writes resume.
//! No change can therefore travel in a circle.

use anyhow::Context;
use ogel_import_api::job::Job;

use super::{Migration, tables::Table};
use crate::{sql::literal, wire::Connection};

fn name(job: &Job) -> String {
    format!("ogel_way_back_{}", job.id)
}

/// Drops the source's subscription, if a cutover that did not complete has created it.
pub fn unsubscribe(job: &Job, control: &mut Connection) -> anyhow::Result<()> {
    let name = name(job);
    if control.exists(&format!("SELECT subname FROM pg_subscription WHERE subname = '{name}'"))? {
        for change in ["DISABLE", "SET (slot_name = NONE)"] {
            control.execute(format!("ALTER SUBSCRIPTION {name} {change}"))?;
        }
        control.execute(format!("DROP SUBSCRIPTION {name}"))?;
    }
    Ok(())
}

impl Migration<'_> {
    /// Undoes [`Self::subscribe_source`] of a cutover that did not complete.
    pub(super) fn remove_way_back(&mut self) -> anyhow::Result<()> {
        let name = name(self.target.job);
        unsubscribe(self.target.job, &mut self.control)?;
        let mut supervisor = self.target.supervisor_in(&self.state.database)?;
        let slot = format!("FROM pg_replication_slots WHERE slot_name = '{name}'");
        supervisor.execute(format!("SELECT pg_terminate_backend(active_pid, 5000) {slot}"))?;
        supervisor.execute(format!("SELECT pg_drop_replication_slot(slot_name) {slot}"))?;
        supervisor.execute(format!("DROP PUBLICATION IF EXISTS {name}")).map(drop)
    }

    pub(super) fn subscribe_source(&mut self, url: &str, tables: &[Table]) -> anyhow::Result<()> {
        let (name, mut session) = (name(self.target.job), self.session()?);
        let mut sql = format!("CREATE PUBLICATION {name};");
        for table in tables {
            if table.obstacle(&mut self.control)?.is_some() || !table.has_identity {
                self.report.note("the way back does not replicate this table", &table.name);
                continue;
            }
            if table.identity == "f" {
                sql += &format!("ALTER TABLE {} REPLICA IDENTITY FULL;", table.name);
            }
            sql += &format!("ALTER PUBLICATION {name} ADD TABLE ONLY {};", table.name);
        }
        session.execute(sql)?;
        let subscribe = format!(
            "CREATE SUBSCRIPTION {name} CONNECTION {} PUBLICATION {name} WITH (copy_data = false)",
            literal(url)
        );
        self.control.execute(subscribe).context("the source could not subscribe to the target")?;
        self.report.note("the source follows the target; to end that, drop this subscription on the source", &name);
        Ok(())
    }
}
