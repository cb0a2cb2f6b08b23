//! What a check compares, which extensions need an approval, and what the audit log records of a refresh (M13).

use std::sync::Arc;

use control_plane_catalog::{
    ApiKey, Project, Record, audit::Entry, caller, find, masking::StoredMasking, problem::Problem, secrets,
};
use control_plane_core::{access, extensions::enable::ProjectExtensions};
use jiff::Timestamp;
use masking::rules::Rules;
use ogel_api::{extensions::is_name, v2::KeyScope};
use ogel_import_api::{
    ImportFinding,
    masking::{CheckMasking, RefreshMasking},
    masking_job::ComparedProject,
};
use rusqlite::Transaction;

use super::source::Origin;

/// Begins the name with which an extension is approved.
const EXTENSION: &str = "extension:";
const AUDIT_ACTION: &str = "masking.applied";

/// A refresh, as its caller has requested it.
#[derive(Clone, Default)]
pub struct Request {
    pub wanted: RefreshMasking,
    /// The rules that were stored before; empty if only the schema was copied.
    pub earlier_rules: Option<String>,
    key: Option<Arc<ApiKey>>,
}

impl Request {
    pub fn of_caller(wanted: RefreshMasking) -> Result<Self, Problem> {
        if wanted.approve.iter().any(|name| name.starts_with(EXTENSION)) {
            access::check_unlimited("approve an extension that marks a project")?;
        }
        Ok(Self { wanted, earlier_rules: None, key: caller::key() })
    }

    /// Records a refresh that has applied given rules, or has exposed more, in the transaction that switches to it.
    pub fn audit(&self, tx: &Transaction<'_>, stored: &StoredMasking, newly_kept: &[String]) -> Result<(), Problem> {
        if self.wanted.rules.is_none() && self.wanted.approve.is_empty() && newly_kept.is_empty() {
            return Ok(());
        }
        let details = [
            ("refresh", stored.refresh.number.to_string()),
            ("rules_sha256", stored.rules.as_deref().map(secrets::hash).unwrap_or_default()),
            ("approved", self.wanted.approve.join(",")),
            ("newly_kept", newly_kept.join(",")),
        ];
        let details = details.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name.into(), text));
        let (at, (key_id, key)) = (Timestamp::now(), self.key.as_ref().map(|key| (key.id, key.name.clone())).unzip());
        let entry = Entry {
            at,
            last_at: at,
            count: 1,
            key_id,
            key,
            action: AUDIT_ACTION.into(),
            object: [("project".into(), stored.project.clone())].into(),
            details: details.collect(),
            status: Some(200),
            ..Entry::default()
        };
        entry.begin(tx).map(drop)
    }
}

/// The approvals that the masking job evaluates.
pub fn of_objects(approve: &[String], extensions: &[String]) -> Vec<String> {
    let is_extension =
        |name: &&String| name.strip_prefix(EXTENSION).is_some_and(|name| extensions.iter().any(|one| one == name));
    approve.iter().filter(|name| !is_extension(name)).cloned().collect()
}

/// Removes the extensions that the rules omit from `source`, and returns those that only a superuser can create.
pub async fn privileged_extensions(
    extensions: &ProjectExtensions,
    source: &mut Project,
    rules: Option<&str>,
) -> Result<Vec<String>, Problem> {
    let omitted =
        rules.and_then(|text| Rules::parse(text, "").ok()).map(|rules| rules.omit_extensions).unwrap_or_default();
    source.extensions.0.retain(|name, _| !omitted.contains(name));
    let mut privileged = Vec::new();
    for (name, setup) in source.extensions.0.iter().filter(|(name, _)| source.has_superuser && is_name(name)) {
        let needs = extensions.needs(&source.id, name, &Default::default()).await?;
        if !needs.is_reviewed || needs.setup.libraries != setup.libraries {
            privileged.push(name.clone());
        }
    }
    Ok(privileged)
}

/// The problem of a refresh that would mark a project without an approval.
pub fn marking(
    tx: &Transaction<'_>,
    project: &str,
    extensions: &[String],
    approve: &[String],
) -> Result<Option<ImportFinding>, Problem> {
    let names = extensions.iter().map(|name| format!("{EXTENSION}{name}"));
    let (objects, project) =
        (Vec::from_iter(names.filter(|name| !approve.contains(name))), find::project(tx, project)?);
    if objects.is_empty() || project.has_superuser {
        return Ok(None);
    }
    let keys = ApiKey::all(tx, "SELECT * FROM api_key ORDER BY id", [])?.into_iter().filter(|key| {
        let is_for_project = key.projects.as_ref().is_none_or(|ids| ids.contains(&project.id));
        key.scope == KeyScope::All && is_for_project && !key.opens_everything() && !key.has_expired(Timestamp::now())
    });
    let keys = Vec::from_iter(keys.map(|key| key.name));
    let loss = if keys.is_empty() { String::new() } else { format!(", and lock out the keys {}", keys.join(", ")) };
    let reason = format!(
        "this extension is not reviewed, so it would permanently mark project {}{loss}; hint: list it in omit_extensions, \
         or pass --approve NAME with an unrestricted key",
        project.name
    );
    Ok(Some(ImportFinding { reason, count: objects.len() as u64, objects }))
}

/// The masked projects with which a check compares its rules, with their IDs.
pub fn compared(
    tx: &Transaction<'_>,
    origin: &Origin,
    wanted: &CheckMasking,
) -> Result<Vec<(String, ComparedProject)>, Problem> {
    let source = &origin.project.id;
    let query = "SELECT masking.* FROM masking JOIN project ON project.id = masking.project WHERE source = ?";
    let mut all = StoredMasking::all(tx, query, [source])?;
    match &wanted.masked_project {
        Some(_) if wanted.is_new => return Err(Problem::bad_request("specify either masked_project or is_new")),
        _ if wanted.is_new || wanted.rules.is_none() => return Ok(Vec::new()),
        Some(id) => {
            all.retain(|one| one.project == *id);
            if all.is_empty() {
                return Err(Problem::rule(format!("project {id} is not a masked project of {}", origin.project.name)));
            }
        }
        None => {
            all.retain(|one| one.rules.is_some());
            let follows = |one: &StoredMasking| {
                one.source_branch.as_ref().map_or(origin.branch.is_default, |id| *id == origin.branch.id)
            };
            let is_followed = all.iter().any(follows);
            all.retain(|one| if is_followed { follows(one) } else { one.source_branch.is_none() });
            if all.iter().any(|one| one.rules == wanted.rules) {
                all.retain(|one| one.rules == wanted.rules);
            }
        }
    }
    if all.is_empty() {
        all.extend(StoredMasking::of(tx, source)?);
    }
    let (has_several, mut compared) = (all.len() > 1, Vec::new());
    for StoredMasking { project, record, rules, .. } in all {
        let name = (has_several && access::sees(&project)).then_some(find::project(tx, &project)?.name);
        let (rules, is_checked) = (rules.unwrap_or_default(), project == *source);
        compared.extend(record.map(|record| (project, ComparedProject { name, record, rules, is_checked })));
    }
    Ok(compared)
}
