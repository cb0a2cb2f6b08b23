//! Finds the rule of each column, and builds the queries that read the source.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ogel_util::quote::{identifier, literal};

pub use crate::constraints::Probe;
use crate::{
    constraints,
    rules::{DatabaseRules, Rows, Rule, Rules},
    schema::{Column, Database, Table},
};

/// Objects, grouped by a statement about them.
#[derive(Debug, Default)]
pub struct Findings(pub BTreeMap<String, BTreeSet<String>>);

impl Findings {
    pub fn add(&mut self, reason: impl Into<String>, object: impl Into<String>) {
        self.0.entry(reason.into()).or_default().insert(object.into());
    }
}

pub struct TablePlan<'a> {
    pub table: &'a Table,
    /// For messages. It includes the database if the source has several.
    pub label: String,
    /// Whether the table has rows in the target.
    pub has_rows: bool,
    /// By column number. Only these columns are ever read (M1).
    pub rules: BTreeMap<i16, &'a Rule>,
    pub probes: Vec<Probe>,
}

pub struct DatabasePlan<'a> {
    pub database: &'a Database,
    pub tables: Vec<TablePlan<'a>>,
    pub copies_large_objects: bool,
    /// A constraint that the rules can violate, and that PostgreSQL does not check while triggers are disabled (M9).
    pub unchecked_constraint: Option<String>,
}

#[derive(Default)]
pub struct Plan<'a> {
    pub databases: Vec<DatabasePlan<'a>>,
    pub skipped: Vec<&'a Database>,
    pub settings: BTreeSet<String>,
    /// Nothing may be copied unless this is empty.
    pub problems: Findings,
    pub notes: Findings,
}

const UNUSED: &str = "the rules name this object, but the source does not have it";

impl<'a> Plan<'a> {
    /// Without rules, only the schema is copied.
    pub fn new(databases: &'a [Database], rules: Option<&'a Rules>) -> Self {
        let settings = rules.iter().flat_map(|rules| &rules.settings).map(|name| name.to_lowercase()).collect();
        let mut plan = Self { settings, ..Self::default() };
        for database in databases {
            let prefix = if databases.len() > 1 { format!("{}/", database.name) } else { String::new() };
            match rules.map(|rules| rules.databases.get(&database.name)) {
                Some(None) => plan.problems.add("this database has no rules", &database.name),
                Some(Some(rules)) if rules.skip => plan.skipped.push(database),
                rules => plan.add_database(database, rules.flatten(), &prefix),
            }
        }
        for name in rules.iter().flat_map(|rules| rules.databases.keys()) {
            if databases.iter().all(|database| database.name != *name) {
                plan.notes.add(UNUSED, format!("database {name}"));
            }
        }
        for name in plan.settings.iter().filter(|name| databases.iter().all(|one| !one.settings.contains(name))) {
            plan.notes.add(UNUSED, format!("setting {name}"));
        }
        if plan.skipped.len() == databases.len() {
            plan.problems.add("no database would be copied", "the source");
        }
        plan
    }

    fn add_database(&mut self, database: &'a Database, rules: Option<&'a DatabaseRules>, prefix: &str) {
        let empty = |table: &'a Table| {
            let label = format!("{prefix}{}", table.name);
            TablePlan { table, label, has_rows: false, rules: BTreeMap::new(), probes: Vec::new() }
        };
        let mut plan = DatabasePlan {
            database,
            tables: database.tables.iter().map(empty).collect(),
            copies_large_objects: rules.is_some_and(|rules| rules.large_objects),
            unchecked_constraint: None,
        };
        for name in database.settings.iter().filter(|name| !self.settings.contains(*name)) {
            self.notes.add("this role or database setting is not copied, because `settings` does not name it", name);
        }
        if let Some(rules) = rules {
            if database.has_large_objects && !rules.large_objects {
                self.notes.add("the large objects of this database are not copied", &database.name);
            }
            self.check_names(database, rules, prefix);
            plan.tables.iter_mut().for_each(|table| self.assign(database, table, rules));
            plan.propagate();
            self.report_missing(&plan, rules);
            constraints::check(&mut plan, &mut self.problems);
        }
        self.databases.push(plan);
    }

    fn check_names(&mut self, database: &Database, rules: &DatabaseRules, prefix: &str) {
        for (name, entry) in &rules.tables {
            let mut found = database.tables.iter().filter(|table| table.name == *name);
            let Some(table) = found.next() else {
                self.notes.add(UNUSED, format!("{prefix}{name}"));
                continue;
            };
            if found.next().is_some() {
                self.problems
                    .add("several tables have this name, because it contains a dot", format!("{prefix}{name}"));
            }
            for column in entry.keep.iter().chain(entry.mask.keys()) {
                let object = format!("{prefix}{name}.{column}");
                match table.column_named(column) {
                    None => self.notes.add(UNUSED, object),
                    Some(found)
                        if (found.is_generated || table.kind == 'm') && entry.of(column) != Some(&Rule::Keep) =>
                    {
                        self.problems.add("this column is computed again, so mask its inputs instead", object);
                    }
                    Some(_) => {}
                }
            }
        }
    }

    /// Applies the entries of a table and of its ancestors.
    fn assign(&mut self, database: &'a Database, plan: &mut TablePlan<'a>, rules: &'a DatabaseRules) {
        let (table, lineage) = (plan.table, database.lineage(plan.table));
        let entries: Vec<_> = lineage.iter().filter_map(|one| Some((one, rules.tables.get(&one.name)?))).collect();
        let rows = entries.iter().rev().find_map(|(_, entry)| entry.rows);
        let is_left_out = table.extension_filter.is_some() && entries.is_empty();
        plan.has_rows = rows != Some(Rows::None) && !is_left_out && table.is_populated;
        if plan.has_rows && !table.is_logged && table.kind == 'r' {
            self.notes.add("this table is unlogged, so its rows are not copied", &plan.label);
            plan.has_rows = false;
        }
        for column in table.columns.iter().filter(|column| !column.is_generated && table.kind != 'm') {
            let owners = entries.iter().filter(|(owner, _)| owner.column_named(&column.name).is_some());
            let mut found = owners.filter_map(|(_, entry)| entry.of(&column.name));
            let Some(rule) = found.next() else { continue };
            if found.any(|other| other != rule) {
                self.problems.add("the rule of this column differs from that in a parent table", plan.describe(column));
            }
            plan.rules.insert(column.number, rule);
        }
    }

    fn report_missing(&mut self, plan: &DatabasePlan<'a>, rules: &DatabaseRules) {
        for one in plan.tables.iter().filter(|one| one.has_rows && one.table.kind != 'm') {
            if plan.database.lineage(one.table).iter().all(|table| !rules.tables.contains_key(&table.name)) {
                self.problems.add("this table has no rules", &one.label);
                continue;
            }
            for column in one.table.columns.iter().filter(|column| !column.is_generated) {
                if !one.rules.contains_key(&column.number) {
                    self.problems.add("this column has no rule", one.describe(column));
                }
            }
        }
    }
}

impl DatabasePlan<'_> {
    pub(crate) fn positions(&self) -> HashMap<u32, usize> {
        self.tables.iter().enumerate().map(|(at, plan)| (plan.table.oid, at)).collect()
    }

    /// Gives a column that is not masked the rule of the column that it references (M3) or inherits.
    fn propagate(&mut self) {
        let (positions, mut links) = (self.positions(), Vec::new());
        for (at, table) in self.database.tables.iter().enumerate() {
            for key in &table.foreign_keys {
                links.extend(key.columns.iter().zip(&key.referenced).map(|(to, from)| (key.table, *from, at, *to)));
            }
            for parent in table.parents.iter().filter_map(|oid| self.database.table(*oid)) {
                let link = |from: &Column| Some((parent.oid, from.number, at, table.column_named(&from.name)?.number));
                links.extend(parent.columns.iter().filter_map(link));
            }
        }
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            for (oid, from, at, to) in &links {
                let rule = positions.get(oid).and_then(|parent| self.tables[*parent].rules.get(from).copied());
                let Some(rule) = rule.filter(|rule| !matches!(rule, Rule::Keep | Rule::Sql(_))) else { continue };
                let child = &mut self.tables[*at];
                let is_stored = child.table.column(*to).is_some_and(|column| !column.is_generated);
                if is_stored && matches!(child.rules.get(to), None | Some(Rule::Keep)) {
                    child.rules.insert(*to, rule);
                    has_changed = true;
                }
            }
        }
    }
}

/// A column with its rule.
pub type Ruled<'a> = (&'a Column, &'a Rule);

impl<'a> TablePlan<'a> {
    pub fn is_copied(&self) -> bool {
        self.has_rows && self.table.kind == 'r'
    }

    pub fn describe(&self, column: &Column) -> String {
        format!("{}.{}", self.label, column.name)
    }

    pub fn ruled(&self, column: &'a Column) -> Option<Ruled<'a>> {
        Some((column, self.rules.get(&column.number)?))
    }

    pub fn columns(&self) -> Vec<Ruled<'a>> {
        self.table.columns.iter().filter_map(|column| self.ruled(column)).collect()
    }

    /// The `FROM` clause for all rows that are copied.
    pub fn rows(&self) -> String {
        format!("ONLY {} t {}", self.table.sql_name, self.table.extension_filter.as_deref().unwrap_or_default())
    }
}

/// The expressions that the source evaluates for the table `t`. Keyed rules are applied to their results.
pub fn select_list(columns: &[Ruled<'_>]) -> String {
    let expression = |(column, rule): &Ruled<'_>| {
        let (name, type_name) = (identifier(&column.name), &column.type_name);
        match rule {
            Rule::Null => "NULL::text".to_owned(),
            Rule::Constant(value) => format!("{}::{type_name}", literal(&constraints::constant_text(value))),
            Rule::Round(step) => format!("(round(t.{name}::numeric / {step}) * {step})::{type_name}"),
            Rule::Sql(sql) => format!("({sql}\n)::{type_name}"),
            _ => format!("t.{name}"),
        }
    };
    columns.iter().map(expression).collect::<Vec<_>>().join(", ")
}

pub fn name_list(columns: &[Ruled<'_>]) -> String {
    columns.iter().map(|(column, _)| identifier(&column.name)).collect::<Vec<_>>().join(", ")
}
