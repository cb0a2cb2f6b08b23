//! Prepares `DROP ROLE`, so that the other roles keep their privileges and their pg_cron jobs.
//!
//! `DROP OWNED` revokes everything that a role has granted, so those grants get another grantor first.

use std::path::Path;

use compute::postgres::session;
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;

use crate::{
    authority::{IS_OWNER, IS_PRIVILEGED},
    cron_table,
    sql::{column, execute_generated, identifier, literal, refused},
};

/// The access control lists that a role can have added to, each with the column and the object as `GRANT` names them.
const ACLS: &str = "
    SELECT relacl, relowner, '', 'TABLE ' || oid::regclass FROM pg_class WHERE relkind <> 'S'
    UNION ALL SELECT relacl, relowner, '', 'SEQUENCE ' || oid::regclass FROM pg_class WHERE relkind = 'S'
    UNION ALL SELECT attacl, relowner, format('(%I)', attname), 'TABLE ' || attrelid::regclass
        FROM pg_attribute JOIN pg_class ON pg_class.oid = attrelid WHERE attacl IS NOT NULL AND NOT attisdropped
    UNION ALL SELECT proacl, proowner, '', 'ROUTINE ' || oid::regprocedure FROM pg_proc
    UNION ALL SELECT typacl, typowner, '', 'TYPE ' || oid::regtype FROM pg_type
    UNION ALL SELECT nspacl, nspowner, '', format('SCHEMA %I', nspname) FROM pg_namespace
    UNION ALL SELECT lanacl, lanowner, '', format('LANGUAGE %I', lanname) FROM pg_language
    UNION ALL SELECT lomacl, lomowner, '', 'LARGE OBJECT ' || oid FROM pg_largeobject_metadata
    UNION ALL SELECT fdwacl, fdwowner, '', format('FOREIGN DATA WRAPPER %I', fdwname) FROM pg_foreign_data_wrapper
    UNION ALL SELECT srvacl, srvowner, '', format('FOREIGN SERVER %I', srvname) FROM pg_foreign_server
    UNION ALL SELECT datacl, datdba, '', format('DATABASE %I', datname) FROM pg_database
    UNION ALL SELECT spcacl, spcowner, '', format('TABLESPACE %I', spcname) FROM pg_tablespace
    UNION ALL SELECT paracl, 10, '', format('PARAMETER %I', parname) FROM pg_parameter_acl";

/// What the `leaver` can access and the `heir` cannot, although both can read and write all tables. Also lists the
/// tables in which the leaver's views and functions would see other rows.
const LOST_ACCESS: &str = "
    SELECT pg_describe_object(tableoid, oid, 0) FROM pg_user_mapping WHERE umuser = id
        AND (has_code OR umserver IN (SELECT ftserver FROM pg_foreign_table))
        AND umserver NOT IN (SELECT umserver FROM pg_user_mapping WHERE umuser IN (heir.oid, 0))
    UNION ALL SELECT pg_describe_object('pg_policy'::regclass, oid, 0) FROM pg_policy, unnest(polroles) AS subject
        WHERE NOT leaver.rolbypassrls AND subject <> 0 GROUP BY pg_policy.oid
        HAVING bool_or(pg_has_role(id, subject, 'USAGE')) AND NOT bool_or(pg_has_role(heir.oid, subject, 'USAGE'))
    UNION ALL SELECT 'row-level security on ' || t.oid::regclass FROM pg_class AS t
        WHERE relrowsecurity AND NOT leaver.rolbypassrls AND (has_code OR t.oid IN (
            SELECT refobjid FROM pg_depend JOIN pg_rewrite AS r ON (r.tableoid, r.oid) = (classid, objid)
            JOIN pg_class AS v ON v.oid = ev_class WHERE v.relowner = id))
        AND (relowner <> id AND NOT relforcerowsecurity
                AND pg_has_role(id, relowner, 'USAGE') <> pg_has_role(heir.oid, relowner, 'USAGE')
            OR EXISTS (SELECT FROM pg_policy, unnest(polroles) AS subject WHERE polrelid = t.oid AND subject <> 0
                AND pg_has_role(heir.oid, subject, 'USAGE') AND NOT pg_has_role(id, subject, 'USAGE')))
    UNION ALL SELECT privilege || ' on ' || oid::regclass FROM pg_class, unnest(ARRAY['TRUNCATE', 'MAINTAIN']) AS privilege
        WHERE has_code AND relowner <> id
        AND has_table_privilege(id, oid, privilege) AND NOT has_table_privilege(heir.oid, oid, privilege)
    UNION ALL SELECT 'EXECUTE on ' || oid::regprocedure FROM pg_proc WHERE has_code AND proowner <> id
        AND has_function_privilege(id, oid, 'EXECUTE') AND NOT has_function_privilege(heir.oid, oid, 'EXECUTE')
    UNION ALL SELECT 'CREATE on schema ' || oid::regnamespace FROM pg_namespace WHERE has_code AND nspowner <> id
        AND has_schema_privilege(id, oid, 'CREATE') AND NOT has_schema_privilege(heir.oid, oid, 'CREATE')";

/// Changes nothing if the role's objects cannot be transferred. `DROP ROLE` then fails, and names them.
pub async fn prepare(client: &mut Client, socket: &Path, role: &str) -> Result<(), ApiError> {
    let Some(databases) = used_databases(client, role).await? else { return Ok(()) };
    check_members(client, role).await?;
    check_jobs(client, socket, role).await?;
    let mut transfers = Vec::new();
    for (database, owner) in databases {
        let Some(mut client) = session::connect_to(socket, &database).await.map_err(refused)? else { return Ok(()) };
        let owner = new_owner(&mut client, role, owner).await?;
        try_transfer(&mut client, role, &owner).await?;
        transfers.push((database, owner));
    }
    transfer_memberships(client, role).await?;
    for (database, owner) in transfers {
        let Some(mut client) = session::connect_to(socket, &database).await.map_err(refused)? else { return Ok(()) };
        column(&mut client, "BEGIN").await?;
        transfer_grants(&mut client, role).await?;
        let (role, owner) = (identifier(role), identifier(&owner));
        column(&mut client, &format!("REASSIGN OWNED BY {role} TO {owner}; DROP OWNED BY {role}; COMMIT")).await?;
    }
    Ok(())
}

/// The databases in which the role has objects or privileges, with their owners, who get the objects. Returns none if
/// the role has an object that must not be transferred.
async fn used_databases(client: &mut Client, role: &str) -> Result<Option<Vec<(String, String)>>, ApiError> {
    // Views and functions run with the privileges of their owner, which a transfer must not increase.
    let query = format!(
        "WITH leaver AS (SELECT oid FROM pg_roles WHERE rolname = {role})
         SELECT datname, owner.rolname, datallowconn AND NOT owner.rolsuper AND datdba <> leaver.oid
             AND pg_has_role(leaver.oid, 'pg_read_all_data', 'USAGE') AND pg_has_role(leaver.oid, 'pg_write_all_data', 'USAGE')
             OR datallowconn AND NOT EXISTS (SELECT FROM pg_shdepend WHERE refobjid = leaver.oid AND deptype <> 'a')
         FROM leaver, pg_database AS database JOIN pg_roles AS owner ON owner.oid = datdba
         WHERE datdba = leaver.oid OR database.oid IN
             (SELECT CASE dbid WHEN 0 THEN objid ELSE dbid END FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND refobjid = leaver.oid)",
        role = literal(role),
    );
    let transferable = |row: Vec<Option<String>>| match row.as_slice() {
        [Some(database), Some(owner), Some(is_safe)] if is_safe == "t" => Some((database.clone(), owner.clone())),
        _ => None,
    };
    Ok(client.simple_query(&query).await.map_err(refused)?.rows.into_iter().map(transferable).collect())
}

/// Who gets the role's objects in the session's database. Views, rules, `SECURITY DEFINER` functions and the checks of
/// foreign keys run with the privileges of their owner, so with any of those it must have the same access.
async fn new_owner(client: &mut Client, role: &str, database_owner: String) -> Result<String, ApiError> {
    let leaver = format!(
        "WITH leaver AS (
             SELECT oid AS id, rolbypassrls, EXISTS (SELECT FROM pg_proc WHERE proowner = pg_roles.oid AND prosecdef) AS has_code
             FROM pg_roles WHERE rolname = {})",
        literal(role)
    );
    let objects = format!(
        "{leaver} SELECT own.oid::regclass::text FROM pg_class AS own JOIN pg_namespace ON pg_namespace.oid = relnamespace, leaver
         WHERE relowner = id AND (relhasrules OR nspowner <> id AND NOT has_schema_privilege({}, relnamespace, 'USAGE')
             AND EXISTS (SELECT FROM pg_constraint WHERE contype = 'f' AND own.oid IN (conrelid, confrelid)))
         UNION ALL SELECT oid::regprocedure::text FROM pg_proc, leaver WHERE proowner = id AND prosecdef LIMIT 20",
        literal(&database_owner)
    );
    let objects = column(client, &objects).await?.join(", ");
    if objects.is_empty() {
        return Ok(database_owner);
    }
    let closest = format!(
        "{leaver} SELECT rolname, lacks FROM pg_roles AS heir JOIN leaver USING (rolbypassrls),
             LATERAL (SELECT string_agg(access, ', ') FROM ({LOST_ACCESS} LIMIT 5) AS lost (access)) AS listed (lacks)
         WHERE oid <> id AND (rolname = {0} OR {IS_OWNER})
             AND pg_has_role(oid, 'pg_read_all_data', 'USAGE') AND pg_has_role(oid, 'pg_write_all_data', 'USAGE')
         ORDER BY lacks IS NOT NULL, rolname <> {0}, oid LIMIT 1",
        literal(&database_owner)
    );
    let hint = match client.simple_query(&closest).await.map_err(refused)?.rows.pop().as_deref() {
        Some([Some(heir), None]) => return Ok(heir.clone()),
        Some([Some(heir), Some(lacks)]) => {
            format!("drop them, change their owner, or give role {heir:?} the same access: {lacks}")
        }
        _ => "drop them, or change their owner".to_owned(),
    };
    let error = format!("cannot drop role {role:?}, because these objects run with its privileges: {objects}");
    Err(ApiError::conflict(error, hint))
}

/// Fails before anything is changed if PostgreSQL refuses to transfer an object, such as an event trigger.
async fn try_transfer(client: &mut Client, role: &str, owner: &str) -> Result<(), ApiError> {
    let trial = format!("BEGIN; REASSIGN OWNED BY {} TO {}; ROLLBACK", identifier(role), identifier(owner));
    match client.simple_query(&trial).await {
        Err(WireError::Server(refusal)) => Err(ApiError::conflict(
            format!("cannot drop role {role:?}, because an object cannot be transferred: {}", refusal.message),
            "drop that object first",
        )),
        result => result.map(drop).map_err(refused),
    }
}

/// Members would lose the role's privileges. The membership of its creator, with neither option, gives none.
async fn check_members(client: &mut Client, role: &str) -> Result<(), ApiError> {
    let query = format!(
        "SELECT member::regrole FROM pg_auth_members WHERE pg_get_userbyid(roleid) = {}
         GROUP BY member HAVING bool_or(inherit_option OR set_option)
             AND member NOT IN (SELECT oid FROM pg_roles WHERE {IS_OWNER})
         ORDER BY member LIMIT 20",
        literal(role)
    );
    let members = column(client, &query).await?.join(", ");
    if members.is_empty() {
        return Ok(());
    }
    Err(ApiError::conflict(
        format!("cannot drop role {role:?}, because its members would lose its privileges: {members}"),
        format!("run REVOKE {} FROM {members} first", identifier(role)),
    ))
}

/// pg_cron runs no job at all if one names a missing role. A job that was transferred would run with more privileges.
async fn check_jobs(client: &mut Client, socket: &Path, role: &str) -> Result<(), ApiError> {
    let Some(database) = column(client, "SELECT current_setting('cron.database_name', true)").await?.pop() else {
        return Ok(());
    };
    let Some(mut client) = session::connect_to(socket, &database).await.map_err(refused)? else { return Ok(()) };
    if !cron_table::lock(&mut client).await.map_err(refused)? {
        return Ok(());
    }
    let condition = format!("username = {}", literal(role));
    let query =
        format!("SELECT coalesce(jobname::text, jobid::text) FROM cron.job WHERE {condition} ORDER BY jobid LIMIT 20");
    let jobs = column(&mut client, &query).await?;
    if jobs.is_empty() {
        return Ok(());
    }
    Err(ApiError::conflict(
        format!("cannot drop role {role:?}, because it has pg_cron jobs: {}", jobs.join(", ")),
        format!("in database {database:?}, change their username, or run DELETE FROM cron.job WHERE {condition}"),
    ))
}

/// The oldest other owner becomes an administrator of the roles that the leaver administers, and the grantor of the
/// leaver's memberships, so that it can revoke them later. Where it cannot, the bootstrap superuser is the grantor.
async fn transfer_memberships(client: &mut Client, role: &str) -> Result<(), ApiError> {
    let parties = format!(
        "WITH leaver AS (SELECT oid FROM pg_roles WHERE rolname = {0}),
             heir AS (SELECT oid FROM pg_roles WHERE {IS_OWNER} AND rolname <> {0} ORDER BY oid LIMIT 1)",
        literal(role)
    );
    let administered = format!(
        "SELECT DISTINCT roleid, heir.oid, 10::oid, true, false, false FROM pg_auth_members, leaver, heir
         WHERE member = leaver.oid AND admin_option AND NOT pg_has_role(roleid, heir.oid, 'MEMBER')
             AND roleid IN (SELECT oid FROM pg_roles WHERE oid >= 16384 AND NOT {IS_PRIVILEGED})"
    );
    let granted = "
        SELECT roleid, member, coalesce((
                SELECT heir.oid FROM heir JOIN pg_auth_members AS own ON own.member = heir.oid
                WHERE own.roleid = old.roleid AND own.admin_option AND own.grantor = 10 AND heir.oid <> old.member), 10),
            admin_option, inherit_option, set_option
        FROM pg_auth_members AS old, leaver WHERE grantor = leaver.oid";
    column(client, "BEGIN").await?;
    for wanted in [&administered, granted] {
        // A second grant by the same grantor replaces the options of the first.
        let grants = format!(
            "{parties} SELECT format('GRANT %s TO %s WITH ADMIN %s, INHERIT %s, SET %s GRANTED BY %s',
                 roleid::regrole, member::regrole, (admins OR admin_option IS TRUE)::text,
                 (inherits OR inherit_option IS TRUE)::text, (sets OR set_option IS TRUE)::text, grantor::regrole)
             FROM ({wanted}) AS wanted (roleid, member, grantor, admins, inherits, sets)
             LEFT JOIN pg_auth_members USING (roleid, member, grantor)"
        );
        execute_generated(client, &grants).await?;
    }
    let revocations = format!(
        "{parties} SELECT format('REVOKE %s FROM %s GRANTED BY %s', roleid::regrole, member::regrole, grantor::regrole)
         FROM pg_auth_members, leaver WHERE grantor = leaver.oid"
    );
    execute_generated(client, &revocations).await?;
    column(client, "COMMIT").await.map(drop)
}

/// Repeats the grants that the role has made with a grant option. A superuser's grant counts as the owner's.
async fn transfer_grants(client: &mut Client, role: &str) -> Result<(), ApiError> {
    let granted = format!(
        "FROM ({ACLS}) AS acls (acl, owner, attribute, object), aclexplode(nullif(acl, '{{}}')),
             LATERAL (SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END) AS named (receiver)
         WHERE grantor = (SELECT oid FROM pg_roles WHERE rolname = {}) AND grantor NOT IN (owner, grantee)",
        literal(role)
    );
    let grants = format!(
        "SELECT format('GRANT %s %s ON %s TO %s %s', privilege_type, attribute, object, receiver,
             CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END) {granted}"
    );
    execute_generated(client, &grants).await?;
    // Revoking a table's privilege does not cascade to the columns on which the role has passed it on.
    let revocations = format!(
        "SELECT format('SET LOCAL ROLE %s; REVOKE %s %s ON %s FROM %s; SET LOCAL ROLE NONE', grantor::regrole,
             privilege_type, attribute, object, receiver) {granted} AND attribute <> ''"
    );
    execute_generated(client, &revocations).await
}
