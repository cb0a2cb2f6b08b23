//! A look at how a branch was: a compute for the session only.

use jiff::Timestamp;
use ogel_api::{catalog::Change, v2::Right};

use super::target::{Target, Wanted};
use crate::{
    plane::{Look, Plane, access},
    problem::Problem,
    secrets,
    store::Branch,
};

/// What a session shows that looks at the past.
pub struct Past {
    /// The moment.
    pub at: Timestamp,
    /// Its compute, which goes with the session.
    pub look: Look,
    /// What the role's password is checked against there.
    pub verifier: String,
}

impl Plane {
    /// Finds there what is asked for: it may have had other names then. The role gets a password that holds there only: the one that it had then may be
    /// forgotten.
    pub(super) async fn find_past(&self, of: &Branch, at: Timestamp, wanted: Wanted) -> Result<Target, Problem> {
        let look = self.look_for_sql(of, format!("{at:.6}")).await?;
        let there = self.hosts.catalog(&look.compute).await?;
        let database = match &wanted.database {
            Some(name) => there.databases.iter().find(|database| database.name == *name),
            None => there.databases.first(),
        };
        let name = wanted.database.as_deref().unwrap_or("of any name");
        let database = database.ok_or_else(|| Problem::not_found("database at that time", name))?;
        let role = wanted.role.unwrap_or_else(|| database.owner.clone());
        if !there.roles.iter().any(|known| known.name == role) {
            return Err(Problem::not_found("role at that time", &role));
        }
        let (password, database) = (secrets::password(), database.name.clone());
        let verifier = secrets::verifier(&password);
        let change = Change::SetPassword { name: role.clone(), verifier: verifier.clone() };
        self.hosts.change(&look.compute, vec![change]).await?;
        let (project, branch, endpoint) = (of.project.clone(), of.name.clone(), look.compute.clone());
        let (past, needs_write) = (Some(Past { at, look, verifier }), access::has(Right::Write));
        Ok(Target { project, branch, endpoint, database, role, password, past, needs_write })
    }
}
