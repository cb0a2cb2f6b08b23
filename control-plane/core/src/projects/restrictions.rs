//! The changes that the attributes of a project forbid.

use control_plane_catalog::{find, problem::Problem};
use fleet::catalog::names::{check_branch, check_public_branch};
use rusqlite::Transaction;

/// A change that some projects refuse.
#[derive(Clone, Copy)]
pub enum Restricted {
    DeleteProject,
    RenameProject,
    DeleteDefaultBranch,
    RenameDefaultBranch,
    ReplaceDefaultBranch,
    SuspendDefaultBranch,
    DeletePrimary,
    SetIdleTimeout,
    SetTier,
    LimitComputes,
    AllowIps,
}

/// Refuses a change that the project does not allow.
pub fn check(tx: &Transaction<'_>, project: &str, change: Restricted) -> Result<(), Problem> {
    use Restricted::*;
    let project = find::project(tx, project)?;
    let (builtin, ports) = (project.is_builtin, project.direct_ports.is_some());
    let (is_refused, why) = match change {
        DeleteProject => (builtin, "it cannot be deleted; hint: delete the whole cluster with `ogel destroy`"),
        RenameProject => (builtin, "it cannot be renamed"),
        DeleteDefaultBranch => {
            (builtin, "its branch main cannot be deleted; hint: delete the whole cluster with `ogel destroy`")
        }
        RenameDefaultBranch => (builtin, "its branch main cannot be renamed"),
        ReplaceDefaultBranch => (
            builtin,
            "its default branch is always main; hint: replace the data of main with `ogel branch reset main --from \
             BRANCH`",
        ),
        SuspendDefaultBranch => {
            (ports, "its branch main cannot be suspended; hint: stop it with `ogel compute stop main`")
        }
        DeletePrimary => (
            ports,
            "the primary endpoints of its branches cannot be deleted; hint: suspend the compute, or delete the branch",
        ),
        SetIdleTimeout => (
            ports,
            "its branches share one idle timeout, which does not apply to main; hint: set it with `ogel up \
             --sleep-after SECONDS`",
        ),
        SetTier => (
            ports,
            "it has no tier, and can use all resources of the machine; hint: set its cache sizes with `ogel up \
             --pg-setting`",
        ),
        LimitComputes => (ports, "these limits cannot be enforced on the direct ports of its branches"),
        AllowIps => (
            ports,
            "allowed_ips cannot be enforced on the direct ports of its branches; hint: restrict only the clients of \
             the proxy with `ogel project limits main --from`",
        ),
    };
    if is_refused { Err(Problem::rule(format!("{} is the local project: {why}", project.name))) } else { Ok(()) }
}

/// Refuses an invalid branch name. For compatibility, a built-in project also accepts names that look like IDs.
pub fn check_branch_name(tx: &Transaction<'_>, project: &str, name: &str) -> Result<(), Problem> {
    let check = if find::project(tx, project)?.is_builtin { check_branch } else { check_public_branch };
    check(name).map_err(Problem::bad_request)
}
