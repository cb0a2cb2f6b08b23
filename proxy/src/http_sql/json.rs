//! Values of PostgreSQL as JSON, and the other way round. Both are texts, and what one side has written is handed on as it is: no digit is lost, and no key
//! changes its place.

use std::{
    borrow::Cow,
    collections::HashSet,
    fmt,
    io::{self, Write},
};

use bytes::{BufMut, BytesMut};
use ogel_pgwire::{ServerMessage, WireError, sqlstate};
use serde::Deserialize;
use serde_json::{json, value::RawValue};

/// An answer is held in memory until it is whole: only then is it known whether the request has succeeded. Who wants more takes a cursor, or a
/// connection.
pub const LONGEST_ANSWER: usize = 64 << 20;
/// PostgreSQL's arrays have six dimensions at most.
const DEEPEST_ARRAY: usize = 10;

/// Arrays of built-in types, but for those of boxes.
const ARRAYS: [u32; 81] = [
    143, 199, 210, 270, 271, 272, 273, 629, 651, 719, 775, 791, 1000, 1001, 1002, 1003, 1005, 1006, 1007, 1008, 1009,
    1010, 1011, 1012, 1013, 1014, 1015, 1016, 1017, 1018, 1019, 1021, 1022, 1027, 1028, 1034, 1040, 1041, 1115, 1182,
    1183, 1185, 1187, 1231, 1263, 1270, 1561, 1563, 2201, 2207, 2208, 2209, 2210, 2211, 2287, 2949, 2951, 3221, 3643,
    3644, 3645, 3735, 3770, 3807, 3905, 3907, 3909, 3911, 3913, 3927, 4073, 4090, 4097, 4192, 5039, 6150, 6151, 6152,
    6153, 6155, 6157,
];
/// Their elements are full of commas.
const BOXES: u32 = 1020;

/// How rows are wanted.
#[derive(Debug, Clone, Copy)]
pub struct Form {
    /// Values as PostgreSQL writes them; else numbers, truth values, arrays and JSON as such.
    pub is_raw: bool,
    /// Rows as arrays; else as objects.
    pub is_array: bool,
}

/// What a value is in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Text,
    Truth,
    /// A number, or JSON. Some numbers are none there, such as NaN: they are texts.
    Json,
}

/// A column of an answer.
pub struct Column {
    /// Its name and a colon. None for one whose name a later one has, too.
    key: Option<Vec<u8>>,
    kind: Kind,
    /// Between the elements, if its values are arrays.
    delimiter: Option<char>,
}

/// JSON that is written.
#[derive(Default)]
pub struct Text(Vec<u8>);

impl Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.0.len() + bytes.len() > LONGEST_ANSWER {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        self.0.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl AsRef<[u8]> for Text {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Text {
    /// Writes a description of the columns, as PostgreSQL gives it, and returns what is to be known for the rows.
    pub fn put_columns(&mut self, body: &[u8], form: Form) -> Result<Vec<Column>, WireError> {
        let cut = || WireError::Malformed("truncated RowDescription message");
        let mut columns: Vec<(String, u32)> = Vec::new();
        let mut rest = body.get(2..).ok_or_else(cut)?;
        while !rest.is_empty() {
            let end = rest.iter().position(|byte| *byte == 0).ok_or_else(cut)?;
            let name = String::from_utf8_lossy(&rest[..end]).into_owned();
            let about: &[u8; 18] = rest[end + 1..].first_chunk().ok_or_else(cut)?;
            let int = |at: usize| i32::from_be_bytes([about[at], about[at + 1], about[at + 2], about[at + 3]]);
            let short = |at: usize| i16::from_be_bytes([about[at], about[at + 1]]);
            let field = json!({
                "name": name, "tableID": int(0), "columnID": short(4), "dataTypeID": int(6), "dataTypeSize": short(10),
                "dataTypeModifier": int(12), "format": "text",
            });
            if !columns.is_empty() {
                self.write_all(b",")?;
            }
            serde_json::to_writer(&mut *self, &field).map_err(io::Error::from)?;
            columns.push((name, int(6) as u32));
            rest = &rest[end + 19..];
        }
        let mut later = HashSet::new();
        let column = |(name, type_oid): &(String, u32)| {
            let key = later.insert(name.clone()).then(|| format!("{}:", json!(name)).into_bytes());
            Column { key, ..Column::of(*type_oid, form.is_raw) }
        };
        let mut described: Vec<Column> = columns.iter().rev().map(column).collect();
        described.reverse();
        Ok(described)
    }

    /// Writes a row.
    pub fn put_row(&mut self, body: &[u8], columns: &[Column], form: Form) -> Result<(), WireError> {
        let cut = || WireError::Malformed("truncated DataRow message");
        let (mut rest, mut is_first) = (body.get(2..).ok_or_else(cut)?, true);
        self.write_all(if form.is_array { b"[" } else { b"{" })?;
        for column in columns {
            let length: &[u8; 4];
            (length, rest) = rest.split_first_chunk().ok_or_else(cut)?;
            let mut value = None;
            if let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) {
                let text;
                (text, rest) = rest.split_at_checked(length).ok_or_else(cut)?;
                value = Some(String::from_utf8_lossy(text));
            }
            let key: &[u8] = match &column.key {
                _ if form.is_array => b"",
                Some(key) => key,
                None => continue,
            };
            if !std::mem::take(&mut is_first) {
                self.write_all(b",")?;
            }
            self.write_all(key)?;
            match value {
                Some(text) => self.put_value(&text, column)?,
                None => self.write_all(b"null")?,
            }
        }
        Ok(self.write_all(if form.is_array { b"]" } else { b"}" })?)
    }

    fn put_value(&mut self, text: &str, column: &Column) -> io::Result<()> {
        let Some(delimiter) = column.delimiter else { return self.put_element(text, column.kind) };
        let start = self.0.len();
        if self.put_array(text, column.kind, delimiter)? {
            return Ok(());
        }
        self.0.truncate(start);
        self.put_element(text, Kind::Text)
    }

    fn put_element(&mut self, text: &str, kind: Kind) -> io::Result<()> {
        match kind {
            Kind::Truth => self.write_all(if text == "t" { b"true" } else { b"false" }),
            Kind::Json if serde_json::from_str::<&RawValue>(text).is_ok() => self.write_all(text.as_bytes()),
            _ => Ok(serde_json::to_writer(self, text)?),
        }
    }

    /// Writes an array as one; false for a text that is none. Where its dimensions begin is not told: JSON has no word for it.
    fn put_array(&mut self, text: &str, kind: Kind, delimiter: char) -> io::Result<bool> {
        let bounds = if text.starts_with('[') { text.find('=').map_or(0, |end| end + 1) } else { 0 };
        let (mut rest, mut depth) = (&text[bounds..], 0_usize);
        while let Some(first) = rest.chars().next() {
            let behind = &rest[first.len_utf8()..];
            match first {
                '{' => {
                    self.write_all(b"[")?;
                    depth += 1;
                }
                '}' if depth > 0 => {
                    self.write_all(b"]")?;
                    depth -= 1;
                    if depth == 0 {
                        return Ok(behind.is_empty());
                    }
                }
                _ if depth == 0 => return Ok(false),
                '"' => {
                    let Some((element, after)) = unquoted(behind) else { return Ok(false) };
                    self.put_element(&element, kind)?;
                    rest = after;
                    continue;
                }
                _ if first == delimiter => self.write_all(b",")?,
                _ => {
                    let Some(end) = rest.find([delimiter, '}']) else { return Ok(false) };
                    match &rest[..end] {
                        "NULL" => self.write_all(b"null")?,
                        element => self.put_element(element, kind)?,
                    }
                    rest = &rest[end..];
                    continue;
                }
            }
            rest = behind;
        }
        Ok(false)
    }
}

/// The text up to a quotation mark, without its backslashes, and what is behind it.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let (mut found, mut rest) = (String::new(), text);
    loop {
        let end = rest.find(['"', '\\'])?;
        found.push_str(&rest[..end]);
        if rest.as_bytes()[end] == b'"' {
            return Some((found, &rest[end + 1..]));
        }
        let escaped = rest[end + 1..].chars().next()?;
        found.push(escaped);
        rest = &rest[end + 1 + escaped.len_utf8()..];
    }
}

impl Column {
    fn of(type_oid: u32, is_raw: bool) -> Self {
        let kind = match type_oid {
            _ if is_raw => Kind::Text,
            // Each type, and arrays of it: bool; int2, int4, float4, float8, json, jsonb. JavaScript has no int8 and no numeric.
            16 | 1000 => Kind::Truth,
            21 | 23 | 700 | 701 | 114 | 3802 | 1005 | 1007 | 1021 | 1022 | 199 | 3807 => Kind::Json,
            _ => Kind::Text,
        };
        let delimiter = match type_oid {
            _ if is_raw => None,
            BOXES => Some(';'),
            _ => ARRAYS.contains(&type_oid).then_some(','),
        };
        Self { key: None, kind, delimiter }
    }
}

/// The error for a request that cannot be parsed.
pub fn invalid(reason: impl fmt::Display) -> ServerMessage {
    let usage = r#"send {"query": "SELECT $1", "params": ["1"]} or {"queries": […]}"#;
    ServerMessage::fatal(sqlstate::PROTOCOL_VIOLATION, format!("could not parse the request: {reason}; {usage}"))
}

/// The content of a JSON string. Only one with escapes is copied.
pub fn string(value: &RawValue) -> Result<Cow<'_, str>, ServerMessage> {
    #[derive(Deserialize)]
    struct Content<'a>(#[serde(borrow)] Cow<'a, str>);
    let Content(text) = serde_json::from_str(value.get()).map_err(invalid)?;
    Ok(text)
}

/// Visits the elements of a JSON array. A list of them could be many times larger than the array's text.
pub fn for_each_element(
    array: &RawValue,
    mut visit: impl FnMut(&RawValue) -> Result<(), ServerMessage>,
) -> Result<(), ServerMessage> {
    let rest = array.get().strip_prefix('[').ok_or_else(|| invalid("expected an array"))?;
    let mut rest = rest.trim_ascii_start();
    // A raw value is valid JSON, so a comma or the closing bracket follows each element.
    while !rest.starts_with(']') {
        let element = <&RawValue>::deserialize(&mut serde_json::Deserializer::from_str(rest)).map_err(invalid)?;
        visit(element)?;
        rest = rest[element.get().len()..].trim_ascii_start().trim_start_matches(',').trim_ascii_start();
    }
    Ok(())
}

/// Appends the count and the values of a Bind message's parameters, which can have any JSON type.
pub fn put_parameters(out: &mut BytesMut, values: Option<&RawValue>) -> Result<(), ServerMessage> {
    let (count_at, mut count) = (out.len(), 0_u16);
    out.put_u16(0);
    let Some(values) = values else { return Ok(()) };
    for_each_element(values, |value| {
        count = count.checked_add(1).ok_or_else(|| {
            ServerMessage::error(sqlstate::PROGRAM_LIMIT_EXCEEDED, "a statement can have at most 65535 parameters")
        })?;
        out.put_i32(-1);
        let start = out.len();
        match value.get().as_bytes().first() {
            Some(b'n') => return Ok(()),
            Some(b'[') => put_array(out, value, 0)?,
            _ => out.put_slice(scalar(value)?.as_bytes()),
        }
        let length = (out.len() - start) as u32;
        out[start - 4..start].copy_from_slice(&length.to_be_bytes());
        Ok(())
    })?;
    out[count_at..count_at + 2].copy_from_slice(&count.to_be_bytes());
    Ok(())
}

/// The content of a string, or the JSON text of any other value.
fn scalar(value: &RawValue) -> Result<Cow<'_, str>, ServerMessage> {
    if value.get().starts_with('"') { string(value) } else { Ok(value.get().into()) }
}

fn put_array(out: &mut BytesMut, array: &RawValue, depth: usize) -> Result<(), ServerMessage> {
    if depth == DEEPEST_ARRAY {
        return Err(invalid("an array has too many dimensions"));
    }
    out.put_u8(b'{');
    let start = out.len();
    for_each_element(array, |element| {
        if out.len() > start {
            out.put_u8(b',');
        }
        match element.get().as_bytes().first() {
            Some(b'n') => out.put_slice(b"NULL"),
            Some(b'[') => put_array(out, element, depth + 1)?,
            _ => put_quoted(out, scalar(element)?.as_bytes()),
        }
        Ok(())
    })?;
    out.put_u8(b'}');
    Ok(())
}

fn put_quoted(out: &mut BytesMut, mut text: &[u8]) {
    out.put_u8(b'"');
    while let Some(at) = text.iter().position(|byte| matches!(byte, b'"' | b'\\')) {
        out.put_slice(&text[..at]);
        out.put_slice(&[b'\\', text[at]]);
        text = &text[at + 1..];
    }
    out.put_slice(text);
    out.put_u8(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_written_as_postgresql_reads_them() {
        let read = |text: &str| {
            let values: &RawValue = serde_json::from_str(text).map_err(invalid)?;
            let mut out = BytesMut::new();
            put_parameters(&mut out, Some(values)).map(|()| out.to_vec())
        };
        for (value, expected) in [
            (r#""it's""#, Some("it's")),
            ("null", None),
            ("1.5", Some("1.5")),
            ("12345678901234567890.10", Some("12345678901234567890.10")),
            ("true", Some("true")),
            (r#"{"z": [1], "a": 1e400}"#, Some(r#"{"z": [1], "a": 1e400}"#)),
            (r#"["a,b", null, "q\"\\", 1]"#, Some(r#"{"a,b",NULL,"q\"\\","1"}"#)),
            ("[ [1 ,\n2] , [ ] ]", Some(r#"{{"1","2"},{}}"#)),
        ] {
            let read = read(&format!("[{value}]")).expect("it is understood");
            let length = expected.map_or(-1, |text| text.len() as i32).to_be_bytes();
            assert_eq!(read, [&[0_u8, 1][..], &length, expected.unwrap_or_default().as_bytes()].concat(), "{value}");
        }
        // No text, and no array of PostgreSQL.
        for wrong in [r#"["\ud800"]"#.to_owned(), format!("{}{}", "[".repeat(100_000), "]".repeat(100_000))] {
            assert!(read(&wrong).is_err());
        }
    }

    fn shown(text: &str, type_oid: u32, is_raw: bool) -> String {
        let mut json = Text::default();
        json.put_value(text, &Column::of(type_oid, is_raw)).expect("it is short");
        String::from_utf8(json.0).expect("it is text")
    }

    #[test]
    fn values_are_handed_on_exactly() {
        for (text, oid, expected) in [
            ("42", 23, "42"),
            ("1e+20", 701, "1e+20"),
            ("9007199254740993", 20, r#""9007199254740993""#),
            ("1.10", 1700, r#""1.10""#),
            ("t", 16, "true"),
            ("NaN", 701, r#""NaN""#),
            (r#"{"z": 12345678901234567890.10, "a": 1}"#, 114, r#"{"z": 12345678901234567890.10, "a": 1}"#),
            ("{1,NULL,-3}", 1007, "[1,null,-3]"),
            ("{t,f}", 1000, "[true,false]"),
            (r#"{a,"b,\"c\\ü","NULL",NULL,""}"#, 1009, r#"["a","b,\"c\\ü","NULL",null,""]"#),
            ("[0:1][1:2]={{1.5,2},{NaN,4}}", 1022, r#"[[1.5,2],["NaN",4]]"#),
            (r#"{"{\"a\": [1]}"}"#, 3807, r#"[{"a": [1]}]"#),
            ("{(1,1),(0,0);(2,2),(1,1)}", BOXES, r#"["(1,1),(0,0)","(2,2),(1,1)"]"#),
            ("{}", 1009, "[]"),
            ("{no array", 1009, r#""{no array""#),
            ("1 2", 22, r#""1 2""#),
        ] {
            assert_eq!(shown(text, oid, false), expected);
            assert_eq!(shown(text, oid, true), json!(text).to_string());
        }
    }

    #[test]
    fn of_columns_with_the_same_name_the_last_one_counts() {
        let about = [&[0; 6][..], &23_u32.to_be_bytes(), &[0; 8]].concat();
        let columns = [&b"\0\x03"[..], b"a\0", &about, b"b\0", &about, b"a\0", &about].concat();
        let row = [&b"\0\x03"[..], &[0, 0, 0, 1], b"1", &[0xff; 4], &[0, 0, 0, 1], b"3"].concat();
        for (is_array, expected) in [(false, r#"{"b":null,"a":3}"#), (true, "[1,null,3]")] {
            let form = Form { is_raw: false, is_array };
            let known = Text::default().put_columns(&columns, form).expect("whole");
            let mut text = Text::default();
            text.put_row(&row, &known, form).expect("whole");
            assert_eq!(String::from_utf8_lossy(&text.0), expected);
            for length in 0..row.len() {
                assert!(Text::default().put_row(&row[..length], &known, form).is_err(), "cut at {length}");
            }
        }
    }

    #[test]
    fn an_answer_has_a_limit() {
        let mut text = Text(vec![b' '; LONGEST_ANSWER - 4]);
        let error = text.put_value("long", &Column::of(25, false)).expect_err("there is no room");
        assert_eq!(error.kind(), io::ErrorKind::FileTooLarge);
        assert!(text.put_value("t", &Column::of(25, false)).is_ok());
    }
}
