//! Which project a command means: the one that `-p` names, else OGEL_PROJECT, else the one that `ogel use` has chosen, else `main`.
//!
//! `main` is the database of the cluster in this folder. On a cluster elsewhere, which OGEL_API or `ogel login` names, it is the project of that name.

mod chosen;
mod project;

use anyhow::bail;

use crate::{
    cluster::{Branch, Cluster},
    errors::Code,
    layout::Layout,
    platform::{self, Api, is_here},
    progress::say,
};
pub use chosen::{Choice, Chosen};
pub use project::Project;

/// The local database, and its first branch.
pub const MAIN: &str = "main";
const VARIABLE: &str = "OGEL_PROJECT";

/// Which project a command is for.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct Named {
    /// Name or ID of the project [default: OGEL_PROJECT, the project set by `ogel use`, or main]
    #[arg(long, short, global = true, value_name = "PROJECT")]
    pub project: Option<String>,
}

/// Where a command works.
pub enum Target {
    /// On the cluster in this folder.
    Local,
    /// On a project, through the API.
    Project(Project),
}

/// What has been said of the project, and where.
#[derive(Debug, PartialEq, Eq)]
enum Said {
    Name(String),
    Chosen(Choice),
    Nothing,
}

impl Said {
    /// What was said nearest to the command counts.
    fn last(
        typed: Option<&str>,
        variable: Option<String>,
        chosen: impl FnOnce() -> anyhow::Result<Option<Choice>>,
    ) -> anyhow::Result<Self> {
        if let Some(name) = typed.map(str::to_owned).or(variable.filter(|name| !name.is_empty())) {
            return Ok(Self::Name(name));
        }
        Ok(chosen()?.map_or(Self::Nothing, Self::Chosen))
    }
}

fn variable() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|name| !name.is_empty())
}

impl Target {
    /// Finds the project that is meant. `typed` is what the command line says of it.
    pub async fn find(layout: &Layout, typed: Option<&str>) -> anyhow::Result<Target> {
        let is_here = is_here(layout)?;
        match Said::last(typed, variable(), || Ok(Chosen::read(layout)?.current()))? {
            Said::Nothing if is_here => Ok(Target::Local),
            Said::Nothing => {
                let project = Project::find(Api::open(layout).await?, MAIN).await?;
                // A script that is older than the login means another one.
                Ok(Target::Project(Project { is_chosen: project.api.is_login, ..project }))
            }
            Said::Name(name) if name == MAIN && is_here => Ok(Target::Local),
            Said::Name(name) => Ok(Self::of(Project::find(Api::open(layout).await?, &name).await?)),
            Said::Chosen(Choice { id, name }) => match Project::find(Api::open(layout).await?, &id).await {
                Ok(project) => {
                    // Who has chosen it weeks ago may mean another one.
                    say(&format!("using project {name}"));
                    Ok(Self::of(Project { is_chosen: true, ..project }))
                }
                Err(error) if error.is::<platform::Unknown>() => {
                    bail!(
                        "the default project {name}, set by `ogel use`, no longer exists; hint: select another, for \
                         example with `ogel use main`"
                    )
                }
                Err(error) => Err(error),
            },
        }
    }

    fn of(project: Project) -> Target {
        if project.is_here() { Target::Local } else { Target::Project(project) }
    }
}

/// The project that is meant by a command that always goes through the API.
pub async fn project(layout: &Layout, typed: Option<&str>) -> anyhow::Result<Project> {
    if let Some(name) = typed.map(str::to_owned).or_else(variable) {
        return Project::find(Api::open(layout).await?, &name).await;
    }
    match Target::find(layout, None).await? {
        Target::Project(project) => Ok(project),
        Target::Local => Project::local(layout).await,
    }
}

/// The name or ID of the selected project, for a command that has already opened the API.
pub fn name_or_id(layout: &Layout, typed: Option<&str>) -> anyhow::Result<String> {
    Ok(match Said::last(typed, variable(), || Ok(Chosen::read(layout)?.current()))? {
        Said::Name(name) => name,
        Said::Chosen(Choice { id, name }) => {
            say(&format!("using project {name}"));
            id
        }
        Said::Nothing => MAIN.to_owned(),
    })
}

/// The project that commands mean which name none, and why: the end of a sentence that begins with "because".
pub fn usual(layout: &Layout) -> anyhow::Result<(String, String)> {
    if let Some(name) = variable() {
        return Ok((name, format!("{VARIABLE} specifies it")));
    }
    let chosen = Chosen::read(layout)?.current();
    let nobody = || (MAIN.to_owned(), "no other default project is set".to_owned());
    Ok(chosen.map_or_else(nobody, |choice| (choice.name, "it was selected with `ogel use`".into())))
}

/// A branch of the local database. Who names a project instead is told how: `again` is the command, with the word PROJECT for it.
pub async fn local_branch(layout: &Layout, name: &str, again: &str) -> anyhow::Result<Branch> {
    let cluster = Cluster::load_existing(layout)?;
    let missing = match cluster.branch(name) {
        Ok(branch) => return Ok(branch.clone()),
        Err(missing) => missing,
    };
    if let Ok(api) = Api::open(layout).await
        && let Ok(project) = Project::find(api, name).await
    {
        let again = again.replace("PROJECT", project.typed());
        bail!(
            Code::NotFound
                .error(format!("there is no branch {name:?}, but a project has that name; hint: run `{again}`"))
        );
    }
    Err(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_said_last_counts() {
        let name = |name: &str| Said::Name(name.into());
        let choice = Choice { id: "calm-sea-1".into(), name: "shop".into() };
        let chosen = || Ok(Some(choice.clone()));
        let last = |typed, variable: Option<&str>, chosen: &dyn Fn() -> anyhow::Result<Option<Choice>>| {
            Said::last(typed, variable.map(Into::into), chosen).expect("read")
        };
        assert_eq!(last(Some("a"), Some("b"), &chosen), name("a"));
        assert_eq!(last(None, Some("b"), &chosen), name("b"));
        assert_eq!(last(None, Some(""), &chosen), Said::Chosen(choice.clone()));
        assert_eq!(last(None, None, &|| Ok(None)), Said::Nothing);
        // A file that cannot be read must not lead to another database.
        assert!(Said::last(None, None, || bail!("damaged")).is_err());
    }
}
