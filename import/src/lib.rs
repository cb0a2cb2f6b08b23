//! `compute import`: the process that imports a dump file or a running server into a compute. It also fills
//! masked projects (`mask`).
//!
//! The host starts one process for each goal (run, cut over, abort), and kills it when the goal changes. Every step
//! must therefore be safe to interrupt.
//!
//! ```text
//! file ──▶ pg_restore -f - ─┐
//! plain SQL ────────────────┼─▶ sql::split ─▶ restore ─▶ sessions of the import role ─▶ target
//! server ──▶ pg_dump ───────┘                    └─────▶ supervisor (roles and databases, from parsed names)
//!    └─────▶ server::copy, then a subscription ────────────────────────────────────────▶ target
//! ```
//!
//! A dump is untrusted input. Its statements run only as the import role, which is not a superuser (H115), and
//! the process runs as the system user of its target.

mod file;
mod locale;
mod mask;
mod parallel;
mod programs;
mod relay;
mod report;
mod restore;
mod server;
mod sql;
mod target;
mod user;
mod wire;

use std::{io, process, thread};

use anyhow::Context;
use ogel_import_api::{
    ImportState,
    job::{ImportGoal, Job},
};

use report::Report;

/// Reads a job from standard input, and reports its status on standard output. Exits when standard input is closed.
pub fn run() -> anyhow::Result<()> {
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    let mut job: Job = serde_json::from_str(&line).ok().context("could not parse the job")?;
    let switched = user::switch(&mut job);
    thread::spawn(|| {
        let _the_host_has_exited = io::stdin().read_line(&mut String::new());
        process::exit(1);
    });
    let report = Report::start(job.order.goal);
    let outcome = switched.and_then(|()| match (&job.order.masking, &job.order.source) {
        (Some(order), _) => mask::run(&job, order, &report),
        (None, Some(source)) => server::run(&job, source, &report),
        (None, None) => file::run(&job, &report),
    });
    report.change(|status| match outcome {
        Ok(state) => status.progress.state = state,
        Err(error) => {
            let can_resume = job.order.source.is_some() && !status.is_source_unchanged;
            // After the cutover has begun, only the user decides to delete the target.
            let retries = wire::is_transient(&error) || job.order.goal != ImportGoal::Run;
            status.progress.state = if can_resume && retries { ImportState::Interrupted } else { ImportState::Failed };
            status.progress.error = Some(report::error_text(&error));
        }
    });
    report.publish();
    Ok(())
}
