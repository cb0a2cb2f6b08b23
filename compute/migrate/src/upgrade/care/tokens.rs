//! Splits a statement, or an expression of a plan, into tokens. Pure.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Word,
    QuotedName,
    String,
    Number,
    Parameter,
    Operator,
    Punctuation,
}

#[derive(Debug, Clone, Copy)]
pub struct Token<'a> {
    pub kind: Kind,
    pub text: &'a str,
    /// The number of parentheses and brackets around it.
    pub depth: usize,
    /// Whether white space or a comment precedes it.
    pub is_spaced: bool,
}

const OPERATOR: &str = "+-*/<>=~!@#%^&|`?";

impl Token<'_> {
    /// Whether it is this keyword, operator or punctuation.
    pub fn is(&self, text: &str) -> bool {
        self.text.eq_ignore_ascii_case(text)
    }

    pub fn is_any(&self, texts: &[&str]) -> bool {
        texts.iter().any(|text| self.is(text))
    }

    /// The identifier, as the catalogs store it.
    pub fn name(&self) -> Option<String> {
        match self.kind {
            Kind::Word => Some(self.text.to_ascii_lowercase()),
            Kind::QuotedName => Some(self.text.strip_prefix('"')?.strip_suffix('"')?.replace("\"\"", "\"")),
            _ => None,
        }
    }

    /// The number of a parameter.
    pub fn parameter(&self) -> Option<usize> {
        self.text.strip_prefix('$')?.parse().ok().filter(|number| *number > 0)
    }
}

/// Comments are omitted. An unterminated token extends to the end.
pub fn scan(sql: &str) -> Vec<Token<'_>> {
    let (mut tokens, mut rest, mut depth, mut is_spaced) = (Vec::new(), sql, 0_usize, false);
    while !rest.is_empty() {
        let (kind, length) = next(rest);
        let (text, after) = rest.split_at(length);
        if let Some(kind) = kind {
            depth = depth.saturating_sub(usize::from([")", "]"].contains(&text)));
            tokens.push(Token { kind, text, depth, is_spaced });
            depth += usize::from(["(", "["].contains(&text));
        }
        (rest, is_spaced) = (after, kind.is_none());
    }
    tokens
}

fn is_word(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || letter == '_' || !letter.is_ascii()
}

/// The kind and the length of the token at the start. White space and comments have no kind.
fn next(rest: &str) -> (Option<Kind>, usize) {
    let until = |from: usize, is_part: &dyn Fn(char) -> bool| {
        rest[from..].find(|letter| !is_part(letter)).map_or(rest.len(), |length| from + length)
    };
    let mut letters = rest.chars();
    match (letters.next().unwrap_or(' '), letters.next().unwrap_or(' ')) {
        (first, _) if first.is_ascii_whitespace() => (None, 1),
        ('-', '-') => (None, until(0, &|letter| letter != '\n' && letter != '\r')),
        ('/', '*') => (None, comment_length(rest)),
        ('"', _) => (Some(Kind::QuotedName), quoted_length(rest, false)),
        ('\'', _) => (Some(Kind::String), quoted_length(rest, false)),
        ('e' | 'E', '\'') => (Some(Kind::String), 1 + quoted_length(&rest[1..], true)),
        ('$', '0'..='9') => (Some(Kind::Parameter), until(1, &|letter| letter.is_ascii_digit())),
        ('$', _) if rest[until(1, &is_word)..].starts_with('$') => {
            let (tag, body) = rest.split_at(until(1, &is_word) + 1);
            (Some(Kind::String), body.find(tag).map_or(rest.len(), |length| length + 2 * tag.len()))
        }
        ('0'..='9', _) => (Some(Kind::Number), until(0, &|letter| is_word(letter) || letter == '.')),
        (first, _) if is_word(first) => (Some(Kind::Word), until(0, &|letter| is_word(letter) || letter == '$')),
        (first, _) if OPERATOR.contains(first) => {
            let run = &rest[..until(0, &|letter| OPERATOR.contains(letter))];
            (Some(Kind::Operator), [run.find("--"), run.find("/*")].into_iter().flatten().min().unwrap_or(run.len()))
        }
        (':', ':') => (Some(Kind::Punctuation), 2),
        _ => (Some(Kind::Punctuation), 1),
    }
}

fn quoted_length(text: &str, has_escapes: bool) -> usize {
    let (bytes, mut at) = (text.as_bytes(), 1);
    while at < bytes.len() {
        let is_quote = bytes[at] == bytes[0];
        if is_quote && bytes.get(at + 1) != Some(&bytes[0]) {
            return at + 1;
        }
        at += if is_quote || has_escapes && bytes[at] == b'\\' { 2 } else { 1 };
    }
    text.len()
}

/// Block comments nest.
fn comment_length(text: &str) -> usize {
    let (bytes, mut at, mut depth) = (text.as_bytes(), 2, 1);
    while at < bytes.len() && depth > 0 {
        match &bytes[at..] {
            [b'/', b'*', ..] => (at, depth) = (at + 2, depth + 1),
            [b'*', b'/', ..] => (at, depth) = (at + 2, depth - 1),
            _ => at += 1,
        }
    }
    at
}

/// The tokens as text, with a replacement for those positions for which `replace` returns one.
pub fn rewrite(tokens: &[Token], replace: impl Fn(usize) -> Option<String>) -> String {
    let mut text = String::new();
    for (at, token) in tokens.iter().enumerate() {
        if token.is_spaced && !text.is_empty() && !text.ends_with(' ') {
            text.push(' ');
        }
        text += replace(at).as_deref().unwrap_or(token.text);
    }
    text
}

/// Removes the parentheses around all of the tokens.
pub fn unwrap<'a, 'b>(mut tokens: &'a [Token<'b>]) -> &'a [Token<'b>] {
    while let [first, inner @ .., _] = tokens
        && first.is("(")
        && inner.iter().all(|token| token.depth > first.depth)
    {
        tokens = inner;
    }
    tokens
}

/// Splits at each `separator` that is not within parentheses.
pub fn split<'a, 'b>(tokens: &'a [Token<'b>], separator: &str) -> Vec<&'a [Token<'b>]> {
    tokens.split(|token| token.depth == tokens[0].depth && token.is(separator)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_quotes_end_where_postgresql_ends_them() {
        let sql = "a/* b /* c */ d */>=--e\n$12 'f''--' E'\\'' $g$ $$ $g$ \"h\"\"ä\"::é 'open";
        let texts: Vec<_> = scan(sql).iter().map(|token| token.text).collect();
        assert_eq!(texts, ["a", ">=", "$12", "'f''--'", "E'\\''", "$g$ $$ $g$", "\"h\"\"ä\"", "::", "é", "'open"]);
    }
}
