//! What a refresh must know about the previous one. The control plane stores it, and the target never sees it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::{
    plan::{DatabasePlan, Plan, TablePlan},
    rules::Rule,
    schema::{Column, Database, Table},
};

/// An object whose rule lets original values reach the target.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Exposure {
    /// Survives a rename.
    identity: String,
    signature: String,
    rule: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct TableRecord {
    pub fingerprint: String,
    pub rows: u64,
    /// Rows that were inserted or deleted since the last `VACUUM`.
    pub changes: u64,
}

/// The catalog stores this as JSON, so a new field needs a default.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// By name. An entry outlives its column, so that a later column of that name is recognized as another one.
    pub exposures: BTreeMap<String, Exposure>,
    /// The names and identities of the columns and tables that are masked, omitted or computed from masked values.
    pub masked: BTreeSet<String>,
    /// A digest of the roles, the schemas and the key.
    pub definitions: String,
    /// By label.
    pub tables: BTreeMap<String, TableRecord>,
    /// Refreshes since the last full copy.
    pub increments: u64,
}

pub fn hash(value: &impl Serialize) -> String {
    hex::encode(&digest(&SHA256, &serde_json::to_vec(value).expect("all keys are strings")).as_ref()[..12])
}

/// Changes whenever equal pages of the source could give different rows in the target.
pub fn fingerprint(plan: &TablePlan<'_>) -> String {
    let columns: Vec<_> = plan.table.columns.iter().map(|one| (one.number, &one.name, &one.signature)).collect();
    hash(&(plan.table.oid, plan.has_rows, columns, &plan.rules))
}

/// The differences between a plan and the previous ones.
#[derive(Default)]
pub struct Review {
    pub exposures: BTreeMap<String, Exposure>,
    /// Columns whose rule was written for another column or type (M1).
    pub replaced: BTreeSet<String>,
    pub masked: BTreeSet<String>,
    /// What was masked or omitted before and no longer is, as after a rename or the removal of a foreign key (M1).
    pub unmasked: BTreeSet<String>,
    /// Objects of which the target's history may reveal more than the rules now allow (M8).
    pub stricter: BTreeSet<String>,
}

fn column_name(database: &Database, table: &Table, column: &Column) -> String {
    format!("{}/{}.{}", database.name, table.name, column.name)
}

/// Each object of the source by name, and whether its rule reveals values. What is omitted has the rule `null`.
fn objects(plan: &Plan<'_>) -> Vec<(String, Exposure, bool)> {
    let mut all = Vec::new();
    let mut add = |name: String, identity: Option<String>, signature: &str, rule: Option<&Rule>| {
        let (rule, identity) = (rule.unwrap_or(&Rule::Null), identity.unwrap_or_else(|| name.clone()));
        all.push((name, Exposure { identity, signature: signature.into(), rule: hash(rule) }, rule.reveals()));
    };
    let kept_if = |is_copied: bool| is_copied.then_some(&Rule::Keep);
    let copied = plan.databases.iter().map(|one| (one.database, Some(one)));
    for (database, rules) in copied.chain(plan.skipped.iter().map(|database| (*database, None))) {
        let copies_large_objects = rules.is_some_and(|rules| rules.copies_large_objects);
        add(format!("the large objects of {}", database.name), None, "", kept_if(copies_large_objects));
        for name in &database.settings {
            add(format!("the setting {name}"), None, "", kept_if(plan.settings.contains(name)));
        }
        for (at, table) in database.tables.iter().enumerate() {
            let rules = rules.map(|rules| &rules.tables[at]).filter(|rules| rules.has_rows);
            let lineage = database.lineage(table);
            // Partitions come and go, so a column is identified by the table that introduces it.
            let origin = |name: &str| lineage.iter().find_map(|one| Some((one.oid, one.column_named(name)?.number)));
            for column in &table.columns {
                let identity = origin(&column.name).map(|(oid, number)| format!("{} {oid} {number}", database.oid));
                let rule = rules.and_then(|rules| rules.rules.get(&column.number).copied());
                let mut signature = column.signature.clone();
                if let Some(Rule::Sql(sql)) = rule {
                    let plain = |text: &str| text.to_lowercase().replace('"', "");
                    let inputs = table.columns.iter().filter(|input| plain(sql).contains(&plain(&input.name)));
                    let inputs = inputs.map(|input| (&input.name, origin(&input.name), &input.signature));
                    signature += &hash(&BTreeSet::from_iter(inputs));
                }
                add(column_name(database, table, column), identity, &signature, rule);
            }
        }
    }
    all
}

impl Record {
    fn find_unmasked(&self, plan: &Plan<'_>, review: &mut Review) {
        let mut visit = |name: String, identity: String, is_masked: bool| {
            if is_masked {
                review.masked.extend([name, identity]);
            } else if self.masked.contains(&name) || self.masked.contains(&identity) {
                review.unmasked.insert(name);
            }
        };
        for DatabasePlan { database, tables, .. } in &plan.databases {
            for plan in tables {
                let table = format!("{} {}", database.oid, plan.table.oid);
                let has_rows = plan.has_rows && plan.table.kind != 'm';
                visit(format!("{}/{}", database.name, plan.table.name), table.clone(), !has_rows);
                for column in plan.table.columns.iter().filter(|_| has_rows) {
                    let is_kept = plan.rules.get(&column.number) == Some(&&Rule::Keep);
                    let identity = format!("{table} {}", column.number);
                    visit(column_name(database, plan.table, column), identity, !is_kept);
                }
            }
        }
    }

    pub fn review(&self, plan: &Plan<'_>) -> Review {
        let mut review = Review { exposures: self.exposures.clone(), ..Review::default() };
        let (objects, keep) = (objects(plan), hash(&Rule::Keep));
        let names: BTreeSet<_> = objects.iter().map(|(name, ..)| name).collect();
        let vanished = self.exposures.iter().filter(|(name, _)| !names.contains(name));
        let vanished: HashMap<_, _> = vanished.map(|entry| (&entry.1.identity, entry)).collect();
        for (name, now, reveals) in &objects {
            let before = self.exposures.get_key_value(name).or_else(|| vanished.get(&now.identity).copied());
            if let Some((old_name, before)) = before {
                if *reveals
                    && old_name == name
                    && (&before.identity, &before.signature) != (&now.identity, &now.signature)
                {
                    review.replaced.insert(name.clone());
                }
                if before.rule != now.rule && now.rule != keep {
                    review.stricter.insert(name.clone());
                    review.exposures.remove(old_name);
                }
            }
            if *reveals {
                review.exposures.insert(name.clone(), now.clone());
            }
        }
        self.find_unmasked(plan, &mut review);
        // A dropped partition needs no entry, because its parent has one.
        let inherited = plan.databases.iter().flat_map(|one| {
            let parents = one.database.tables.iter().filter(|table| table.kind == 'p');
            parents.flat_map(|table| {
                table
                    .columns
                    .iter()
                    .map(|column| (format!("{} {} {}", one.database.oid, table.oid, column.number), column))
            })
        });
        let inherited: HashMap<_, _> = inherited.map(|(identity, one)| (identity, format!(".{}", one.name))).collect();
        review.exposures.retain(|name, exposure| {
            names.contains(name) || !inherited.get(&exposure.identity).is_some_and(|end| name.ends_with(end))
        });
        review
    }
}
