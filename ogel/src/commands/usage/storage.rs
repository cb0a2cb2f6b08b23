//! The table of `ogel usage` that shows what each project stores now. Pure.

use jiff::Timestamp;
use ogel_api::usage::{Measurement, ProjectStorage, StorageUsage};

use crate::commands::text::{columns, size};

pub fn table(storage: &StorageUsage, currency: &str, now: Timestamp) -> String {
    let StorageUsage { projects, logical, history, backups } = storage;
    let other = history.other_bytes.or(backups.other_bytes).map(|_| {
        let none = String::new;
        ["(no project)".into(), none(), cell(history.other_bytes), none(), cell(backups.other_bytes), none()]
    });
    let cost = format!(">history and backups, {currency}/month");
    let headings = ["stored now", ">logical size", ">history", ">of which WAL", ">backups", &cost];
    let notes = [("logical size", logical), ("history", history), ("backups", backups)];
    let notes = notes.map(|(name, measurement)| note(name, measurement, now));
    format!("{}\n{}", columns(headings, projects.iter().map(row).chain(other)), notes.join("\n"))
}

fn cell(bytes: Option<u64>) -> String {
    bytes.map_or("unknown".into(), size)
}

fn row(project: &ProjectStorage) -> [String; 6] {
    let name = format!("{}{}", project.project_name, if project.is_deleted { " (deleted)" } else { "" });
    let cost = project.monthly_cost.as_ref().and_then(|cost| cost.parse::<f64>().ok());
    let [logical, history, wal, backups] =
        [project.logical_bytes, project.history_bytes, project.wal_bytes, project.backup_bytes].map(cell);
    [name, logical, history, wal, backups, cost.map_or("unknown".into(), |cost| format!("{cost:.4}"))]
}

fn note(name: &str, Measurement { measured_at, error, .. }: &Measurement, now: Timestamp) -> String {
    let age = measured_at.map(|at| format!("measured {} min ago", now.duration_since(at).as_mins().max(0)));
    match (age, error) {
        (Some(age), Some(error)) => format!("{name}: {age}; {error}"),
        (Some(text), None) => format!("{name}: {text}"),
        (None, Some(error)) => format!("{name}: {error}"),
        (None, None) => format!("{name}: not measured yet"),
    }
}
