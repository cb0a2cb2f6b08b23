//! Reconciles `Project` and `Branch` resources. Their schemas are in `kubernetes/chart/crds`.
//!
//! The name of a project or branch identifies its resource, and the catalog records it in the creating transaction. A
//! retry or a restored manifest therefore finds the same object, and no resource can name another one's.

use std::{sync::Arc, time::Duration};

use anyhow::{Context as _, ensure};
use futures::{StreamExt, future::join_all};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::{
    Api, Client, Resource as _, ResourceExt,
    api::{ApiResource, GroupVersionKind, Object, Patch, PatchParams},
    runtime::{
        Controller,
        controller::{Action, Config},
        watcher,
    },
};
use reqwest::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{api::ControlPlanes, connection, objects};

const FINALIZER: &str = "ogelbase.io/delete";

/// Changed passwords and expired branches appear after this time.
const REFRESH: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);
const PARALLEL: u16 = 4;

/// The fields of both kinds. Only a `Branch` has a `project_ref`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Spec {
    connection_secret: Option<String>,
    deletion_policy: String,
    pg_version: Option<u32>,
    locale: Option<String>,
    secondary_pageserver: Option<bool>,
    branch_namespaces: Vec<String>,
    project_ref: Option<String>,
    project_namespace: Option<String>,
    parent: Option<String>,
    at: Option<String>,
    ttl: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    project_id: Option<String>,
    branch_id: Option<String>,
    observed_generation: Option<i64>,
    conditions: Vec<Value>,
}

type Resource = Object<Spec, Status>;

struct Context {
    client: Client,
    api: ControlPlanes,
}

fn kind(is_branch: bool) -> ApiResource {
    ApiResource::from_gvk(&GroupVersionKind::gvk(
        "ogelbase.io",
        "v1alpha1",
        if is_branch { "Branch" } else { "Project" },
    ))
}

/// A namespace has no dots, so the name is unambiguous.
fn object_name(resource: &Resource) -> String {
    format!("k8s.{}.{}", resource.namespace().unwrap_or_default(), resource.name_any())
}

/// Runs until SIGTERM.
pub async fn run(client: Client, api: ControlPlanes, namespaces: &[String]) {
    let context = Arc::new(Context { client, api });
    let watched = namespaces.iter().flat_map(|namespace| [false, true].map(|is_branch| (namespace, kind(is_branch))));
    let controllers = watched.map(|(namespace, kind)| {
        let resources = match namespace.as_str() {
            "*" => Api::all_with(context.client.clone(), &kind),
            namespace => Api::namespaced_with(context.client.clone(), namespace, &kind),
        };
        Controller::new_with(resources, watcher::Config::default(), kind)
            .with_config(Config::default().concurrency(PARALLEL).debounce(Duration::from_millis(250)))
            .shutdown_on_signal()
            .run(reconcile, |_, _, _| Action::requeue(RETRY), context.clone())
            .for_each(async |outcome| match outcome {
                Ok(_) | Err(kube::runtime::controller::Error::ObjectNotFound(_)) => {}
                Err(error) => eprintln!("{:#}", anyhow::Error::from(error)),
            })
    });
    join_all(controllers).await;
}

async fn reconcile(resource: Arc<Resource>, context: Arc<Context>) -> kube::Result<Action> {
    let (namespace, before) = (resource.namespace().unwrap_or_default(), resource.status.clone().unwrap_or_default());
    let resources =
        Api::namespaced_with(context.client.clone(), &namespace, &kind(resource.spec.project_ref.is_some()));
    let (mut status, deletes) = (before.clone(), resource.spec.deletion_policy == "Delete");
    let outcome = if resource.metadata.deletion_timestamp.is_some() {
        match if deletes { context.delete(&resource, &status).await } else { Ok(()) } {
            Ok(()) => return set_finalizer(&resources, &resource, false).await.map(|()| Action::await_change()),
            Err(error) => Err(error),
        }
    } else {
        set_finalizer(&resources, &resource, deletes).await?;
        context.apply(&resource, &mut status).await
    };
    let (ready, reason, message) = match &outcome {
        Ok(true) => ("True", "Available", String::new()),
        Ok(false) => ("False", "Gone", "it has expired or was deleted, and is not created again".into()),
        Err(error) => ("False", "Failed", format!("{error:#}")),
    };
    let unchanged = before.conditions.first().filter(|condition| condition["status"] == ready);
    let since = unchanged.map_or(format!("{:.0}", Timestamp::now()).into(), |old| old["lastTransitionTime"].clone());
    status.observed_generation = resource.metadata.generation;
    status.conditions = vec![
        json!({ "type": "Ready", "status": ready, "reason": reason, "message": message, "lastTransitionTime": since }),
    ];
    if status != before {
        println!("{}: {reason} {message}", object_name(&resource));
        let patch = Patch::Merge(json!({ "metadata": { "uid": resource.uid() }, "status": status }));
        resources.patch_status(&resource.name_any(), &PatchParams::default(), &patch).await?;
    }
    Ok(Action::requeue(if outcome.is_ok() { REFRESH } else { RETRY }))
}

/// A retained resource has no finalizer, so it can be deleted while no controller runs.
async fn set_finalizer(resources: &Api<Resource>, resource: &Resource, is_wanted: bool) -> kube::Result<()> {
    let present = || resource.finalizers().iter().map(String::as_str);
    if present().any(|name| name == FINALIZER) != is_wanted {
        let wanted: Vec<_> =
            present().filter(|name| *name != FINALIZER).chain(is_wanted.then_some(FINALIZER)).collect();
        let patch = json!({ "metadata": { "finalizers": wanted, "resourceVersion": resource.resource_version() } });
        resources.patch(&resource.name_any(), &PatchParams::default(), &Patch::Merge(patch)).await?;
    }
    Ok(())
}

impl Context {
    /// Returns whether the object exists.
    async fn apply(&self, resource: &Resource, status: &mut Status) -> anyhow::Result<bool> {
        let (spec, name) = (&resource.spec, resource.name_any());
        let project = match (status.project_id.clone(), &spec.project_ref) {
            (Some(id), _) => id,
            (None, None) => {
                let owner = name.replace(['-', '.'], "_");
                let branch = json!({ "role_name": owner, "database_name": owner });
                let options = json!({ "pg_version": spec.pg_version, "locale": spec.locale, "branch": branch });
                self.api.ensure_project(&object_name(resource), options).await?
            }
            (None, Some(reference)) => {
                let project = self.project_of(resource, reference).await??;
                status.branch_id = Some(self.ensure_branch(resource, &project).await?);
                project
            }
        };
        let (project, branch) = (status.project_id.insert(project), status.branch_id.as_deref());
        let object = self.api.get(&objects::path(project, branch)).await?;
        if object.is_null() {
            return Ok(false);
        }
        if let Some(reference) = &spec.project_ref {
            ensure!(
                object["branch"]["own_passwords"] == true && object["branch"]["keeps_credentials"] != true,
                "the branch has credentials of its parent; hint: create it with --own-passwords"
            );
            ensure!(
                spec.ttl.is_none() || !object["branch"]["expires_at"].is_null(),
                "the resource has a ttl, but the branch does not expire"
            );
            self.project_of(resource, reference).await??;
        }
        let uri = self.api.connection_string(project, branch).await?;
        let secrets = Api::namespaced(self.client.clone(), &resource.namespace().unwrap_or_default());
        let (secret, owner) = (spec.connection_secret.clone(), resource.owner_ref(&kind(branch.is_some())));
        connection::write(&secrets, &secret.unwrap_or(format!("{name}-db")), owner, &uri, self.api.proxy_ca.as_deref())
            .await?;
        if let Some(is_wanted) = spec.secondary_pageserver {
            self.api.ensure_secondary(project, is_wanted).await?;
        }
        Ok(true)
    }

    /// The ID of a branch's project. The inner error says why the branch cannot use it.
    async fn project_of(&self, branch: &Resource, reference: &str) -> kube::Result<anyhow::Result<String>> {
        let own = branch.namespace().unwrap_or_default();
        let namespace = branch.spec.project_namespace.as_ref().unwrap_or(&own);
        let project =
            Api::<Resource>::namespaced_with(self.client.clone(), namespace, &kind(false)).get_opt(reference).await?;
        let matches =
            |pattern: &String| pattern.strip_suffix('*').map_or(*pattern == own, |start| own.starts_with(start));
        let project = project.filter(|project| *namespace == own || project.spec.branch_namespaces.iter().any(matches));
        Ok(project.and_then(|project| project.status?.project_id).with_context(|| {
            format!("Project {namespace}/{reference} does not exist, is not ready, or lacks {own} in branchNamespaces")
        }))
    }

    async fn ensure_branch(&self, resource: &Resource, project: &str) -> anyhow::Result<String> {
        let (spec, name) = (&resource.spec, object_name(resource));
        if let Some(id) = self.api.find_branch(project, Some(&name)).await? {
            return Ok(id);
        }
        let created = resource.creation_timestamp().context("the resource has no creation time")?.0;
        let expires = spec.ttl.as_ref().map(|ttl| created.checked_add(ttl.parse::<SignedDuration>()?)).transpose()?;
        ensure!(expires.is_none_or(|at| at > Timestamp::now()), "its ttl has passed");
        let parent =
            self.api.find_branch(project, spec.parent.as_deref()).await?.context("the parent branch does not exist")?;
        let expires = expires.map(|at| at.to_string());
        self.api
            .create_branch(
                project,
                json!({ "name": name, "parent_id": parent, "parent_timestamp": spec.at, "expires_at": expires }),
            )
            .await
    }

    /// Also finds an object whose ID has not been recorded yet.
    async fn delete(&self, resource: &Resource, status: &Status) -> anyhow::Result<()> {
        let name = object_name(resource);
        let path = match (&status.project_id, &resource.spec.project_ref) {
            (Some(project), None) => Some(objects::path(project, None)),
            (Some(project), Some(_)) => status.branch_id.as_ref().map(|id| objects::path(project, Some(id))),
            (None, None) => self.api.find_project(&name).await?.map(|id| objects::path(&id, None)),
            (None, Some(reference)) => match self.project_of(resource, reference).await? {
                Ok(project) => {
                    self.api.find_branch(&project, Some(&name)).await?.map(|id| objects::path(&project, Some(&id)))
                }
                Err(_) => None,
            },
        };
        if let Some(path) = path {
            self.api.request(Method::DELETE, &path, None).await?;
        }
        Ok(())
    }
}
