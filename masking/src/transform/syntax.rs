//! The text formats of `COPY` and of arrays, as PostgreSQL writes them.

use std::borrow::Cow;

use memchr::{memchr, memchr3};

/// The letters that follow a backslash, and the bytes for which they stand.
const ESCAPES: [(u8, u8); 7] = [(b'\\', b'\\'), (b'n', 10), (b't', 9), (b'r', 13), (b'b', 8), (b'v', 11), (b'f', 12)];

pub fn unescape(mut field: &[u8]) -> Cow<'_, [u8]> {
    let mut value = Vec::new();
    while let Some(at) = memchr(b'\\', field).filter(|at| at + 1 < field.len()) {
        value.extend_from_slice(&field[..at]);
        value
            .push(ESCAPES.iter().find(|(letter, _)| *letter == field[at + 1]).map_or(field[at + 1], |(_, byte)| *byte));
        field = &field[at + 2..];
    }
    if value.is_empty() {
        return field.into();
    }
    value.extend_from_slice(field);
    value.into()
}

pub fn escape(value: &[u8], output: &mut Vec<u8>) {
    if memchr3(b'\\', b'\n', b'\t', value).or_else(|| memchr(b'\r', value)).is_none() {
        return output.extend_from_slice(value);
    }
    for byte in value {
        match ESCAPES.iter().find(|(_, escaped)| escaped == byte) {
            Some((letter, _)) => output.extend([b'\\', *letter]),
            None => output.push(*byte),
        }
    }
}

/// Replaces each element that is not null, and keeps the dimensions.
pub fn map_array(text: &[u8], mut replace: impl FnMut(&[u8]) -> Option<Vec<u8>>) -> Option<Vec<u8>> {
    let (bounds, rest) = text.split_at(memchr(b'{', text)?);
    let (mut output, mut rest) = (bounds.to_vec(), rest.iter().copied().peekable());
    while let Some(first) = rest.next() {
        let mut element = Vec::new();
        match first {
            b'{' | b'}' | b',' => {
                output.push(first);
                continue;
            }
            b'"' => {
                while let Some(byte) = rest.next().filter(|byte| *byte != b'"') {
                    element.push(if byte == b'\\' { rest.next()? } else { byte });
                }
            }
            _ => element.extend(std::iter::successors(Some(first), |_| rest.next_if(|byte| !b",}".contains(byte)))),
        }
        if first != b'"' && element == b"NULL" {
            output.extend(element);
            continue;
        }
        output.push(b'"');
        for byte in replace(&element)? {
            output.extend(b"\"\\".contains(&byte).then_some(b'\\').into_iter().chain([byte]));
        }
        output.push(b'"');
    }
    Some(output)
}
