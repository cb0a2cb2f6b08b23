//! `ogel branch …` through the API.

use std::collections::BTreeSet;

use ogel_api::{
    branches::{DeletedBranch, WasReset},
    deleted::DeletedKind,
    v2::BareNames,
};
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::{
    branch_outcome::{Created, Deletion, Outcome, Reset},
    branch_policy::{self, CreateOptions},
    branch_verb::Verb,
    paused_jobs, say,
};
use crate::{
    errors::Code,
    moment::Moment,
    platform::{
        Refused,
        deleted::{self, Bin},
    },
    received::parse,
    target::Project,
};

/// Carries it out. `at` is the recovery target, resolved once: "5 minutes ago" changes each time it is read.
pub async fn run(project: &Project, verb: &Verb, at: Option<String>) -> anyhow::Result<Outcome> {
    let update = async |name, changes| branch_policy::update(project, name, changes).await.map(Outcome::Policy);
    Ok(match verb {
        Verb::Create { name, from, options, .. } => {
            Outcome::Created(create(project, name, from.as_deref(), at.as_deref(), options).await?)
        }
        Verb::Protect { name } => update(name, json!({ "protected": true })).await?,
        Verb::Unprotect { name } => update(name, json!({ "protected": false })).await?,
        Verb::Expire { name, when } => update(name, json!({ "expires_at": when.0 })).await?,
        Verb::List { deleted: false } => Outcome::List(json!({ "branches": project.states().await? })),
        Verb::List { deleted: true } => Outcome::DeletedList { deleted: bin(project).await?.deleted },
        Verb::Delete { name, for_good, if_exists, .. } => match delete(project, name, *for_good).await {
            // Looking only after a failure is safe against a concurrent deletion.
            Err(error) if *if_exists && is_absent(project, name, &error).await? => {
                Outcome::Absent { branch: name.clone(), exists: false }
            }
            deletion => Outcome::Deleted(deletion?),
        },
        Verb::Undelete { name } => {
            let list = format!("ogel branch list --deleted{}", project.option());
            let back = bin(project).await?.undelete(name, &list).await?;
            Outcome::Undeleted { connection_string: project.state(&back.id).await?.connection_string, branch: back }
        }
        Verb::StartWorkers { name } => Outcome::WorkersStarted(
            project.tell(&project.branch(Some(name)).await?, "start-workers", &json!({})).await?,
        ),
        Verb::Rename { name, to } => {
            let id = project.branch(Some(name)).await?;
            let path = format!("/projects/{}/branches/{id}", project.id);
            project.api.ask(Method::PATCH, &path, Some(&json!({ "branch": { "name": to } }))).await?;
            Outcome::Renamed {
                branch: to.clone(),
                was: name.clone(),
                connection_string: project.state(&id).await?.connection_string,
            }
        }
        Verb::Reset { name, from, keep, .. } => {
            let wanted = json!({ "from": from, "at": at, "keep": keep == "yes" });
            Outcome::Reset(reset(project, name, from.as_deref(), &wanted).await?)
        }
    })
}

/// The deleted branches of a project.
pub async fn bin(project: &Project) -> anyhow::Result<Bin<'_>> {
    Bin::open(&project.api, DeletedKind::Branch, Some(&project.id)).await
}

/// Whether a command has failed because the branch does not exist.
async fn is_absent(project: &Project, name: &str, error: &anyhow::Error) -> anyhow::Result<bool> {
    Ok((Code::NotFound.is_in(error) || Refused::is(error, StatusCode::NOT_FOUND))
        && !project.api.branches(&project.id).await?.iter().any(|one| one.name == name || one.id == name))
}

async fn delete(project: &Project, name: &str, for_good: bool) -> anyhow::Result<Deletion> {
    let all = project.states().await?;
    if for_good {
        let (bin, live) = (bin(project).await?, all.iter().find(|one| one.name == name || one.id == name));
        if let Some(hidden) = bin.meant(name, live.map(|one| one.id.as_str()))? {
            bin.purge(hidden).await?;
            return Ok(Deletion { branch: name.into(), id: hidden.id.clone(), ..Deletion::default() });
        }
    }
    let id = project.branch(Some(name)).await?;
    let readers = all.iter().filter(|one| one.parent.as_deref() == Some(name));
    let readers = readers.map(|one| match one.branched_at {
        Some(lsn) => format!("{} (from {lsn})", one.name),
        None => one.name.clone(),
    });
    let path = format!("/ogel/v1/projects/{}/branches/{id}{}", project.id, deleted::query(for_good));
    let DeletedBranch { deleted, kept_until, .. } = parse(project.api.ask(Method::DELETE, &path, None).await?)?;
    let undo = kept_until.map(|_| format!("ogel branch undelete {name}{}", project.option()));
    let read_by = readers.collect();
    Ok(Deletion { branch: name.into(), id, deleted: Some(deleted), read_by, kept_until, undo, kept: Vec::new() })
}

async fn create(
    project: &Project,
    name: &str,
    from: Option<&str>,
    at: Option<&str>,
    options: &CreateOptions,
) -> anyhow::Result<Created> {
    let mut wanted = match at.map(Moment::parse_now).transpose()? {
        None => json!({}),
        Some(Moment::Lsn(lsn)) => json!({ "parent_lsn": lsn.to_string() }),
        Some(Moment::Time(time)) => {
            project.warn_if_gone(from, &time.to_string()).await?;
            json!({ "parent_timestamp": time.to_string() })
        }
    };
    if from.is_some() {
        wanted["parent_id"] = project.branch(from).await?.into();
    }
    if !project.is_local && would_be_ambiguous(project).await? {
        say(&format!(
            "warning: with a second branch, connections to {0} that specify only the database name are ambiguous and \
             will be refused; hint: use the connection string from `ogel url -p {1}`, or keep them on the default \
             branch with `ogel project set {1} --bare-names default`",
            project.name,
            project.typed()
        ));
    }
    let outcome = branch_policy::create(project, name, wanted, options).await?;
    let state = project.state(&outcome.id).await?;
    if outcome.is_new && outcome.url.is_none() && !options.own_passwords && !project.api.is_local {
        let reached = project.reach(Some(&outcome.id), false).await;
        match reached.err().filter(|error| Refused::is(error, StatusCode::FORBIDDEN)) {
            Some(error) if project.details().await?.superuser => {
                say(&format!("warning: this key cannot connect to branch {name}: {error}"));
            }
            Some(_) => say(&format!(
                "warning: this key cannot connect to branch {name}, which has the passwords of its parent; hint: \
                 create the branch without --parent-passwords"
            )),
            None => {}
        }
    }
    Ok(Created {
        branch: name.into(),
        from: from.filter(|_| outcome.is_new).map(str::to_owned).or(state.parent),
        timeline: state.timeline,
        lsn: state.branched_at,
        ancestor: state.ancestor,
        newest_commit: if outcome.is_new { state.start_commit } else { state.newest_commit },
        connection_string: outcome.url.or(state.connection_string),
        created: outcome.is_new,
        expires_at: state.expires_at,
        own_passwords: state.own_passwords,
    })
}

/// Whether another branch with a compute would make bare names ambiguous for the first time.
async fn would_be_ambiguous(project: &Project) -> anyhow::Result<bool> {
    let endpoints = project.endpoints(None).await?;
    Ok(endpoints.iter().map(|endpoint| &endpoint.branch_id).collect::<BTreeSet<_>>().len() == 1
        && project.details().await?.bare_names == BareNames::Single)
}

async fn reset(project: &Project, name: &str, from: Option<&str>, wanted: &Value) -> anyhow::Result<Reset> {
    let id = project.branch(Some(name)).await?;
    if from.is_some() {
        project.branch(from).await?; // whoever mistypes it is told the right name
    }
    let done: WasReset = project.tell(&id, "reset", wanted).await?;
    for line in paused_jobs::after_a_reset(done.paused.as_ref(), &format!("{name}{}", project.option())) {
        say(&line);
    }
    let state = project.state(&id).await?;
    for role in done.revived_roles.iter().flatten() {
        say(&format!("role {role:?} had been dropped or renamed, and was restored with its old password"));
    }
    if let Some(roles) = done.added_roles.as_ref().filter(|roles| !roles.is_empty()) {
        say(&format!(
            "the reset added the roles {roles:?} from {}; they keep their passwords unless either branch has its own",
            done.from
        ));
    }
    if let Some(error) = &done.roles_error {
        say(&format!(
            "warning: could not read the roles of {name} before the reset, so a password that was set with SQL may \
             have reverted: {error}"
        ));
    }
    if done.is_gone {
        say(&format!(
            "the state of {name} at that time was deleted after a reset; the history of its current state was used \
             instead"
        ));
    }
    let undo = done.kept_as.as_ref().map(|kept| format!("ogel branch reset {name}{} --from {kept}", project.option()));
    let WasReset { branch, from, kept_as, paused, revived_roles, added_roles, roles_error, .. } = done;
    Ok(Reset {
        branch,
        from,
        timeline: state.timeline,
        lsn: state.branched_at,
        kept_as,
        to: wanted["at"].as_str().map(str::to_owned),
        newest_commit: state.start_commit,
        undo,
        connection_string: state.connection_string,
        paused,
        revived_roles,
        added_roles,
        roles_error,
    })
}
