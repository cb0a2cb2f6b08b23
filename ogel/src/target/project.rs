//! A project, through the API of its control plane.

use anyhow::{Context, bail};
use jiff::Timestamp;
use ogel_api::branches::{BranchState, LookAtBranch, ReachBranch, Reached, SeenBranch};
use ogel_api::{
    postgres::PgMajor,
    v2::{self, answers::Endpoints},
};
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::MAIN;
use crate::{
    errors::Code,
    layout::Layout,
    names::instead,
    platform::{
        Api, Held, Refused, is_of_ogel_up,
        responses::{BranchStateList, ProjectResponse},
    },
    progress::say,
    protocol::Request,
    received::{Received, parse},
};

/// Stands for the default branch.
const DEFAULT: &str = "-";

/// A project.
pub struct Project {
    /// Where it is asked for.
    pub api: Api,
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// `ogel use` has chosen it: this command does not name it.
    pub is_chosen: bool,
    /// It is the database that `ogel up` has made there.
    pub is_local: bool,
}

/// A name as a command can have it; an id where the name would need quoting, or where `main` is the local database.
fn typed<'a>(name: &'a str, id: &'a str, is_local: bool) -> &'a str {
    let is_plain = name.chars().all(|letter| letter.is_alphanumeric() || "-_.".contains(letter));
    if is_plain && !name.starts_with('-') && (name != MAIN || !is_local) { name } else { id }
}

impl Project {
    /// Finds it by its name or id.
    pub async fn find(api: Api, named: &str) -> anyhow::Result<Project> {
        let found = api.project(named).await?;
        Ok(Self::of(api, &found))
    }

    /// The database of the cluster in this folder.
    pub async fn local(layout: &Layout) -> anyhow::Result<Project> {
        let api = Api::of_folder(layout, &Request::ControlPlane).await?;
        let found = api.projects_like(MAIN).await?.into_iter().find(|project| is_of_ogel_up(project));
        let found = found.context(
            "the project main is not registered in the control plane yet; hint: see `ogel logs control-plane`",
        )?;
        Ok(Self::of(api, &found))
    }

    fn of(api: Api, found: &v2::Project) -> Project {
        Project {
            id: found.id.clone(),
            name: found.name.clone(),
            api,
            is_chosen: false,
            is_local: is_of_ogel_up(found),
        }
    }

    /// The project's settings and properties.
    pub async fn details(&self) -> anyhow::Result<v2::Project> {
        let ProjectResponse { project } = parse(self.api.get(&format!("/projects/{}", self.id)).await?)?;
        Ok(project.typed)
    }

    /// The computes of the branch with this ID, or of all branches.
    pub async fn endpoints(&self, branch: Option<&str>) -> anyhow::Result<Vec<v2::Endpoint>> {
        let branch = branch.map(|id| format!("/branches/{id}")).unwrap_or_default();
        let Endpoints { endpoints } = parse(self.api.get(&format!("/projects/{}{branch}/endpoints", self.id)).await?)?;
        Ok(endpoints)
    }

    /// Whether it is the database of the cluster in the folder.
    pub fn is_here(&self) -> bool {
        self.is_local && self.api.is_local
    }

    /// What to write behind `-p`.
    pub fn typed(&self) -> &str {
        if self.is_here() { MAIN } else { typed(&self.name, &self.id, self.api.has_main) }
    }

    /// What names it in a command, with a space in front; nothing for the database of the cluster in the folder.
    pub fn option(&self) -> String {
        if self.is_here() { String::new() } else { format!(" -p {}", self.typed()) }
    }

    /// The option that selects a result of [`Self::branch`] in a hint.
    pub fn branch_option(branch: &str) -> String {
        if branch == DEFAULT { String::new() } else { format!(" -b {branch}") }
    }

    /// Id of the branch with this name, or what stands for the default one.
    pub async fn branch(&self, named: Option<&str>) -> anyhow::Result<String> {
        let Some(name) = named else { return Ok(DEFAULT.into()) };
        let all = self.api.branches(&self.id).await?;
        if let Some(found) = all.iter().find(|one| one.name == name || one.id == name) {
            return Ok(found.id.clone());
        }
        let names = all.iter().map(|one| one.name.as_str());
        let instead = instead(name, names, &format!("ogel branch list{}", self.option()));
        if self.is_here() {
            bail!(Code::NotFound.error(format!("there is no branch {name:?}{instead}")));
        }
        bail!(Code::NotFound.error(format!("the project {} has no branch {name:?}{instead}", self.name)))
    }

    /// The major version of the branch with this name or id. An older control plane tells none, and has 17.
    pub async fn pg_version(&self, name: &str) -> anyhow::Result<PgMajor> {
        let found = self.api.branches(&self.id).await?.into_iter().find(|one| one.name == name || one.id == name);
        Ok(found.map(|one| one.pg_version).unwrap_or_default())
    }

    /// Does something with a branch: a POST of `/ogel/v1`.
    pub async fn tell<T: DeserializeOwned>(&self, branch: &str, what: &str, wanted: &Value) -> anyhow::Result<T> {
        let path = format!("/ogel/v1/projects/{}/branches/{branch}/{what}", self.id);
        parse(self.api.ask(Method::POST, &path, Some(wanted)).await?)
    }

    /// How the owner connects to a branch. Its compute is started if somebody `starts` it.
    pub async fn reach(&self, named: Option<&str>, starts: bool) -> anyhow::Result<Reached> {
        self.reach_at("reach", named, self.default_way(starts)).await
    }

    /// The same for the project's administrative role.
    pub async fn reach_as_admin(&self, named: Option<&str>, starts: bool) -> anyhow::Result<Reached> {
        self.reach_at("reach?admin=true", named, self.default_way(starts)).await
    }

    /// The same, in a way that the caller chooses. The connection string omits a password that is not stored.
    pub async fn reach_by(&self, named: Option<&str>, way: ReachBranch) -> anyhow::Result<Reached> {
        self.reach_at("reach?optional_password=true", named, way).await
    }

    fn default_way(&self, start: bool) -> ReachBranch {
        ReachBranch { start, pooled: self.needs_proxy(), ..ReachBranch::default() }
    }

    async fn reach_at(&self, route: &str, named: Option<&str>, way: ReachBranch) -> anyhow::Result<Reached> {
        let reached = self.tell(&self.branch(named).await?, route, &serde_json::to_value(way)?).await;
        // The control plane names the lowest level that its route accepts, which is not enough for most branches.
        let branch = named.map(|name| format!(" {name}")).unwrap_or_default();
        let query = format!(", or run read-only queries with `ogel psql{branch} --at now{}`", self.option());
        let hint = format!("use a key with the level `write`{}", if self.is_local { "" } else { &query });
        reached.map_err(|error| match error.downcast_ref() {
            Some(Refused { code, .. }) if code == v2::NOT_OWN_BRANCH => error,
            _ => Refused::with_hint(error, StatusCode::FORBIDDEN, &hint),
        })
    }

    /// A branch as it was, as long as the second value is held.
    pub async fn look(&self, named: Option<&str>, at: &str) -> anyhow::Result<(SeenBranch, Held)> {
        let path = format!("/ogel/v1/projects/{}/branches/{}/look", self.id, self.branch(named).await?);
        // With `--listen`, a direct port would require the password that the role had at that time.
        let direct = self.is_here() && self.api.sql.is_none();
        let (seen, held) = self.api.hold(&path, &json!(LookAtBranch { at: at.to_owned(), direct })).await?;
        Ok((parse(seen)?, held))
    }

    /// Direct ports are reachable only on the server.
    fn needs_proxy(&self) -> bool {
        self.api.sql.is_some() && !self.is_here()
    }

    fn states_path(&self) -> String {
        format!("/ogel/v1/projects/{}/states?pooled={}", self.id, self.needs_proxy())
    }

    /// All branches, as they are and were.
    pub async fn states(&self) -> anyhow::Result<Vec<Received<BranchState>>> {
        let answer = self.api.get(&self.states_path()).await?;
        Ok(parse::<BranchStateList>(answer)?.branches)
    }

    /// Says so when the state that a branch had at a time is deleted: what its present state went back to is seen then.
    pub async fn warn_if_gone(&self, named: Option<&str>, at: &str) -> anyhow::Result<()> {
        let Ok(time) = at.parse::<Timestamp>() else { return Ok(()) };
        let (states, branches) = (self.states().await?, self.api.branches(&self.id).await?);
        let is_meant =
            |one: &&Received<BranchState>| named.map_or(one.default, |name| one.name == name || one.id == name);
        let Some(branch) = states.iter().find(is_meant).filter(|one| one.kept_at.is_none()) else { return Ok(()) };
        let later =
            states.iter().filter(|one| one.kept_from.as_ref() == Some(&branch.name) && one.kept_at > Some(time));
        let state = later.min_by_key(|one| one.kept_at).unwrap_or(branch);
        let began = branches.iter().find(|one| one.id == state.id).and_then(|one| one.last_reset_at);
        if began.is_some_and(|began| began > time) {
            say(&format!(
                "the state of {} at {time} was deleted after a reset; using the history of its current state instead",
                branch.name
            ));
        }
        Ok(())
    }

    /// One of them, by its id.
    pub async fn state(&self, branch: &str) -> anyhow::Result<BranchState> {
        let answer = self.api.get(&format!("{}&branch={branch}", self.states_path())).await?;
        parse::<BranchStateList>(answer)?
            .branches
            .pop()
            .map(|one| one.typed)
            .context("the branch was deleted concurrently")
    }
}

#[cfg(test)]
mod tests {
    use super::typed;

    #[test]
    fn commands_can_be_copied() {
        assert_eq!(["Größe", "my shop", "-x", "main"].map(|name| typed(name, "id", true)), ["Größe", "id", "id", "id"]);
        assert_eq!(typed("main", "id", false), "main");
    }
}
