//! Imports an uploaded file.
//!
//! - `unpack`: detects the format, and extracts archives.
//! - `toc`: reads an archive's table of contents.

mod toc;
mod unpack;

use std::{fs, io::BufRead, path::Path};

use anyhow::{Context, ensure};
use ogel_import_api::{ImportProgress, ImportState, job::Job};

use crate::{
    parallel, programs,
    report::Report,
    restore::{EXCLUDED, Restore, concerns_privileges},
    sql::statement::Statement,
    target::{Target, importable_name},
    user::work_directory,
};
use toc::Entry;
use unpack::{Dump, Spool};

pub fn run(job: &Job, report: &Report) -> anyhow::Result<ImportState> {
    report.step("reading the file", 0);
    let target = Target::open(job, report)?;
    target.prepare()?;
    let dump = unpack::open(&mut Spool::new(job))?;
    let chosen = job.order.options.database.as_ref();
    let database = chosen.unwrap_or(&job.order.default_database);
    match dump {
        Dump::Script { input, size_bytes, is_transcoded } => {
            report.step("running the SQL", size_bytes);
            let mut restore = Restore::new(&target, database, chosen.is_some())?;
            restore.is_transcoded = is_transcoded;
            restore.run(input)?;
            ensure!(restore.statements > 0, "the file contains no SQL statements");
        }
        Dump::Archive { path, entries } => Archive { target: &target, database, path: &path }.restore(&entries)?,
    }
    report.step("collecting statistics", 0);
    let ImportProgress { databases, notes, .. } = report.status().progress;
    let excluded = notes.iter().find(|note| note.reason == EXCLUDED);
    // The report lists only the first objects of a note.
    if excluded.is_none_or(|note| note.count == note.objects.len() as u64) {
        let is_absent = |schema: &&String| excluded.is_none_or(|note| !note.objects.contains(schema));
        for schema in job.order.options.exclude_schemas.iter().filter(is_absent) {
            report.note("the file has no such schema, so nothing was excluded", schema);
        }
    }
    for name in &databases {
        target.analyze(name)?;
        if let Some(original) = name.strip_suffix("_imported").filter(|original| importable_name(original) == *name) {
            report.note(&format!("the name is reserved, so the database was imported as {name}"), original);
        }
    }
    // Connection strings lead to a project's first database, which must not be an unused one.
    let first = &job.order.default_database;
    if job.order.is_new_project && !databases.is_empty() && !databases.contains(first) && target.is_vacant(first)? {
        target.drop_database(first)?;
    }
    target.finish()?;
    Ok(ImportState::Completed)
}

struct Archive<'a> {
    target: &'a Target<'a>,
    database: &'a str,
    path: &'a Path,
}

impl Archive<'_> {
    fn script(&self, arguments: &[&str]) -> anyhow::Result<impl BufRead + use<>> {
        let mut command = programs::command(&self.target.compute.pg_restore);
        let format = if self.path.is_dir() { "--format=directory" } else { "--format=custom" };
        programs::output(command.args(["--file=-", format]).args(arguments).arg(self.path))
    }

    /// The data of some entries, in the order of the archive.
    fn data(&self, name: &str, entries: &[&Entry]) -> anyhow::Result<impl BufRead + use<>> {
        let list = work_directory(self.target.job).join(format!("{name}.list"));
        fs::write(&list, entries.iter().map(|entry| format!("{};\n", entry.id)).collect::<String>())?;
        self.script(&["--section=data", &format!("--use-list={}", list.display())])
    }

    fn restore(&self, entries: &[Entry]) -> anyhow::Result<()> {
        let report = self.target.report;
        let open = || Restore::new(self.target, self.database, true);
        let mut restore = open()?;
        report.step("creating the schema", 0);
        restore.run(self.script(&["--create", "--section=pre-data", "--no-privileges"])?)?;

        report.step("loading the data", 0);
        let (tables, others): (Vec<_>, Vec<_>) = entries.iter().partition(|entry| entry.is_table_data);
        // A data-only archive is loaded into tables that already have foreign keys, so its order matters.
        let has_schema = entries.iter().any(|entry| entry.is_table);
        let jobs = if has_schema { self.target.job.order.options.jobs } else { 1 };
        let shares: Vec<_> = toc::distribute(&tables, jobs as usize).into_iter().enumerate().collect();
        let lacks_extension = restore.lacks_extension;
        parallel::for_each(&shares, jobs, open, |restore, (number, share)| {
            (restore.data_entries, restore.lacks_extension) = (0, lacks_extension);
            restore.run(self.data(&number.to_string(), share)?)?;
            // The next table's statements would otherwise be loaded as rows of a truncated one.
            ensure!(restore.data_entries == share.len(), "the data of a table in the archive is truncated");
            Ok(())
        })?;
        restore.run(self.data("others", &others)?)?;

        report.step("creating indexes and constraints", 0);
        // Privileges come last, because an owner may have revoked its own. Materialized views need them.
        let is_refresh = |statement: &Statement| statement.starts_with("REFRESH");
        let mut refreshes = Vec::new();
        restore.run_filtered(self.script(&["--section=post-data", "--no-privileges"])?, |statement| {
            if is_refresh(statement) {
                refreshes.extend([&statement.text[..], b";\n"].concat());
            }
            !is_refresh(statement)
        })?;
        let schema = self.script(&["--create", "--section=pre-data", "--section=post-data"])?;
        restore.run_filtered(schema, concerns_privileges)?;
        restore.run(&refreshes[..]).context("could not refresh a materialized view")
    }
}
