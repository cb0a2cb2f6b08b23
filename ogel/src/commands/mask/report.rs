//! Describes checks and masked projects as text.

use jiff::{SignedDuration, Timestamp};
use ogel_import_api::{
    ImportFinding,
    masking::{MaskedTable, Masking, MaskingCheck, RefreshState},
};

use crate::commands::{import::report as import, text::ago};

const MAX_NAMES: usize = 20;
const MAX_KEPT_NAMES: usize = 200;

fn counts(tables: &[MaskedTable]) -> String {
    let rules = || tables.iter().flat_map(|table| &table.columns).map(|column| column.rule.as_str());
    let [kept, omitted, computed] =
        ["keep", "omitted", "computed"].map(|name| rules().filter(|rule| *rule == name).count());
    let masked = rules().count() - kept - omitted - computed;
    format!("Columns: {masked} masked, {kept} kept, {computed} computed, {omitted} omitted.")
}

fn newly_kept(names: &[String]) -> String {
    let objects = names.iter().take(MAX_KEPT_NAMES).map(|name| name.replace(char::is_control, " ")).collect();
    let (reason, count) =
        ("originals, or values close to them, are copied for the first time".into(), names.len() as u64);
    import::section("Newly kept", &Vec::from_iter((count > 0).then_some(ImportFinding { reason, count, objects })))
}

pub fn check(check: &MaskingCheck) -> String {
    let verdict = match check.problems.is_empty() {
        true => format!("The rules fit the source. {}", counts(&check.tables)),
        false => "The rules do not fit the source.".to_owned(),
    };
    import::section("Notes", &check.notes)
        + &newly_kept(&check.newly_kept)
        + &import::section("Warnings", &check.warnings)
        + &import::section("Problems", &check.problems)
        + &verdict
}

pub fn findings(masking: &Masking) -> String {
    match &masking.refresh.details {
        Some(details) => {
            import::findings(&details.progress)
                + &newly_kept(&details.newly_kept)
                + &import::section("Warnings", &details.warnings)
                + &import::section("Problems", &details.problems)
        }
        None if masking.refresh.is_incomplete => {
            "Some objects were left out; a key for the source can list them.\n".into()
        }
        None => String::new(),
    }
}

pub fn error(masking: &Masking) -> &str {
    let error = masking.refresh.details.as_ref().and_then(|details| details.progress.error.as_deref());
    error.unwrap_or("only a key for the source project can read the cause")
}

pub fn age(masking: &Masking) -> String {
    let name = &masking.project_name;
    let Some(time) = masking.data_as_of else { return format!("{name} has no data until a refresh completes.") };
    let age = ago(Timestamp::now().duration_since(time).as_secs());
    format!("{name} has the source's data of {time:.0} ({age}). {}", counts(&masking.tables))
}

pub fn schedule(masking: &Masking) -> String {
    let Some(seconds) = masking.every_s else { return "No refresh is scheduled.".into() };
    let next = masking.next_refresh_at.map(|time| format!(", next at {time:.0}")).unwrap_or_default();
    format!("It is refreshed every {:#}{next}.", SignedDuration::from_secs(seconds.into()))
}

/// M8.
fn stricter(masking: &Masking) -> Option<String> {
    let source = masking.source.as_ref().filter(|source| !source.stricter.is_empty())?;
    let mut names = Vec::from_iter(source.stricter.iter().take(MAX_NAMES).map(|name| name.escape_debug().to_string()));
    names.extend((source.stricter.len() > MAX_NAMES).then(|| "and others".to_owned()));
    Some(format!(
        "\nWarning: the rules became stricter for {}. The earlier values remain in this project's branches, history \
         and backups. To remove them, replace the project:\n  ogel mask create NEW_NAME --from {} --rules FILE\n  \
         ogel project delete {} --permanent\n  ogel encryption erase {}  # without encryption, prune the backups",
        names.join(", "),
        source.project,
        masking.project,
        masking.tenant
    ))
}

pub fn status(masking: &Masking) -> String {
    let refresh = &masking.refresh;
    let outcome = match (refresh.state, &refresh.details) {
        (RefreshState::Failed, _) => format!("failed: {}", error(masking)),
        (RefreshState::Running, None) => "is running.".into(),
        (RefreshState::Completed, None) => "completed.".into(),
        (RefreshState::Running, Some(details)) => {
            let progress = &details.progress;
            format!("is running: {}", import::step(&progress.step, progress.done_bytes, progress.total_bytes))
        }
        (RefreshState::Completed, Some(details)) => match &details.full_reason {
            Some(reason) => format!("copied all {} rows, because {reason}.", details.progress.rows),
            None => format!("applied the changes, and copied {} rows.", details.progress.rows),
        },
    };
    let warning = stricter(masking).unwrap_or_default();
    format!(
        "{}{} {}\nRefresh {} {outcome}{warning}",
        findings(masking),
        age(masking),
        schedule(masking),
        refresh.number
    )
}
