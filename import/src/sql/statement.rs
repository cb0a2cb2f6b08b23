//! A statement with its tokens.

use std::ops::Range;

use super::{
    identifier,
    split::{Item, Splitter},
};

/// Objects that only a superuser can create, or that depend on such an object. The import continues without them.
const SUPERUSER_OBJECTS: [&str; 16] = [
    "ACCESS METHOD",
    "CAST",
    "EVENT TRIGGER",
    "EXTENSION",
    "FOREIGN DATA WRAPPER",
    "FOREIGN TABLE",
    "LANGUAGE",
    "OPERATOR CLASS",
    "OPERATOR FAMILY",
    "PROCEDURAL LANGUAGE",
    "PUBLICATION",
    "SERVER",
    "TEXT SEARCH PARSER",
    "TEXT SEARCH TEMPLATE",
    "TRANSFORM",
    "USER MAPPING",
];
const MAX_SUMMARY_CHARS: usize = 120;

#[derive(Debug, Clone)]
pub struct Statement {
    /// In the script's encoding, without the semicolon.
    pub text: Vec<u8>,
    pub tokens: Vec<Range<usize>>,
    pub line: u64,
}

impl Statement {
    /// The first statement of a text.
    pub fn parse(text: &str) -> Option<Self> {
        match Splitter::new(text.as_bytes()).next() {
            Ok(Some(Item::Statement(statement))) => Some(statement),
            _ => None,
        }
    }

    pub fn token(&self, index: usize) -> &[u8] {
        self.tokens.get(index).map_or(&[], |token| &self.text[token.clone()])
    }

    /// Whether these keywords, separated by spaces, begin at a token.
    pub fn has_at(&self, index: usize, words: &str) -> bool {
        words.split(' ').zip(index..).all(|(word, index)| self.token(index).eq_ignore_ascii_case(word.as_bytes()))
    }

    pub fn starts_with(&self, words: &str) -> bool {
        self.has_at(0, words)
    }

    pub fn starts_with_any(&self, alternatives: &[&str]) -> bool {
        alternatives.iter().any(|words| self.starts_with(words))
    }

    pub fn find(&self, words: &str) -> Option<usize> {
        (0..self.tokens.len()).find(|index| self.has_at(*index, words))
    }

    pub fn contains(&self, words: &str) -> bool {
        self.find(words).is_some()
    }

    /// The value of an identifier or a string.
    pub fn value(&self, index: usize) -> String {
        let text = String::from_utf8_lossy(self.token(index));
        match text.as_bytes() {
            [b'"', .., b'"'] => text[1..text.len() - 1].replace("\"\"", "\""),
            [b'\'', .., b'\''] => text[1..text.len() - 1].replace("''", "'"),
            [b'E' | b'e', b'\'', .., b'\''] => text[2..text.len() - 1].replace("''", "'").replace("\\\\", "\\"),
            _ => text.to_ascii_lowercase(),
        }
    }

    /// The possibly qualified name that begins at a token, as it is written.
    pub fn qualified_name(&self, index: usize) -> String {
        String::from_utf8_lossy(&self.encoded_name(index)).into_owned()
    }

    /// The same in the script's encoding.
    pub fn encoded_name(&self, index: usize) -> Vec<u8> {
        let length = if self.has_at(index + 1, ".") { 3 } else { 1 };
        (index..index + length).flat_map(|index| self.token(index)).copied().collect()
    }

    pub fn replace(&mut self, index: usize, text: &str) {
        let Some(old) = self.tokens.get(index).cloned() else { return };
        self.text.splice(old.clone(), text.bytes());
        self.tokens[index].end = old.start + text.len();
        for token in &mut self.tokens[index + 1..] {
            *token = token.start + text.len() - old.len()..token.end + text.len() - old.len();
        }
    }

    pub fn replace_name(&mut self, index: usize, name: &str) {
        self.replace(index, &identifier(name));
    }

    /// The beginning of the statement, for messages. It ends before the first string, which could be a password.
    pub fn summary(&self) -> String {
        let is_string = |index: &usize| self.token(*index).ends_with(b"'") || self.token(*index).starts_with(b"$");
        let end = (0..self.tokens.len()).find(is_string).map_or(self.text.len(), |index| self.tokens[index].start);
        let text = String::from_utf8_lossy(&self.text[..end.min(8 * MAX_SUMMARY_CHARS)]);
        let text: String = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let is_complete = end == self.text.len() && text.chars().count() <= MAX_SUMMARY_CHARS;
        text.chars().take(MAX_SUMMARY_CHARS).chain(if is_complete { "" } else { " …" }.chars()).collect()
    }

    /// The token with the new owner, in `ALTER … OWNER TO`.
    pub fn new_owner(&self) -> Option<usize> {
        let index = self.tokens.len().checked_sub(3)?;
        (self.starts_with("ALTER") && self.has_at(index, "OWNER TO")).then_some(index + 2)
    }

    /// The token with the name of the database that the statement configures.
    pub fn database(&self) -> Option<usize> {
        match self {
            _ if self.starts_with_any(&["ALTER DATABASE", "CREATE DATABASE", "DROP DATABASE"]) => {
                Some(if self.has_at(2, "IF EXISTS") { 4 } else { 2 })
            }
            _ if self.starts_with("ALTER ROLE") && self.has_at(3, "IN DATABASE") => Some(5),
            _ if self.starts_with_any(&["GRANT", "REVOKE", "COMMENT", "SECURITY LABEL"]) => {
                self.find("ON DATABASE").filter(|index| !self.has_at(index + 2, ".")).map(|index| index + 2)
            }
            _ => None,
        }
    }

    /// The tokens that name roles in a grant, a policy, or a change of owner.
    pub fn role_tokens(&self) -> Vec<usize> {
        let kinds = ["GRANT", "REVOKE", "ALTER DEFAULT PRIVILEGES", "CREATE POLICY", "CREATE SCHEMA"];
        if !self.starts_with_any(&kinds) {
            return self.new_owner().into_iter().collect();
        }
        let (mut found, mut depth) = (Vec::new(), 0);
        for index in 1..self.tokens.len() {
            let follows = |word| self.has_at(index - 1, word);
            depth += i32::from(follows("(")) - i32::from(follows(")"));
            let continues_list = follows(",") && found.last() == Some(&(index - 2));
            if depth == 0 && (continues_list || ["TO", "FROM", "ROLE", "AUTHORIZATION"].into_iter().any(follows)) {
                found.push(index);
            }
        }
        found
    }

    /// Whether the statement builds an index, and so is independent of the index builds next to it in a dump.
    pub fn builds_index(&self) -> bool {
        let adds_key = |index| ["PRIMARY KEY", "UNIQUE", "EXCLUDE"].iter().any(|kind| self.has_at(index + 3, kind));
        self.starts_with_any(&["CREATE INDEX", "CREATE UNIQUE INDEX"])
            || self.starts_with("ALTER TABLE ONLY") && self.find("ADD CONSTRAINT").is_some_and(adds_key)
    }

    pub fn adds_foreign_key(&self) -> bool {
        self.starts_with("ALTER TABLE") && self.contains("FOREIGN KEY")
    }

    /// Whether the statement makes a trigger or rule fire for replicated changes.
    pub fn enables_on_replica(&self) -> bool {
        self.starts_with("ALTER TABLE") && (self.contains("ENABLE ALWAYS") || self.contains("ENABLE REPLICA"))
    }

    /// Whether the import can continue after the statement has failed with this SQLSTATE. Tables, rows, constraints and
    /// policies are never optional (H116).
    pub fn is_optional(&self, code: &str) -> bool {
        let is_missing = matches!(code, "42704" | "42P01" | "42883" | "3F000");
        let kind = if self.has_at(1, "OR REPLACE") { 3 } else { 1 };
        let is_superuser_object = self.starts_with_any(&["CREATE", "ALTER", "DROP"])
            && SUPERUSER_OBJECTS.iter().any(|object| self.has_at(kind, object));
        let is_property = self.starts_with_any(&[
            "GRANT",
            "REVOKE",
            "COMMENT",
            "SECURITY LABEL",
            "ALTER DEFAULT PRIVILEGES",
            "ALTER DATABASE",
            "ALTER ROLE",
            "ALTER USER",
            "SELECT * FROM pg_catalog . pg_restore_relation_stats",
            "SELECT * FROM pg_catalog . pg_restore_attribute_stats",
        ]);
        let changes_role = self.starts_with_any(&["SET ROLE", "SET client_encoding"]);
        let is_unavailable = is_missing || matches!(code, "42501" | "0A000" | "58P01");
        (is_property || self.starts_with("SET") && !changes_role)
            || is_superuser_object && is_unavailable
            || self.new_owner().is_some() && is_missing
            || self.starts_with("CREATE") && self.has_at(kind, "FUNCTION") && code == "42501"
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::split::tests::statements;

    #[test]
    fn only_role_positions_are_replaced() {
        for (before, after) in [
            ("ALTER TABLE x.x OWNER TO x", "ALTER TABLE x.x OWNER TO \"o\""),
            ("GRANT SELECT(x) ON x, y TO a, \"x\"", "GRANT SELECT(x) ON x, y TO a, \"o\""),
            (
                "CREATE POLICY x ON x TO x USING ((SELECT 1 FROM x))",
                "CREATE POLICY x ON x TO \"o\" USING ((SELECT 1 FROM x))",
            ),
            ("ALTER TABLE y RENAME TO x", "ALTER TABLE y RENAME TO x"),
        ] {
            let mut statement = statements(before).remove(0);
            for index in statement.role_tokens() {
                if statement.value(index) == "x" {
                    statement.replace_name(index, "o");
                }
            }
            assert_eq!(statement.text, after.as_bytes());
        }
    }

    #[test]
    fn a_summary_contains_no_password() {
        let statement = statements("CREATE USER MAPPING FOR a SERVER s OPTIONS (password 'secret')").remove(0);
        assert_eq!(statement.summary(), "CREATE USER MAPPING FOR a SERVER s OPTIONS (password …");
    }

    #[test]
    fn data_and_policies_are_never_optional() {
        let script = "COPY t FROM stdin; INSERT INTO t VALUES (1); CREATE TABLE t (); CREATE POLICY p ON t;
                      ALTER TABLE t ENABLE ROW LEVEL SECURITY; SELECT setval('s', 1); SET ROLE x";
        for statement in statements(script) {
            assert!(!["42501", "42704", "0A000"].iter().any(|code| statement.is_optional(code)), "{statement:?}");
        }
    }
}
