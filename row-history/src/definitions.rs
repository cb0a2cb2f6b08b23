//! Compares restored objects with the dropped ones, by their rows in the system catalogs.
//!
//! The scripts of `pg_dump` assume a new database. In an existing one, default privileges apply to the restored
//! objects, and a name can mean another column or table than it did.

use std::collections::BTreeSet;

use serde::Deserialize;

use crate::{
    quote::{join, literal, nullable, text_array},
    schema::Object,
};

const DESCRIBE: &str = include_str!("definitions.sql");

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Privilege {
    column: Option<String>,
    privilege: String,
    grantee: String,
    grantor: String,
    is_grantable: bool,
}

impl Privilege {
    fn clause(&self) -> String {
        format!("{}{}", self.privilege, self.column.as_ref().map(|name| format!(" ({name})")).unwrap_or_default())
    }

    fn executed_by(&self, actor: Actor, statement: String) -> String {
        match actor {
            Actor::Session => statement,
            Actor::Grantor => format!("SET LOCAL ROLE {}; {statement} SET LOCAL role TO DEFAULT;", self.grantor),
        }
    }
}

/// The role that executes a `GRANT` or `REVOKE`.
#[derive(Debug, Clone, Copy)]
pub enum Actor {
    /// PostgreSQL acts for any of the session's roles that has the grant option, which need not be the object's owner.
    Session,
    /// The privilege's grantor, which the session must be able to become, and which needs access to the schema.
    Grantor,
}

/// The arguments of `pg_get_object_address`.
#[derive(Debug, Clone, Deserialize)]
struct Address {
    r#type: String,
    object_names: Vec<String>,
    object_args: Vec<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct Reference {
    oid: u32,
    column: i32,
    title: String,
}

/// An object in one state. Its names are quoted for SQL.
#[derive(Debug, Clone, Deserialize)]
pub struct Definition {
    pub(crate) class: u32,
    pub(crate) oid: u32,
    address: Address,
    pub title: String,
    pub(crate) identity: String,
    comment: Option<String>,
    pub(crate) owner: Option<String>,
    /// The keyword of its kind in `GRANT`.
    grant_kind: Option<String>,
    structure: Option<String>,
    expressions: Option<String>,
    privileges: BTreeSet<Privilege>,
    references: Vec<Reference>,
}

/// How a restored object compares with the original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Equal,
    /// It differs in the named respect.
    Different(&'static str),
    /// Its kind is not compared, or PostgreSQL prints one of its expressions differently.
    Unverified,
}

fn describe(objects: &str) -> String {
    format!("WITH objects(class, oid, position) AS ({objects})\n{DESCRIBE}")
}

/// Returns one JSON array with the [`Definition`] of the schema `public`, if it exists.
pub fn of_public_schema() -> String {
    describe("SELECT tableoid, oid, 1 FROM pg_namespace WHERE nspname = 'public'")
}

/// Returns one JSON array of [`Definition`], in the state that has the objects.
pub fn of(objects: &[Object]) -> String {
    let objects = || objects.iter().filter(|object| object.catalog != 0);
    let (classes, oids) = (join(objects().map(|one| one.catalog), ","), join(objects().map(|one| one.oid), ","));
    describe(&format!("SELECT * FROM unnest('{{{classes}}}'::oid[], '{{{oids}}}'::oid[]) WITH ORDINALITY"))
}

/// Returns one JSON array of [`Definition`]: the objects that now have the names of `originals`, in their order.
pub fn of_namesakes(originals: &[Definition]) -> String {
    let row = |(original, position): (&Definition, usize)| {
        let Address { r#type, object_names, object_args } = &original.address;
        let [names, args] = [object_names, object_args].map(|texts| text_array(texts.iter().map(|one| literal(one))));
        format!("({}, {names}, {args}, {position})", literal(r#type))
    };
    describe(&format!(
        "SELECT a.classid, a.objid, v.position FROM (VALUES {}) v(kind, names, args, position),
             pg_get_object_address(v.kind, v.names, v.args) a",
        join(originals.iter().zip(1..).map(row), ", ")
    ))
}

/// Returns a message if a relation or column that one of the objects uses now has another name, or was dropped from
/// its table. The script would bind the object to whatever has the old name.
pub fn renamed_reference(originals: &[Definition]) -> Option<String> {
    let rows = originals.iter().flat_map(|user| {
        let row = move |Reference { oid, column, title }: &Reference| {
            format!("({oid}::oid, {column}, {}, {})", literal(title), literal(&user.title))
        };
        user.references.iter().map(row)
    });
    let rows = Some(join(rows, ", ")).filter(|rows| !rows.is_empty())?;
    Some(format!(
        "SELECT format('%s uses %s, which has since been renamed or dropped', v.used_by, v.title)
         FROM (VALUES {rows}) v(oid, number, title, used_by)
         WHERE EXISTS (SELECT FROM pg_class c WHERE c.oid = v.oid)
             AND pg_describe_object('pg_class'::regclass, v.oid, v.number) IS DISTINCT FROM v.title LIMIT 1"
    ))
}

/// Removes what a restore can change in an expression: casts, parentheses and white space.
fn normalized(expression: &str) -> String {
    let is_type_name = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit() || " _.".contains(char);
    let mut parts = expression.split("::");
    let first = parts.next();
    let text: String = first.into_iter().chain(parts.map(|part| part.trim_start_matches(is_type_name))).collect();
    text.chars().filter(|char| !"()[]".contains(*char) && !char.is_whitespace()).collect()
}

impl Definition {
    /// The statements that give a schema this one's owner and comment.
    pub(crate) fn restore_schema(&self) -> String {
        let (name, owner) = (&self.identity, self.owner.as_deref().unwrap_or("CURRENT_USER"));
        format!(
            "CREATE SCHEMA IF NOT EXISTS {name}; ALTER SCHEMA {name} OWNER TO {owner}; COMMENT ON SCHEMA {name} IS {};",
            nullable(self.comment.as_deref())
        )
    }

    /// The statements that remove the privileges which `restored` has and this one had not. They also remove the
    /// same privileges from its columns, so [`Self::grant_missing`] needs a new description.
    pub fn revoke_surplus(&self, restored: &Self, actor: Actor) -> String {
        let revoke = |one: &Privilege| {
            let kind = self.grant_kind.as_deref().unwrap_or_default();
            let statement =
                format!("REVOKE {} ON {kind} {} FROM {} CASCADE;", one.clause(), self.identity, one.grantee);
            one.executed_by(actor, statement)
        };
        restored.privileges.difference(&self.privileges).map(revoke).collect()
    }

    pub fn grant_missing(&self, restored: &Self, actor: Actor) -> String {
        let grant = |one: &Privilege| {
            let kind = self.grant_kind.as_deref().unwrap_or_default();
            let option = if one.is_grantable { " WITH GRANT OPTION" } else { "" };
            let statement = format!("GRANT {} ON {kind} {} TO {}{option};", one.clause(), self.identity, one.grantee);
            one.executed_by(actor, statement)
        };
        self.privileges.difference(&restored.privileges).map(grant).collect()
    }

    pub fn compare(&self, restored: &Self) -> Verdict {
        let aspects = [
            (self.owner == restored.owner, "owner"),
            (self.privileges == restored.privileges, "privileges"),
            (self.structure == restored.structure, "definition"),
            (self.comment == restored.comment || self.structure.is_none(), "comment"),
        ];
        let [old, new] = [self, restored].map(|side| side.expressions.as_deref().map(normalized));
        match aspects.into_iter().find(|(is_equal, _)| !is_equal) {
            Some((_, aspect)) => Verdict::Different(aspect),
            None if self.structure.is_none() || old != new => Verdict::Unverified,
            None => Verdict::Equal,
        }
    }
}
