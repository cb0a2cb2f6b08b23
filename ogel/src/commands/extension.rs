//! `ogel extension …`.

mod add;
mod enable;
mod list;
mod place;

use std::process::ExitCode;

use clap::Subcommand;

use self::place::Place;
use crate::layout::Layout;

/// Options of `ogel extension`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Add or update extensions on all hosts, for each PostgreSQL version. A name selects the signed package for the
    /// hosts' distribution. A local cluster can also build from source
    Add(add::Args),
    /// List added extensions and the databases that use them
    #[command(visible_alias = "ls")]
    List,
    /// Remove an extension that no database uses
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the extension
        name: String,
        /// Remove the extension even if a database uses it or suspended computes cannot be checked
        #[arg(long)]
        force: bool,
    },
    /// Create an extension in a project, with the privileges and the preloading that it needs. Preloading applies to
    /// all branches, and restarts their computes. An extension that is not reviewed marks the project as a superuser
    /// does
    Enable(enable::Args),
    /// Stop preloading an extension in a project. Its objects remain, so run DROP EXTENSION first
    Disable(enable::Subject),
}

impl Args {
    /// Whether the command applies to the local cluster, even if the user is logged in elsewhere.
    pub fn is_local(&self, layout: &Layout) -> bool {
        !matches!(self.verb, Verb::Enable(_) | Verb::Disable(_)) && layout.config().exists()
    }
}

/// Carries out `ogel extension`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    match &args.verb {
        Verb::Add(args) => add::run(layout, args, json).await,
        Verb::List => list::list(&Place::find(layout).await?, json).await,
        Verb::Remove { name, force } => list::remove(&Place::find(layout).await?, name, *force, json).await,
        Verb::Enable(args) => enable::enable(layout, args, json).await,
        Verb::Disable(subject) => enable::disable(layout, subject, json).await,
    }?;
    Ok(ExitCode::SUCCESS)
}
