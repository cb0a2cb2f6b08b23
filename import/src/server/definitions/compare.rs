//! Compares definitions, without I/O.

use std::collections::BTreeMap;

/// The further words of the type names that PostgreSQL prints with several.
const TYPE_WORDS: [&str; 6] = ["varying", "precision", "with", "without", "time", "zone"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The target must have the object.
    Required,
    /// The import can leave the object out, and then reports that.
    Optional,
    /// The object can differ on the target, such as a member of an extension. Only its changes on the source matter.
    Source,
}

#[derive(Debug, Clone)]
pub struct Definition {
    pub scope: Scope,
    /// A hash of the whole definition, for comparisons with the same server.
    pub digest: String,
    /// A hash of the properties that are equal on both servers.
    pub exact: String,
    /// SQL that the server has reconstructed.
    pub printed: String,
}

/// By the type and the name of the object.
pub type Definitions = BTreeMap<String, Definition>;
pub type Digests = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    Missing,
    Extra,
    Properties,
    /// Only the reconstructed SQL differs. Between major versions, it can still have the same meaning.
    Text,
}

pub fn digests(definitions: Definitions) -> Digests {
    definitions.into_iter().map(|(object, definition)| (object, definition.digest)).collect()
}

/// Names each change on one server.
pub fn changes(before: &Digests, now: &Digests) -> Vec<String> {
    let changed = now.iter().filter_map(|(object, digest)| match before.get(object) {
        None => Some(format!("CREATE {object}")),
        Some(old) => (old != digest).then(|| format!("ALTER {object}")),
    });
    let dropped = before.keys().filter(|object| !now.contains_key(*object)).map(|object| format!("DROP {object}"));
    changed.chain(dropped).collect()
}

/// `has_left_out`: the import has reported objects that it could not create.
pub fn differences<'a>(
    source: &'a Definitions,
    target: &'a Definitions,
    has_left_out: bool,
) -> Vec<(&'a str, Difference)> {
    let differing = source.iter().filter(|(_, one)| one.scope != Scope::Source).filter_map(|(object, expected)| {
        let difference = match target.get(object) {
            None if expected.scope == Scope::Optional && has_left_out => return None,
            None => Difference::Missing,
            Some(found) if found.exact != expected.exact => Difference::Properties,
            Some(found) if essentials(&found.printed) != essentials(&expected.printed) => Difference::Text,
            Some(_) => return None,
        };
        Some((object.as_str(), difference))
    });
    // Every new database has the schema `public`, and the substitutes for missing collations are created in it.
    let is_extra = |(object, found): &(&String, &Definition)| {
        found.scope != Scope::Source
            && !source.contains_key(*object)
            && *object != "schema public"
            && !object.starts_with("collation public.")
    };
    differing.chain(target.iter().filter(is_extra).map(|(object, _)| (object.as_str(), Difference::Extra))).collect()
}

fn tokens(mut sql: &str) -> Vec<&str> {
    let is_word = |one: char| one.is_alphanumeric() || one == '_';
    let mut tokens = Vec::new();
    while let Some(first) = sql.chars().next() {
        let length = match first {
            '\'' | '"' => sql[1..].find(first).map_or(sql.len(), |end| end + 2),
            _ if is_word(first) => sql.find(|one| !is_word(one)).unwrap_or(sql.len()),
            _ if sql.starts_with("::") => 2,
            _ => first.len_utf8(),
        };
        let (token, rest) = sql.split_at(length);
        if !first.is_whitespace() {
            tokens.push(token.trim_matches('"'));
        }
        sql = rest;
    }
    tokens
}

/// The tokens without parentheses, casts, aliases and qualifiers. PostgreSQL moves, adds and omits those when it parses
/// and prints its own output again.
fn essentials(sql: &str) -> Vec<&str> {
    let mut kept: Vec<&str> = Vec::new();
    let mut tokens = tokens(sql).into_iter().peekable();
    while let Some(token) = tokens.next() {
        match token {
            "(" | ")" | "[" | "]" => {}
            "::" | "AS" => {
                tokens.next();
                while tokens.next_if_eq(&".").is_some() {
                    tokens.next();
                }
                while tokens.next_if(|word| TYPE_WORDS.contains(word)).is_some() {}
            }
            _ if !token.starts_with(|one: char| one.is_ascii_digit()) && tokens.next_if_eq(&".").is_some() => {}
            _ => kept.push(token),
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(scope: Scope, exact: &str, printed: &str) -> Definitions {
        [("table t".into(), Definition { scope, digest: String::new(), exact: exact.into(), printed: printed.into() })]
            .into()
    }

    #[test]
    fn sql_that_postgresql_prints_differently_after_a_restore_is_equal() {
        for (source, target) in [
            (
                "CHECK (((s)::text = ANY ((ARRAY['a'::character varying])::text[])))",
                "CHECK (((s)::text = ANY (ARRAY[('a'::character varying)::text])))",
            ),
            ("CHECK ((((a >= 1) AND (a <= 2)) AND b))", "CHECK (((a >= 1) AND (a <= 2) AND b))"),
            ("SELECT t.a FROM public.t UNION SELECT 'x'::text", "SELECT a FROM public.t UNION SELECT 'x'::text AS a"),
        ] {
            assert_eq!(differences(&one(Scope::Required, "", source), &one(Scope::Required, "", target), false), []);
        }
    }

    #[test]
    fn other_operators_columns_and_constants_differ() {
        for (source, target) in [("a > 1", "a >= 1"), ("t.a", "t.b"), ("1.5", "2.5"), ("'(a)'", "'a'"), ("a", "a é")] {
            let (source, target) = (one(Scope::Required, "", source), one(Scope::Required, "", target));
            assert_eq!(differences(&source, &target, true), [("table t", Difference::Text)]);
        }
    }

    #[test]
    fn only_an_optional_object_can_be_left_out() {
        let (none, optional, required) =
            (Definitions::new(), one(Scope::Optional, "1", ""), one(Scope::Required, "2", ""));
        assert_eq!(differences(&optional, &none, true), []);
        assert_eq!(differences(&optional, &none, false), [("table t", Difference::Missing)]);
        assert_eq!(differences(&required, &none, true), [("table t", Difference::Missing)]);
        assert_eq!(differences(&none, &optional, true), [("table t", Difference::Extra)]);
        assert_eq!(differences(&optional, &required, true), [("table t", Difference::Properties)]);
    }
}
