//! The privileges of roles on the command line.

use ogel_api::{roles::RoleAccess, v2::Role};

// Options of `ogel role create`.
#[derive(clap::Args)]
#[group(multiple = false)]
pub struct AccessArgs {
    /// The role can read all tables, subject to row-level security, and cannot modify them
    #[arg(long)]
    read_only: bool,
    /// The role has no privileges until you grant them
    #[arg(long)]
    unprivileged: bool,
    /// The role acts as the owner of the first database, so it can run migrations
    #[arg(long)]
    co_owner: bool,
    /// The role is a superuser. Restricted keys permanently lose access to the project's SQL and passwords
    #[arg(long)]
    superuser: bool,
}

impl AccessArgs {
    pub fn access(&self) -> RoleAccess {
        match self {
            Self { read_only: true, .. } => RoleAccess::ReadOnly,
            Self { unprivileged: true, .. } => RoleAccess::Unprivileged,
            Self { co_owner: true, .. } => RoleAccess::CoOwner,
            Self { superuser: true, .. } => RoleAccess::Superuser,
            _ => RoleAccess::Owner,
        }
    }
}

/// Summarizes the privileges of a role in an API response.
pub fn describe(role: &Role) -> String {
    let Some(has) = &role.privileges else { return "unknown until the compute runs".into() };
    let labels = [
        (has.read_all_data, "read all data"),
        (has.write_all_data, "write all data"),
        (has.bypass_rls, "bypass row-level security"),
        (has.create_role, "create roles"),
        (has.create_database, "create databases"),
        (has.replication, "replication"),
    ];
    let mut parts: Vec<String> =
        labels.iter().filter(|(is_set, _)| *is_set).map(|(_, label)| (*label).into()).collect();
    // An owner's other predefined roles would only add noise.
    let is_implied = |name: &str| name.starts_with("pg_") && (has.write_all_data || name == "pg_read_all_data");
    parts.extend(has.member_of.iter().filter(|name| !is_implied(name)).map(|name| format!("member of {name}")));
    if has.superuser {
        parts = vec!["superuser".into()];
    } else if parts.is_empty() {
        parts.push("object privileges only".into());
    }
    parts.extend((!has.login).then(|| "cannot log in".into()));
    parts.join(", ")
}

/// One line for each role.
pub fn table(roles: &[Role]) -> String {
    let width = roles.iter().map(|role| role.name.chars().count()).max().unwrap_or_default();
    let row = |role: &Role| format!("{:width$}  {}", role.name, describe(role)).replace(char::is_control, " ");
    roles.iter().map(row).collect::<Vec<_>>().join("\n")
}
