//! Proposes rules from the names, types and constraints of the columns, and from questions about a sample of the rows.
//!
//! - `names`: what names suggest.
//! - `dates`: which dates may share an offset.
//! - `file`: the text of the proposal.

mod dates;
mod file;
mod names;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, HashMap},
};

pub use file::rules_file;
use ogel_util::quote::{identifier, literal};

use crate::{
    constraints::misfit,
    links,
    plan::TablePlan,
    rules::{DEFAULT_SHIFT_DAYS, Rule},
    schema::{Column, Database, Kind, Table},
    transform::PASSWORD_PREFIXES,
};

/// Ends cycles of references.
const MAX_REFERENCES: usize = 20;
/// The number of keys with which the values of a column are compared.
const MAX_CANDIDATES: usize = 4;
const SAMPLE_ROWS: u32 = 1000;
const IS_FREE_TEXT: &str =
    r#"count(DISTINCT v) > 100 OR bool_or(length(v) > 64 OR v::text COLLATE "C" ~ '@|\d{5}| .* ')"#;
/// Values such as `unread` or `timeline.days`.
const IS_IDENTIFIER: &str = r#"count(DISTINCT v) <= 100 AND bool_and(v COLLATE "C" ~ '^([a-z_.-]\d?\d?)*$')"#;
const SENSITIVE: &str = "a name suggests sensitive data, so use \"null\" or a constant, unless it may be kept";
const NO_RULE: &str = "no built-in rule fits its type and constraints; use a constant or an expression";

/// Answers questions about the source with yes or no, so that no value can reach the proposal.
pub trait Sample {
    /// Whether a query returns a row. False if it fails.
    fn exists(&mut self, database: &Database, query: &str) -> bool;
    /// Whether the masked sample satisfies the table's constraints and indexes.
    fn accepts(&mut self, database: &Database, plan: &TablePlan<'_>) -> bool;
}

#[derive(Clone)]
struct Choice {
    /// None if the user must decide.
    rule: Option<Rule>,
    /// Why the rule needs a review, or why there is none.
    reason: Option<&'static str>,
}

impl Choice {
    fn of(rule: Rule, reason: Option<&'static str>) -> Self {
        Self { rule: Some(rule), reason }
    }
}

type Source<'a> = (&'a Table, &'a Column);

struct Proposal<'a> {
    database: &'a Database,
    /// The references without a foreign key, by table and column.
    inferred: HashMap<(u32, i16), Source<'a>>,
    /// For the columns that reference nothing.
    choices: HashMap<(u32, i16), Choice>,
}

/// A query that returns a row if the sampled values `v` of a column satisfy an aggregate condition.
fn sampled((table, column): Source<'_>, condition: &str) -> String {
    let name = identifier(&column.name);
    let value = if column.is_array { format!("unnest({name})") } else { name.clone() };
    let values = format!("SELECT {value} FROM {} WHERE {name} IS NOT NULL LIMIT {SAMPLE_ROWS}", table.sql_name);
    format!("SELECT FROM ({values}) s (v) HAVING {condition}")
}

impl<'a> Proposal<'a> {
    fn new(database: &'a Database, sample: &mut dyn Sample, password: &str) -> Self {
        let mut proposal = Self { database, inferred: HashMap::new(), choices: HashMap::new() };
        let tables =
            Vec::from_iter(database.tables.iter().filter(|table| Self::covers(table) && !proposal.is_omitted(table)));
        let keys = tables.iter().filter(|table| table.parents.is_empty()).flat_map(|table| {
            let single = table.unique_keys.iter().filter(|key| key.is_plain && key.columns.len() == 1);
            single.filter_map(|key| Some(((*table, table.column(key.columns[0])?), key.is_primary)))
        });
        let keys = Vec::from_iter(keys);
        for table in tables {
            for column in proposal.own_columns(table) {
                let place = (table.oid, column.number);
                if proposal.referenced((table, column)).is_some() {
                    continue;
                }
                let mut candidates = candidate_keys((table, column), &keys);
                // Two keys must not reference each other.
                candidates.retain(|key| {
                    proposal.referenced(*key).is_none_or(|(one, other)| (one.oid, other.number) != place)
                });
                match candidates.iter().find(|key| sample.exists(database, &agrees((table, column), **key))) {
                    Some(key) => proposal.inferred.extend([(place, *key)]),
                    None => {
                        let facts = Facts { database, table, column, names_key: !candidates.is_empty(), password };
                        proposal.choices.insert(place, facts.choose(sample));
                    }
                }
            }
            proposal.satisfy_constraints(table, sample);
            proposal.separate_dates(table, sample);
        }
        proposal
    }

    fn covers(table: &Table) -> bool {
        table.kind != 'm' && table.extension_filter.is_none()
    }

    fn is_omitted(&self, table: &Table) -> bool {
        let mut keys = self.database.tables.iter().flat_map(|one| &one.foreign_keys);
        table.parents.is_empty() && names::is_disposable(table) && keys.all(|key| key.table != table.oid)
    }

    fn own_columns<'t>(&self, table: &'t Table) -> Vec<&'t Column> {
        let parents: Vec<_> = table.parents.iter().filter_map(|oid| self.database.table(*oid)).collect();
        let is_own = |column: &&Column| parents.iter().all(|parent| parent.column_named(&column.name).is_none());
        table.columns.iter().filter(|column| !column.is_generated).filter(is_own).collect()
    }

    /// The column whose rule this one takes. A foreign key can also be declared on partitions alone.
    fn referenced(&self, (table, column): Source<'_>) -> Option<Source<'a>> {
        let parent = table.parents.iter().filter_map(|oid| self.database.table(*oid));
        let inherited = parent.filter_map(|parent| Some((parent, parent.column_named(&column.name)?))).next();
        let children = self.database.tables.iter().filter(|one| table.kind == 'p' && one.parents == [table.oid]);
        let declared = [table].into_iter().chain(children).find_map(|one| {
            let number = one.column_named(&column.name)?.number;
            one.foreign_keys.iter().filter(|key| !key.is_derived).find_map(|key| {
                let (parent, at) =
                    (self.database.table(key.table)?, key.columns.iter().position(|own| *own == number)?);
                Some((parent, parent.column(key.referenced[at])?))
                    .filter(|(parent, other)| (parent.oid, other.number) != (one.oid, number))
            })
        });
        inherited.or(declared).or_else(|| self.inferred.get(&(table.oid, column.number)).copied())
    }

    fn choice(&self, table: &Table, column: &Column) -> Choice {
        let chain = std::iter::successors(self.referenced((table, column)), |source| self.referenced(*source));
        let Some((parent, key)) = chain.take(MAX_REFERENCES).last() else {
            return self
                .choices
                .get(&(table.oid, column.number))
                .cloned()
                .unwrap_or(Choice { rule: None, reason: Some(NO_RULE) });
        };
        // The ID of a row in a list of diagnoses reveals as much as its name.
        let target = self.referenced((table, column)).map_or(parent, |(target, _)| target);
        let is_sensitive = names::is_sensitive(&column.name) || names::is_sensitive(&target.name);
        let kept = Choice { rule: (!is_sensitive).then_some(Rule::Keep), reason: is_sensitive.then_some(SENSITIVE) };
        match self.choices.get(&(parent.oid, key.number)) {
            Some(Choice { rule: Some(Rule::Keep), .. }) => kept,
            Some(Choice { rule: Some(rule), .. }) => Choice::of(rule.clone(), None),
            Some(_) => Choice { rule: None, reason: Some("it needs the rule of the column that it references") },
            // The key is generated, belongs to an extension, or is part of a cycle.
            None if matches!(key.kind, Kind::Integer | Kind::Uuid) => kept,
            None => Choice { rule: None, reason: Some("it references a column that has no rule") },
        }
    }

    /// The table itself, or the partition on which its rules are tried.
    fn largest_leaf(&self, table: &Table) -> Option<&'a Table> {
        let database = self.database;
        let leaves = database
            .tables
            .iter()
            .filter(|one| one.kind == 'r' && database.lineage(one).iter().any(|top| top.oid == table.oid));
        leaves.max_by_key(|one| one.size_bytes)
    }

    /// If the proposed rules violate a constraint, masks one column after the other with the first rule that passes.
    fn satisfy_constraints(&mut self, table: &'a Table, sample: &mut dyn Sample) {
        let database = self.database;
        let Some(leaf) = self.largest_leaf(table) else { return };
        let masked = self.own_columns(table).into_iter().filter_map(|column| {
            let rule = self.choices.get(&(table.oid, column.number))?.rule.clone()?;
            (rule != Rule::Keep).then_some((column, rule))
        });
        let (mut doubtful, mut accepted): (Vec<_>, Vec<_>) =
            masked.partition(|(column, _)| leaf.column_named(&column.name).is_some_and(|one| leaf.is_constrained(one)));
        let mut passes = |rules: &[(&Column, Rule)]| sample.accepts(database, &trial(database, (table, leaf), rules));
        if doubtful.is_empty() || passes(&[accepted.clone(), doubtful.clone()].concat()) {
            return;
        }
        // The dates of a row keep their order only together.
        let is_shifted = |(_, rule): &(&Column, Rule)| matches!(rule, Rule::Shift(_));
        let dates = Vec::from_iter(doubtful.iter().filter(|one| is_shifted(one)).cloned());
        if !dates.is_empty() && passes(&[accepted.clone(), dates.clone()].concat()) {
            doubtful.retain(|one| !is_shifted(one));
            accepted.extend(dates);
        } else {
            // A birth date can be compared with the other dates.
            let all = doubtful.iter().filter(|(column, _)| column.kind == Kind::Date);
            let dates = Vec::from_iter(all.map(|(column, _)| (*column, Rule::Shift(DEFAULT_SHIFT_DAYS))));
            if !dates.is_empty() && passes(&[accepted.clone(), dates.clone()].concat()) {
                doubtful.retain(|(column, _)| column.kind != Kind::Date);
                self.choices
                    .extend(dates.iter().map(|(one, rule)| ((table.oid, one.number), Choice::of(rule.clone(), None))));
                accepted.extend(dates);
            }
        }
        for (column, first) in doubtful {
            let mut others = [first.clone()]
                .into_iter()
                .chain(fitting_rules(table, column).into_iter().filter(|rule| *rule != first));
            let found = others.find(|rule| passes(&[accepted.clone(), vec![(column, rule.clone())]].concat()));
            accepted.extend(found.clone().map(|rule| (column, rule)));
            let choice = match found {
                Some(rule) if rule == first => continue,
                Some(rule) => Choice::of(rule, Some("the usual rule violates a constraint")),
                None => Choice { rule: None, reason: Some(NO_RULE) },
            };
            self.choices.insert((table.oid, column.number), choice);
        }
    }
}

/// A plan for one partition, or the table itself, that keeps all other columns.
fn trial<'p>(database: &Database, (table, leaf): (&Table, &'p Table), rules: &'p [(&Column, Rule)]) -> TablePlan<'p> {
    let mut plan = TablePlan::new(leaf, leaf.name.clone());
    let mut by_name = BTreeMap::from_iter(rules.iter().map(|(column, rule)| (&column.name, (*column, rule))));
    for column in leaf.columns.iter().filter(|column| !column.is_generated) {
        let found = by_name.remove(&column.name);
        plan.rules.insert(column.number, found.map_or(&Rule::Keep, |(_, rule)| rule));
        if let Some((own, _)) = found {
            plan.treatments.entry(column.number).or_default().mapping =
                links::column_mapping(&database.column_name(table, own));
        }
    }
    links::anchor_dates(&mut plan, &links::row_mapping(&database.name, &table.name), |_| false);
    plan
}

/// The keys that the name of a column suggests, the most likely first.
fn candidate_keys<'a>((table, column): Source<'_>, keys: &[(Source<'a>, bool)]) -> Vec<Source<'a>> {
    let is_own_key = table.unique_keys.iter().any(|key| key.columns == [column.number]);
    let can_refer = matches!(column.kind, Kind::Integer | Kind::Uuid | Kind::Text | Kind::Citext | Kind::Bpchar);
    if !can_refer || column.has_generator || names::framework_table(table).is_some() {
        return Vec::new();
    }
    let scored =
        keys.iter().filter(|((_, key), _)| key.kind == column.kind).filter_map(|((parent, key), is_primary)| {
            let score = names::reference_score((table, &column.name), (parent, &key.name), *is_primary);
            // Two keys of the same name would reference each other.
            let is_mutual = is_own_key && key.name == column.name && !key.has_generator;
            let is_self = (parent.oid, key.number) == (table.oid, column.number);
            (score > 0 && !is_mutual && !is_self).then_some((score, (*parent, *key)))
        });
    let mut scored = Vec::from_iter(scored);
    scored.sort_by_key(|(score, _)| Reverse(*score));
    scored.into_iter().take(MAX_CANDIDATES).map(|(_, key)| key).collect()
}

/// Without a foreign key, some rows have usually lost their parent.
fn agrees(source: Source<'_>, (parent, key): Source<'_>) -> String {
    let is_found = format!("EXISTS (SELECT FROM {} p WHERE p.{} = s.v)", parent.sql_name, identifier(&key.name));
    sampled(source, &format!("avg(({is_found})::int) FILTER (WHERE v::text NOT IN ('', '0')) >= 0.9"))
}

/// Whether a constraint has the form `column IN (…)`.
fn lists_values(column: &Column, check: &str) -> bool {
    let Some((subject, _)) = check.split_once(" = ANY (").filter(|_| !check.contains(" OR ")) else { return false };
    let subject = subject.trim_start_matches("CHECK ").split("::").next().unwrap_or_default();
    [&column.name, "VALUE"].contains(&subject.trim_matches(['(', ')', '"']))
}

/// The numbers and strings in the constraints of a column.
fn literals(column: &Column) -> Vec<String> {
    let mut found = Vec::new();
    for check in &column.checks {
        for (at, part) in check.split('\'').enumerate() {
            let words = part.split(|one: char| !one.is_alphanumeric() && !"._".contains(one));
            let numbers = words.filter(|word| word.starts_with(|one: char| one.is_ascii_digit()));
            found.extend(if at % 2 == 1 { vec![part] } else { numbers.collect() }.into_iter().map(str::to_owned));
        }
    }
    found
}

/// The rules that can mask a column, the best first.
fn fitting_rules(table: &Table, column: &Column) -> Vec<Rule> {
    let type_name = column.type_name.rsplit('.').next().and_then(|name| name.split(' ').next());
    let zero = match type_name {
        _ if column.is_array => Some("{}"),
        Some("tsvector" | "hstore") => Some(""),
        Some("interval" | "money") => Some("0"),
        Some("time") => Some("00:00"),
        _ if column.kind == Kind::Json => Some("{}"),
        _ => (column.kind == Kind::Float).then_some("0"),
    };
    let vector = (type_name == Some("vector"))
        .then(|| Rule::Sql(format!("array_fill(1, ARRAY[cardinality({}::real[])])", identifier(&column.name))));
    let birth = names::is_birth_date(&column.name).then_some(Rule::ShiftAlone(DEFAULT_SHIFT_DAYS));
    let by_type =
        [Rule::Scramble, Rule::Uuid, Rule::Shift(DEFAULT_SHIFT_DAYS), Rule::Json(Default::default()), Rule::Null];
    let is_number = matches!(column.kind, Kind::Integer | Kind::Numeric | Kind::Float);
    let constants = zero.map(str::to_owned).into_iter().chain(literals(column).into_iter().take(MAX_CANDIDATES));
    let constants = constants.chain((is_number && !column.checks.is_empty()).then(|| "1".to_owned()));
    let all = names::rule(&column.name).into_iter().chain(birth).chain(by_type).chain(vector);
    // A later row could exceed the limit, even if the sample does not.
    let has_limit = is_number && column.checks.iter().any(|check| check.contains(" < ") || check.contains(" <= "));
    let mut keys = table.unique_keys.iter().filter(|key| key.columns.contains(&column.number));
    let allows_nulls = keys.all(|key| key.are_nulls_distinct && key.columns.len() > 1);
    let is_usable = |rule: &Rule| {
        let stays_unique = rule.is_injective() || matches!(rule, Rule::Shift(_)) || allows_nulls && *rule == Rule::Null;
        misfit(column, rule).is_none()
            && (stays_unique || !table.is_unique(column.number))
            && !(has_limit && *rule == Rule::Scramble && !table.is_unique(column.number))
    };
    all.chain(constants.map(|text| Rule::Constant(text.into()))).filter(is_usable).collect()
}

fn is_text(column: &Column) -> bool {
    column.kind == Kind::Text && !column.is_array
}

/// A column that references nothing.
struct Facts<'a> {
    database: &'a Database,
    table: &'a Table,
    column: &'a Column,
    /// Its name suggests a reference, but its values do not.
    names_key: bool,
    password: &'a str,
}

impl Facts<'_> {
    fn holds(&self, sample: &mut dyn Sample, condition: &str) -> bool {
        sample.exists(self.database, &sampled((self.table, self.column), condition))
    }

    fn choose(&self, sample: &mut dyn Sample) -> Choice {
        let (table, column) = (self.table, self.column);
        if let Some(reason) = self.keeps(sample) {
            return Choice { rule: (reason != Some(SENSITIVE)).then_some(Rule::Keep), reason };
        }
        if table.partition_key.contains(&column.number) {
            return Choice {
                rule: None,
                reason: Some("a partition key can only be kept; add it to keep, or omit the rows"),
            };
        }
        let password = Rule::Password(self.password.into());
        if names::is_password(&column.name) && misfit(column, &password).is_none() && !table.is_unique(column.number) {
            let text = if column.kind == Kind::Bytea { "encode(v, 'escape')" } else { "v::text" };
            let prefixes =
                PASSWORD_PREFIXES.map(|(prefix, _)| format!("starts_with({text} COLLATE \"C\", {})", literal(prefix)));
            if self.holds(sample, &format!("bool_or({})", prefixes.join(" OR "))) {
                return Choice::of(password, Some("every account gets this password"));
            }
        }
        if let Some(rule) = self.versions(sample) {
            return Choice::of(rule, Some("this keeps the schema versions in the table, and empties the other values"));
        }
        if let Some(rule) = self.default_code(sample) {
            return Choice::of(rule, Some("its values look like codes, so all rows get the default; consider keep"));
        }
        let Some(rule) = fitting_rules(table, column).into_iter().next() else {
            return Choice { rule: None, reason: Some(NO_RULE) };
        };
        let is_id = matches!(column.kind, Kind::Integer | Kind::Uuid) && names::reference_stem(&column.name).is_some();
        let reason = match rule {
            _ if is_id => Some("named like a reference, but no key has its values; keep it if it is one"),
            Rule::Json(_) => Some("keys are scrambled too; name the paths that the application reads"),
            Rule::Constant(_) | Rule::Sql(_) => Some("all rows get one value, because no other rule fits"),
            _ => None,
        };
        Choice::of(rule, reason)
    }

    /// Whether the column accepts any text in any row.
    fn is_free(&self) -> bool {
        let (table, column) = (self.table, self.column);
        is_text(column) && !table.is_unique(column.number) && !table.is_constrained(column)
    }

    /// The rule for the values of a table of settings, if the application records its schema version there.
    fn versions(&self, sample: &mut dyn Sample) -> Option<Rule> {
        let (table, column) = (self.table, self.column);
        if !self.is_free() || !column.name.to_lowercase().ends_with("value") {
            return None;
        }
        let is_key = |one: &Column| table.unique_keys.iter().any(|key| key.columns == [one.number]);
        let key =
            table.columns.iter().find(|one| is_text(one) && is_key(one) && names::is_attribute(table, &one.name))?;
        let (name, value) = (identifier(&key.name), identifier(&column.name));
        let is_version = format!("{name} LIKE '%version' AND {value} ~ '^[0-9.]+$'");
        let is_found = sample.exists(self.database, &format!("SELECT FROM {} WHERE {is_version}", table.sql_name));
        is_found.then(|| Rule::Sql(format!("CASE WHEN {is_version} THEN {value} ELSE '' END")))
    }

    /// An application can fail on a scrambled code. It knows the default, which the schema reveals anyway.
    fn default_code(&self, sample: &mut dyn Sample) -> Option<Rule> {
        let (text, _) = self.column.expression.as_deref()?.strip_prefix('\'')?.split_once("'::")?;
        let is_word = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
        let is_code = is_word
            && self.is_free()
            && names::rule(&self.column.name).is_none()
            && self.holds(sample, &format!("count(*) = 0 OR {IS_IDENTIFIER}"));
        is_code.then(|| Rule::Constant(text.into()))
    }

    /// Returns none if the column is masked, and otherwise the reason for a review or a decision, if any.
    fn keeps(&self, sample: &mut dyn Sample) -> Option<Option<&'static str>> {
        let (table, column) = (self.table, self.column);
        if names::framework_table(table).is_some() && !["author", "installed_by"].contains(&column.name.as_str()) {
            return Some(None);
        }
        let is_sensitive = [&column.name, &column.type_name, &table.name].iter().any(|name| names::is_sensitive(name));
        let is_listed = column.checks.iter().any(|check| lists_values(column, check));
        let is_flag = column.kind == Kind::Integer
            && names::is_flag(&column.name)
            && self.holds(sample, "count(*) = 0 OR bool_and(v IN (0, 1))");
        if matches!(column.kind, Kind::Bool | Kind::Enum) || is_flag {
            return Some(is_sensitive.then_some(SENSITIVE));
        }
        if is_listed {
            return Some(Some(if is_sensitive { SENSITIVE } else { "a constraint lists its values" }));
        }
        let is_partition_key = |one: &Column| one.kind == Kind::Date && table.partition_key.contains(&one.number);
        if is_partition_key(column) {
            return Some(Some("a partition key cannot be masked"));
        }
        if column.kind == Kind::Date
            && !names::is_birth_date(&column.name)
            && table.columns.iter().any(is_partition_key)
        {
            return Some(Some("a shift would change its order with the partition key"));
        }
        if let Some(reason) = self.keeps_id(sample) {
            return Some(reason);
        }
        let is_attribute = is_text(column) && !is_sensitive && names::is_attribute(table, &column.name);
        if is_attribute && self.holds(sample, IS_IDENTIFIER) {
            return Some(Some("it looks like the name of an attribute, by which the application finds the value"));
        }
        let is_code = names::is_code(&column.name)
            && !is_sensitive
            && !column.is_array
            && match column.kind {
                Kind::Integer => !self.holds(sample, "max(abs(v::numeric)) > 99999"),
                Kind::Text | Kind::Bpchar | Kind::Citext => !self.holds(sample, IS_FREE_TEXT),
                _ => false,
            };
        is_code.then_some(Some("its name and values suggest a code that the application interprets"))
    }

    fn keeps_id(&self, sample: &mut dyn Sample) -> Option<Option<&'static str>> {
        let (table, column) = (self.table, self.column);
        let (is_id, stem) = (column.name.eq_ignore_ascii_case("id"), names::reference_stem(&column.name));
        let is_key = table.unique_keys.iter().any(|key| key.is_primary && key.columns == [column.number]);
        let is_own = is_id || is_key && stem.is_some();
        match column.kind {
            Kind::Integer if column.has_generator => return Some(None),
            Kind::Integer if is_own => {
                let is_natural = !is_id || self.holds(sample, "max(v) >= 10000000");
                let reason =
                    "no sequence fills it, so it may be a natural key such as a phone number; if so, scramble it";
                return Some(is_natural.then_some(reason));
            }
            // A random UUID that is not an ID is often a token.
            Kind::Uuid if is_own => return (!names::holds_secrets(table)).then_some(None),
            Kind::Integer | Kind::Uuid | Kind::Text => {}
            _ => return None,
        }
        let stem = stem?;
        let reason = |usual| Some(if names::is_sensitive(&column.name) { SENSITIVE } else { usual });
        let has_sibling = |words: Vec<String>| table.columns.iter().any(|one| names::words(&one.name) == words);
        let is_polymorphic = has_sibling([&stem[..], &["type".into()]].concat())
            || stem == ["object"] && has_sibling(names::words("content_type_id"));
        if is_polymorphic
            && !names::is_personal_identifier(&stem)
            && !self.holds(sample, r"bool_or(v::text !~ '^(\d+|[0-9a-f-]{36})$')")
        {
            return Some(reason("with the type beside it, it looks like a reference to one of several tables"));
        }
        let is_unused = self.names_key && column.kind != Kind::Text && !self.holds(sample, "count(*) > 0");
        is_unused.then(|| reason("it is named like a reference, and has no values yet"))
    }
}
