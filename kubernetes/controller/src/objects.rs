//! Finds and creates projects and branches. No lookup wakes a compute.

use anyhow::{Context, ensure};
use reqwest::Method;
use serde_json::{Value, json};

use crate::api::{ControlPlanes, text};

const PROJECTS: &str = "/api/v2/projects";

/// The path of a project, or of one of its branches.
pub fn path(project: &str, branch: Option<&str>) -> String {
    format!("{PROJECTS}/{project}{}", branch.map(|id| format!("/branches/{id}")).unwrap_or_default())
}

impl ControlPlanes {
    /// Returns the ID. The name must need no escaping.
    pub async fn find_project(&self, name: &str) -> anyhow::Result<Option<String>> {
        let (mut found, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = self.get(&format!("{PROJECTS}?limit=400&search={name}&cursor={cursor}")).await?;
            let projects = page["projects"].as_array().context("could not list the projects")?;
            let Some(last) = projects.last() else { break };
            found.extend(projects.iter().filter(|project| project["name"] == name).map(|project| text(project, "id")));
            cursor = text(last, "id")?;
        }
        ensure!(found.len() <= 1, "several projects are named {name}; hint: rename all but one");
        found.pop().transpose()
    }

    /// `options` are further fields of the request.
    pub async fn ensure_project(&self, name: &str, mut options: Value) -> anyhow::Result<String> {
        if let Some(id) = self.find_project(name).await? {
            return Ok(id);
        }
        (options["name"], options["only_one"]) = (name.into(), true.into());
        text(&self.post(PROJECTS, &json!({ "project": options })).await?["project"], "id")
    }

    /// Sends a request only to change the option, because each one is audited.
    pub async fn ensure_secondary(&self, project: &str, is_wanted: bool) -> anyhow::Result<()> {
        let served = self.get(&format!("/ogel/v1/projects/{project}/pageserver")).await?;
        if served["secondary"].is_object() != is_wanted {
            let method = if is_wanted { Method::PUT } else { Method::DELETE };
            self.request(method, &format!("/ogel/v1/projects/{project}/secondary"), Some(&json!({}))).await?;
        }
        Ok(())
    }

    /// Returns the ID. Without a name, it finds the default branch.
    pub async fn find_branch(&self, project: &str, name: Option<&str>) -> anyhow::Result<Option<String>> {
        let list = self.get(&format!("{PROJECTS}/{project}/branches")).await?;
        let is_meant = |branch: &&Value| name.map_or(branch["default"] == true, |name| branch["name"] == name);
        list["branches"].as_array().into_iter().flatten().find(is_meant).map(|branch| text(branch, "id")).transpose()
    }

    /// The branch has its own passwords, so that its Secret does not open its parent.
    pub async fn create_branch(&self, project: &str, mut branch: Value) -> anyhow::Result<String> {
        branch["own_passwords"] = true.into();
        let request = json!({ "branch": branch, "endpoints": [{ "type": "read_write" }] });
        text(&self.post(&format!("{PROJECTS}/{project}/branches"), &request).await?["branch"], "id")
    }

    /// For the owner of a branch, or else of the default branch.
    pub async fn connection_string(&self, project: &str, branch: Option<&str>) -> anyhow::Result<String> {
        let branch = match branch {
            Some(id) => id.to_owned(),
            None => self.find_branch(project, None).await?.context("the project has no default branch")?,
        };
        let path = format!("/ogel/v1/projects/{project}/branches/{branch}/reach");
        text(&self.post(&path, &json!({})).await?, "connection_string")
    }
}
