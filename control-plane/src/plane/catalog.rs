//! Roles and databases. PostgreSQL has them; the catalog has what it said last, for when it sleeps.

use std::time::Duration;

use jiff::Timestamp;
use ogel_api::catalog::{Catalog, Change};
use rusqlite::Transaction;

use super::{Plane, access, branch, note, passwords};
use crate::{
    problem::Problem,
    secrets,
    store::{Branch, Database, Endpoint, Operation, Record, Role},
};

/// Enters what PostgreSQL says. A password that was set here stays known as long as PostgreSQL checks against the same verifier.
pub fn enter(tx: &Transaction<'_>, branch: &str, catalog: &Catalog, now: Timestamp) -> Result<(), Problem> {
    let known = Role::all(tx, "SELECT * FROM role WHERE branch = ?", [branch])?;
    for role in known.iter().filter(|role| !catalog.roles.iter().any(|there| there.name == role.name)) {
        tx.execute("DELETE FROM role WHERE branch = ? AND name = ?", [branch, &role.name])?;
    }
    for role in &catalog.roles {
        let before = known.iter().find(|before| before.name == role.name);
        if before.is_none_or(|before| before.verifier != role.verifier) {
            let (branch, name, verifier) = (branch.to_owned(), role.name.clone(), role.verifier.clone());
            let created_at = before.map_or(now, |before| before.created_at);
            Role { branch, name, verifier, password: None, created_at, updated_at: now }.save(tx)?;
        }
    }
    let known = Database::all(tx, "SELECT * FROM database WHERE branch = ?", [branch])?;
    for database in known.iter().filter(|known| !catalog.databases.iter().any(|there| there.name == known.name)) {
        tx.execute("DELETE FROM database WHERE id = ?", [database.id])?;
    }
    for database in &catalog.databases {
        if !known.iter().any(|known| (&known.name, &known.owner) == (&database.name, &database.owner)) {
            let (name, owner) = (database.name.clone(), database.owner.clone());
            Database { id: 0, branch: branch.to_owned(), name, owner, created_at: now, updated_at: now }.save(tx)?;
        }
    }
    Ok(())
}

/// A branch has the roles and databases of its parent.
pub fn inherit(tx: &Transaction<'_>, parent: &str, child: &str) -> Result<(), Problem> {
    tx.execute(
        "INSERT INTO role SELECT ?2, name, verifier, password, created_at, updated_at FROM role WHERE branch = ?1",
        [parent, child],
    )?;
    tx.execute(
        "INSERT INTO database (branch, name, owner, created_at, updated_at, by_api)
         SELECT ?2, name, owner, created_at, updated_at, by_api FROM database WHERE branch = ?1 ORDER BY id",
        [parent, child],
    )?;
    Ok(())
}

/// Notes that databases were given these names here, not by SQL. A key for some projects claims no name that another project has: programs
/// that name only that database would be shut out.
pub fn named_here(tx: &Transaction<'_>, branch: &str, names: &[String]) -> Result<(), Problem> {
    let update = "UPDATE database SET by_api = 1 WHERE branch = ?1 AND name = ?2 AND (?3 IS NULL OR NOT EXISTS (
                      SELECT 1 FROM database JOIN branch ON branch.id = database.branch
                      WHERE database.name = ?2 AND project NOT IN (SELECT value FROM json_each(?3))))";
    let (mut statement, seen) = (tx.prepare_cached(update)?, access::seen_projects());
    names.iter().try_for_each(|name| Ok(statement.execute((branch, name, &seen)).map(drop)?))
}

impl Plane {
    /// The compute of a branch that takes writes, awake.
    pub(super) async fn writer(&self, project: &str, id: &str) -> Result<(Branch, Endpoint), Problem> {
        let (project_id, id) = (project.to_owned(), id.to_owned());
        let (branch, endpoint) = self
            .store
            .with(move |tx| {
                let branch = branch(tx, &project_id, &id)?;
                let query = "SELECT * FROM endpoint WHERE branch = ? ORDER BY is_read_only LIMIT 1";
                let endpoint = Endpoint::one(tx, query, [&branch.id])?.filter(|endpoint| !endpoint.is_read_only);
                let missing = || format!("branch {} has no compute that takes writes: add one first", branch.name);
                let endpoint = endpoint.ok_or_else(|| Problem::rule(missing()))?;
                Ok((branch, endpoint))
            })
            .await?;
        if endpoint.is_awake {
            return Ok((branch, endpoint));
        }
        self.check_off(&endpoint.id).await?;
        let started = self.start(project, &endpoint.id, "its roles or databases were changed").await?;
        Ok((branch, started.endpoint))
    }

    /// Has PostgreSQL say what there is now, if it is awake.
    pub async fn refresh(&self, project: &str, id: &str) -> Result<Branch, Problem> {
        let (project, id) = (project.to_owned(), id.to_owned());
        let found = self.store.with(move |tx| {
            let branch = branch(tx, &project, &id)?;
            let query = "SELECT * FROM endpoint WHERE branch = ? AND is_awake AND NOT is_read_only";
            let is_due = passwords::is_due(tx, &branch.id)?;
            Ok((Endpoint::one(tx, query, [&branch.id])?, is_due, branch))
        });
        let (awake, is_due, branch) = found.await?;
        // Before it has been told the passwords that are known, it would have them forgotten. Whoever starts it tells them; a door starts by itself.
        let catalog = match awake {
            Some(endpoint) if !is_due => self.hosts.catalog(&endpoint.id).await.ok(),
            Some(door) if self.hosts.is_door(&door.id) => {
                self.give_passwords(&branch.id, &door.id).await.ok().flatten()
            }
            _ => None,
        };
        // Around a reset the answer may be that of the other timeline, with the passwords of another time.
        if let Some(catalog) = catalog.filter(|_| !self.is_being_replaced(branch.timeline)) {
            let asked = branch.clone();
            let entered = self.enter_change(&branch.project, move |tx| {
                match super::branch(tx, &asked.project, &asked.id)?.timeline == asked.timeline {
                    true => enter(tx, &asked.id, &catalog, Timestamp::now()),
                    false => Ok(()),
                }
            });
            entered.await?;
        }
        Ok(branch)
    }

    /// As [`Plane::refresh`], before another branch gets the state of this one. A local one needs nothing of that, and is made although its parent hangs.
    pub(super) async fn refresh_for_copy(&self, project: &str, id: &str) -> Result<(), Problem> {
        match self.is_local(project) {
            true => self.refresh_if_stale(project, id, Duration::ZERO).await,
            false => self.refresh(project, id).await.map(drop),
        }
    }

    /// Changes roles and databases of a branch; wakes its compute for that.
    pub async fn change(&self, project: &str, id: &str, changes: Vec<Change>) -> Result<(Branch, Operation), Problem> {
        let began_at = Timestamp::now();
        let _turn = self.turn(project).await;
        self.catch_up(project).await?;
        let (branch, endpoint) = self.writer(project, id).await?;
        self.give_passwords(&branch.id, &endpoint.id).await?;
        let given = changes.iter().filter_map(|change| match change {
            Change::CreateDatabase { name, .. } | Change::AlterDatabase { new_name: Some(name), .. } => {
                Some(name.clone())
            }
            _ => None,
        });
        let given: Vec<String> = given.collect();
        let catalog = self.hosts.change(&endpoint.id, changes).await?;
        let (entered, changed) = (branch.clone(), catalog.clone());
        let operation = self.store.with(move |tx| {
            enter(tx, &entered.id, &catalog, Timestamp::now())?;
            named_here(tx, &entered.id, &given)?;
            note(tx, "apply_config", &entered, Some(&endpoint.id), began_at)
        });
        let operation = operation.await?;
        self.until_replicas_have(&branch.id, &changed).await?;
        Ok((branch, operation))
    }

    /// Changes a role in a way that gives it a password, which is known from then on.
    pub async fn change_with_password(
        &self,
        project: &str,
        id: &str,
        name: &str,
        change: impl FnOnce(String) -> Change,
    ) -> Result<(Role, String, Operation), Problem> {
        let password = secrets::password();
        let verifier = secrets::verifier(&password);
        let (branch, operation) = self.change(project, id, vec![change(verifier)]).await?;
        let (sealed, name) = (self.vault.close(&password), name.to_owned());
        let role = self.store.with(move |tx| {
            let mut role = role(tx, &branch.id, &name)?;
            role.password = Some(sealed);
            role.save(tx)?;
            Ok(role)
        });
        Ok((role.await?, password, operation))
    }
}

/// A role of a branch.
pub fn role(tx: &Transaction<'_>, branch: &str, name: &str) -> Result<Role, Problem> {
    let found = Role::one(tx, "SELECT * FROM role WHERE branch = ? AND name = ?", [branch, name])?;
    found.ok_or_else(|| Problem::not_found("role", name))
}

/// A database of a branch.
pub fn database(tx: &Transaction<'_>, branch: &str, name: &str) -> Result<Database, Problem> {
    let found = Database::one(tx, "SELECT * FROM database WHERE branch = ? AND name = ?", [branch, name])?;
    found.ok_or_else(|| Problem::not_found("database", name))
}

#[cfg(test)]
mod tests {
    use crate::plane::testing::World;

    #[tokio::test]
    async fn a_change_starts_nothing_that_was_stopped() {
        let world = World::new().await;
        let project = world.enter("ep").await;
        world.settle().await;
        let branch = world.endpoint("ep").await.branch;
        world.plane.switch_off(&project, &branch).await.expect("stopped");
        let refused = world.plane.change(&project, &branch, Vec::new()).await.expect_err("it is off").message;
        assert!(refused.contains("it was stopped"), "{refused}");
    }
}
