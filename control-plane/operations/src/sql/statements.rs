//! Finds the statements of an editor's text, so that clients need no lexer.

use std::ops::Range;

use ogel_sql::{Item, Splitter, Statement};

/// A statement, or a psql command.
pub struct Span {
    /// In UTF-16 code units.
    pub range: Range<usize>,
    /// The tokens, separated by spaces, with `?` for each string and quoted identifier. `None` for the rest of a text
    /// that cannot be split.
    pub outline: Option<String>,
}

pub fn split(sql: &str) -> Vec<Span> {
    let mut spans = split_bytes(sql, true);
    // The session's `standard_conforming_strings` is unknown here. If both values are plausible, they must agree.
    if sql.contains("\\'") {
        let others = split_bytes(sql, false);
        let differing = spans.iter().zip(&others).position(|(one, other)| one.range != other.range);
        if let Some(index) = differing.filter(|_| others.iter().all(|other| other.outline.is_some())) {
            let range = spans[index].range.start..sql.len();
            spans.truncate(index);
            spans.push(Span { range, outline: None });
        }
    }
    let (mut bytes, mut units) = (0, 0);
    let mut convert = |offset: usize| {
        units += sql[bytes..offset].encode_utf16().count();
        bytes = offset;
        units
    };
    for span in &mut spans {
        span.range = convert(span.range.start)..convert(span.range.end);
    }
    spans
}

/// Like [`split`], but in bytes.
fn split_bytes(sql: &str, has_standard_strings: bool) -> Vec<Span> {
    let mut splitter: Splitter<_> = Splitter::new(sql.as_bytes());
    splitter.has_standard_strings = has_standard_strings;
    let mut spans = Vec::new();
    loop {
        let rest = sql[splitter.offset()..].trim_start_matches(|next: char| next == ';' || next.is_ascii_whitespace());
        let start = sql.len() - rest.len();
        match splitter.next() {
            Ok(Some(Item::Statement(statement))) => {
                let end = splitter.offset();
                spans.push(Span { range: end - statement.text.len()..end, outline: Some(outline(&statement)) });
            }
            Ok(Some(Item::Meta(_))) => {
                let end = sql[..splitter.offset()].trim_ascii_end().len();
                spans.push(Span { range: start..end, outline: Some("\\".into()) });
            }
            Ok(Some(Item::Comment(_))) => {}
            Ok(None) => return spans,
            Err(_) => {
                spans.push(Span { range: start..sql.len(), outline: None });
                return spans;
            }
        }
    }
}

fn outline(Statement { text, tokens, .. }: &Statement) -> String {
    let words = tokens.iter().map(|token| match &text[token.clone()] {
        [.., b'\'' | b'"'] | [b'$', .., b'$'] => b"?".as_slice(),
        word => word,
    });
    String::from_utf8_lossy(&words.collect::<Vec<_>>().join(&b' ')).into_owned()
}
