//! Creates the source's roles and memberships.

use super::Target;
use crate::{
    sql::{
        array, identifier, literal,
        roles::{Membership, RoleDefinition},
    },
    wire::Connection,
};

/// The predefined roles that a project's owner has, and can grant.
const GRANTABLE: [&str; 10] = [
    "pg_read_all_data",
    "pg_write_all_data",
    "pg_monitor",
    "pg_read_all_settings",
    "pg_read_all_stats",
    "pg_stat_scan_tables",
    "pg_signal_backend",
    "pg_checkpoint",
    "pg_maintain",
    "pg_create_subscription",
];
/// Matches a row `role` of `pg_roles` that is a superuser, can become one, or can access the host.
const IS_PRIVILEGED: &str = "EXISTS (SELECT FROM pg_roles AS granted WHERE pg_has_role(role.oid, granted.oid, 'MEMBER')
    AND (granted.rolsuper OR granted.rolname ~ '^pg_(execute|read|write)_server_'))";

fn matches(supervisor: &mut Connection, name: &str, condition: &str) -> anyhow::Result<bool> {
    // The cast truncates a long name, as the parser does for an identifier.
    supervisor.exists(&format!("SELECT FROM pg_roles AS role WHERE rolname = {}::name AND {condition}", literal(name)))
}

pub fn is_privileged(supervisor: &mut Connection, name: &str) -> anyhow::Result<bool> {
    matches(supervisor, name, IS_PRIVILEGED)
}

pub fn unprivileged(supervisor: &mut Connection) -> anyhow::Result<Vec<String>> {
    supervisor.column(&format!("SELECT rolname FROM pg_roles AS role WHERE oid >= 16384 AND NOT {IS_PRIVILEGED}"))
}

impl Target<'_> {
    /// The roles of a dump that the project's owner replaces.
    pub fn superusers(&self) -> anyhow::Result<Vec<String>> {
        self.supervisor().column("SELECT rolname FROM pg_roles WHERE rolsuper UNION SELECT 'postgres'")
    }

    /// The import role administers exactly the roles that this import has created.
    fn is_imported(&self) -> String {
        format!(
            "role.oid >= 16384 AND NOT {IS_PRIVILEGED} AND EXISTS (
                 SELECT FROM pg_auth_members WHERE roleid = role.oid AND admin_option AND member = {}::regrole)",
            literal(&self.name)
        )
    }

    pub fn has_imported(&self, name: &str) -> anyhow::Result<bool> {
        matches(&mut self.supervisor(), name, &self.is_imported())
    }

    /// Creates a role without attributes. Returns false if it exists.
    pub fn create_role(&self, name: &str) -> anyhow::Result<bool> {
        let mut supervisor = self.supervisor();
        if matches(&mut supervisor, name, "true")? {
            return Ok(false);
        }
        let (role, importer) = (identifier(name), identifier(&self.name));
        let mut sql = format!("CREATE ROLE {role}; GRANT {role} TO {importer} WITH ADMIN OPTION");
        // A masked project gets the memberships of its source, in which a role can be a member of the owner.
        if self.acting_owner != self.name && self.job.order.masking.is_none() {
            // The owner replaces the source's superuser, and so must be able to manage all imported objects.
            sql += &format!("; GRANT {role} TO {} WITH ADMIN OPTION", identifier(&self.acting_owner));
        }
        supervisor.execute(sql).map(|_| true)
    }

    pub fn define_role(&self, role: &RoleDefinition, is_new: bool) -> anyhow::Result<()> {
        let name = &role.name;
        if is_new {
            self.create_role(name)?;
        }
        if !self.has_imported(name)? {
            self.report.leave_out("the role already exists in the target, and keeps its password and attributes", name);
            return Ok(());
        }
        for attribute in role.dropped.iter().filter(|_| self.job.order.masking.is_none()) {
            self.report.leave_out(&format!("the role attribute {attribute} requires a superuser"), name);
        }
        if role.has_md5_password {
            self.report.leave_out("MD5 passwords are not supported; set a new password", name);
        }
        self.supervisor().execute(format!("ALTER ROLE {} {}", identifier(name), role.clauses.join(" "))).map(drop)
    }

    pub fn grant_membership(&self, Membership { role, member, options }: &Membership) -> anyhow::Result<()> {
        let allowed = format!("(oid >= 16384 OR rolname = ANY ({})) AND NOT {IS_PRIVILEGED}", array(GRANTABLE));
        let is_ordinary = format!("oid >= 16384 AND NOT {IS_PRIVILEGED}");
        let mut supervisor = self.supervisor();
        let is_allowed = matches(&mut supervisor, role, &allowed)? && matches(&mut supervisor, member, &is_ordinary)?;
        if !is_allowed || [role, member].contains(&&self.name) {
            self.report.leave_out("the membership requires a superuser", &format!("GRANT {role} TO {member}"));
            return Ok(());
        }
        let options = if options.is_empty() { String::new() } else { format!(" WITH {}", options.join(", ")) };
        supervisor.execute(format!("GRANT {} TO {}{options}", identifier(role), identifier(member))).map(drop)
    }

    /// Gives the project's owner the default privileges that the import role has in a database. They come from
    /// statements without `FOR ROLE` or for a superuser, and `REASSIGN OWNED` ignores them.
    pub(super) fn copy_default_privileges(&self, supervisor: &mut Connection) -> anyhow::Result<()> {
        let (importer, owner) = (literal(&self.name), literal(&self.job.order.owner));
        // An entry for a schema lists additional privileges. Any other entry replaces the built-in defaults.
        supervisor.execute_generated(&format!(
            "SELECT format('ALTER DEFAULT PRIVILEGES FOR ROLE %I %s %s %s ON %s %s %s %s', {owner},
                 'IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace, verb, privilege_type,
                 CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS'
                     WHEN 'T' THEN 'TYPES' WHEN 'n' THEN 'SCHEMAS' WHEN 'L' THEN 'LARGE OBJECTS' END,
                 preposition,
                 CASE grantee WHEN 0 THEN 'PUBLIC' WHEN defaclrole THEN quote_ident({owner})
                     ELSE grantee::regrole::text END,
                 CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END)
             FROM pg_default_acl, LATERAL (SELECT CASE defaclnamespace WHEN 0
                 THEN acldefault(replace(defaclobjtype::text, 'S', 's')::\"char\", defaclrole) END) AS base (acl),
             LATERAL (
                 (SELECT 'REVOKE', 'FROM', * FROM aclexplode(nullif(base.acl, '{{}}'))
                  EXCEPT SELECT 'REVOKE', 'FROM', * FROM aclexplode(nullif(defaclacl, '{{}}')))
                 UNION ALL
                 (SELECT 'GRANT', 'TO', * FROM aclexplode(nullif(defaclacl, '{{}}'))
                  EXCEPT SELECT 'GRANT', 'TO', * FROM aclexplode(nullif(base.acl, '{{}}')))
             ) AS change (verb, preposition)
             WHERE defaclrole = {importer}::regrole ORDER BY verb DESC"
        ))
    }

    /// A script can create roles and memberships in ways that are not parsed, such as in a `DO` block. The import role
    /// is then their grantor, and dropping it would revoke them.
    pub(super) fn keep_memberships(&self) -> anyhow::Result<()> {
        let (importer, owner) = (literal(&self.name), literal(&self.job.order.owner));
        self.supervisor().execute_generated(&format!(
            "SELECT format('GRANT %s TO %s WITH ADMIN %s, INHERIT %s, SET %s', roleid::regrole, member::regrole,
                 admin_option::text, inherit_option::text, set_option::text)
             FROM pg_auth_members WHERE grantor = {importer}::regrole AND member <> grantor
             UNION ALL
             SELECT format('GRANT %I TO %I WITH ADMIN OPTION', rolname, {owner}) FROM pg_roles AS role
             WHERE {} AND NOT pg_has_role({owner}, oid, 'MEMBER') AND NOT pg_has_role(oid, {owner}::name, 'MEMBER')",
            self.is_imported()
        ))
    }
}
