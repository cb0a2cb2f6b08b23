//! `ogel extension enable` and `ogel extension disable`.

use ogel_api::extensions::{EnableExtension, Needs, Setup};
use ogel_extensions::recipes;
use reqwest::Method;
use serde_json::json;

use crate::{
    commands::{place::segment, print, say, superuser},
    layout::Layout,
    target::{self, Named, Project},
};

#[derive(clap::Args)]
pub struct Subject {
    /// Name of the extension, as in CREATE EXTENSION, or of a library
    name: String,
    #[command(flatten)]
    named: Named,
}

#[derive(clap::Args)]
#[group(id = "enable")]
pub struct Args {
    #[command(flatten)]
    subject: Subject,
    /// Branch on which to create the extension [default: the project's default branch]
    #[arg(long, short, value_name = "BRANCH")]
    branch: Option<String>,
    /// Database in which to create the extension [default: the first database of the branch]
    #[arg(long)]
    database: Option<String>,
    /// Preload the library even if it does not appear to need that
    #[arg(long)]
    preload: bool,
}

impl Subject {
    async fn find(&self, layout: &Layout) -> anyhow::Result<(Project, String)> {
        let project = target::project(layout, self.named.project.as_deref()).await?;
        let name = recipes::named(&self.name).map_or(&*self.name, |recipe| recipe.extensions[0]);
        let path = format!("/ogel/v1/projects/{}/extensions/{}", project.id, segment(name));
        Ok((project, path))
    }
}

pub async fn enable(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<()> {
    let ((project, path), preload) = (args.subject.find(layout).await?, args.preload);
    let branch = project.branch(args.branch.as_deref()).await?;
    let Needs { name, is_reviewed, setup, .. } =
        serde_json::from_value(project.api.get(&format!("{path}?branch={branch}&preload={preload}")).await?)?;
    let mut keys = Vec::new();
    if !is_reviewed {
        say(&format!("{name} is not reviewed, and may give the project's owners the privileges of a superuser"));
        keys = superuser::announce(&project.api, Some(&project)).await?;
    }
    if setup != Setup::default() {
        say(&format!("restarting the running computes of {} that lack {name}", project.name));
    }
    let wanted = EnableExtension { branch: Some(branch), database: args.database.clone(), preload };
    project.api.ask(Method::PUT, &path, Some(&json!(wanted))).await?;
    let answer =
        json!({ "enabled": name, "reviewed": is_reviewed, "preload": setup.libraries, "keys_without_access": keys });
    print(json, &answer, |_| format!("enabled {name} in {}", project.name));
    Ok(())
}

pub async fn disable(layout: &Layout, subject: &Subject, json: bool) -> anyhow::Result<()> {
    let (project, path) = subject.find(layout).await?;
    project.api.ask(Method::DELETE, &path, None).await?;
    print(json, &json!({ "disabled": subject.name }), |_| format!("disabled {} in {}", subject.name, project.name));
    Ok(())
}
