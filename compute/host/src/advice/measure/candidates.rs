//! The indexes that could serve a scan of a generic plan. Pure.
//!
//! No candidate has a value in its predicate: the statement's values are not known, and must not be reported (G3).

use compute_migrate::upgrade::care::{
    conditions::{Comparison, Operand, Other, Scan, SortKey},
    tokens::{self, Kind, Token},
};

use super::tables::{Column, Table};

const MAX_KEYS: usize = 4;
const MAX_INCLUDED: usize = 3;
const MAX_PER_SCAN: usize = 12;
/// The size that the values in a B-tree's row may have together, each with its header and padding.
const MAX_ROW_BYTES: usize = 2690;
const VALUE_OVERHEAD_BYTES: usize = 8;
const PATTERN_OPS: &str = " text_pattern_ops";
const GIN_OPERATORS: [&str; 3] = ["@>", "&&", "@@"];
pub const LOWER_BOUNDS: [&str; 4] = [">", ">=", "~>~", "~>=~"];
pub const UPPER_BOUNDS: [&str; 4] = ["<", "<=", "~<~", "~<=~"];
pub const LIKE: &str = "~~";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Method {
    #[default]
    Btree,
    Gin,
    /// It finds equal strings like a B-tree, but accepts values of any length.
    SpGist,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Candidate {
    pub table: String,
    pub method: Method,
    pub keys: Vec<String>,
    pub included: Vec<String>,
    pub predicate: Option<String>,
    /// It serves `LIKE` only if the pattern has a fixed prefix, which a statement without its values does not show.
    pub needs_prefix: bool,
    /// It would make some valid writes fail, so it is never recommended.
    pub is_restrictive: bool,
}

impl Candidate {
    pub fn on(table: &Table, keys: Vec<String>) -> Self {
        let mut distinct: Vec<String> = Vec::new();
        for key in keys {
            if distinct.len() < MAX_KEYS && !distinct.contains(&key) {
                distinct.push(key);
            }
        }
        Self { table: table.name.clone(), keys: distinct, ..Self::default() }
    }

    /// What follows the table's name in `CREATE INDEX`.
    pub fn definition(&self) -> String {
        let method = match self.method {
            Method::Btree => "",
            Method::Gin => "USING gin ",
            Method::SpGist => "USING spgist ",
        };
        let mut text = format!("{method}({})", self.keys.join(", "));
        if !self.included.is_empty() {
            text += &format!(" INCLUDE ({})", self.included.join(", "));
        }
        self.predicate.iter().fold(text, |text, predicate| format!("{text} WHERE {predicate}"))
    }

    /// The columns whose change needs a new entry.
    pub fn columns<'a>(&self, table: &'a Table) -> Vec<&'a Column> {
        self.keys.iter().chain(&self.included).chain(&self.predicate).flat_map(|sql| table.columns_in(sql)).collect()
    }

    /// Whether it accepts all rows that the table accepts.
    fn accepts_all_rows(&self, table: &Table) -> bool {
        let values = self.keys.iter().chain(&self.included);
        let mut columns = values.flat_map(|sql| table.columns_in(sql));
        let fits = match self.method {
            Method::Btree => {
                let bytes = columns.map(|column| Some(column.max_bytes? + VALUE_OVERHEAD_BYTES));
                bytes.sum::<Option<usize>>().is_some_and(|bytes| bytes <= MAX_ROW_BYTES)
            }
            Method::Gin => columns.all(|column| column.has_short_elements),
            Method::SpGist => true,
        };
        fits && !self.keys.iter().any(|key| can_fail(key, table))
    }

    /// The planner has statistics for an expression only after `ANALYZE`.
    pub fn needs_analyze(&self) -> bool {
        self.keys.iter().any(|key| key.starts_with('('))
    }

    /// Of two indexes that help equally, the one with the lower complexity is recommended.
    pub fn complexity(&self) -> usize {
        2 * self.keys.len() + 3 * self.included.len() + usize::from(self.predicate.is_some())
    }

    /// A partitioned table cannot be indexed concurrently, but its index adopts those of the partitions.
    pub fn sql(&self, table: &Table) -> Vec<String> {
        let (name, definition) = (&table.name, self.definition());
        let concurrently = |name: &String| format!("CREATE INDEX CONCURRENTLY ON {name} {definition}");
        let mut sql: Vec<String> = table.partitions.iter().map(concurrently).collect();
        sql.push(if sql.is_empty() { concurrently(name) } else { format!("CREATE INDEX ON {name} {definition}") });
        sql.extend(self.needs_analyze().then(|| format!("ANALYZE {name}")));
        sql
    }

    /// False if an index of the table already does the same.
    pub fn is_new(&self, table: &Table) -> bool {
        let is_plain = self.method != Method::Gin && self.included.is_empty();
        let exists = table.indexes.iter().any(|index| {
            is_plain && index.keys.starts_with(&self.keys) || index.is_unique && self.keys.starts_with(&index.keys)
        });
        !self.keys.is_empty() && (self.predicate.is_some() || !exists)
    }
}

/// Whether an expression calculates, or parses a string.
fn can_fail(key: &str, table: &Table) -> bool {
    let words = tokens::scan(key);
    let is_cast = words.windows(2).any(|pair| pair[0].is("::") && !pair[1].is("text"));
    words.iter().any(|word| word.is_any(&["+", "-", "*", "/", "%"]))
        || is_cast && table.columns_in(key).iter().any(|column| column.is_text)
}

/// The candidate, preceded by substitutes if it is restrictive. `searched` are the keys that are compared for equality.
fn with_substitutes(candidate: Candidate, searched: &[String], table: &Table) -> Vec<Candidate> {
    if candidate.accepts_all_rows(table) {
        return vec![candidate];
    }
    let mut all = Vec::new();
    if !candidate.included.is_empty() {
        return all;
    }
    let mut shortened = Candidate { keys: Vec::new(), ..candidate.clone() };
    for key in &candidate.keys {
        shortened.keys.push(key.clone());
        if !shortened.accepts_all_rows(table) {
            shortened.keys.pop();
            let is_text = searched.contains(key) && table.columns_in(key).iter().all(|column| column.is_text);
            let tree = Candidate { method: Method::SpGist, keys: vec![key.clone()], ..candidate.clone() };
            all.extend((is_text && tree.accepts_all_rows(table)).then_some(tree));
        }
    }
    all.extend([shortened, Candidate { is_restrictive: true, ..candidate }]);
    all
}

/// The keys of a scan's comparisons, by their use in a B-tree. Within a group, the most selective key comes first.
#[derive(Default)]
struct Keys {
    equal: Vec<String>,
    lists: Vec<String>,
    ranges: Vec<String>,
    joins: Vec<String>,
    alternatives: Vec<String>,
    patterns: Vec<String>,
    gin: Vec<String>,
}

impl Keys {
    fn of(scan: &Scan, table: &Table) -> Self {
        let mut comparisons: Vec<&Comparison> = scan.comparisons.iter().collect();
        comparisons.sort_by_key(|one| -(distinct_values(table, &one.operand) as i64));
        let mut keys = Self::default();
        for comparison in comparisons {
            let operator = comparison.operator.as_str();
            let is_range = LOWER_BOUNDS.contains(&operator) || UPPER_BOUNDS.contains(&operator);
            let group = match operator {
                LIKE => &mut keys.patterns,
                _ if GIN_OPERATORS.contains(&operator) => &mut keys.gin,
                _ if operator != "=" && !is_range => continue,
                _ if comparison.is_alternative => &mut keys.alternatives,
                _ if is_range => &mut keys.ranges,
                _ if comparison.other == Other::Join => &mut keys.joins,
                _ if comparison.is_list => &mut keys.lists,
                _ => &mut keys.equal,
            };
            let key = key(table, &comparison.operand) + if operator.starts_with('~') { PATTERN_OPS } else { "" };
            if !group.contains(&key) {
                group.push(key);
            }
        }
        keys
    }
}

fn distinct_values(table: &Table, operand: &Operand) -> f64 {
    let names = tokens::scan(&operand.sql).into_iter().filter_map(|token| token.name());
    names.filter_map(|name| Some(table.column(&name)?.distinct_values)).fold(0.0, f64::max)
}

fn key(table: &Table, operand: &Operand) -> String {
    match operand.column.as_deref().and_then(|name| table.column(name)) {
        Some(column) if column.sql == operand.sql => column.sql.clone(),
        Some(column) if column.is_varchar_or_domain && operand.sql.ends_with("::text") => column.sql.clone(),
        _ => format!("({})", operand.sql),
    }
}

/// An index can be scanned backward, so the first key is ascending unless the position of nulls prevents that.
fn sort_keys(table: &Table, order: &[SortKey]) -> Vec<String> {
    let is_descending = |one: &SortKey| one.options.contains("DESC") || one.options.contains('>');
    let is_reversed =
        order.first().is_some_and(is_descending) && !order.iter().any(|one| one.options.contains("NULLS"));
    let to_key = |one: &SortKey| {
        let class = if one.options.contains('~') { PATTERN_OPS } else { "" };
        let direction = if is_descending(one) != is_reversed { " DESC" } else { "" };
        let nulls = one.options.find("NULLS").map(|at| format!(" {}", &one.options[at..])).unwrap_or_default();
        format!("{}{class}{direction}{nulls}", key(table, &one.operand))
    };
    order.iter().map(to_key).collect()
}

/// The conditions on nulls and on Boolean columns.
fn predicate(scan: &Scan, table: &Table) -> Option<String> {
    let is_allowed = |token: &Token| {
        token.is_any(&["(", ")", "IS", "NOT", "NULL", "TRUE", "FALSE", "AND", "OR"])
            || token.name().is_some_and(|name| table.column(&name).is_some())
    };
    let usable: Vec<_> = scan.predicates.iter().filter(|one| tokens::scan(one).iter().all(is_allowed)).collect();
    let wrapped = |one: &&String| if one.contains(" OR ") { format!("({one})") } else { (*one).clone() };
    Some(usable.iter().map(wrapped).collect::<Vec<_>>().join(" AND ")).filter(|text| !text.is_empty())
}

/// `min()` and `max()` can read the end of an index.
fn extremes(statement: &[Token], table: &Table) -> Vec<String> {
    let argument = |at: usize| {
        let call = statement[at..].iter().take(6).position(|token| token.is(")"))?;
        let name = statement[at + call.checked_sub(1)?].name().filter(|_| statement[at].is_any(&["min", "max"]))?;
        Some(table.column(&name)?.sql.clone())
    };
    (0..statement.len()).filter_map(argument).take(1).collect()
}

/// The same index with the other columns that the statement names, for an index-only scan.
fn covering(candidate: &Candidate, statement: &[Token], table: &Table) -> Option<Candidate> {
    let is_all = |pair: &[Token]| pair[1].is("*") && pair[0].is_any(&["SELECT", ".", ","]);
    let names = |tokens: &[Token]| tokens.iter().filter_map(Token::name).collect::<Vec<_>>();
    let plain_keys = candidate.keys.iter().filter(|key| !key.starts_with('('));
    let present: Vec<String> =
        plain_keys.chain(&candidate.predicate).flat_map(|key| names(&tokens::scan(key))).collect();
    let named = names(statement);
    let missing: Vec<_> =
        table.columns.iter().filter(|one| named.contains(&one.name) && !present.contains(&one.name)).collect();
    let is_useful = (1..=MAX_INCLUDED).contains(&missing.len())
        && missing.iter().all(|column| column.is_short)
        && !statement.windows(2).any(is_all)
        && !statement.iter().any(|token| token.kind == Kind::Word && token.is_any(&["UPDATE", "DELETE"]));
    is_useful.then(|| Candidate { included: missing.iter().map(|one| one.sql.clone()).collect(), ..candidate.clone() })
}

/// The most promising candidate comes first.
pub fn for_scan(scan: &Scan, table: &Table, statement: &[Token]) -> Vec<Candidate> {
    let Keys { equal, lists, ranges, joins, alternatives, patterns, gin } = Keys::of(scan, table);
    let on = |groups: &[&[String]]| Candidate::on(table, groups.concat());
    let first = |keys: &[String], count: usize| keys[..keys.len().min(count)].to_vec();
    let prefix = first(&equal, MAX_KEYS - 1);
    let mut main = vec![on(&[&prefix, &lists, &ranges])];
    let orders = scan.orders.iter().map(|order| sort_keys(table, order)).chain([extremes(statement, table)]);
    main.extend(orders.filter(|keys| !keys.is_empty()).take(2).map(|keys| on(&[&prefix, &keys])));
    main.extend(joins.iter().take(2).map(|join| on(&[std::slice::from_ref(join), &prefix, &first(&ranges, 1)])));

    let mut all = main.clone();
    all.extend(alternatives.iter().take(3).map(|key| on(&[std::slice::from_ref(key), &prefix])));
    all.extend(gin.iter().map(|key| Candidate { method: Method::Gin, ..on(&[std::slice::from_ref(key)]) }));
    if let Some(predicate) = predicate(scan, table) {
        let first_column = tokens::scan(&predicate).iter().find_map(|token| table.column(&token.name()?));
        main.retain(|one| !one.keys.is_empty());
        if main.is_empty() {
            main.extend(first_column.map(|column| on(&[std::slice::from_ref(&column.sql)])));
        }
        main.iter_mut().for_each(|one| one.predicate = Some(predicate.clone()));
        all.extend(main.iter().take(2).cloned());
    }
    let selective = [&equal[..], &lists].concat();
    all.extend([on(&[&first(&selective, 1)]), on(&[&first(&selective, 2)]), on(&[&first(&lists, 1)])]);
    all.extend(ranges.iter().take(2).map(|key| on(&[&prefix, std::slice::from_ref(key)])));
    all.extend([on(&[&first(&joins, 1)]), on(&[&joins])]);
    all.extend(main.iter().filter_map(|one| covering(one, statement, table)).take(3));
    if equal.is_empty() && lists.is_empty() && ranges.is_empty() {
        all.extend(patterns.first().map(|key| Candidate { needs_prefix: true, ..on(&[std::slice::from_ref(key)]) }));
    }
    let (searched, mut distinct) = ([selective, joins, alternatives].concat(), Vec::new());
    all.retain(|candidate| candidate.is_new(table));
    for candidate in all.into_iter().flat_map(|candidate| with_substitutes(candidate, &searched, table)) {
        if distinct.len() < MAX_PER_SCAN && candidate.is_new(table) && !distinct.contains(&candidate) {
            distinct.push(candidate);
        }
    }
    distinct
}
