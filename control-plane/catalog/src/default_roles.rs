//! Chooses the role for a request that names none.
//!
//! A project's *administrative role* is the one that it was created with. Its name is stored, because after an import
//! the databases belong to ordinary roles, which cannot see other sessions or create extensions.

use ogel_api::{catalog::Catalog, roles::Privileges};
use rusqlite::Transaction;

use crate::{Database, Record, Role, find, problem::Problem};

pub fn set_admin(tx: &Transaction<'_>, project: &str, role: &str) -> Result<(), Problem> {
    Ok(tx.execute("UPDATE project SET admin_role = ? WHERE id = ?", [role, project]).map(drop)?)
}

pub fn admin_name(tx: &Transaction<'_>, project: &str) -> Result<String, Problem> {
    Ok(tx.prepare_cached("SELECT admin_role FROM project WHERE id = ?")?.query_row([project], |row| row.get(0))?)
}

/// The administrative role on a branch, unless it was dropped, renamed or locked there.
pub fn admin(tx: &Transaction<'_>, branch: &str) -> Result<Option<Role>, Problem> {
    let query = "SELECT * FROM role WHERE branch = ?1 AND name =
                     (SELECT admin_role FROM project JOIN branch ON branch.project = project.id WHERE branch.id = ?1)";
    Ok(Role::one(tx, query, [branch])?.filter(|role| role.privileges.as_ref().is_none_or(|has| has.login)))
}

/// Whether the administrative role can stand in for the owner of a database. A superuser must not, because it would
/// run the owner's triggers and functions.
fn stands_in_for(privileges: Option<&Privileges>, owner: &str) -> bool {
    privileges.is_some_and(|has| has.login && !has.superuser && has.member_of.iter().any(|role| role == owner))
}

/// The role that maintains a database: the administrative role if it is a member of the owner, and otherwise the owner.
pub fn maintainer(tx: &Transaction<'_>, database: &Database) -> Result<Role, Problem> {
    let admin = admin(tx, &database.branch)?.filter(|role| stands_in_for(role.privileges.as_ref(), &database.owner));
    admin.map_or_else(|| find::role(tx, &database.branch, &database.owner), Ok)
}

/// The name of the [`maintainer`] on a compute whose roles are not stored, such as one that shows the past.
pub fn maintainer_in(catalog: &Catalog, admin: &str, owner: &str) -> String {
    let stands_in =
        catalog.roles.iter().any(|role| role.name == admin && stands_in_for(role.privileges.as_ref(), owner));
    if stands_in { admin } else { owner }.to_owned()
}

/// The default role of the sessions that the control plane opens.
pub fn for_session(tx: &Transaction<'_>, database: &Database) -> Result<Role, Problem> {
    with_stored_password(tx, maintainer(tx, database)?)
}

/// The default role of `ogel psql`, whose user may also act as a superuser.
pub fn for_operator(tx: &Transaction<'_>, database: &Database) -> Result<Role, Problem> {
    let superuser = admin(tx, &database.branch)?.filter(|role| role.is_superuser() && role.password.is_some());
    superuser.map_or_else(|| for_session(tx, database), Ok)
}

/// The default role of an application's connection string: the owner of the database.
pub fn for_application(tx: &Transaction<'_>, database: &Database) -> Result<Role, Problem> {
    with_stored_password(tx, find::role(tx, &database.branch, &database.owner)?)
}

/// The database and the role of a connection string that is displayed without a password.
pub struct DefaultLogin {
    pub role: String,
    pub database: String,
}

/// The first database of a branch, with the result of [`for_application`]. A built-in owner is not a stored role.
pub fn default_login(tx: &Transaction<'_>, branch: &str) -> Result<Option<DefaultLogin>, Problem> {
    Ok(find::first_database(tx, branch)?.map(|database| DefaultLogin {
        role: for_application(tx, &database).map_or(database.owner, |role| role.name),
        database: database.name,
    }))
}

/// Replaces a role that cannot log in with a stored password by its oldest member that can, if there is one.
fn with_stored_password(tx: &Transaction<'_>, role: Role) -> Result<Role, Problem> {
    let query = "SELECT * FROM role WHERE branch = ?1 AND password IS NOT NULL AND privileges ->> 'login'
                 AND ?2 IN (SELECT value FROM json_each(privileges, '$.member_of')) ORDER BY created_at LIMIT 1";
    let is_usable = role.password.is_some() && role.privileges.as_ref().is_none_or(|has| has.login);
    let member = if is_usable { None } else { Role::one(tx, query, [&role.branch, &role.name])? };
    Ok(member.unwrap_or(role))
}

/// Refuses to remove the administrative role while it stands in for the owner of a branch's first database.
pub fn check_removable(tx: &Transaction<'_>, branch: &str, name: &str) -> Result<(), Problem> {
    let Some(database) = find::first_database(tx, branch)? else { return Ok(()) };
    match admin(tx, branch)? {
        Some(role) if role.name == name && stands_in_for(role.privileges.as_ref(), &database.owner) => {
            Err(Problem::rule(format!(
                "cannot remove role {name}, which is the project's administrative role; hint: replace its password \
                 instead"
            )))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use rusqlite::Connection;

    use crate::{MIGRATIONS, migrate};

    const OWNER: &str = r#"'{"create_role": true, "read_all_data": true}'"#;
    const ORDINARY: &str = r#"'{"create_role": false, "read_all_data": false}'"#;

    /// Inserts a row, with a placeholder in each other column that requires a value.
    fn insert(connection: &Connection, table: &str, columns: &str, values: &str) {
        let others = "SELECT coalesce(group_concat(', ' || name, ''), ''),
                          coalesce(group_concat(iif(type = 'TEXT', ', hex(randomblob(8))', ', 0'), ''), '')
                      FROM pragma_table_info(?1) WHERE \"notnull\" AND dflt_value IS NULL
                      AND instr(', ' || ?2 || ',', ', ' || name || ',') = 0";
        let (names, fillers): (String, String) =
            connection.query_row(others, [table, columns], |row| Ok((row.get(0)?, row.get(1)?))).expect("columns");
        let insert = format!("INSERT INTO {table} ({columns}{names}) VALUES ({values}{fillers})");
        connection.execute(&insert, []).expect(&insert);
    }

    #[test]
    fn projects_of_earlier_releases_get_the_role_that_they_were_created_with() {
        let version = MIGRATIONS.iter().position(|migration| migration.contains("admin_role")).expect("the migration");
        let mut connection = Connection::open_in_memory().expect("opened");
        MIGRATIONS[..version].iter().for_each(|migration| connection.execute_batch(migration).expect("migrated"));
        connection.pragma_update(None, "user_version", version as u32).expect("written");
        connection.pragma_update(None, "foreign_keys", "OFF").expect("set");
        let projects = [
            (
                "imported",
                [("shop_owner", 2, ORDINARY), ("ogel_owner", 1, OWNER), ("colleague", 3, OWNER)],
                "ogel_owner",
            ),
            ("old", [("shop", 1, "NULL"), ("app", 1, "NULL"), ("later", 2, "NULL")], "shop"),
            ("replaced", [("app", 1, ORDINARY), ("second", 2, OWNER), ("third", 3, OWNER)], "second"),
            ("local", [("colleague", 1, OWNER), ("app", 2, ORDINARY), ("postgres", 3, OWNER)], "postgres"),
        ];
        for prefix in ["", "deleted_"] {
            for (id, roles, _) in projects {
                let add = |table: &str, columns, values: String| {
                    insert(&connection, &format!("{prefix}{table}"), columns, &values);
                };
                add("project", "id, is_builtin", format!("'{id}', {}", id == "local"));
                add("branch", "id, project, is_default", format!("'{id}', '{id}', 1"));
                for (name, at, has) in roles {
                    add("role", "branch, name, created_at, privileges", format!("'{id}', '{name}', {at}, {has}"));
                }
            }
        }
        migrate(&mut connection).expect("migrated");
        for table in ["project", "deleted_project"] {
            for (id, _, expected) in projects {
                let query = format!("SELECT admin_role FROM {table} WHERE id = ?");
                assert_eq!(connection.query_row(&query, [id], |row| row.get::<_, String>(0)).expect("read"), expected);
            }
        }
    }
}
