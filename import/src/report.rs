//! The status of the job, which is written to the host as lines of JSON.

use std::{
    io::{self, Write},
    sync::Arc,
    thread,
    time::Duration,
};

use ogel_import_api::{
    ImportFinding, ImportState,
    job::{ImportGoal, JobStatus},
};
use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_millis(250);
/// These limits bound the size of the report, which the control plane stores.
const MAX_REASONS: usize = 100;
/// Each reason lists this many objects, even after its section has reached [`MAX_SECTION_BYTES`].
const MIN_OBJECTS: usize = 20;
const MAX_SECTION_BYTES: usize = 1 << 20;
const MAX_TEXT_CHARS: usize = 1000;

#[derive(Clone)]
pub struct Report(Arc<Mutex<JobStatus>>);

impl Report {
    /// Publishes changes periodically from now on.
    pub fn start(goal: ImportGoal) -> Self {
        let mut status = JobStatus::default();
        status.progress.state = goal.initial_state();
        let report = Self(Arc::new(Mutex::new(status)));
        let periodic = report.clone();
        thread::spawn(move || {
            let mut published = periodic.status();
            loop {
                thread::sleep(INTERVAL);
                if published != *periodic.0.lock() {
                    published = periodic.status();
                    periodic.publish();
                }
            }
        });
        report
    }

    pub fn publish(&self) {
        // The lock keeps the lines in the order of the changes.
        let mut output = io::stdout().lock();
        let line = serde_json::to_string(&self.status()).expect("the status has only string keys");
        let _the_host_may_have_exited = writeln!(output, "{line}");
    }

    pub fn status(&self) -> JobStatus {
        self.0.lock().clone()
    }

    pub fn change(&self, change: impl FnOnce(&mut JobStatus)) {
        let mut status = self.0.lock();
        if status.progress.state != ImportState::Failed {
            change(&mut status);
        }
    }

    pub fn step(&self, step: &str, total_bytes: u64) {
        self.change(|JobStatus { progress, .. }| {
            (progress.step, progress.done_bytes, progress.total_bytes) = (step.to_owned(), 0, total_bytes);
        });
        self.publish();
    }

    pub fn set_state(&self, state: ImportState, step: &str) {
        self.change(|status| status.progress.state = state);
        self.step(step, 0);
    }

    /// Publishes a failure, which no later change replaces.
    pub fn fail(&self, error: String) {
        self.change(|status| (status.progress.state, status.progress.error) = (ImportState::Failed, Some(error)));
        self.publish();
    }

    pub fn advance(&self, bytes: u64, rows: u64) {
        self.change(|status| {
            status.progress.done_bytes += bytes;
            status.progress.rows += rows;
        });
    }

    pub fn leave_out(&self, reason: &str, object: &str) {
        self.change(|status| add(&mut status.progress.left_out, reason, object));
    }

    pub fn has_left_out(&self) -> bool {
        !self.0.lock().progress.left_out.is_empty()
    }

    pub fn note(&self, reason: &str, object: &str) {
        self.change(|status| add(&mut status.progress.notes, reason, object));
    }

    pub fn not_verified(&self, reason: &str, object: &str) {
        self.change(|status| add(&mut status.progress.unverified, reason, object));
    }

    pub fn mismatch(&self, table: &str, difference: &str) {
        self.change(|JobStatus { progress, .. }| {
            if progress.mismatches.iter().map(String::len).sum::<usize>() < MAX_SECTION_BYTES {
                progress.mismatches.push(format!("{table}: {difference}"));
            }
        });
    }

    pub fn compare_rows(&self, table: &str, source_rows: u64, target_rows: u64) {
        self.change(|status| status.progress.tables += 1);
        if source_rows != target_rows {
            self.mismatch(table, &format!("{source_rows} rows in the source, {target_rows} in the target"));
        }
    }
}

fn shorten(text: &str) -> String {
    text.chars().map(|one| if one.is_control() { ' ' } else { one }).take(MAX_TEXT_CHARS).collect()
}

fn add(findings: &mut Vec<ImportFinding>, reason: &str, object: &str) {
    let is_listed = |reason: &str| findings.iter().position(|finding| finding.reason == reason);
    let (mut reason, mut object) = (shorten(reason), shorten(object));
    if findings.len() >= MAX_REASONS && is_listed(&reason).is_none() {
        (object, reason) = (format!("{object}: {reason}"), "other causes".into());
    }
    let index = is_listed(&reason).unwrap_or(findings.len());
    if index == findings.len() {
        findings.push(ImportFinding { reason, count: 0, objects: Vec::new() });
    }
    let is_full = findings.iter().flat_map(|one| &one.objects).map(String::len).sum::<usize>() >= MAX_SECTION_BYTES;
    let finding = &mut findings[index];
    // A resumed import finds the same objects again.
    if !finding.objects.contains(&object) {
        finding.count += 1;
        if !is_full || finding.objects.len() < MIN_OBJECTS {
            finding.objects.push(object);
        }
    }
}

/// Server messages can quote values of any length.
pub fn error_text(error: &anyhow::Error) -> String {
    error.chain().map(|cause| shorten(&cause.to_string())).collect::<Vec<_>>().join(": ")
}
