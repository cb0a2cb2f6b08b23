//! Describes an import as text.

use ogel_import_api::{Import, ImportFinding, ImportProgress, ImportState};

use crate::commands::text::size;

const MAX_SHOWN: usize = 20;

pub fn target(import: &Import) -> String {
    match import.is_new_project {
        true => format!("the new project {}", import.project_name),
        false => format!("the new branch {} of project {}", import.branch, import.project_name),
    }
}

pub fn step(step: &str, done_bytes: u64, total_bytes: u64) -> String {
    match done_bytes {
        ..1_000_000 => step.to_owned(),
        done if total_bytes >= done => format!("{step}: {} of {}", size(done), size(total_bytes)),
        done => format!("{step}: {}", size(done)),
    }
}

pub fn section(title: &str, findings: &[ImportFinding]) -> String {
    let mut text = if findings.is_empty() { String::new() } else { format!("{title}:\n") };
    for ImportFinding { reason, count, objects } in findings {
        text += &format!("  {reason}\n");
        text.extend(objects.iter().map(|object| format!("    {object}\n")));
        let omitted = count.saturating_sub(objects.len() as u64);
        text.extend((omitted > 0).then(|| format!("    and {omitted} more\n")));
    }
    text
}

/// Everything that was left out is printed. Only `--json` has all objects of the other sections.
pub fn findings(progress: &ImportProgress) -> String {
    let shorten = |one: &ImportFinding| ImportFinding {
        objects: one.objects.iter().take(MAX_SHOWN).cloned().collect(),
        ..one.clone()
    };
    let [notes, unverified] =
        [&progress.notes, &progress.unverified].map(|all| Vec::from_iter(all.iter().map(shorten)));
    section("Notes", &notes) + &section("Left out", &progress.left_out) + &section("Not verified", &unverified)
}

pub fn text(import: &Import) -> String {
    let (Import { id, progress, .. }, target) = (import, target(import));
    let error = progress.error.as_deref().unwrap_or_default();
    let summary = match progress.state {
        ImportState::Completed => completed(import),
        ImportState::Checked => "The server can be imported. Nothing was changed.".to_owned(),
        ImportState::Ready => {
            let refusal = if error.is_empty() {
                String::new()
            } else {
                format!("The cutover was refused, and the source accepts writes: {error}\n")
            };
            let state = match progress.lag_bytes.filter(|_| progress.replicates) {
                Some(lag) => format!("Replicating into {target}, with a lag of {} kB.", lag >> 10),
                None => format!("The schema is in {target}."),
            };
            format!("{refusal}{state} To switch, run `ogel import cutover {id}`.")
        }
        ImportState::Failed => format!("The import failed, and nothing was imported: {error}"),
        ImportState::Aborted => "The import was aborted, and nothing was imported.".to_owned(),
        ImportState::Interrupted => {
            format!(
                "The import is interrupted: {error}\nIt retries automatically. To end it, run `ogel import abort {id}`."
            )
        }
        ImportState::Aborting => format!(
            "The import is being undone. {error}\nIf the source no longer exists, run `ogel import abort {id} --force`."
        ),
        _ => format!("Importing into {target}: {}", step(&progress.step, progress.done_bytes, progress.total_bytes)),
    };
    let mut text = match progress.state {
        // What was left out can explain a failure.
        ImportState::Failed => section("Left out", &progress.left_out),
        ImportState::Aborted | ImportState::Aborting => String::new(),
        _ => findings(progress),
    };
    text.extend(progress.mismatches.iter().map(|mismatch| format!("Rows differ in {mismatch}\n")));
    text.extend(progress.warnings.iter().map(|warning| format!("Warning: {warning}\n")));
    text + &summary
}

fn completed(import: &Import) -> String {
    let ImportProgress { rows, tables, checksummed_tables, databases, mismatches, pause_ms, .. } = &import.progress;
    let mut text = format!("Imported {rows} rows into {}", target(import));
    text += &if databases.is_empty() { ".".to_owned() } else { format!(" (database {}).", databases.join(", ")) };
    text.extend(
        (*tables > 0 && mismatches.is_empty()).then(|| format!(" Row counts match for {tables} of {tables} tables.")),
    );
    if *checksummed_tables > 0 {
        text += &format!(" Checksums match for {checksummed_tables} of {tables} tables.");
    }
    text.extend(pause_ms.map(|pause| format!(" Writes were paused for {pause} ms.")));
    if let Some(parent) = &import.parent {
        let (branch, project) = (&import.branch, &import.project_name);
        let project = if project.chars().all(|one| one.is_alphanumeric() || "-_".contains(one)) {
            project
        } else {
            &import.project
        };
        text +=
            &format!("\nTo give {parent} this state, run `ogel branch reset {parent} --from {branch} -p {project}`.");
    }
    text
}
