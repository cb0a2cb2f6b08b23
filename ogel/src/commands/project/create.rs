//! `ogel project create`.

use std::process::ExitCode;

use anyhow::bail;
use fleet::catalog::names::as_identifier;
use reqwest::Method;
use serde_json::json;

use crate::{
    commands::{print, say, superuser, to_the_end},
    errors::Code,
    platform::{Api, is_of_ogel_up, responses::CreatedProject},
    received::parse,
};

pub const BARE_NAMES: [&str; 2] = ["single", "default"];
pub const BARE_NAMES_HELP: &str = "Where a user name without an endpoint ID connects: `single` to the only branch, and nowhere \
     once there are two, as in a new project; `default` always to the default branch";

#[derive(clap::Args)]
#[group(id = "create")]
pub struct Args {
    /// Name of the project; also used for its database and owner role
    name: String,
    /// PostgreSQL major version [default: the cluster's default version]
    #[arg(long, value_name = "MAJOR")]
    pg_version: Option<u32>,
    /// Make the owner a superuser. Only unrestricted keys have access to the project's SQL and passwords
    #[arg(long)]
    superuser: bool,
    /// Sort order of the first database, and the default of `ogel database create`:
    /// a locale of the host, such as en_US.UTF-8, or an ICU language tag, such
    /// as de-CH [default: C.UTF-8]
    #[arg(long)]
    locale: Option<String>,
    #[arg(long, value_parser = BARE_NAMES, help = BARE_NAMES_HELP)]
    bare_names: Option<String>,
}

pub async fn run(api: &Api, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let name = args.name.trim();
    let existing = api.projects().await?;
    if existing.iter().any(|project| project.name == name && !is_of_ogel_up(project)) {
        bail!(Code::AlreadyExists.error(format!(
            "project {name:?} already exists; hint: run `ogel project url {}` for its connection string",
            ogel_util::quote::argument(name)
        )));
    }
    if args.superuser {
        superuser::announce(api, None).await?;
    }
    // The one that is being made is in no list yet: who has given up waiting for it must not get a second one.
    let mut wanted = json!({ "project": { "name": name, "pg_version": args.pg_version, "only_one": true } });
    let options = [
        ("superuser", json!(args.superuser.then_some(true))),
        ("locale", json!(args.locale)),
        ("bare_names", json!(args.bare_names)),
    ];
    let mut options = options.iter().filter(|(_, value)| !value.is_null());
    options.clone().for_each(|(option, value)| wanted["project"][option] = value.clone());
    let Some(made) = to_the_end(api.ask(Method::POST, "/projects", Some(&wanted)), true).await? else {
        say(&format!(
            "project {name} is still being created; hint: run `ogel project url {}` later for its connection string",
            ogel_util::quote::argument(name)
        ));
        return Ok(ExitCode::from(130));
    };
    let made: CreatedProject = parse(made)?;
    if let Some((option, _)) = options.find(|(option, value)| made.project.raw[option] != *value) {
        bail!(
            "project {name} was created without the option {option}, which the control plane's release does not support"
        );
    }
    let mut others = existing.iter().filter(|project| !is_of_ogel_up(project)).map(|project| &project.name);
    if let Some(other) = others.find(|other| as_identifier(other) == as_identifier(name)) {
        say(&format!(
            "warning: project {other:?} has the same default database name; connect with full connection strings"
        ));
    }
    let url = made.connection_uris.first().map_or("", |first| &first.connection_uri);
    if !json {
        say(&format!("created project {} ({name}); connection string, with the password:", made.project.id));
    }
    let answer = json!({ "project": made.project.raw, "branch": made.branch.raw, "connection_string": url });
    print(json, &answer, |_| url.to_owned());
    Ok(ExitCode::SUCCESS)
}
