//! Turns a text of `pg_stat_statements` into a statement that PostgreSQL can prepare. Pure.
//!
//! `pg_stat_statements` replaces each constant with its own parameter, also where the grammar allows none, where its
//! type cannot be inferred, or where two expressions must be equal.

use std::collections::BTreeSet;

use super::tokens::{self, Kind, Token};

const SYNTAX_ERROR: &str = "42601";
const INDETERMINATE_DATATYPE: &str = "42P18";
/// An undefined or ambiguous function or operator, or a mismatch of data types.
const TYPE_MISMATCHES: [&str; 3] = ["42883", "42725", "42804"];
const ARITHMETIC: [&str; 5] = ["+", "-", "*", "/", "%"];
/// The words that continue the name of a type, as in `double precision` and `time with time zone`.
const TYPE_SUFFIXES: [&str; 4] = ["precision", "varying", "with", "without"];
/// The words that end an item of `GROUP BY` or `ORDER BY`, besides a comma.
const AFTER_ITEM: [&str; 15] = [
    "ASC",
    "DESC",
    "NULLS",
    "USING",
    "HAVING",
    "WINDOW",
    "ORDER",
    "LIMIT",
    "OFFSET",
    "FETCH",
    "FOR",
    "UNION",
    "INTERSECT",
    "EXCEPT",
    ";",
];

/// Applies the repairs that need no error message. Applying them again changes nothing.
pub fn restored(query: &str) -> String {
    let query = with_equal_groups(query).unwrap_or_else(|| query.to_owned());
    with_array_parameters(&query, true).unwrap_or(query)
}

/// A statement that PostgreSQL may accept after this error. Returns `None` if nothing is left to try.
pub fn repaired(query: &str, sqlstate: &str, message: &str) -> Option<String> {
    let number = |text: &str| text.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok();
    let named = message.split('$').skip(1).find_map(number);
    let words = tokens::scan(query);
    match sqlstate {
        SYNTAX_ERROR => with_cast(&words, named?).or_else(|| with_date_part(&words)),
        INDETERMINATE_DATATYPE => with_types(&words, |at| (words[at].parameter() == named).then_some("text")),
        _ if TYPE_MISMATCHES.contains(&sqlstate) => {
            with_types(&words, |at| likely_type(&words, at)).or_else(|| with_array_parameters(query, false))
        }
        _ => None,
    }
}

fn is(words: &[Token], at: usize, texts: &[&str]) -> bool {
    words.get(at).is_some_and(|word| word.is_any(texts))
}

fn is_parameter(words: &[Token], at: usize) -> bool {
    words.get(at).is_some_and(|word| word.kind == Kind::Parameter)
}

/// Returns `None` if nothing is replaced. PostgreSQL refuses unused parameters, so the others are renumbered.
fn rewritten(words: &[Token], replace: impl Fn(usize) -> Option<String>) -> Option<String> {
    let text = (0..words.len()).any(|at| replace(at).is_some()).then(|| tokens::rewrite(words, replace))?;
    let words = tokens::scan(&text);
    let numbers: BTreeSet<usize> = words.iter().filter_map(Token::parameter).collect();
    Some(tokens::rewrite(&words, |at| Some(format!("${}", numbers.range(..=words[at].parameter()?).count()))))
}

/// `uuid '…'` is recorded as `uuid $1`, and becomes `$1::uuid`.
fn with_cast(words: &[Token], number: usize) -> Option<String> {
    // A parameter that recurs gets its casts in turn.
    let places = (0..words.len()).filter(|at| words[*at].parameter() == Some(number));
    let end = places.min_by_key(|at| is(words, at + 1, &["::"]))?;
    let start = type_start(words, end)?;
    let cast = format!(" ${number}::{}", tokens::rewrite(&words[start..end], |_| None));
    rewritten(words, |at| (start..=end).contains(&at).then(|| if at == end { cast.clone() } else { String::new() }))
}

/// The start of the type name that ends before this position.
fn type_start(words: &[Token], end: usize) -> Option<usize> {
    let mut at = end.checked_sub(1)?;
    loop {
        at = match &words[at] {
            word if word.is(")") => words[..at].iter().rposition(|open| open.depth == word.depth)?.checked_sub(1)?,
            word if word.is("zone") => at.checked_sub(2)?,
            word if word.is_any(&TYPE_SUFFIXES) => at.checked_sub(1)?,
            _ if is(words, at.wrapping_sub(1), &["."]) => at.checked_sub(2)?,
            word => return word.name().map(|_| at),
        };
    }
}

/// `extract(year FROM …)` is recorded as `extract($1 FROM …)`.
fn with_date_part(words: &[Token]) -> Option<String> {
    let is_extract = |at: usize| is(words, at, &["extract"]) && is_parameter(words, at + 2);
    rewritten(words, |at| {
        let is_from = is(words, at, &["FROM"]) && at >= 3 && is_extract(at - 3);
        is_extract(at).then(|| "date_part".to_owned()).or(is_from.then(|| ",".to_owned()))
    })
}

fn with_types(words: &[Token], type_of: impl Fn(usize) -> Option<&'static str>) -> Option<String> {
    rewritten(words, |at| {
        let number = words[at].parameter().filter(|_| !is(words, at + 1, &["::"]))?;
        Some(format!("${number}::{}", type_of(at)?))
    })
}

/// The type that a constant usually has in this place, where PostgreSQL infers none or the wrong one.
fn likely_type(words: &[Token], at: usize) -> Option<&'static str> {
    let follows = |distance: usize, texts: &[&str]| is(words, at.wrapping_sub(distance), texts);
    let is_offset = follows(1, &["+", "-"]);
    let is_calculated = is(words, at + 1, &ARITHMETIC) && is_parameter(words, at + 2) && !is(words, at + 3, &["::"]);
    let begins_series = follows(2, &["generate_series"]) && is_parameter(words, at + 2) && !is(words, at + 3, &["::"]);
    match () {
        () if follows(1, &["THEN", "ELSE"]) || is_offset && follows(2, &["current_date"]) => Some("integer"),
        () if is_offset && (follows(4, &["now"]) || follows(2, &["current_timestamp"])) => Some("interval"),
        () => (is_calculated || begins_series).then_some("integer"),
    }
}

/// `ARRAY[$1, $2]` is an array of text. It becomes `$1`, whose type PostgreSQL infers from the context.
fn with_array_parameters(query: &str, only_operands: bool) -> Option<String> {
    let words = tokens::scan(query);
    let is_operator = |at: usize| words.get(at).is_some_and(|word| word.kind == Kind::Operator);
    let mut replacements = vec![None; words.len()];
    for start in (0..words.len()).filter(|at| is(&words, *at, &["ARRAY"]) && is_parameter(&words, at + 2)) {
        let elements = words[start + 2..].iter().take_while(|word| word.kind == Kind::Parameter || word.is(","));
        let end = start + 2 + elements.count();
        let is_operand = is(&words, start.wrapping_sub(2), &["ANY", "SOME", "ALL"])
            || is_operator(start.wrapping_sub(1)) != is_operator(end + 1);
        if is(&words, end, &["]"]) && !is(&words, end + 1, &["::", "["]) && (is_operand || !only_operands) {
            replacements[start..=end].fill(Some(""));
            replacements[start] = Some(words[start + 2].text);
        }
    }
    rewritten(&words, |at| replacements[at].map(str::to_owned))
}

/// The items of a list whose first token has this position. `ROLLUP` and the like are resolved to their items.
fn items<'a, 'b>(words: &'a [Token<'b>], start: usize) -> Vec<&'a [Token<'b>]> {
    let (mut all, mut start) = (Vec::new(), start);
    while let Some(first) = words.get(start) {
        let ends = |word: &Token| word.depth < first.depth || word.depth == first.depth && word.is(",");
        let ends_item = |word: &Token| ends(word) || word.depth == first.depth && word.is_any(&AFTER_ITEM);
        let item = words[start..].split(ends_item).next().unwrap_or_default();
        let open = item.iter().take_while(|word| word.is_any(&["ROLLUP", "CUBE", "GROUPING", "SETS"])).count();
        match item.get(open..) {
            Some(rest) if tokens::unwrap(rest).len() < rest.len() => all.extend(items(words, start + open + 1)),
            _ => all.push(item),
        }
        let is_option = |word: &&Token| word.is_any(&["ASC", "DESC", "NULLS", "FIRST", "LAST"]);
        start += item.len() + words[start + item.len()..].iter().take_while(is_option).count() + 1;
        if !words.get(start - 1).is_some_and(|word| word.depth == first.depth && word.is(",")) {
            break;
        }
    }
    all
}

/// An expression of `GROUP BY` or `DISTINCT` must recur with the same constants. All expressions that differ from it
/// only in their parameters get its constants.
fn with_equal_groups(query: &str) -> Option<String> {
    let words = tokens::scan(query);
    let is_distinct = words.windows(2).any(|pair| pair[0].is("SELECT") && pair[1].is("DISTINCT"));
    let lists = words.windows(2).enumerate().filter_map(|(at, pair)| match () {
        () if pair[0].is("DISTINCT") && pair[1].is("ON") => Some(at + 3),
        () => (pair[1].is("BY") && (pair[0].is("GROUP") || is_distinct && pair[0].is("ORDER"))).then_some(at + 2),
    });
    let is_constant = |word: &Token| {
        matches!(word.kind, Kind::Parameter | Kind::String | Kind::Number) || word.is_any(&["TRUE", "FALSE", "NULL"])
    };
    let mut groups: Vec<_> = lists.flat_map(|start| items(&words, start)).collect();
    groups.retain(|item| item.len() > 1 && item.iter().any(|word| is_constant(word) || word.is("extract")));
    // A recorded literal is the true value, so it takes precedence.
    groups.sort_by_key(|item| item.iter().filter(|word| word.kind == Kind::Parameter).count());
    let mut replacements = vec![None; words.len()];
    for item in groups {
        let fits = |(at, (word, own)): (usize, (&Token, &Token))| {
            let is_field = is(item, at.wrapping_sub(2), &["extract"]);
            word.is(own.text) || word.kind == Kind::Parameter && (is_constant(own) || is_field)
        };
        for (start, window) in words.windows(item.len()).enumerate() {
            if window.iter().zip(item).enumerate().all(fits) {
                for (at, own) in (start..).zip(item).filter(|(at, _)| is_parameter(&words, *at)) {
                    replacements[at].get_or_insert(own.text);
                }
            }
        }
    }
    rewritten(&words, |at| replacements[at].filter(|text| *text != words[at].text).map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_literals_become_casts() {
        for name in ["uuid", "timestamp(3) with time zone", "double precision", "shop.\"State\"", "numeric(9, 2)"] {
            let repaired = repaired(&format!("SELECT $1 < {name} $2"), SYNTAX_ERROR, "syntax error at or near \"$2\"");
            assert_eq!(repaired.unwrap(), format!("SELECT $1 < $2::{name}"));
        }
        assert_eq!(repaired("SELECT $1 $2", SYNTAX_ERROR, "syntax error at or near \"$2\""), None);
    }

    #[test]
    fn groups_share_their_constants_and_arrays_become_parameters() {
        for (recorded, expected) in [
            (
                "SELECT f($1, a) WHERE b = $2 GROUP BY f('day', a)",
                "SELECT f('day', a) WHERE b = $1 GROUP BY f('day', a)",
            ),
            (
                "SELECT a / $1 GROUP BY b, ROLLUP (a / $2) LIMIT $3",
                "SELECT a / $1 GROUP BY b, ROLLUP (a / $1) LIMIT $2",
            ),
            ("SELECT DISTINCT a % $1 ORDER BY b DESC, a % 7", "SELECT DISTINCT a % 7 ORDER BY b DESC, a % 7"),
            ("SELECT a = ANY (ARRAY[$1,$2]), f(ARRAY[$3])", "SELECT a = ANY ($1), f(ARRAY[$2])"),
        ] {
            assert_eq!([restored(recorded), restored(expected)], [expected; 2]);
        }
    }
}
