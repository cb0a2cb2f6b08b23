//! Extends `omit_where` and `keep_where` along references, so that none of them dangles (M15).
//!
//! Every condition reads the table `t`. That of a parent is nested in a subquery, where `t` is the parent.

use std::collections::{BTreeSet, HashMap, HashSet};

use ogel_util::quote::identifier;

use crate::{
    links::{Group, Link, Place},
    plan::{DatabasePlan, Findings, TablePlan},
    rules::Rule,
    schema::Kind,
};

/// A condition repeats those of its parents, so its size can grow exponentially.
const MAX_CONDITION_BYTES: usize = 200_000;
const TOO_COMPLEX: &str = "a condition reaches this table through a cycle of NOT NULL references, or through too many \
    paths; hint: set one of the references to null, or use rows = \"none\"";
const STAYS_MASKED: &str = "keep_where does not apply to this column, because it must stay unique or equal to others";

/// A condition on the rows of a parent, which also decides about the rows that reference them.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Dependency {
    /// The position of the parent in the plan.
    pub parent: usize,
    /// The text of the referenced columns.
    pub key: String,
    pub condition: String,
    /// Whether a row that has not changed always had its parent, and still has it.
    pub is_enforced: bool,
}

fn any(terms: impl IntoIterator<Item = String>) -> Option<String> {
    let terms = Vec::from_iter(BTreeSet::from_iter(terms));
    (!terms.is_empty()).then(|| format!("({})", terms.join(" OR ")))
}

/// The line break ends a comment.
pub fn is_true(condition: &str) -> String {
    format!("({condition}\n) IS TRUE")
}

fn column_sql(plan: &TablePlan<'_>, number: i16) -> String {
    format!("t.{}", plan.table.column(number).map(|column| identifier(&column.name)).unwrap_or_default())
}

fn is_array(plan: &DatabasePlan<'_>, (at, number): Place) -> bool {
    plan.tables[at].table.column(number).is_some_and(|column| column.is_array)
}

/// The condition that a row references a parent which satisfies `condition`.
fn follow(plan: &DatabasePlan<'_>, link: &Link, condition: &str) -> (String, Dependency) {
    let (child, parent) = (&plan.tables[link.child], &plan.tables[link.parent]);
    let keys = Vec::from_iter(link.columns.iter().map(|(_, number)| column_sql(parent, *number))).join(", ");
    let names = Vec::from_iter((0..link.columns.len()).map(|at| format!("k{at}"))).join(", ");
    let pairs = link.columns.iter().zip(&link.operators).enumerate();
    let same = pairs.map(|(at, ((number, _), operator))| format!("p.k{at} {operator} {}", column_sql(child, *number)));
    let sql = format!(
        "EXISTS (SELECT FROM (SELECT {keys} FROM {} t WHERE {condition}) p ({names}) WHERE {})",
        parent.table.own_rows(),
        Vec::from_iter(same).join(" AND ")
    );
    // Equal values of other types can have different texts.
    let has_one_text = |(_, number): &(i16, i16)| {
        let kind = parent.table.column(*number).map(|column| column.kind);
        matches!(kind, Some(Kind::Integer | Kind::Uuid | Kind::Date | Kind::Text | Kind::Enum))
    };
    let is_enforced = link.is_enforced && link.columns.iter().all(has_one_text);
    (sql, Dependency { parent: link.parent, key: format!("ROW({keys})"), condition: condition.into(), is_enforced })
}

pub(crate) fn apply(plan: &mut DatabasePlan<'_>, groups: &[Group], problems: &mut Findings, notes: &mut Findings) {
    if plan.tables.iter().all(|table| table.omit_where.is_empty() && table.keep_where.is_empty()) {
        return;
    }
    let links = std::mem::take(&mut plan.links);
    omit(plan, &links, problems);
    for group in groups {
        keep(plan, &links, group, notes);
    }
    // A reference to a partitioned table is judged by the conditions of that table alone.
    for link in links.iter().filter(|link| plan.tables[link.child].has_rows) {
        let describe = |table: &TablePlan<'_>| {
            let kept = link.columns.iter().map(|(_, number)| {
                let name = &plan.tables[link.parent].table.column(*number)?.name;
                table.treatments.get(&table.table.column_named(name)?.number)?.kept_when.clone()
            });
            (table.omitted_when.clone(), Vec::from_iter(kept))
        };
        for leaf in plan.leaves(link.parent).into_iter().map(|at| &plan.tables[at]) {
            if leaf.has_rows && describe(leaf) != describe(&plan.tables[link.parent]) {
                problems
                    .add("the conditions of this partition differ from those of its referenced parent", &leaf.label);
            }
        }
    }
    plan.links = links;
}

fn nullable_columns(plan: &DatabasePlan<'_>, link: &Link) -> Vec<i16> {
    let columns = link.columns.iter().filter_map(|(number, _)| plan.tables[link.child].table.column(*number));
    columns.filter(|column| !column.is_not_null && !column.is_generated).map(|column| column.number).collect()
}

/// A row is omitted with its parent. Within a cycle of tables, a nullable reference becomes null instead.
fn omit(plan: &mut DatabasePlan<'_>, links: &[Link], problems: &mut Findings) {
    let applies = |link: &&Link| {
        let has_array = link.is_declared && is_array(plan, (link.child, link.columns[0].0));
        plan.tables[link.parent].has_rows && plan.tables[link.child].has_rows && !has_array
    };
    let links = Vec::from_iter(links.iter().filter(applies));
    let positions = plan.positions();
    let tops = Vec::from_iter(plan.tables.iter().map(|one| positions[&plan.database.lineage(one.table)[0].oid]));
    let mut referenced: HashMap<usize, BTreeSet<usize>> = HashMap::new();
    for link in &links {
        referenced.entry(tops[link.child]).or_default().insert(tops[link.parent]);
    }
    let closes_cycle = |link: &Link| {
        let (mut due, mut seen) = (vec![tops[link.parent]], HashSet::new());
        while let Some(at) = due.pop() {
            if seen.insert(at) {
                due.extend(referenced.get(&at).into_iter().flatten());
            }
        }
        seen.contains(&tops[link.child])
    };
    let (nulled, followed): (Vec<&Link>, Vec<&Link>) =
        links.iter().partition(|link| !nullable_columns(plan, link).is_empty() && closes_cycle(link));

    let mut due = BTreeSet::from_iter((0..plan.tables.len()).filter(|at| !plan.tables[*at].omit_where.is_empty()));
    while let Some(link) = followed.iter().find(|link| due.contains(&link.parent) && !due.contains(&link.child)) {
        due.insert(link.child);
    }
    let waits =
        |due: &BTreeSet<usize>, at: usize| followed.iter().any(|one| one.child == at && due.contains(&one.parent));
    while let Some(at) = due.iter().copied().find(|at| !waits(&due, *at)) {
        let mut terms = Vec::from_iter(plan.tables[at].omit_where.iter().map(|condition| is_true(condition)));
        terms.extend(followed.iter().filter(|link| link.child == at).filter_map(|link| follow_omission(plan, link)));
        plan.tables[at].omitted_when = any(terms).filter(|condition| condition.len() <= MAX_CONDITION_BYTES);
        if plan.tables[at].omitted_when.is_none() {
            break;
        }
        due.remove(&at);
    }
    due.iter().for_each(|at| problems.add(TOO_COMPLEX, &plan.tables[*at].label));

    for link in nulled {
        let Some(condition) = follow_omission(plan, link) else { continue };
        for number in nullable_columns(plan, link) {
            let null_when = &mut plan.tables[link.child].treatments.entry(number).or_default().null_when;
            *null_when = any(null_when.take().into_iter().chain([condition.clone()]));
        }
    }
}

/// Returns the condition that the parent is omitted, and notes that the child depends on it.
fn follow_omission(plan: &mut DatabasePlan<'_>, link: &Link) -> Option<String> {
    let (sql, dependency) = follow(plan, link, plan.tables[link.parent].omitted_when.as_ref()?);
    let (parent, child) = (plan.tables[link.parent].table, &mut plan.tables[link.child]);
    let columns = Vec::from_iter(link.columns.iter().map(|(number, _)| column_sql(child, *number)));
    child.omitted_with.insert(format!("{columns:?} {}", parent.name));
    child.dependencies.push(dependency);
    Some(sql)
}

/// A referencing column keeps its original exactly if the referenced one does.
fn keep(plan: &mut DatabasePlan<'_>, links: &[Link], group: &Group, notes: &mut Findings) {
    let rule =
        |plan: &DatabasePlan<'_>, (at, number): Place| plan.tables[at].rules.get(&number).map(|one| (*one).clone());
    let is_masked =
        |place: &Place| plan.tables[place.0].has_rows && rule(plan, *place).is_some_and(|one| one != Rule::Keep);
    let members = Vec::from_iter(group.members.iter().copied().filter(is_masked));
    if members.iter().all(|(at, _)| plan.tables[*at].keep_where.is_empty()) {
        return;
    }
    let references = |(at, number): Place| {
        let own = links.iter().filter(|link| link.child == at);
        Vec::from_iter(own.filter_map(|link| Some((link, link.columns.iter().find(|ends| ends.0 == number)?.1))))
    };
    // A scrambled number often equals another original.
    let can_collide = |(at, number): Place| {
        let table = plan.tables[at].table;
        table.is_unique(number)
            && table.column(number).is_some_and(|one| matches!(one.kind, Kind::Integer | Kind::Numeric))
    };
    let is_obstacle = |place: &Place| {
        let parents = references(*place);
        can_collide(*place) || parents.len() > 1 || !parents.is_empty() && is_array(plan, *place)
    };
    let mut conditions: HashMap<Place, String> = HashMap::new();
    if group.domains.is_empty() && !members.iter().any(is_obstacle) {
        for place in members.iter().filter(|place| references(**place).is_empty()) {
            let own = any(plan.tables[place.0].keep_where.iter().map(|condition| is_true(condition)));
            conditions.extend(own.map(|condition| (*place, condition)));
        }
    }
    let next = |plan: &DatabasePlan<'_>, conditions: &HashMap<Place, String>| {
        let is_due = |place: &&Place| !conditions.contains_key(*place) && rule(plan, **place) != Some(Rule::Null);
        members.iter().filter(is_due).find_map(|place| {
            let (link, number) = references(*place).pop()?;
            Some((*place, follow(plan, link, conditions.get(&(link.parent, number))?)))
        })
    };
    while let Some((place, (sql, dependency))) = next(plan, &conditions) {
        conditions.insert(place, sql);
        plan.tables[place.0].dependencies.push(dependency);
    }
    for (at, number) in members.iter().copied() {
        let table = &mut plan.tables[at];
        match (conditions.remove(&(at, number)), table.table.column(number)) {
            (Some(condition), _) => table.treatments.entry(number).or_default().kept_when = Some(condition),
            (None, Some(column)) if !table.keep_where.is_empty() => notes.add(STAYS_MASKED, table.describe(column)),
            _ => {}
        }
    }
}
