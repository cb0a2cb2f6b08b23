//! The DDL that reverses a transaction which dropped or created objects. Any other schema change is refused.

use std::collections::{BTreeSet, HashSet};

use ogel_api::history::SchemaEntries;

use crate::{
    Refusal,
    definitions::{Definition, Verdict},
    quote::{join, literal},
};

const PG_CLASS: u32 = 1259;
const PG_NAMESPACE: u32 = 2615;
const PRE_DATA: usize = 0;
const POST_DATA: usize = 1;
const ENTRY_HEADER: &str = "\n-- Name: ";

/// An entry of a dump's table of contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// The catalog that contains it; 0 for a privilege, a comment or the like.
    pub(crate) catalog: u32,
    pub(crate) oid: u32,
    /// Its type, schema, name and owner.
    description: String,
}

impl Object {
    fn parse(entry: &str) -> Option<Self> {
        let mut words = entry.splitn(3, ' ');
        let (catalog, oid) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { catalog, oid, description: words.next()?.to_owned() })
    }

    /// Its type, schema and name.
    pub fn title(&self) -> &str {
        self.description.rsplit_once(' ').map_or(&self.description, |(title, _owner)| title)
    }

    /// Returns a row if the object still exists. Otherwise, `DROP` could remove a later object of the same name.
    pub fn exists(&self) -> String {
        format!("SELECT 1 WHERE pg_describe_object({}, {}, 0) IS NOT NULL", self.catalog, self.oid)
    }
}

#[derive(Debug, Clone, Default)]
pub struct SchemaChange {
    pub restored: Vec<Object>,
    pub dropped: Vec<Object>,
    /// Drops the created constraints and indexes, and restores the dropped tables.
    pub before_rows: String,
    /// Drops the created tables, and restores the dropped constraints and indexes.
    pub after_rows: String,
    /// The restored objects as they were.
    pub originals: Vec<Definition>,
}

fn only_in(one: &SchemaEntries, other: &SchemaEntries) -> Vec<Object> {
    let others: HashSet<&String> = other.entries.iter().collect();
    one.entries.iter().filter(|entry| !others.contains(entry)).filter_map(|entry| Object::parse(entry)).collect()
}

/// The type and name of the first entry that differs between two scripts of the same entries.
fn first_difference(one: &str, other: &str) -> Option<String> {
    let entries = |script| str::split(script, ENTRY_HEADER).skip(1);
    let others: HashSet<&str> = entries(other).map(str::trim_end).collect();
    let (name, rest) = entries(one).find(|entry| !others.contains(entry.trim_end()))?.split_once("; Type: ")?;
    Some(format!("{} {name}", rest.split(';').next()?.to_lowercase()))
}

/// `pg_dump` becomes the grantor of a privilege with `SET SESSION AUTHORIZATION`, which only a superuser may execute.
fn with_set_role(script: &str) -> String {
    let translate = |entry: &str| match entry.lines().next().is_some_and(|header| header.contains("; Type: ACL; ")) {
        true => entry
            .replace("\nSET SESSION AUTHORIZATION ", "\nSET LOCAL ROLE ")
            .replace("\nRESET SESSION AUTHORIZATION;", "\nSET LOCAL role TO DEFAULT;"),
        false => entry.to_owned(),
    };
    join(script.split(ENTRY_HEADER).map(translate), ENTRY_HEADER)
}

pub fn altered(xid: u64, object: &str) -> Refusal {
    Refusal(format!(
        "cannot undo transaction {xid}, because it altered {object}; hint: use `ogel psql --at TIME` to read the old \
         values, or --table to undo its changes to other tables"
    ))
}

impl SchemaChange {
    /// Each dump must be divided by the entries of the other.
    pub fn reverse(xid: u64, before: &SchemaEntries, after: &SchemaEntries) -> Result<Self, Refusal> {
        let (mut restored, mut dropped) = (only_in(before, after), only_in(after, before));
        let is_same = |one: &Object, other: &Object| {
            one.catalog != 0 && (one.catalog, one.oid) == (other.catalog, other.oid) || one.title() == other.title()
        };
        // An object was renamed, given to another owner, or replaced.
        let changed = restored.iter().find(|one| dropped.iter().any(|other| is_same(one, other))).cloned();
        if let Some(object) = changed.or_else(|| after.irreversible.first().and_then(|entry| Object::parse(entry))) {
            return Err(altered(xid, object.title()));
        }
        if before.common != after.common {
            let object = first_difference(&before.common, &after.common);
            return Err(altered(xid, object.as_deref().unwrap_or("the schema")));
        }
        dropped.retain(|object| object.catalog != 0);
        restored.sort_by_key(|object| object.catalog == 0);
        Ok(Self {
            restored,
            dropped,
            before_rows: format!("{}\n{}", after.drop[POST_DATA], with_set_role(&before.create[PRE_DATA])),
            after_rows: format!("{}\n{}", after.drop[PRE_DATA], with_set_role(&before.create[POST_DATA])),
            originals: Vec::new(),
        })
    }

    /// `pg_dump` never creates or drops the schema `public`. If the transaction dropped it, the undo uses the one that
    /// exists now, if any.
    pub fn reverse_public_schema(
        &mut self,
        xid: u64,
        before: Option<Definition>,
        after: Option<Definition>,
    ) -> Result<(), Refusal> {
        let object = |schema: &Definition| Object {
            catalog: schema.class,
            oid: schema.oid,
            description: "SCHEMA - public -".to_owned(),
        };
        match (before, after) {
            (Some(old), Some(new)) if old.oid == new.oid && old.compare(&new) != Verdict::Equal => {
                return Err(altered(xid, &old.title));
            }
            (Some(old), new) if new.as_ref().is_none_or(|new| new.oid != old.oid) => {
                self.before_rows.insert_str(0, &old.restore_schema());
                self.restored.insert(0, object(&old));
            }
            (None, Some(new)) => {
                self.after_rows += "\nDROP SCHEMA public;";
                self.dropped.push(object(&new));
            }
            _ => {}
        }
        Ok(())
    }

    /// A role can be given an object only if it may create objects in that schema, but the scripts grant privileges
    /// last. So each restored schema admits all owners until its old privileges are restored.
    pub fn set_originals(&mut self, originals: Vec<Definition>) {
        let owners = join(originals.iter().filter_map(|one| one.owner.as_ref()).collect::<BTreeSet<_>>(), ", ");
        for name in originals.iter().filter(|one| one.class == PG_NAMESPACE).map(|schema| &schema.identity) {
            let create = format!("CREATE SCHEMA {}{name};", if name == "public" { "IF NOT EXISTS " } else { "" });
            let admit = format!("{create} GRANT CREATE ON SCHEMA {name} TO {owners};");
            self.before_rows = self.before_rows.replacen(&create, &admit, 1);
        }
        self.originals = originals;
    }

    pub fn is_empty(&self) -> bool {
        self.restored.is_empty() && self.dropped.is_empty()
    }

    /// The OIDs that the restored tables, views and sequences had.
    pub fn restored_relations(&self) -> Vec<u32> {
        self.restored.iter().filter(|object| object.catalog == PG_CLASS).map(|object| object.oid).collect()
    }
}

/// Returns a row if a table that is about to be dropped, or one of its partitions, has rows.
pub fn has_rows(table: &str) -> String {
    format!("LOCK {table} IN ACCESS EXCLUSIVE MODE; SELECT {} FROM {table} LIMIT 1", literal(table))
}

/// Returns a publication that sends the rows of a table.
pub fn publication_of([schema, table]: &[String; 2]) -> String {
    format!(
        "SELECT min(pubname) FROM pg_publication_tables WHERE (schemaname, tablename) = ({}, {})",
        literal(schema),
        literal(table)
    )
}
