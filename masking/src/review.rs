//! Compares a plan with the previous refresh: what would be exposed (M1, M13), and what became stricter (M8).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ogel_util::quote::{identifier, literal};
use serde::{Deserialize, Serialize};

use crate::{
    partitions,
    plan::{DatabasePlan, Plan, TablePlan},
    record::{Record, hash},
    rules::{JsonRules, Rule, Rules},
    schema::{Column, Database, Kind, Table},
    transform,
};

const REPLACED: &str = "this column, or an input of its rule, was replaced or retyped";
const UNMASKED: &str = "the last refresh masked or omitted this, but it would now be copied";
const KEEPS_MORE: &str = "keep_where would copy originals of this table that the last refresh masked";
const OMITS_LESS: &str = "rows of this table that omit_where has left out could now be copied";
const SHARES: &str = "without version = 2, all columns would share one mapping again";
const SHARED_MAPPINGS: &str = "the mapping that all columns shared";

/// An object whose rule lets original values reach the target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Exposure {
    /// Survives a rename.
    identity: String,
    signature: String,
    rule: String,
    /// The result of [`definitions`] for an `sql` rule. Empty for other rules, and in the records of earlier releases.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    definitions: String,
}

/// Digests of the reasons for which rows of a table are unmasked or omitted.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Conditions {
    identity: String,
    kept: BTreeSet<String>,
    omitted: BTreeSet<String>,
}

/// The state with which a plan is compared.
pub struct Earlier<'a> {
    pub record: &'a Record,
    /// The rules of that state. None unless a user gives rules now, because only then can a changed rule approve.
    pub rules: Option<&'a Rules>,
    /// The plan is for a branch of the masked project, whose objects have other OIDs than the record has.
    pub is_by_name: bool,
}

#[derive(Default)]
pub struct Review {
    /// The record after this refresh.
    pub record: Record,
    /// The objects that need an approval, with the reason.
    pub changes: BTreeMap<String, &'static str>,
    /// The objects of which the target would get originals for the first time.
    pub newly_kept: BTreeSet<String>,
    /// Objects of which the target's history may reveal more than the rules now allow.
    pub stricter: BTreeSet<String>,
}

struct Object<'a> {
    name: String,
    exposure: Exposure,
    /// What is omitted has the rule `null`.
    rule: &'a Rule,
    column: Option<(&'a Database, &'a Table, &'a Column)>,
}

/// Partitions come and go, so a column is identified by the table that introduces it.
fn origin<'a>(database: &'a Database, table: &'a Table, name: &str) -> Option<(&'a Table, &'a Column)> {
    database.lineage(table).into_iter().find_map(|one| Some((one, one.column_named(name)?)))
}

fn plain(text: &str) -> String {
    text.to_lowercase().replace('"', "")
}

fn calls(text: &str, name: &str) -> bool {
    text.match_indices(name).any(|(at, _)| {
        let is_suffix = text[..at].ends_with(|last: char| last.is_alphanumeric() || last == '_');
        !is_suffix && text[at + name.len()..].trim_start().starts_with('(')
    })
}

/// A digest of the generated columns and functions that an expression may use, directly or through each other.
/// Functions are found by name, because PostgreSQL records no dependencies for a body that is a string.
fn definitions(database: &Database, table: &Table, sql: &str) -> String {
    let sql = plain(sql);
    let generated = table.columns.iter().filter(|column| column.is_generated && sql.contains(&plain(&column.name)));
    let mut found: BTreeSet<&String> = generated.filter_map(|column| column.expression.as_ref()).collect();
    let mut due: Vec<String> = found.iter().map(|expression| plain(expression)).collect();
    due.push(sql);
    while let Some(text) = due.pop() {
        for function in &database.functions {
            if calls(&text, &plain(&function.name)) && found.insert(&function.definition) {
                due.push(plain(&function.definition));
            }
        }
    }
    hash(&found)
}

/// A digest of the columns that an expression may read.
fn inputs(database: &Database, table: &Table, sql: &str) -> String {
    let inputs = table.columns.iter().filter(|input| plain(sql).contains(&plain(&input.name)));
    let place = |name: &str| origin(database, table, name).map(|(table, column)| (table.oid, column.number));
    hash(&BTreeSet::from_iter(inputs.map(|input| (&input.name, place(&input.name), &input.signature))))
}

fn objects<'a>(plan: &Plan<'a>) -> Vec<Object<'a>> {
    let mut all = Vec::new();
    let object = |name: String, identity: Option<String>, signature: String, rule: Option<&'a Rule>| {
        let (rule, identity) = (rule.unwrap_or(&Rule::Null), identity.unwrap_or_else(|| name.clone()));
        let exposure = Exposure { identity, signature, rule: hash(rule), definitions: String::new() };
        Object { name, exposure, rule, column: None }
    };
    let kept_if = |name: String, is_copied: bool| object(name, None, String::new(), is_copied.then_some(&Rule::Keep));
    let copied = plan.databases.iter().map(|one| (one.database, Some(one)));
    for (database, rules) in copied.chain(plan.skipped.iter().map(|database| (*database, None))) {
        let copies_large_objects = rules.is_some_and(|rules| rules.copies_large_objects);
        all.push(kept_if(format!("the large objects of {}", database.name), copies_large_objects));
        for name in &database.settings {
            all.push(kept_if(format!("the setting {name}"), plan.settings.contains(name)));
        }
        for (at, table) in database.tables.iter().enumerate() {
            let rules = rules.map(|rules| &rules.tables[at]).filter(|rules| rules.has_rows);
            for column in &table.columns {
                let identity = origin(database, table, &column.name)
                    .map(|(table, column)| format!("{} {} {}", database.oid, table.oid, column.number));
                let rule = rules.and_then(|rules| rules.rules.get(&column.number).copied());
                let mut object = object(database.column_name(table, column), identity, column.signature.clone(), rule);
                if let Some(Rule::Sql(sql)) = rule {
                    object.exposure.signature += &inputs(database, table, sql);
                    object.exposure.definitions = definitions(database, table, sql);
                }
                all.push(Object { column: Some((database, table, column)), ..object });
            }
        }
    }
    all
}

fn conditions(database: &Database, plan: &TablePlan<'_>) -> Conditions {
    let digest = |sql: &&str| hash(&(sql, inputs(database, plan.table, sql), definitions(database, plan.table, sql)));
    let own = Vec::from_iter(plan.keep_where.iter().map(digest));
    let kept = plan.columns().into_iter().filter_map(|(column, _)| {
        let condition = plan.treatments.get(&column.number)?.kept_when.as_ref()?;
        let place = origin(database, plan.table, &column.name).map(|(table, column)| (table.oid, column.number));
        Some(hash(&(place, &column.signature, condition, &own)))
    });
    Conditions {
        identity: format!("{} {}", database.oid, plan.table.oid),
        kept: kept.collect(),
        omitted: plan.omit_where.iter().map(digest).chain(plan.omitted_with.iter().map(hash)).collect(),
    }
}

impl Earlier<'_> {
    pub fn review(&self, plan: &Plan<'_>) -> Review {
        let record = Record {
            masked: BTreeSet::new(),
            conditions: BTreeMap::new(),
            parents: partitions::parents(plan.databases.iter().map(|one| one.database)),
            has_own_mappings: plan.rules.is_some_and(Rules::has_own_mappings),
            functions: transform::VERSION,
            ..self.record.clone()
        };
        let mut review = Review { record, ..Review::default() };
        let objects = objects(plan);
        self.compare_rules(plan, &objects, &mut review);
        for database in &plan.databases {
            self.find_unmasked(plan, database, &mut review);
            self.compare_conditions(database, &mut review);
        }
        let had_rows = self.record.tables.values().any(|table| table.rows > 0);
        match (self.record.has_own_mappings, review.record.has_own_mappings) {
            (true, false) => review.changes.extend([("version".to_owned(), SHARES)]),
            (false, true) if had_rows => review.stricter.extend([SHARED_MAPPINGS.to_owned()]),
            _ => {}
        }
        if self.record.is_empty() {
            review.changes.clear();
            review.stricter.clear();
        }
        // The name of a parent's column stands for those of its partitions.
        let (changed, kept) = (review.changes.clone(), review.newly_kept.clone());
        for Object { name, column, .. } in &objects {
            let Some((database, table, column)) = *column else { continue };
            let top = origin(database, table, &column.name).map(|(table, column)| database.column_name(table, column));
            let Some(top) = top.filter(|top| top != name) else { continue };
            if changed.contains_key(&top) {
                review.changes.remove(name);
            }
            if kept.contains(&top) || self.record.exposures.contains_key(&top) && !changed.contains_key(name) {
                review.newly_kept.remove(name);
            }
        }
        forget_partitions(plan, &objects, &mut review.record);
        review
    }

    fn was_masked(&self, name: &str, identity: &str) -> bool {
        self.record.masked.contains(name) || !self.is_by_name && self.record.masked.contains(identity)
    }

    /// Whether the user has just changed what the rules say about an object, which approves the result (M13).
    fn is_rewritten<T: PartialEq>(&self, plan: &Plan<'_>, written: impl Fn(&Rules) -> Option<T>) -> bool {
        let now = plan.rules.and_then(&written);
        self.rules.is_some_and(|rules| now.is_some() && now != written(rules))
    }

    fn has_new_rule(&self, plan: &Plan<'_>, (database, table, column): (&Database, &Table, &Column)) -> bool {
        self.is_rewritten(plan, |rules| {
            rules.databases.get(&database.name)?.entries(database, table).find_map(|one| one.of(&column.name)).cloned()
        })
    }

    fn compare_rules(&self, plan: &Plan<'_>, objects: &[Object<'_>], review: &mut Review) {
        let (known, keep) = (&self.record.exposures, hash(&Rule::Keep));
        let names: BTreeSet<_> = objects.iter().map(|object| &object.name).collect();
        let vanished = known.iter().filter(|(name, _)| !names.contains(name) && !self.is_by_name);
        let vanished: HashMap<_, _> = vanished.map(|entry| (&entry.1.identity, entry)).collect();
        for Object { name, exposure: now, rule, column } in objects {
            let before = known.get_key_value(name).or_else(|| vanished.get(&now.identity).copied());
            if let Some((old_name, before)) = before
                && before.rule != now.rule
                && now.rule != keep
            {
                review.stricter.insert(name.clone());
                review.record.exposures.remove(old_name);
            }
            if !rule.reveals() {
                continue;
            }
            review.record.exposures.insert(name.clone(), now.clone());
            let is_replaced = known.get(name).is_some_and(|before| {
                let is_comparable = before.rule == now.rule && !before.definitions.is_empty();
                let is_redefined = is_comparable && before.definitions != now.definitions;
                let is_other = (&before.identity, &before.signature) != (&now.identity, &now.signature);
                !self.is_by_name && (is_other || is_redefined)
            });
            let is_new = before.is_none_or(|(_, before)| before.rule != now.rule && before.rule != keep);
            if is_replaced || is_new {
                review.newly_kept.insert(name.clone());
            }
            let is_unmasked = is_new && self.record.masked.contains(name);
            if (is_replaced || is_unmasked) && !column.is_some_and(|column| self.has_new_rule(plan, column)) {
                review.changes.insert(name.clone(), if is_replaced { REPLACED } else { UNMASKED });
            }
        }
    }

    /// Finds what was masked or omitted before and no longer is, as after a rename or the removal of a foreign key.
    fn find_unmasked(
        &self,
        plan: &Plan<'_>,
        DatabasePlan { database, tables, .. }: &DatabasePlan<'_>,
        review: &mut Review,
    ) {
        for one in tables.iter().filter(|one| !one.is_stray) {
            let (table, has_rows) = (one.table, one.has_rows && one.table.kind != 'm');
            let (name, identity) = (database.table_name(table), format!("{} {}", database.oid, table.oid));
            if !has_rows {
                review.record.masked.extend([name, identity]);
                continue;
            }
            let rows = |rules: &Rules| {
                Some(Vec::from_iter(rules.databases.get(&database.name)?.entries(database, table).map(|one| one.rows)))
            };
            if self.was_masked(&name, &identity) && !self.is_rewritten(plan, rows) {
                review.changes.insert(name, UNMASKED);
            }
            for column in &table.columns {
                let (name, identity) = (database.column_name(table, column), format!("{identity} {}", column.number));
                if one.rules.get(&column.number) != Some(&&Rule::Keep) {
                    review.record.masked.extend([name, identity]);
                } else if self.was_masked(&name, &identity) {
                    review.newly_kept.insert(name.clone());
                    if !self.has_new_rule(plan, (database, table, column)) {
                        review.changes.insert(name, UNMASKED);
                    }
                }
            }
        }
    }

    /// A condition exposes columns without a change to their own rules, so it always needs an approval.
    fn compare_conditions(&self, plan: &DatabasePlan<'_>, review: &mut Review) {
        let (database, known, none) = (plan.database, &self.record.conditions, Conditions::default());
        let positions = plan.positions();
        for table in plan.tables.iter().filter(|table| table.has_rows && !self.is_by_name) {
            let (name, now) = (database.table_name(table.table), conditions(database, table));
            let find = |identity: &String| known.values().find(|one| one.identity == *identity);
            // A partition has no entry for the conditions that it inherited.
            let lost = partitions::lost_ancestors(database.oid, table.table, self.record);
            let before = find(&now.identity).or(known.get(&name)).or_else(|| lost.iter().find_map(find));
            let parent = table.table.parents.first().and_then(|oid| positions.get(oid));
            let of_parent = parent.map(|at| conditions(database, &plan.tables[*at])).unwrap_or_default();
            let is_inherited = (&now.kept, &now.omitted) == (&of_parent.kept, &of_parent.omitted);
            if before.is_none() && is_inherited {
                continue;
            }
            let before = before.unwrap_or(&none);
            let exposes = [
                (!now.kept.is_subset(&before.kept), KEEPS_MORE),
                (!before.omitted.is_subset(&now.omitted), OMITS_LESS),
            ];
            if let Some((_, reason)) = exposes.into_iter().find(|(applies, _)| *applies) {
                review.changes.insert(name.clone(), reason);
                review.newly_kept.insert(format!("rows of {name}"));
            }
            let mut names = table.table.columns.iter().map(|column| database.column_name(table.table, column));
            let had_rows =
                names.any(|name| self.record.masked.contains(&name) || self.record.exposures.contains_key(&name));
            if !before.kept.is_subset(&now.kept) || had_rows && !now.omitted.is_subset(&before.omitted) {
                review.stricter.insert(format!("rows of {name}"));
            }
            if !is_inherited {
                review.record.conditions.insert(name, now);
            }
        }
    }
}

/// A dropped partition needs no entry, because its parent has one.
fn forget_partitions(plan: &Plan<'_>, objects: &[Object<'_>], record: &mut Record) {
    let names: BTreeSet<_> = objects.iter().map(|object| &object.name).collect();
    let mut inherited = HashMap::new();
    for database in plan.databases.iter().map(|one| one.database) {
        for table in database.tables.iter().filter(|table| table.kind == 'p') {
            let entry =
                |one: &Column| (format!("{} {} {}", database.oid, table.oid, one.number), format!(".{}", one.name));
            inherited.extend(table.columns.iter().map(entry));
        }
    }
    record.exposures.retain(|name, exposure| {
        names.contains(name) || !inherited.get(&exposure.identity).is_some_and(|end| name.ends_with(end))
    });
}

fn dotted_keys(paths: &JsonRules) -> Vec<String> {
    let parents = paths.children.iter().filter(|(_, child)| !child.children.is_empty());
    parents.flat_map(|(key, child)| dotted_keys(child).into_iter().chain([format!("\"{key}.")])).collect()
}

/// For each column that version 1 of the functions may have masked too weakly, a query that returns a row if it has
/// such a value: a letter outside Latin-1, or a JSON key with a dot (M8).
pub fn weakly_masked(database: &Database, plan: &TablePlan<'_>) -> Vec<(String, String)> {
    let query = |(column, rule): (&Column, &Rule)| {
        let keys = match rule {
            Rule::Json(paths) => dotted_keys(paths),
            Rule::Scramble if column.kind.is_string() && column.kind != Kind::Bytea => Vec::new(),
            _ => return None,
        };
        let text = format!("t.{}::text COLLATE \"C\"", identifier(&column.name));
        let keys = String::from_iter(keys.iter().map(|key| format!(" OR strpos({text}, {}) > 0", literal(key))));
        let query = format!(r"SELECT FROM {} WHERE {text} ~ '[^\u0001-\u00ff]|\\u'{keys}", plan.stored_rows());
        let (table, column) = origin(database, plan.table, &column.name)?;
        Some((database.column_name(table, column), query))
    };
    plan.columns().into_iter().filter_map(query).collect()
}
