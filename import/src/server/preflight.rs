//! Checks the source before anything is changed, and reports what will not be imported.

use anyhow::{Context, bail, ensure};

use super::{fence, password_file, source::Source, state::State, tables};
use crate::{
    sql::{array, identifier, literal},
    target::{Target, importable_name},
    wire::{self, Connection},
};

const OLDEST_MAJOR: u32 = 12;
/// For the estimate. A target with two CPUs copies and indexes poorly compressible data at about this rate.
const TYPICAL_MB_PER_S: u64 = 15;
/// The types of objects, in the terms of `pg_identify_object`, that an import cannot leave out.
const REQUIRED_TYPES: &str = "'table', 'index', 'default value', 'table constraint', 'domain constraint', 'policy', \
    'trigger', 'type', 'composite type', 'rule', 'function', 'procedure'";
const MAX_SHOWN_DEPENDENTS: u32 = 10;
/// Queries for objects of the source, each with what the user must know about them.
const NOTES: [(&str, &str); 7] = [
    (
        "this unlogged table is empty on branches, and after a crash; consider SET LOGGED",
        "SELECT oid::regclass FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u'",
    ),
    (
        "the database is read-only by default, and so is the target",
        "SELECT setting FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS setting
         WHERE datname = current_database() AND setrole = 0 AND setting ~* '^default_transaction_read_only=(on|t|1)'",
    ),
    (
        "large objects are not replicated; the cutover copies them while writes are paused",
        "SELECT count(*) || ' large objects' FROM pg_largeobject_metadata HAVING count(*) > 0",
    ),
    (
        "the cutover refreshes this materialized view while writes are paused",
        "SELECT oid::regclass FROM pg_class WHERE relkind = 'm' AND relispopulated",
    ),
    (
        "this trigger also fires for replicated rows, so it is enabled in that mode only at the cutover",
        "SELECT format('%I ON %s', tgname, tgrelid::regclass) FROM pg_trigger WHERE tgenabled IN ('A', 'R')",
    ),
    ("the data of a foreign table is not copied", "SELECT ftrelid::regclass FROM pg_foreign_table"),
    (
        "another database of the source; import it separately",
        "SELECT datname FROM pg_database WHERE oid >= 16384 AND NOT datistemplate AND datname <> current_database()",
    ),
];

pub fn can_read_passwords(control: &mut Connection) -> anyhow::Result<bool> {
    control.exists("SELECT WHERE has_table_privilege('pg_authid', 'SELECT')")
}

/// Whether the source has columns of type `money`, and formats them differently than the locale C.
pub fn has_local_money(control: &mut Connection) -> anyhow::Result<bool> {
    let query = "SET LOCAL lc_monetary TO DEFAULT;
        SELECT (-123456)::money::text <> '-$123,456.00' AND EXISTS (
            SELECT FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
            WHERE attrelid >= 16384 AND 'money'::regtype IN (t.oid, typbasetype, typelem))";
    Ok(control.column(query)? == ["t"])
}

/// With `row_security = off`, a statement fails instead of omitting rows. That of an OgelBase project's owner succeeds.
fn first_unreadable<'a>(
    tables: &'a [tables::Table],
    control: &mut Connection,
) -> anyhow::Result<Option<&'a tables::Table>> {
    let query = "SELECT format('%I.%I', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
                 WHERE relrowsecurity AND row_security_active(c.oid)";
    let with_policies = control.column(query)?;
    for table in tables.iter().filter(|table| !table.is_readable || with_policies.contains(&table.name)) {
        match control.execute(format!("SELECT FROM ONLY {} LIMIT 0", table.name)) {
            Ok(_) if table.is_readable => {}
            Err(error) if !crate::wire::has_code(&error, &["42501"]) => return Err(error),
            _ => return Ok(Some(table)),
        }
    }
    Ok(None)
}

pub fn run(source: &Source<'_>, control: &mut Connection, target: &Target<'_>) -> anyhow::Result<State> {
    let report = target.report;
    report.step("checking the source", 0);
    let (major, target_major) = (control.major(), target.supervisor().major());
    ensure!(major >= OLDEST_MAJOR, "the source runs PostgreSQL {major}, which is too old; hint: import a dump file");
    ensure!(
        major <= target_major,
        "the source runs PostgreSQL {major}, which is newer than the target's {target_major}; hint: import into a new \
         project with --pg-version {major}"
    );
    let database = choose_database(source, target)?;
    let tables = tables::list(source, control)?;
    if let Some(table) = first_unreadable(&tables, control)? {
        bail!(
            "role {} cannot read all rows of table {}; hint: connect as a role with SELECT and BYPASSRLS, or use \
             --exclude-schema",
            source.url.user,
            table.name
        );
    }
    let size_mb = tables.iter().map(|table| table.size_bytes).sum::<u64>().div_ceil(1 << 20);
    report.note("source", &format!("PostgreSQL {major}, {} tables, {size_mb} MB without indexes", tables.len()));
    let obstacle = replication_obstacle(source, control)?;
    if let Some(obstacle) = &obstacle {
        report.note("changes cannot be replicated, so the cutover copies all data while writes are paused", obstacle);
    } else {
        password_file::check(source)?;
    }
    let work = if obstacle.is_some() { "pause" } else { "copy" };
    let minutes = size_mb.div_ceil(60 * TYPICAL_MB_PER_S).max(1);
    report.note(&format!("estimated duration of the {work}, at {TYPICAL_MB_PER_S} MB/s"), &format!("{minutes} min"));
    for table in tables.iter().filter(|_| obstacle.is_none()) {
        let object = format!("{} ({} kB)", table.name, table.size_bytes >> 10);
        match table.obstacle(control)? {
            Some(why) => report.note(&format!("the cutover copies this table, because it {why}"), &object),
            None if table.has_identity => {}
            None => report.note("this table has no key, and uses REPLICA IDENTITY FULL until the cutover", &object),
        }
    }
    for (note, query) in NOTES {
        control.column(query)?.iter().for_each(|object| report.note(note, object));
    }
    if !fence::has_other_database(source) {
        report.note(fence::CANNOT_CLOSE, fence::CANNOT_CLOSE_HINT);
    }
    if has_local_money(control)? {
        let note = "amounts of type money keep their stored value, but the target's lc_monetary determines their \
                    format and their number of fractional digits";
        report.note(note, "lc_monetary");
    }
    let missing = check_extensions(control, target)?;
    check_dependents(source, control, &missing)?;
    check_passwords(control, target)?;
    check_settings(control, target)?;
    let state = State { database, replicates: obstacle.is_none(), ..State::default() };
    report.change(|status| {
        (status.progress.replicates, status.progress.databases) = (state.replicates, vec![state.database.clone()]);
    });
    Ok(state)
}

fn choose_database(source: &Source<'_>, target: &Target<'_>) -> anyhow::Result<String> {
    let order = &source.job.order;
    let name = match &order.options.database {
        Some(name) => name.clone(),
        None if target.is_vacant(&order.default_database)? => order.default_database.clone(),
        None => importable_name(&source.url.database),
    };
    ensure!(
        target.is_vacant(&name)?,
        "database {name:?} of the target is not empty; hint: specify another with --database, or use a new project"
    );
    Ok(name)
}

fn replication_obstacle(source: &Source<'_>, control: &mut Connection) -> anyhow::Result<Option<String>> {
    let [obstacle] = control.row(
        "SELECT CASE
             WHEN pg_is_in_recovery() THEN 'the source is a standby'
             WHEN current_setting('wal_level') <> 'logical' THEN 'wal_level is not logical'
             WHEN NOT has_database_privilege(current_database(), 'CREATE') THEN 'the role cannot create a publication'
             WHEN (SELECT count(*) FROM pg_replication_slots) + 2 > current_setting('max_replication_slots')::int
                 THEN 'max_replication_slots does not leave two free slots'
             WHEN (SELECT count(*) FROM pg_stat_replication) + 2 > current_setting('max_wal_senders')::int
                 THEN 'max_wal_senders does not leave two free senders' END",
    )?;
    if !obstacle.is_empty() {
        return Ok(Some(obstacle));
    }
    match source.connect_for_replication() {
        Err(error) => Ok(Some(wire::refusal(&error).map(|refusal| refusal.message.clone()).ok_or(error)?)),
        Ok(_) => Ok(None),
    }
}

/// Returns the extensions that are left out.
fn check_extensions(control: &mut Connection, target: &Target<'_>) -> anyhow::Result<Vec<String>> {
    let mut missing = Vec::new();
    for [name, version] in control.query("SELECT extname, extversion FROM pg_extension WHERE extname <> 'plpgsql'")? {
        let found = target.supervisor().query(&format!(
            "SELECT version, trusted OR NOT superuser FROM pg_available_extension_versions v
             JOIN pg_available_extensions e USING (name) WHERE name = {} AND version = default_version",
            literal(&name)
        ));
        let reason = match found.context("could not list the target's extensions")?.pop() {
            None => "the extension is not installed; see `ogel extension add`",
            Some([_, trusted]) if trusted != "t" => "the extension requires a superuser",
            Some([available, _]) => {
                if available != version {
                    let versions = format!("{name}: {version} to {available}");
                    target.report.note("the extension gets another version", &versions);
                }
                continue;
            }
        };
        target.report.leave_out(reason, &name);
        missing.push(name);
    }
    Ok(missing)
}

/// Refuses a source whose import would fail later, because a required object uses an extension that is left out.
fn check_dependents(source: &Source<'_>, control: &mut Connection, extensions: &[String]) -> anyhow::Result<()> {
    let dependents = control.column(&format!(
        "WITH RECURSIVE members AS (
             SELECT classid, objid, extname FROM pg_depend JOIN pg_extension e ON e.oid = refobjid
             WHERE refclassid = e.tableoid AND deptype = 'e' AND extname = ANY ({})
             UNION SELECT d.classid, d.objid, extname FROM members m
             JOIN pg_depend d ON (refclassid, refobjid) = (m.classid, m.objid) AND deptype IN ('a', 'i'))
         SELECT DISTINCT format('%s uses %I', pg_describe_object(d.classid, d.objid, d.objsubid), extname)
         FROM members m JOIN pg_depend d ON (refclassid, refobjid) = (m.classid, m.objid) AND deptype = 'n',
             pg_identify_object(d.classid, d.objid, 0) id, pg_identify_object_as_address(d.classid, d.objid, 0) address
         WHERE (d.classid, d.objid) NOT IN (SELECT classid, objid FROM members)
             AND id.type IN ({REQUIRED_TYPES}) AND {}
         ORDER BY 1 LIMIT {MAX_SHOWN_DEPENDENTS}",
        array(extensions),
        source.is_imported("coalesce((parse_ident(id.schema))[1], address.object_names[1])")
    ))?;
    ensure!(
        dependents.is_empty(),
        "cannot import objects that use an extension which is left out ({}); hint: install the extension, remove the \
         objects, or use --exclude-schema",
        dependents.join(", ")
    );
    Ok(())
}

/// Reports the settings of the database and the roles that the project's owner may not set. Each is tried in a
/// transaction that is rolled back, because the target's version, libraries and grants all affect the result.
fn check_settings(control: &mut Connection, target: &Target<'_>) -> anyhow::Result<()> {
    let settings = control.query(
        "SELECT split_part(setting, '=', 1), min(substr(setting, strpos(setting, '=') + 1))
         FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS setting
         WHERE setdatabase = 0 AND setrole <> 0 OR datname = current_database() GROUP BY 1 ORDER BY 1",
    )?;
    // An import never has the privileges of an owner that is a superuser, only those that all owners have.
    let is_privileged = target.acting_owner != target.job.order.owner;
    let role = identifier(if is_privileged { &target.name } else { &target.acting_owner });
    let create = format!(
        "CREATE ROLE {role} IN ROLE pg_read_all_data, pg_write_all_data, pg_create_subscription, pg_checkpoint;"
    );
    let create = if is_privileged && !target.has_import_role()? { &create } else { "" };
    for [name, value] in settings {
        let mut supervisor = target.supervisor();
        let set = format!("ALTER ROLE {role} SET {} = {}", identifier(&name), literal(&value));
        let outcome = supervisor.execute(format!("BEGIN; {create} SET LOCAL ROLE {role}; {set}"));
        supervisor.execute("ROLLBACK")?;
        match outcome {
            Err(error) if wire::has_code(&error, &["42501", "42704"]) => {
                target.report.leave_out("the setting requires a superuser, or the target does not have it", &name);
            }
            // A value can be invalid merely because the objects that it names are not imported yet.
            Err(error) if wire::refusal(&error).is_none() => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

fn check_passwords(control: &mut Connection, target: &Target<'_>) -> anyhow::Result<()> {
    let (reason, from) = match can_read_passwords(control)? {
        true => ("MD5 passwords are not supported; set a new password", "pg_authid WHERE rolpassword LIKE 'md5%' AND"),
        false => ("only a superuser can read passwords; set a new password", "pg_roles WHERE rolcanlogin AND"),
    };
    let roles =
        control.column(&format!("SELECT rolname FROM {from} rolname <> ALL ({})", array(target.superusers()?)))?;
    roles.iter().for_each(|role| target.report.leave_out(reason, role));
    Ok(())
}
