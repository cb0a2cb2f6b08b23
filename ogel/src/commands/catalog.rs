//! `ogel role …` and `ogel database …`.

use std::process::ExitCode;

use anyhow::bail;
use clap::Subcommand;
use ogel_api::{
    roles::RoleAccess,
    v2::{
        NewDatabase,
        answers::{Databases, Password, Roles},
    },
};
use reqwest::Method;
use serde_json::{Value, json};

use super::{
    confirm,
    place::{branch, segment},
    print,
    privileges::{self, AccessArgs},
    role_branches, say, superuser,
};
use crate::{
    errors::Code,
    layout::Layout,
    names::instead,
    platform::responses::{DatabaseResponse, ProjectFeaturesResponse, RoleResponse},
    received::{Received, parse},
    target::{self, Named, Project},
};

/// Where a role or a database is.
#[derive(clap::Args)]
struct Place {
    #[command(flatten)]
    named: Named,
    /// Branch [default: the project's default branch]
    #[arg(long, short, global = true, value_name = "BRANCH")]
    branch: Option<String>,
}

/// Options of `ogel role`.
#[derive(clap::Args)]
pub struct RoleArgs {
    #[command(flatten)]
    place: Place,
    #[command(subcommand)]
    verb: RoleVerb,
}

#[derive(Subcommand)]
enum RoleVerb {
    /// Create a role and print its password. By default the role is an owner, which can read and write all data
    Create {
        /// Name of the role
        name: String,
        #[command(flatten)]
        access: AccessArgs,
    },
    /// List roles with their privileges
    #[command(visible_alias = "ls")]
    List,
    /// Print the password of a role
    Password {
        /// Name of the role
        name: String,
        /// Generate a new password
        #[arg(long)]
        new: bool,
        /// Replace the password on all branches. Those that had a different password get a different new one
        #[arg(long, requires = "new")]
        all_branches: bool,
    },
    /// Drop a role on one branch or on all, and transfer its objects to the database's owner
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the role
        name: String,
        /// Remove the role from all branches, terminate its sessions, and keep it out after a reset or undelete
        #[arg(long)]
        all_branches: bool,
    },
}

/// Options of `ogel database`.
#[derive(clap::Args)]
pub struct DatabaseArgs {
    #[command(flatten)]
    place: Place,
    #[command(subcommand)]
    verb: DatabaseVerb,
}

#[derive(Subcommand)]
enum DatabaseVerb {
    /// Create an empty database
    Create {
        /// Name of the database
        name: String,
        /// Role that owns the database
        #[arg(long, value_name = "ROLE")]
        owner: String,
        /// Sort order: a locale of the host, such as en_US.UTF-8, or an ICU language tag, such as de-CH [default: the
        /// project's locale]
        #[arg(long)]
        locale: Option<String>,
    },
    /// List databases
    #[command(visible_alias = "ls")]
    List,
    /// Permanently delete a database and all its data
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the database
        name: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// The project that is meant, and the API's path and the name of a branch.
async fn path(layout: &Layout, place: &Place) -> anyhow::Result<(Project, String, String)> {
    let project = target::project(layout, place.named.project.as_deref()).await?;
    let branch = branch(&project.api, &project.id, place.branch.as_deref()).await?;
    let path = format!("/projects/{}/branches/{}", project.id, branch.id);
    Ok((project, path, branch.name))
}

/// An answer about something that is named. Who has mistyped the name is told the right one; `all` is where they are listed.
async fn or_meant(
    answer: anyhow::Result<Value>,
    (project, all): (&Project, &str),
    (kind, name): (&str, &str),
) -> anyhow::Result<Value> {
    match answer {
        Err(error) if error.to_string() == format!("{kind} {name} not found") => {
            let listed = project.api.get(all).await?;
            let names: Vec<String> = match kind {
                "role" => parse::<Roles>(listed)?.roles.into_iter().map(|one| one.name).collect(),
                _ => parse::<Databases>(listed)?.databases.into_iter().map(|one| one.name).collect(),
            };
            let list = format!("ogel {kind} list -p {}", project.typed());
            bail!(Code::NotFound.error(format!(
                "there is no {kind} {name:?}{}",
                instead(name, names.iter().map(String::as_str), &list)
            )))
        }
        answer => answer,
    }
}

fn print_password(json: bool, response: &Value, password: Option<&str>) {
    print(json, response, |_| password.unwrap_or("-").to_owned());
}

/// Carries out `ogel role`.
pub async fn role(layout: &Layout, args: &RoleArgs, json: bool) -> anyhow::Result<ExitCode> {
    let (project, path, branch) = path(layout, &args.place).await?;
    let (api, roles) = (&project.api, format!("{path}/roles"));
    match &args.verb {
        RoleVerb::Create { name, access } => {
            if access.access() == RoleAccess::Superuser {
                superuser::announce(api, Some(&project)).await?;
            }
            let wanted = json!({ "role": { "name": name, "access": access.access() } });
            let RoleResponse { role } = parse(api.ask(Method::POST, &roles, Some(&wanted)).await?)?;
            // An earlier release ignores the field, and creates an owner.
            if access.access() != RoleAccess::Owner && role.privileges.is_none() {
                api.ask(Method::DELETE, &format!("{roles}/{}", segment(name)), None).await?;
                bail!("could not create role {name:?}: the control plane's release supports only owner roles");
            }
            if !json {
                say(&format!("created role {name}; privileges: {}", privileges::describe(&role)));
                if access.access() == RoleAccess::Owner && !project.is_local {
                    say(
                        "it cannot alter the objects of other roles; hint: for migrations, create a role with --co-owner",
                    );
                }
            }
            print_password(json, &role.raw, role.password.as_deref());
        }
        RoleVerb::List => {
            let all: Received<Roles> = parse(api.get(&roles).await?)?;
            print(json, &all.raw, |_| privileges::table(&all.roles));
        }
        RoleVerb::Password { name, all_branches: true, .. } => {
            return role_branches::replace_password(&project, name, args.place.branch.as_deref(), json).await;
        }
        RoleVerb::Delete { name, all_branches: true } => {
            return role_branches::delete(&project, name, args.place.branch.as_deref(), json).await;
        }
        RoleVerb::Password { name, new, .. } => {
            let role = format!("{roles}/{}", segment(name));
            let answer = match new {
                true => api.ask(Method::POST, &format!("{role}/reset_password"), None).await,
                false => api.get(&format!("{role}/reveal_password")).await,
            };
            let answer = or_meant(answer, (&project, &roles), ("role", name)).await?;
            if *new {
                let RoleResponse { role } = parse(answer)?;
                print_password(json, &role.raw, role.password.as_deref());
                role_branches::warn_of_others(&project, name, &branch).await;
            } else {
                let stored: Received<Password> = parse(answer)?;
                print_password(json, &stored.raw, Some(&stored.password));
            }
        }
        RoleVerb::Delete { name, .. } => {
            let gone = api.ask(Method::DELETE, &format!("{roles}/{}", segment(name)), None).await;
            let RoleResponse { role } = parse(or_meant(gone, (&project, &roles), ("role", name)).await?)?;
            print(json, &role.raw, |_| format!("deleted role {name}"));
            role_branches::warn_of_others(&project, name, &branch).await;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Carries out `ogel database`.
pub async fn database(layout: &Layout, args: &DatabaseArgs, json: bool) -> anyhow::Result<ExitCode> {
    let (project, path, _) = path(layout, &args.place).await?;
    let (api, databases) = (&project.api, format!("{path}/databases"));
    match &args.verb {
        DatabaseVerb::Create { name, owner, locale } => {
            if locale.is_some()
                && parse::<ProjectFeaturesResponse>(api.get(&format!("/projects/{}", project.id)).await?)?
                    .project
                    .superuser
                    .is_none()
            {
                bail!("the control plane's release does not support --locale; hint: update the cluster");
            }
            let wanted = json!({ "database": NewDatabase { name: name.clone(), owner_name: owner.clone(), locale: locale.clone() } });
            let DatabaseResponse { database } = parse(api.ask(Method::POST, &databases, Some(&wanted)).await?)?;
            print(json, &database.raw, |_| format!("created database {name}"));
        }
        DatabaseVerb::List => {
            let all: Received<Databases> = parse(api.get(&databases).await?)?;
            print(json, &all.raw, |_| all.databases.iter().map(|one| one.name.as_str()).collect::<Vec<_>>().join("\n"));
        }
        DatabaseVerb::Delete { name, yes } => {
            if !yes && confirm::can_ask() {
                confirm::ask(&format!("database {name} of {} permanently", project.name))?;
            }
            let gone = api.ask(Method::DELETE, &format!("{databases}/{}", segment(name)), None).await;
            let DatabaseResponse { database } =
                parse(or_meant(gone, (&project, &databases), ("database", name)).await?)?;
            print(json, &database.raw, |_| format!("deleted database {name}"));
        }
    }
    Ok(ExitCode::SUCCESS)
}
