//! Quotes text for SQL, PostgreSQL's other syntaxes, and the shell.

/// An SQL identifier.
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// An SQL string that does not depend on `standard_conforming_strings`, like the result of `quote_literal`.
pub fn literal(text: &str) -> String {
    format!("{}{}", if text.contains('\\') { "E" } else { "" }, setting(text))
}

/// A value in `postgresql.conf`.
pub fn setting(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', "''"))
}

/// A value in a libpq connection string.
pub fn conninfo(value: &str) -> String {
    format!("'{}'", value.replace('\\', r"\\").replace('\'', r"\'"))
}

/// One word of a shell command.
pub fn shell(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_and_backslashes_are_escaped() {
        assert_eq!([identifier(r#"a"\"#), literal("a'b")], [r#""a""\""#, "'a''b'"]);
        let quoted = [literal, setting, conninfo, shell].map(|quote| quote(r"\'a"));
        assert_eq!(quoted, [r"E'\\''a'", r"'\\''a'", r"'\\\'a'", r"'\'\''a'"]);
    }
}
