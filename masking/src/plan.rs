//! Finds the rule of each column.

use std::collections::{BTreeMap, BTreeSet, HashMap};

pub use crate::constraints::Probe;
use crate::{
    conditions::{self, Dependency},
    constraints,
    links::{self, Link},
    partitions,
    rules::{DatabaseRules, Rows, Rule, Rules},
    schema::{Column, Database, ForeignKey, Table},
    select::{Field, Treatment},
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
    /// By column number, where it is not the default.
    pub treatments: BTreeMap<i16, Treatment>,
    pub probes: Vec<Probe>,
    /// The foreign keys that the rules do not guarantee, with the position of the referenced table.
    pub doubtful_keys: Vec<(&'a ForeignKey, usize)>,
    /// The conditions in the entries of the table and of its ancestors.
    pub omit_where: Vec<&'a str>,
    pub keep_where: Vec<&'a str>,
    /// Includes the conditions of referenced tables.
    pub omitted_when: Option<String>,
    /// The references through which those conditions apply.
    pub(crate) omitted_with: BTreeSet<String>,
    pub dependencies: Vec<Dependency>,
    /// See [`partitions::is_stray`].
    pub(crate) is_stray: bool,
}

pub struct DatabasePlan<'a> {
    pub database: &'a Database,
    pub tables: Vec<TablePlan<'a>>,
    pub(crate) links: Vec<Link>,
    pub copies_large_objects: bool,
    /// A constraint that the rules can violate, and that PostgreSQL does not check while triggers are disabled (M9).
    pub unchecked_constraint: Option<String>,
}

#[derive(Default)]
pub struct Plan<'a> {
    pub rules: Option<&'a Rules>,
    pub databases: Vec<DatabasePlan<'a>>,
    pub skipped: Vec<&'a Database>,
    pub settings: BTreeSet<String>,
    /// Nothing may be copied unless this is empty.
    pub problems: Findings,
    pub warnings: Findings,
    pub notes: Findings,
}

pub(crate) const UNUSED: &str = "the rules name this object, but the source does not have it";
const SHARED: &str = "all columns share one mapping, so a column with guessable values, such as invoice numbers, \
    reveals the others; hint: add version = 2 as the first line, and declare the columns that must stay equal";
const HYPERTABLE: &str = "a hypertable cannot be copied as one, because TimescaleDB's catalog refers to the source's \
    chunks and can contain originals; hint: set as_plain_table = true to get an ordinary table with its rows in child \
    tables";
/// The index of an empty TOAST table has one page.
const EMPTY_TABLE_BYTES: u64 = 8192;
const STRAY: &str = "this table has no rules and looks like a detached partition, so its rows are not copied";

impl<'a> Plan<'a> {
    /// Without rules, only the schema is copied.
    pub fn new(databases: &'a [Database], rules: Option<&'a Rules>) -> Self {
        let settings = rules.iter().flat_map(|rules| &rules.settings).map(|name| name.to_lowercase()).collect();
        let mut plan = Self { rules, settings, ..Self::default() };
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
                plan.warnings.add(UNUSED, format!("database {name}"));
            }
        }
        for name in plan.settings.iter().filter(|name| databases.iter().all(|one| !one.settings.contains(name))) {
            plan.warnings.add(UNUSED, format!("setting {name}"));
        }
        for name in rules.iter().flat_map(|rules| &rules.omit_extensions) {
            if databases.iter().all(|database| !database.extensions.contains(name)) {
                plan.warnings.add(UNUSED, format!("extension {name}"));
            }
        }
        let all = plan.databases.iter().flat_map(|one| &one.tables).flat_map(|table| table.rules.values());
        let risks = all.map(|rule| usize::from(rule.is_keyed()) + usize::from(matches!(rule, Rule::Json(_))));
        if risks.sum::<usize>() > 1 && !rules.is_some_and(Rules::has_own_mappings) {
            plan.warnings.add(SHARED, "version");
        }
        if plan.skipped.len() == databases.len() {
            plan.problems.add("no database would be copied", "the source");
        }
        plan
    }

    fn add_database(&mut self, database: &'a Database, rules: Option<&'a DatabaseRules>, prefix: &str) {
        let empty = |table: &'a Table| TablePlan::new(table, format!("{prefix}{}", table.name));
        let mut plan = DatabasePlan {
            database,
            tables: database.tables.iter().map(empty).collect(),
            links: Vec::new(),
            copies_large_objects: rules.is_some_and(|rules| rules.large_objects),
            unchecked_constraint: None,
        };
        for name in database.settings.iter().filter(|name| !self.settings.contains(*name)) {
            self.notes.add("this role or database setting is not copied, because `settings` does not name it", name);
        }
        for name in &database.hypertables {
            match rules.map(|rules| rules.tables.get(name).is_some_and(|entry| entry.as_plain_table)) {
                Some(false) => self.problems.add(HYPERTABLE, format!("{prefix}{name}")),
                _ => self.warnings.add("this hypertable becomes an ordinary table", format!("{prefix}{name}")),
            }
        }
        if let Some(rules) = rules {
            if database.has_large_objects && !rules.large_objects {
                self.notes.add("the large objects of this database are not copied", &database.name);
            }
            self.check_names(database, rules, prefix);
            plan.tables.iter_mut().for_each(|table| self.assign(database, table, rules));
            plan.links = links::foreign_keys(&plan);
            let declared = links::declared(&plan, rules, &mut self.problems, &mut self.warnings);
            plan.links.extend(declared);
            plan.propagate();
            let groups = links::groups(&plan, rules);
            if self.rules.is_some_and(Rules::has_own_mappings) {
                links::assign_mappings(&mut plan, &groups, &mut self.warnings);
            }
            conditions::apply(&mut plan, &groups, &mut self.problems, &mut self.warnings);
            self.report_missing(&plan, rules);
            constraints::check(&mut plan, &mut self.problems);
        }
        self.databases.push(plan);
    }

    fn check_names(&mut self, database: &Database, rules: &DatabaseRules, prefix: &str) {
        for (name, entry) in &rules.tables {
            let mut found = database.tables.iter().filter(|table| table.name == *name);
            let Some(table) = found.next() else {
                self.warnings.add(UNUSED, format!("{prefix}{name}"));
                continue;
            };
            if found.next().is_some() {
                self.problems
                    .add("several tables have this name, because it contains a dot", format!("{prefix}{name}"));
            }
            if table.kind == 'm' && (entry.omit_where.is_some() || entry.keep_where.is_some()) {
                self.problems
                    .add("this view is computed again, so give its tables the condition", format!("{prefix}{name}"));
            }
            if entry.as_plain_table && !database.hypertables.contains(name) {
                self.warnings
                    .add("as_plain_table has no effect, because this is no hypertable", format!("{prefix}{name}"));
            }
            for column in
                entry.keep.iter().chain(entry.mask.keys()).chain(entry.domain.keys()).chain(entry.references.keys())
            {
                let object = format!("{prefix}{name}.{column}");
                match table.column_named(column) {
                    None => self.warnings.add(UNUSED, object),
                    Some(found)
                        if (found.is_generated || table.kind == 'm')
                            && entry.of(column).is_some_and(|rule| *rule != Rule::Keep) =>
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
        if is_left_out && table.size_bytes > EMPTY_TABLE_BYTES {
            self.notes.add("this table of an extension has no rules, so its rows are not copied", &plan.label);
        }
        plan.is_stray = entries.is_empty() && partitions::is_stray(database, table, rules);
        if plan.is_stray {
            self.warnings.add(STRAY, &plan.label);
        }
        plan.has_rows = rows != Some(Rows::None) && !is_left_out && !plan.is_stray && table.is_populated;
        plan.omit_where = entries.iter().filter_map(|(_, entry)| entry.omit_where.as_deref()).collect();
        plan.keep_where = entries.iter().filter_map(|(_, entry)| entry.keep_where.as_deref()).collect();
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

    /// The positions of the tables that store the rows of a table: its partitions, or else itself.
    pub fn leaves(&self, at: usize) -> Vec<usize> {
        let top = self.tables[at].table;
        let is_below = |table: &Table| self.database.lineage(table).iter().any(|one| one.oid == top.oid);
        match top.kind {
            'p' => (0..self.tables.len())
                .filter(|at| self.tables[*at].table.kind == 'r' && is_below(self.tables[*at].table))
                .collect(),
            _ => vec![at],
        }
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
        for link in self.links.iter().filter(|link| link.is_declared) {
            let oid = self.tables[link.parent].table.oid;
            links.extend(link.columns.iter().map(|(to, from)| (oid, *from, link.child, *to)));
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
    pub(crate) fn new(table: &'a Table, label: String) -> Self {
        Self {
            table,
            label,
            has_rows: false,
            rules: BTreeMap::new(),
            treatments: BTreeMap::new(),
            probes: Vec::new(),
            doubtful_keys: Vec::new(),
            omit_where: Vec::new(),
            keep_where: Vec::new(),
            omitted_when: None,
            omitted_with: BTreeSet::new(),
            dependencies: Vec::new(),
            is_stray: false,
        }
    }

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

    pub fn fields(&self, columns: &[Ruled<'a>]) -> Vec<Field<'a>> {
        let treatment = |column: &Column| self.treatments.get(&column.number).cloned().unwrap_or_default();
        columns.iter().map(|ruled| Field::new(*ruled, treatment(ruled.0))).collect()
    }

    /// Whether a key that contains this column stays unique, if its other columns do.
    pub fn stays_distinct(&self, (column, rule): Ruled<'_>) -> bool {
        rule.is_injective() || self.treatments.get(&column.number).is_some_and(|one| one.anchor.is_some())
    }

    /// Whether a condition decides about the value of this column.
    pub(crate) fn is_conditional(&self, column: &Column) -> bool {
        self.treatments.get(&column.number).is_some_and(|one| one.kept_when.is_some() || one.null_when.is_some())
    }

    /// The `FROM` clause for the user's rows, on either side.
    pub fn stored_rows(&self) -> String {
        format!("{} t {}", self.table.own_rows(), self.table.extension_filter.as_deref().unwrap_or_default())
    }

    /// The `FROM` clause for all rows that are copied.
    pub fn rows(&self) -> String {
        self.filtered(&format!("SELECT t.* FROM {}", self.stored_rows())).unwrap_or_else(|| self.stored_rows())
    }

    /// The `FROM` clause for the rows of a query that are copied. None if all are.
    pub fn filtered(&self, query: &str) -> Option<String> {
        self.omitted_when.as_ref().map(|condition| format!("({query}) t WHERE NOT {condition}"))
    }
}
