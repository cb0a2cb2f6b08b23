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

/// A name as an argument of a command that a message suggests. The result is `NAME` if quoting would not be safe in
/// every shell, would not survive the formatting of the message, or would leave an option.
pub fn argument(name: &str) -> String {
    let is_unsafe = |one: char| one.is_control() || "`\\".contains(one);
    if name.starts_with('-') || name.contains(is_unsafe) || name.contains("; hint: ") {
        "NAME".to_owned()
    } else if !name.is_empty() && name.chars().all(|one| one.is_alphanumeric() || "-_./@+".contains(one)) {
        name.to_owned()
    } else {
        shell(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suggested_argument_is_one_word() {
        let arguments = ["größe_1", "x; touch y #", "it's", "", "--yes", "a`b", "a\nb"].map(argument);
        assert_eq!(arguments, ["größe_1", "'x; touch y #'", r"'it'\''s'", "''", "NAME", "NAME", "NAME"]);
    }

    #[test]
    fn quotes_and_backslashes_are_escaped() {
        assert_eq!([identifier(r#"a"\"#), literal("a'b")], [r#""a""\""#, "'a''b'"]);
        let quoted = [literal, setting, conninfo, shell].map(|quote| quote(r"\'a"));
        assert_eq!(quoted, [r"E'\\''a'", r"'\\''a'", r"'\\\'a'", r"'\'\''a'"]);
    }
}
