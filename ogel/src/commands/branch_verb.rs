//! What `ogel branch` can be told, for the local database and for projects alike.

use clap::Subcommand;

use super::branch_policy::{CreateOptions, Expiration};
use crate::moment::Moment;

#[derive(Subcommand)]
pub enum Verb {
    /// Create a copy-on-write branch; no data is copied, and the parent is not interrupted
    Create {
        /// Name of the new branch, as in Git: feature/login, JIRA-12, v1.2
        name: String,
        /// Parent branch [default: main, or the project's default branch]
        #[arg(long, value_name = "BRANCH")]
        from: Option<String>,
        /// Point in the parent's history: "5 minutes ago", a time (2026-11-21T10:59Z) or an LSN (0/16B3740) [default:
        /// now]
        #[arg(long, alias = "to", value_name = "TIME|LSN", allow_hyphen_values = true)]
        at: Option<String>,
        #[command(flatten)]
        options: CreateOptions,
    },
    /// List branches as a tree, with their creation times and earliest restorable times
    #[command(visible_alias = "ls")]
    List {
        /// List only deleted objects that can still be undeleted
        #[arg(long)]
        deleted: bool,
    },
    /// Delete a branch that has no child branches; by default, it can be undeleted for 7 days
    #[command(visible_alias = "rm")]
    Delete {
        /// Name of the branch
        name: String,
        /// Do not prompt for confirmation
        #[arg(short, long)]
        yes: bool,
        /// Also delete the branches that its resets preserved
        #[arg(long = "with-preserved", alias = "with-kept")]
        with_kept: bool,
        /// Delete permanently; also applies to an object that is already soft-deleted
        #[arg(long = "permanent", alias = "for-good")]
        for_good: bool,
        /// Succeed if the branch does not exist
        #[arg(long)]
        if_exists: bool,
    },
    /// Undelete a branch with its data, connection string and passwords
    Undelete {
        /// ID or name; a name selects the most recently deleted match
        name: String,
    },
    /// Rename a branch; its compute is restarted
    Rename {
        /// Name of the branch to rename
        name: String,
        /// New name
        to: String,
    },
    /// Reset a branch to its parent's current state, or to an earlier time (point-in-time recovery). The previous state
    /// is preserved as another branch
    #[command(visible_alias = "restore")]
    Reset {
        /// Name of the branch
        name: String,
        /// Recovery target in the branch's history: "5 minutes ago", a time or an LSN [default: the parent's current
        /// state]
        #[arg(long, alias = "at", value_name = "TIME|LSN", allow_hyphen_values = true)]
        to: Option<String>,
        /// Reset to the state of this branch. To undo a reset, specify the branch that it preserved
        #[arg(long, value_name = "BRANCH")]
        from: Option<String>,
        /// Whether to preserve the previous state; otherwise the reset cannot be undone
        #[arg(long, value_name = "yes|no", value_parser = ["yes", "no"], default_value = "yes")]
        keep: String,
    },
    /// Prevent a branch from being reset or deleted
    Protect {
        /// Name of the branch
        name: String,
    },
    /// Remove the protection of a branch
    Unprotect {
        /// Name of the branch
        name: String,
    },
    /// Set when a branch is deleted automatically
    Expire {
        /// Name of the branch
        name: String,
        /// A duration from now (7d, "12 hours"), a time (2027-12-31T00:00Z), or never
        #[arg(value_parser = Expiration::parse)]
        when: Expiration,
    },
    /// Start the background workers of extensions such as pg_cron, which are paused on a new, reset or restored branch
    StartWorkers {
        /// Name of the branch
        name: String,
    },
}

/// A moment as it was read here: the daemon may have another time zone.
pub fn read(moment: Option<&str>) -> anyhow::Result<Option<String>> {
    Ok(moment.map(Moment::parse_now).transpose()?.map(|moment| moment.to_string()))
}
