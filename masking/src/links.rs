//! Finds the columns that must stay equal, and gives all others their own mapping (M12).

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ogel_util::quote::identifier;

use crate::{
    plan::{DatabasePlan, Findings, TablePlan, UNUSED},
    rules::{DatabaseRules, Rule},
    schema::{Column, Kind},
};

/// A column: the position of its table in the plan, and its number.
pub(crate) type Place = (usize, i16);

/// A foreign key, or a reference that the rules declare.
pub struct Link {
    pub name: String,
    pub child: usize,
    pub parent: usize,
    /// The referencing and the referenced columns.
    pub columns: Vec<(i16, i16)>,
    pub operators: Vec<String>,
    pub is_declared: bool,
    /// Whether every row of the source has its parent.
    pub is_enforced: bool,
}

const ONE_OFFSET: &str = "all dates of this column move by the same offset, because they form a key, so one known date \
    reveals the others";

/// Omits the copies of a foreign key that PostgreSQL creates for the partitions of the referenced table.
pub(crate) fn foreign_keys(plan: &DatabasePlan<'_>) -> Vec<Link> {
    let (positions, mut links) = (plan.positions(), Vec::new());
    for (child, table) in plan.database.tables.iter().enumerate() {
        for key in table.foreign_keys.iter().filter(|key| !key.is_derived) {
            links.extend(positions.get(&key.table).map(|parent| Link {
                name: key.name.clone(),
                child,
                parent: *parent,
                columns: key.columns.iter().copied().zip(key.referenced.iter().copied()).collect(),
                operators: key.operators.clone(),
                is_declared: false,
                is_enforced: !table.unvalidated.contains(&key.name),
            }));
        }
    }
    links
}

pub(crate) fn declared(
    plan: &DatabasePlan<'_>,
    rules: &DatabaseRules,
    problems: &mut Findings,
    warnings: &mut Findings,
) -> Vec<Link> {
    let find = |name: &str| {
        let mut tables = plan.database.tables.iter().enumerate();
        tables.find_map(|(at, one)| Some((at, one.column_named(name.strip_prefix(&one.name)?.strip_prefix('.')?)?)))
    };
    let mut links = Vec::new();
    for (child, table) in plan.tables.iter().enumerate() {
        for (name, target) in rules.entries(plan.database, table.table).flat_map(|entry| &entry.references) {
            let Some(column) = table.table.column_named(name) else { continue };
            match find(target) {
                None => warnings.add(UNUSED, target),
                Some((_, other)) if !other.is_comparable_with(column) => {
                    problems
                        .add("this column and the one that it references have different types", table.describe(column));
                }
                Some((parent, other)) => links.push(Link {
                    name: name.clone(),
                    child,
                    parent,
                    columns: vec![(column.number, other.number)],
                    operators: vec!["=".into()],
                    is_declared: true,
                    is_enforced: false,
                }),
            }
        }
    }
    links
}

/// Each column of a child table or partition, with the column of its parent.
pub(crate) fn inherited(plan: &DatabasePlan<'_>) -> Vec<(Place, Place)> {
    let (positions, mut pairs) = (plan.positions(), Vec::new());
    for (at, table) in plan.database.tables.iter().enumerate() {
        for parent in table.parents.iter().filter_map(|oid| positions.get(oid)) {
            let pair = |from: &Column| Some(((at, table.column_named(&from.name)?.number), (*parent, from.number)));
            pairs.extend(plan.database.tables[*parent].columns.iter().filter_map(pair));
        }
    }
    pairs
}

/// Columns that must stay equal.
pub(crate) struct Group {
    pub members: Vec<Place>,
    /// The name of the column from which the others derive. It does not change when references are added.
    origin: String,
    pub domains: BTreeSet<String>,
    /// Whether more than inheritance connects the members.
    is_linked: bool,
}

fn root(parents: &mut HashMap<Place, Place>, mut place: Place) -> Place {
    while let Some(parent) = parents.get(&place).copied() {
        if let Some(next) = parents.get(&parent).copied() {
            parents.insert(place, next);
        }
        place = parent;
    }
    place
}

pub(crate) fn groups(plan: &DatabasePlan<'_>, rules: &DatabaseRules) -> Vec<Group> {
    let pairs =
        |link: &Link| Vec::from_iter(link.columns.iter().map(|ends| ((link.child, ends.0), (link.parent, ends.1))));
    let mut edges = Vec::from_iter(plan.links.iter().flat_map(pairs));
    let mut linked = BTreeSet::from_iter(edges.iter().map(|edge| edge.0));
    edges.extend(inherited(plan));
    let derived = BTreeSet::from_iter(edges.iter().map(|edge| edge.0));
    let mut domains: HashMap<Place, &String> = HashMap::new();
    let mut first_members: HashMap<&String, Place> = HashMap::new();
    for (at, table) in plan.database.tables.iter().enumerate() {
        for (name, domain) in rules.tables.get(&table.name).iter().flat_map(|entry| &entry.domain) {
            let Some(place) = table.column_named(name).map(|column| (at, column.number)) else { continue };
            domains.insert(place, domain);
            linked.insert(place);
            edges.push((place, *first_members.entry(domain).or_insert(place)));
        }
    }
    let mut parents = HashMap::new();
    for (one, other) in edges {
        let (one, other) = (root(&mut parents, one), root(&mut parents, other));
        parents.extend((one != other).then_some((one, other)));
    }
    let mut members: BTreeMap<Place, Vec<(Place, String)>> = BTreeMap::new();
    for (at, table) in plan.database.tables.iter().enumerate() {
        for column in &table.columns {
            let (place, name) = ((at, column.number), plan.database.column_name(table, column));
            members.entry(root(&mut parents, place)).or_default().push((place, name));
        }
    }
    let group = |members: Vec<(Place, String)>| Group {
        origin: members
            .iter()
            .map(|(place, name)| (derived.contains(place), name))
            .min()
            .map(|one| one.1.clone())
            .unwrap_or_default(),
        domains: members.iter().filter_map(|(place, _)| Some(domains.get(place)?.to_string())).collect(),
        is_linked: members.iter().any(|(place, _)| linked.contains(place)),
        members: members.into_iter().map(|(place, _)| place).collect(),
    };
    members.into_values().map(group).collect()
}

pub(crate) fn assign_mappings(plan: &mut DatabasePlan<'_>, groups: &[Group], warnings: &mut Findings) {
    let mut linked = BTreeSet::new();
    for group in groups {
        let mapping =
            group.domains.first().map_or_else(|| column_mapping(&group.origin), |name| format!("domain {name}"));
        for (at, number) in &group.members {
            if plan.tables[*at].rules.get(number).is_some_and(|rule| rule.is_keyed()) {
                plan.tables[*at].treatments.entry(*number).or_default().mapping = mapping.clone();
                linked.extend(group.is_linked.then_some((*at, *number)));
            }
        }
    }
    for (at, table) in plan.tables.iter_mut().enumerate() {
        let top = plan.database.lineage(table.table)[0];
        let mapping = row_mapping(&plan.database.name, &top.name);
        for column in anchor_dates(table, &mapping, |column| linked.contains(&(at, column.number))) {
            if table.has_rows && table.table.parents.is_empty() {
                warnings.add(ONE_OFFSET, table.describe(column));
            }
        }
    }
}

pub(crate) fn column_mapping(name: &str) -> String {
    format!("column {name}")
}

pub(crate) fn row_mapping(database: &str, table: &str) -> String {
    format!("rows {database}/{table}")
}

/// Makes the dates of a row move together. Their offset depends on the other columns of the unique keys that contain
/// such a date, so those keys stay unique. Returns the columns in which all rows have the same offset.
pub(crate) fn anchor_dates<'a>(
    plan: &mut TablePlan<'a>,
    mapping: &str,
    is_linked: impl Fn(&Column) -> bool,
) -> Vec<&'a Column> {
    let table = plan.table;
    let shifted =
        plan.columns().into_iter().filter(|(one, rule)| matches!(rule, Rule::Shift(_)) && one.kind == Kind::Date);
    let (linked, dates): (Vec<&Column>, Vec<&Column>) =
        shifted.map(|(column, _)| column).partition(|one| is_linked(one));
    let is_date = |column: &&Column| dates.iter().any(|date| date.number == column.number);
    let names = |columns: Vec<&Column>| {
        BTreeSet::from_iter(columns.into_iter().filter(|one| !is_date(one)).map(|one| identifier(&one.name)))
    };
    let keys = table.unique_keys.iter().map(|key| table.base_columns(&key.columns));
    let common = keys.filter(|key| key.iter().any(is_date)).map(names).reduce(|one, other| &one & &other);
    let anchor = common.or_else(|| table.row_key().map(|key| names(table.base_columns(&key.columns))));
    let is_constant = anchor.as_ref().is_some_and(BTreeSet::is_empty);
    let anchor = match anchor {
        Some(names) => format!("ROW({})", Vec::from_iter(names.iter().map(|name| format!("t.{name}"))).join(", ")),
        None => {
            let texts = dates.iter().map(|date| format!("t.{}::text", identifier(&date.name)));
            format!("coalesce({})", Vec::from_iter(texts).join(", "))
        }
    };
    for column in &dates {
        let treatment = plan.treatments.entry(column.number).or_default();
        (treatment.mapping, treatment.anchor) = (mapping.to_owned(), Some(anchor.clone()));
    }
    for column in &linked {
        plan.treatments.entry(column.number).or_default().anchor = Some("ROW()".into());
    }
    linked.into_iter().chain(dates.into_iter().filter(|_| is_constant)).collect()
}
