//! What was deleted, as commands find it, show it and take it back.

use anyhow::bail;
use jiff::Timestamp;
use ogel_api::deleted::{Deleted, DeletedKind, Undeleted};
use reqwest::{Method, StatusCode};

use super::{Api, Refused, responses::DeletedList};
use crate::{
    errors::Code,
    names::instead,
    received::{Received, parse},
};

/// The deleted projects of a cluster, or the deleted branches or snapshots of a project.
pub struct Bin<'a> {
    api: &'a Api,
    kind: DeletedKind,
    /// What was deleted last comes first.
    pub deleted: Vec<Received<Deleted>>,
    /// For how long something is kept that is deleted now.
    keep_s: u32,
}

impl<'a> Bin<'a> {
    /// Asks for it. That of an older control plane is empty, and keeps nothing.
    pub async fn open(api: &'a Api, kind: DeletedKind, project: Option<&str>) -> anyhow::Result<Self> {
        let of = project.map(|id| format!("&project={id}")).unwrap_or_default();
        let DeletedList { deleted, keep_s } = match api.get(&format!("/ogel/v1/deleted?kind={kind}{of}")).await {
            Err(error) if Refused::is(&error, StatusCode::NOT_FOUND) => DeletedList { deleted: Vec::new(), keep_s: 0 },
            answer => parse(answer?)?,
        };
        Ok(Self { api, kind, deleted, keep_s })
    }

    /// What follows the name in a question before something is deleted.
    pub fn outlook(&self) -> String {
        let (count, unit) = match self.keep_s {
            0 => return " permanently".into(),
            seconds @ 1..120 => (seconds, "s"),
            seconds @ 120..7200 => (seconds / 60, "minutes"),
            seconds @ 7200..172_800 => (seconds / 3600, "hours"),
            seconds => (seconds / 86_400, "days"),
        };
        format!(" (it can be undeleted for {count} {unit})")
    }

    fn named(&self, named: &str) -> impl Iterator<Item = &Deleted> {
        self.deleted.iter().map(|one| &one.typed).filter(move |one| one.id == named || one.name == named)
    }

    /// Takes back the one with this id, or the last one that had this name. `list` is the command that shows them.
    pub async fn undelete(&self, named: &str, list: &str) -> anyhow::Result<Received<Undeleted>> {
        let Some(Deleted { id, project, .. }) = self.named(named).next() else {
            let names = self.deleted.iter().map(|one| one.name.as_str());
            bail!(Code::NotFound.error(format!(
                "there is no deleted {} {named:?} that can be undeleted{}",
                self.kind,
                instead(named, names, list)
            )));
        };
        let path = format!("/ogel/v1/projects/{project}/deleted/{id}/undelete");
        parse(self.api.ask(Method::POST, &path, None).await?)
    }

    /// The deleted one that `--for-good` means, if it means one. `live` is the id of one that is there under this name. Nothing goes for good by a
    /// name that several have.
    pub fn meant(&self, named: &str, live: Option<&str>) -> anyhow::Result<Option<&Deleted>> {
        let deleted: Vec<&Deleted> = self.named(named).collect();
        if deleted.len() + usize::from(live.is_some()) > 1 {
            let ids = deleted.iter().map(|one| format!("{} (deleted at {:.0})", one.id, one.deleted_at));
            let ids: Vec<String> = live.map(|id| format!("{id} (in use)")).into_iter().chain(ids).collect();
            bail!(
                "more than one {} is named {named:?}, so nothing was deleted; hint: specify the ID: {}",
                self.kind,
                ids.join(" or ")
            );
        }
        Ok(deleted.first().copied())
    }

    /// Lets one go before its time.
    pub async fn purge(&self, Deleted { id, project, .. }: &Deleted) -> anyhow::Result<()> {
        self.api.ask(Method::DELETE, &format!("/ogel/v1/projects/{project}/deleted/{id}"), None).await.map(drop)
    }
}

/// What is added to the path of a `DELETE`.
pub fn query(for_good: bool) -> &'static str {
    if for_good { "?hard_delete=true" } else { "" }
}

/// How a sentence ends that says "… is deleted". `kept_until` is what the control plane has answered, `undo` the command.
pub fn way_back(kept_until: Option<Timestamp>, undo: &str) -> String {
    match kept_until {
        Some(until) => format!("; you can undo this until {until:.0} with `{undo}`"),
        None => " permanently".into(),
    }
}

/// What is said of one that is back. `place` names its project, if that is needed.
pub fn is_back(Undeleted { kind, name, was, .. }: &Undeleted, place: &str) -> String {
    match was {
        Some(was) => format!("undeleted {kind} {was}{place} as {name}, because its original name is in use"),
        None => format!("undeleted {kind} {name}{place}"),
    }
}

/// What `list --deleted` shows.
pub fn table(kind: DeletedKind, all: &[Received<Deleted>]) -> String {
    if all.is_empty() {
        return format!("there is no deleted {kind} that can be undeleted");
    }
    let width = all.iter().map(|one| one.name.chars().count()).max().unwrap_or_default().max(16);
    let line = |[name, id, size, at, until, by]: [&str; 6]| {
        format!("{name:<width$}  {id:<32}  {size:>9}  {at:<20}  {until:<20}  {by}")
    };
    let rows = all.iter().map(|one| {
        let size = one.size_bytes.map_or("-".into(), |size| format!("{} MiB", size >> 20));
        let [at, until] = [one.deleted_at, one.kept_until].map(|time| format!("{time:.0}"));
        line([&one.name, &one.id, &size, &at, &until, one.by.as_deref().unwrap_or("-")])
    });
    [line([&kind.to_string(), "id", "size", "deleted", "kept until", "by"])]
        .into_iter()
        .chain(rows)
        .collect::<Vec<_>>()
        .join("\n")
}
