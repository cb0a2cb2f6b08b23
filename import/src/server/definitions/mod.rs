//! Reads the definitions, owners and privileges of a database's objects from the catalogs, on either server.
//!
//! The import itself uses `pg_dump`, so this is an independent route to the same information.

pub mod compare;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;

use super::{fence, publication, source::Source, source::UNIFORM_OUTPUT};
use crate::{
    sql::{array, literal},
    target::Target,
    wire::Connection,
};
use compare::{Definition, Definitions, Scope};

const FIRST_MAJOR_WITH_COMPRESSION: u32 = 14;
const FIRST_MAJOR_WITH_MEMBERSHIP_OPTIONS: u32 = 16;
const FIRST_MAJOR_WITH_MAINTAIN: u32 = 17;
/// The catalogs on which `objects.sql` depends.
const CATALOGS: &str = "aggregate am attrdef attribute cast class collation constraint conversion default_acl depend \
    description enum event_trigger extension foreign_data_wrapper foreign_server foreign_table index inherits language \
    namespace opclass operator opfamily policy proc publication publication_rel rewrite sequence statistic_ext \
    transform trigger ts_config ts_config_map ts_dict ts_parser ts_template type";

/// The aspects of a role that are not settings or its attributes.
pub const PASSWORD: &str = "password";
pub const MEMBERSHIP: &str = "membership in ";

/// Describes both servers in the terms of the source, which can be the older one.
pub struct Reader {
    source_major: u32,
    is_imported: String,
    /// The roles that the project's owner replaces.
    superusers: Vec<String>,
    owner: String,
    can_read_passwords: bool,
    has_replica_identity: bool,
}

/// A value that changes with every change to the objects within the database. It is much cheaper than their
/// definitions, but also changes with `TRUNCATE`, temporary tables and the like.
pub fn catalog_version(connection: &mut Connection) -> anyhow::Result<Vec<String>> {
    let query = |name| format!("SELECT count(*) || ' ' || sum(xmin::text::bigint) FROM pg_{name}");
    let mut queries: Vec<_> = CATALOGS.split(' ').map(query).collect();
    queries.push("SELECT md5(string_agg(oid || ' ' || rolname, ',' ORDER BY oid)) FROM pg_roles".into());
    connection.column(&queries.join(" UNION ALL "))
}

/// Reconstructing SQL locks tables, so the query gives way to a migration instead of deadlocking with it.
fn read<const N: usize>(connection: &mut Connection, query: &str) -> anyhow::Result<Vec<[String; N]>> {
    let mut settings = format!("{UNIFORM_OUTPUT}; SET LOCAL jit = off");
    if connection.parameter("server_encoding") == "SQL_ASCII" {
        settings += "; SET LOCAL client_encoding = SQL_ASCII";
    }
    publication::query_briefly(connection, &format!("{settings}; {query}")).context("could not read the catalogs")
}

fn definition(scope: &str, digest: String, exact: String, printed: String) -> Definition {
    let scope = match scope {
        "required" => Scope::Required,
        "optional" => Scope::Optional,
        _ => Scope::Source,
    };
    Definition { scope, digest, exact, printed }
}

impl Reader {
    pub fn new(source: &Source<'_>, control: &mut Connection, target: &Target<'_>) -> anyhow::Result<Self> {
        Ok(Self {
            source_major: control.major(),
            is_imported: source.is_imported("nspname"),
            superusers: target.superusers()?,
            owner: target.job.order.owner.clone(),
            can_read_passwords: super::preflight::can_read_passwords(control)?,
            // The way back needs identities on the target that the source does not have.
            has_replica_identity: target.job.order.cutover.way_back.is_none(),
        })
    }

    fn describe(&self, connection: &mut Connection, objects: &str) -> anyhow::Result<Definitions> {
        let unknown_privilege = if self.source_major < FIRST_MAJOR_WITH_MAINTAIN { "MAINTAIN" } else { "" };
        let template = include_str!("describe.sql")
            .replace("{objects}", objects)
            .replace("{unknown_privilege}", &literal(unknown_privilege))
            .replace("{has_replica_identity}", &self.has_replica_identity.to_string());
        let (head, tail) = template.split_once("{is_imported}").expect("the template has this placeholder");
        let head = head.replace("{replaced_roles}", &array(self.superusers.iter().chain([&self.owner])));
        let rows = read(connection, &format!("{head}{}{tail}", self.is_imported))?;
        let entry =
            |[name, scope, digest, exact, printed]: [String; 5]| (name, definition(&scope, digest, exact, printed));
        Ok(rows.into_iter().map(entry).collect())
    }

    /// The objects within the database.
    pub fn objects(&self, connection: &mut Connection) -> anyhow::Result<Definitions> {
        let compression = if self.source_major < FIRST_MAJOR_WITH_COMPRESSION { "0" } else { "attcompression" };
        self.describe(connection, &include_str!("objects.sql").replace("{compression}", compression))
    }

    /// The owner, privileges and settings of the database.
    pub fn database(&self, connection: &mut Connection) -> anyhow::Result<Definitions> {
        let objects = include_str!("database.sql")
            .replace("{connection_limit}", &fence::original_limit(connection)?.to_string())
            .replace("{is_fence}", &fence::is_own_setting());
        self.describe(connection, &objects)
    }

    /// The aspects of each role: its attributes, its password, and each setting and membership.
    pub fn roles(&self, connection: &mut Connection) -> anyhow::Result<BTreeMap<String, Definitions>> {
        // An MD5 hash is not imported, and its digest would allow guessing the password.
        let password = match self.can_read_passwords {
            true => {
                "CASE WHEN rolpassword LIKE 'md5%' THEN 'source' ELSE 'required' END,
                 CASE WHEN rolpassword LIKE 'md5%' THEN 'md5' ELSE rolpassword END FROM pg_authid"
            }
            false => "'source', NULL FROM pg_roles",
        };
        let options = match self.source_major < FIRST_MAJOR_WITH_MEMBERSHIP_OPTIONS {
            true => "",
            false => ", bool_or(inherit_option), bool_or(set_option)",
        };
        let superusers = array(&self.superusers);
        let query = format!(
            "SELECT role, aspect, scope, left(md5(coalesce(value, '')), 12) FROM (
                 SELECT rolname, 'attributes', 'required', ROW(rolcanlogin, rolinherit, rolcreaterole, rolcreatedb,
                     rolbypassrls, rolconnlimit, rolvaliduntil, shobj_description(oid, 'pg_authid'))::text FROM pg_roles
                 UNION ALL SELECT rolname, '{PASSWORD}', {password}
                 UNION ALL SELECT rolname, 'setting ' || lower(split_part(setting, '=', 1)), 'optional',
                     substr(setting, strpos(setting, '=')) FROM pg_roles, unnest(rolconfig) AS setting
                 UNION ALL SELECT pg_get_userbyid(member), '{MEMBERSHIP}' || rolname,
                     CASE WHEN rolname ~ '^pg_' OR rolname = ANY ({superusers}) THEN 'optional' ELSE 'required' END,
                     ROW(bool_or(admin_option) {options})::text
                     FROM pg_auth_members JOIN pg_roles r ON r.oid = roleid GROUP BY member, rolname
             ) AS aspects (role, aspect, scope, value) WHERE role !~ '^pg_' AND role <> ALL ({superusers})"
        );
        let mut roles = BTreeMap::<String, Definitions>::new();
        for [role, aspect, scope, digest] in read(connection, &query)? {
            roles.entry(role).or_default().insert(aspect, definition(&scope, digest.clone(), digest, String::new()));
        }
        Ok(roles)
    }

    /// Everything that an import transfers, with the aspects of the given roles.
    pub fn all(&self, connection: &mut Connection, roles: &BTreeSet<String>) -> anyhow::Result<Definitions> {
        let mut all = self.objects(connection)?;
        all.extend(self.database(connection)?);
        for (role, aspects) in self.roles(connection)?.into_iter().filter(|(role, _)| roles.contains(role)) {
            all.extend(aspects.into_iter().map(|(aspect, definition)| (format!("role {role}: {aspect}"), definition)));
        }
        Ok(all)
    }
}
