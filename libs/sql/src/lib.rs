//! Splits a script into statements by psql's rules, for imports and for the console's editor.

#![warn(missing_docs)]

use std::{
    io::{BufRead, Read},
    marker::PhantomData,
    mem,
    ops::Range,
};

use anyhow::{Context, bail, ensure};

/// PostgreSQL accepts no longer statement.
const MAX_STATEMENT_BYTES: usize = (1 << 30) - 1024;
/// Classification needs only the beginning of a statement, and an `INSERT` can have millions of tokens.
const MAX_TOKENS: usize = 10_000;

/// A statement with its tokens.
#[derive(Debug)]
pub struct Statement {
    /// From its first token to its semicolon, which is omitted.
    pub text: Vec<u8>,
    /// Positions in `text`. Of a very long statement, only the first ones and the last.
    pub tokens: Vec<Range<usize>>,
    /// The line of its first token, from 1.
    pub line: u64,
}

/// A part of a script.
#[derive(Debug)]
pub enum Item<S = Statement> {
    /// An SQL statement.
    Statement(S),
    /// A line comment between statements, without the dashes.
    Comment(String),
    /// A psql command, without the backslash.
    Meta(String),
}

/// A construct that can span lines.
enum Quote {
    None,
    String { has_escapes: bool },
    Identifier,
    Dollar(Vec<u8>),
    Comment { depth: u32 },
}

/// Reads a script line by line. `S` is the caller's type for statements.
pub struct Splitter<R, S = Statement> {
    input: R,
    /// The number of bytes read from `input`.
    consumed: usize,
    /// The current statement so far, followed by the rest of the current line.
    text: Vec<u8>,
    position: usize,
    /// The number of lines read.
    pub line: u64,
    /// The value of `standard_conforming_strings`.
    pub has_standard_strings: bool,
    /// The last piece of `COPY` data ended within a line.
    is_within_row: bool,
    statements: PhantomData<S>,
}

/// The state within one statement.
#[derive(Default)]
struct Scan {
    tokens: Vec<Range<usize>>,
    line: u64,
    parentheses: u32,
    /// Nesting of `BEGIN ATOMIC` and `CASE` in a function body.
    blocks: u32,
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || byte >= 0x80
}

impl<R: BufRead, S: From<Statement>> Splitter<R, S> {
    /// Assumes that `standard_conforming_strings` is on.
    pub fn new(input: R) -> Self {
        Self {
            input,
            consumed: 0,
            text: Vec::new(),
            position: 0,
            line: 0,
            has_standard_strings: true,
            is_within_row: false,
            statements: PhantomData,
        }
    }

    /// The position in the input at which the last item ends.
    pub fn offset(&self) -> usize {
        self.consumed - (self.text.len() - self.position)
    }

    fn read_line(&mut self) -> anyhow::Result<bool> {
        let room = MAX_STATEMENT_BYTES - self.text.len();
        let length = (&mut self.input).take(room as u64).read_until(b'\n', &mut self.text)?;
        self.consumed += length;
        self.line += u64::from(length > 0);
        ensure!(length < room, "line {}: the statement is longer than 1 GB", self.line);
        Ok(length > 0)
    }

    /// Returns `None` at the end of the script.
    #[expect(clippy::should_implement_trait, reason = "the caller reads `COPY` data between two items")]
    pub fn next(&mut self) -> anyhow::Result<Option<Item<S>>> {
        let mut scan = Scan::default();
        loop {
            if self.position == self.text.len() {
                if scan.tokens.is_empty() {
                    (self.position, self.text) = (0, Vec::new());
                }
                if !self.read_line()? {
                    return Ok((!scan.tokens.is_empty()).then(|| self.take_statement(scan)));
                }
            }
            let start = self.position;
            match &self.text[start..] {
                [byte, ..] if byte.is_ascii_whitespace() => self.position += 1,
                [b'-', b'-', rest @ ..] => {
                    // As in PostgreSQL, a carriage return also ends the comment.
                    let length = rest.iter().position(|byte| *byte == b'\r').unwrap_or(rest.len());
                    self.position = start + 2 + length;
                    if scan.tokens.is_empty() {
                        return Ok(Some(Item::Comment(String::from_utf8_lossy(&rest[..length]).trim().to_owned())));
                    }
                }
                [b'/', b'*', ..] => self.skip_quote(2, Quote::Comment { depth: 1 })?,
                [b'\\', rest @ ..] => {
                    ensure!(
                        scan.tokens.is_empty(),
                        "line {}: a backslash is not allowed within a statement",
                        self.line
                    );
                    self.position = self.text.len();
                    return Ok(Some(Item::Meta(String::from_utf8_lossy(rest).trim().to_owned())));
                }
                [b';', ..] if scan.parentheses == 0 && scan.blocks == 0 => {
                    if !scan.tokens.is_empty() {
                        return Ok(Some(self.take_statement(scan)));
                    }
                    self.position += 1;
                }
                _ => {
                    if scan.tokens.is_empty() {
                        scan.line = self.line;
                    }
                    let (length, quote) = self.token_start();
                    self.skip_quote(length, quote)?;
                    scan.add(&self.text, start..self.position);
                }
            }
        }
    }

    /// The length of the token at the current position, or of its opening quote.
    fn token_start(&self) -> (usize, Quote) {
        let rest = &self.text[self.position..];
        match rest {
            [b'\'', ..] => (1, Quote::String { has_escapes: !self.has_standard_strings }),
            [b'E' | b'e', b'\'', ..] => (2, Quote::String { has_escapes: true }),
            [b'"', ..] => (1, Quote::Identifier),
            [b'$', tail @ ..] => {
                let tag = tail.iter().take_while(|byte| is_word_byte(**byte)).count();
                match tail.get(tag) == Some(&b'$') && !tail[0].is_ascii_digit() {
                    true => (tag + 2, Quote::Dollar(rest[..tag + 2].to_vec())),
                    false => (1, Quote::None),
                }
            }
            _ => (rest.iter().take_while(|byte| is_word_byte(**byte) || **byte == b'$').count().max(1), Quote::None),
        }
    }

    fn skip_quote(&mut self, opening: usize, mut quote: Quote) -> anyhow::Result<()> {
        let line = self.line;
        self.position += opening;
        while !matches!(quote, Quote::None) {
            if self.position >= self.text.len() && !self.read_line()? {
                bail!("the file ends within a string or comment that begins in line {line}; it is probably truncated");
            }
            let rest = &self.text[self.position..];
            let (length, is_closed) = match (&mut quote, rest) {
                (Quote::String { has_escapes: true }, [b'\\', _, ..])
                | (Quote::String { .. }, [b'\'', b'\'', ..])
                | (Quote::Identifier, [b'"', b'"', ..]) => (2, false),
                (Quote::String { .. }, [b'\'', ..]) | (Quote::Identifier, [b'"', ..]) => (1, true),
                (Quote::Dollar(tag), _) if rest.starts_with(tag) => (tag.len(), true),
                (Quote::Comment { depth }, [b'/', b'*', ..] | [b'*', b'/', ..]) => {
                    *depth = if rest[0] == b'/' { *depth + 1 } else { *depth - 1 };
                    (2, *depth == 0)
                }
                _ => (1, false),
            };
            self.position += length;
            if is_closed {
                quote = Quote::None;
            }
        }
        Ok(())
    }

    fn take_statement(&mut self, scan: Scan) -> Item<S> {
        let start = scan.tokens[0].start;
        // A statement can have a gigabyte, so the shorter of it and the rest of its line is copied.
        let text = if self.position - start > self.text.len() - self.position {
            let rest = self.text.split_off(mem::take(&mut self.position));
            let mut text = mem::replace(&mut self.text, rest);
            text.drain(..start);
            text
        } else {
            self.text[start..self.position].to_vec()
        };
        let tokens = scan.tokens.into_iter().map(|token| token.start - start..token.end - start).collect();
        Item::Statement(Statement { text, tokens, line: scan.line }.into())
    }

    /// Appends `COPY` data until `data` has `size` bytes. Returns the number of rows, and whether the data has ended.
    pub fn copy_data(&mut self, data: &mut Vec<u8>, size: usize) -> anyhow::Result<(u64, bool)> {
        let mut rows = 0;
        while data.len() < size {
            let start = data.len();
            let length = (&mut self.input).take(size as u64).read_until(b'\n', data)?;
            (length > 0).then_some(()).context("the file ends within the data of a table; it is probably truncated")?;
            self.consumed += length;
            let is_continuation = mem::replace(&mut self.is_within_row, data.last() != Some(&b'\n'));
            self.line += u64::from(!is_continuation);
            if !is_continuation && matches!(&data[start..], b"\\.\n" | b"\\.\r\n" | b"\\.") {
                data.truncate(start);
                return Ok((rows, true));
            }
            rows += u64::from(!is_continuation);
        }
        Ok((rows, false))
    }
}

impl Scan {
    fn add(&mut self, text: &[u8], token: Range<usize>) {
        let is = |token: &Range<usize>, word: &str| text[token.clone()].eq_ignore_ascii_case(word.as_bytes());
        match text[token.start] {
            b'(' => self.parentheses += 1,
            b')' => self.parentheses = self.parentheses.saturating_sub(1),
            _ if self.parentheses > 0 => {}
            _ if is(&token, "ATOMIC") && self.tokens.last().is_some_and(|last| is(last, "BEGIN")) => self.blocks += 1,
            _ if self.blocks == 0 || self.tokens.last().is_some_and(|last| is(last, "AS") || is(last, ".")) => {}
            _ if is(&token, "CASE") => self.blocks += 1,
            _ if is(&token, "END") => self.blocks -= 1,
            _ => {}
        }
        if self.tokens.len() == MAX_TOKENS {
            self.tokens.pop();
        }
        self.tokens.push(token);
    }
}
