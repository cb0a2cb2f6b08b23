//! Copies everything into an empty target.

use std::{cmp::Reverse, collections::BTreeMap};

use anyhow::Context;
use masking::{
    plan::Plan,
    record::{TableRecord, fingerprint},
};
use parking_lot::Mutex;

use super::{
    definitions::Definitions,
    derived,
    sessions::{Sessions, writer},
};
use crate::{
    parallel,
    target::{Target, importable_name},
};

pub fn copy(
    sessions: &Sessions<'_>,
    target: &Target<'_>,
    plan: &Plan<'_>,
) -> anyhow::Result<BTreeMap<String, TableRecord>> {
    let (report, records) = (sessions.report, Mutex::new(BTreeMap::new()));
    for (at, database) in plan.databases.iter().enumerate() {
        let name = &database.database.name;
        report.step(&format!("creating the schema of {name}"), 0);
        let definitions = Definitions::open(sessions, plan, name)?;
        if at == 0 {
            definitions.copy_roles(target)?;
        }
        definitions.create_tables(target)?;

        let mut tables = Vec::from_iter(database.tables.iter().filter(|table| table.is_copied()));
        tables.sort_by_key(|table| Reverse(table.table.size_bytes));
        report.step("masking the rows", tables.iter().map(|table| table.table.size_bytes).sum());
        let open = || sessions.pipe(name, writer(target, name)?);
        parallel::for_each(&tables, sessions.job.order.options.jobs, open, |pipe, table| {
            let rows = pipe.replace(table, report).with_context(|| format!("could not copy table {}", table.label))?;
            records
                .lock()
                .insert(table.label.clone(), TableRecord { fingerprint: fingerprint(table), rows, changes: 0 });
            Ok(())
        })?;
        if database.copies_large_objects {
            definitions.copy_large_objects(target).context("could not copy the large objects")?;
        }

        report.step("creating indexes and constraints", 0);
        definitions.complete(target)?;
        report.step("collecting statistics", 0);
        target.analyze(&importable_name(name))?;
        derived::compute(sessions, &mut open()?, database)?;
    }
    Ok(records.into_inner())
}
