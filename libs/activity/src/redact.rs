//! Removes the literals and comments of a statement (G3). The input can be invalid or truncated SQL.

/// The longest result, in bytes.
pub const MAX_BYTES: usize = 4000;
const CUT: char = '…';

/// The first words of the statements whose text is kept. All others are utility statements.
const QUERIES: &str = "select insert update delete merge with values table";
/// The words of command tags.
const TAG_WORDS: &str = "abort alter analyze autovacuum begin call checkpoint close cluster comment commit \
    concurrently copy create database deallocate declare discard do domain drop end execute explain extension fetch \
    foreign full function grant import index listen load lock mapping materialized move notify or owned policy \
    prepare prepared procedure publication reassign refresh reindex release replace reset revoke role rollback rule \
    savepoint schema sequence server set show start statistics subscription table temp temporary transaction trigger \
    truncate type unique unlisten unlogged user vacuum view";
const MAX_TAG_WORDS: usize = 4;
/// The types whose modifiers are not values.
const SIZED_TYPES: &str = "bit char character decimal halfvec numeric time timestamp timestamptz varchar vector";
/// The words that end an `ORDER BY` or `GROUP BY` list.
const AFTER_LIST: &str = "except fetch for groups having intersect limit offset on range returning rows select set \
    union window";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Word,
    Number,
    Literal,
    Parameter,
    Other,
}

struct Token<'a> {
    kind: Kind,
    text: &'a str,
    follows_space: bool,
}

impl Token<'_> {
    fn is_any(&self, words: &str) -> bool {
        self.kind == Kind::Word && words.split(' ').any(|word| self.text.eq_ignore_ascii_case(word))
    }
}

/// Returns the text with `$n` for each literal and without comments, and only the tag of a utility statement.
pub fn statement(sql: &str) -> String {
    let (tokens, is_cut) = tokens(sql);
    let numbers = tokens.iter().filter(|token| token.kind == Kind::Parameter);
    let mut parameter = numbers.filter_map(|token| token.text[1..].parse::<u32>().ok()).max().map_or(0, u64::from);
    let mut out = String::new();
    let mut ends_with_query = false;
    for tokens in tokens.split(|token| token.text == ";").filter(|tokens| !tokens.is_empty()) {
        if !out.is_empty() {
            out.push_str("; ");
        }
        ends_with_query = tokens.iter().find(|token| token.text != "(").is_some_and(|first| first.is_any(QUERIES));
        if ends_with_query { push_query(&mut out, tokens, &mut parameter) } else { push_tag(&mut out, tokens) }
    }
    if out.len() > MAX_BYTES {
        let end = (0..=MAX_BYTES - CUT.len_utf8()).rev().find(|end| out.is_char_boundary(*end));
        out.truncate(end.unwrap_or_default());
        out.push(CUT);
    } else if is_cut && ends_with_query {
        out.push(CUT);
    }
    out
}

fn push_tag(out: &mut String, tokens: &[Token]) {
    let words = tokens.iter().take_while(|token| token.is_any(TAG_WORDS)).take(MAX_TAG_WORDS);
    let tag = words.map(|token| token.text.to_ascii_uppercase()).collect::<Vec<_>>().join(" ");
    out.push_str(if tag.is_empty() { "UNKNOWN" } else { &tag });
}

fn push_query(out: &mut String, tokens: &[Token], parameter: &mut u64) {
    // The depth of parentheses, and that of the current `ORDER BY` or `GROUP BY` list.
    let (mut depth, mut list) = (0_i32, None);
    for (at, token) in tokens.iter().enumerate() {
        if token.follows_space && at > 0 {
            out.push(' ');
        }
        depth += i32::from(token.text == "(") - i32::from(token.text == ")");
        if token.is_any("by") {
            list = Some(depth);
        } else if list.is_some_and(|list| depth < list || depth == list && token.is_any(AFTER_LIST)) {
            list = None;
        }
        let is_syntax = || list == Some(depth) && is_ordinal(tokens, at) || is_type_modifier(tokens, at);
        if token.kind == Kind::Literal || token.kind == Kind::Number && !is_syntax() {
            *parameter += 1;
            out.push_str(&format!("${parameter}"));
        } else {
            out.push_str(token.text);
        }
    }
}

fn is_integer(token: &Token, digits: usize) -> bool {
    token.text.len() <= digits && token.text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_ordinal(tokens: &[Token], at: usize) -> bool {
    let ends_item = |next: &Token| next.kind == Kind::Word || [",", ")"].contains(&next.text);
    let begins_item = |previous: &Token| previous.text == "," || previous.is_any("by");
    is_integer(&tokens[at], 2)
        && tokens[..at].last().is_some_and(begins_item)
        && tokens.get(at + 1).is_none_or(ends_item)
}

fn is_type_modifier(tokens: &[Token], at: usize) -> bool {
    let before = match &tokens[..at] {
        [before @ .., first, comma] if comma.text == "," && first.kind == Kind::Number => before,
        before => before,
    };
    let [.., cast, name, open] = before else { return false };
    let is_cast = cast.text == ":" || cast.is_any("as");
    is_integer(&tokens[at], 5) && open.text == "(" && (name.is_any("varying") || is_cast && name.is_any(SIZED_TYPES))
}

fn is_in_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

fn span(bytes: &[u8], from: usize, belongs: impl Fn(u8) -> bool) -> usize {
    from + bytes[from..].iter().take_while(|byte| belongs(**byte)).count()
}

/// Also returns whether it has stopped early, at a token whose end is unknown.
fn tokens(mut sql: &str) -> (Vec<Token<'_>>, bool) {
    let (mut all, mut follows_space) = (Vec::new(), false);
    while !sql.is_empty() {
        let Some((kind, length)) = next(sql) else { return (all, true) };
        let (text, rest) = sql.split_at(length);
        all.extend(kind.map(|kind| Token { kind, text, follows_space }));
        (sql, follows_space) = (rest, kind.is_none());
    }
    (all, false)
}

/// The kind and length of the first token. White space and comments have no kind.
fn next(sql: &str) -> Option<(Option<Kind>, usize)> {
    let bytes = sql.as_bytes();
    let (kind, length) = match bytes {
        [b'-', b'-', ..] => return Some((None, span(bytes, 0, |byte| byte != b'\n' && byte != b'\r'))),
        [b'/', b'*', ..] => return Some((None, comment_end(bytes)?)),
        [..=b' ', ..] => return Some((None, 1)),
        [b'\'', ..] => (Kind::Literal, string_end(bytes, 1, false)?),
        [b'e' | b'E', b'\'', ..] => (Kind::Literal, string_end(bytes, 2, true)?),
        [b'b' | b'B' | b'x' | b'X' | b'n' | b'N', b'\'', ..] => (Kind::Literal, string_end(bytes, 2, false)?),
        [b'u' | b'U', b'&', b'\'', ..] => (Kind::Literal, string_end(bytes, 3, false)?),
        [b'"', ..] => (Kind::Other, sql[1..].find('"')? + 2),
        [b'$', b'0'..=b'9', ..] => (Kind::Parameter, span(bytes, 1, |byte| byte.is_ascii_digit())),
        [b'$', ..] => {
            let tag = sql.get(..=span(bytes, 1, is_in_word)).filter(|tag| tag.len() > 1 && tag.ends_with('$'))?;
            (Kind::Literal, sql[tag.len()..].find(tag)? + 2 * tag.len())
        }
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => (Kind::Number, number_end(bytes)),
        [first, ..] if is_in_word(*first) => (Kind::Word, span(bytes, 0, |byte| is_in_word(byte) || byte == b'$')),
        _ => (Kind::Other, 1),
    };
    Some((Some(kind), length))
}

fn number_end(bytes: &[u8]) -> usize {
    let end = span(bytes, 0, |byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b'.');
    match bytes[end - 1..] {
        [b'e' | b'E', b'+' | b'-', ..] => span(bytes, end + 1, |byte| byte.is_ascii_digit()),
        _ => end,
    }
}

fn comment_end(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut depth) = (2, 1);
    while depth > 0 {
        let change = match bytes.get(at..at + 2)? {
            b"/*" => 1,
            b"*/" => -1,
            _ => 0,
        };
        (at, depth) = (at + if change == 0 { 1 } else { 2 }, depth + change);
    }
    Some(at)
}

/// In a plain string, the meaning of `\'` depends on `standard_conforming_strings`, so the end is unknown.
fn string_end(bytes: &[u8], mut at: usize, has_escapes: bool) -> Option<usize> {
    loop {
        match bytes.get(at..)? {
            [] => return None,
            [b'\\', b'\'', ..] if !has_escapes => return None,
            [b'\\', ..] | [b'\'', b'\'', ..] => at += 2,
            [b'\'', ..] => return Some(at + 1),
            _ => at += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CASES: &[(&str, &str)] = &[
        ("SELECT 'secret', E'a\\'secret', 'it''s secret' -- secret\nFROM t1", "SELECT $1, $2, $3 FROM t1"),
        ("/* a /* secret */ secret */ select $2, 777.5e-777, .777, 0x777, x'777'", "select $2, $3, $4, $5, $6"),
        ("SELECT $a$ $$ secret $a$, $$secret$$, a$b, U&'secret', \"it's\"", "SELECT $1, $2, a$b, $3, \"it's\""),
        ("UPDATE t SET a = 'x\\' secret ' WHERE b = 'secret'", "UPDATE t SET a =…"),
        ("BEGIN; alter role bob password 'secret'; DO $$ secret; secret $$;", "BEGIN; ALTER ROLE; DO"),
        ("EXPLAIN SELECT 'secret'; secret", "EXPLAIN; UNKNOWN"),
        (
            "SELECT a GROUP BY 1, 2 ORDER BY 2 DESC, f(a, 777) LIMIT 77",
            "SELECT a GROUP BY 1, 2 ORDER BY 2 DESC, f(a, $1) LIMIT $2",
        ),
        (
            "SELECT rank() OVER (ORDER BY a), 77, a::numeric(10,2), char(77)",
            "SELECT rank() OVER (ORDER BY a), $1, a::numeric(10,2), char($2)",
        ),
    ];

    #[test]
    fn g3_no_literal_or_comment_survives_wherever_the_text_is_cut() {
        for (sql, expected) in CASES {
            assert_eq!(statement(sql), *expected);
            for (end, _) in sql.char_indices() {
                let text = statement(&format!("{}…", &sql[..end]));
                assert!(!text.contains("sec") && !text.contains('7'), "{text}");
            }
        }
    }

    #[test]
    fn a_long_text_is_cut_between_characters() {
        let text = statement(&format!("SELECT {}", "ä".repeat(MAX_BYTES)));
        assert!(text.len() <= MAX_BYTES && text.ends_with(CUT));
    }
}
