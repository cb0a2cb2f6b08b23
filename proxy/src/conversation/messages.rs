//! Parts of the extended protocol's messages.

use bytes::{BufMut, BytesMut};
use ogel_pgwire::put_message;

/// The bytes of a message that are read for its names. Those of portals and statements are far shorter.
pub const LONGEST_NAMES: usize = 16 << 10;

/// A text that ends with a zero byte.
pub fn until_nul(bytes: &[u8]) -> Option<&[u8]> {
    bytes.iter().position(|byte| *byte == 0).map(|end| &bytes[..end])
}

/// The SQL in the body of a Parse.
pub fn sql_of(parse: &[u8]) -> Option<&[u8]> {
    until_nul(&parse[until_nul(parse)?.len() + 1..])
}

/// Whether a single SQL statement may be `DEALLOCATE` or `DISCARD`. An unusual prefix, such as a nested comment or
/// a semicolon, counts as one.
pub fn may_deallocate(mut sql: &[u8]) -> bool {
    loop {
        sql = sql.trim_ascii_start();
        let rest = match sql {
            [b'-', b'-', text @ ..] => text.iter().position(|byte| matches!(byte, b'\n' | b'\r')).map(|at| &text[at..]),
            [b'/', b'*', text @ ..] => {
                let end = text.windows(2).position(|part| part == b"*/" || part == b"/*");
                end.and_then(|at| text[at..].strip_prefix(b"*/"))
            }
            [b';' | b'\x0b', ..] => None,
            _ => break,
        };
        let Some(rest) = rest else { return true };
        sql = rest;
    }
    let begins_with = |word: &[u8]| sql.get(..word.len()).is_some_and(|first| first.eq_ignore_ascii_case(word));
    begins_with(b"deallocate") || begins_with(b"discard")
}

/// A message that describes or closes a statement.
pub fn put_name(messages: &mut BytesMut, tag: u8, name: &[u8]) {
    put_message(messages, tag, |body| {
        body.put_u8(b'S');
        body.put_slice(name);
        body.put_u8(0);
    });
}

/// The names at the beginning of a Bind, each with a zero byte behind it; nothing if they are longer than what was
/// kept.
pub fn names_of(bind: &[u8]) -> &[u8] {
    let Some(portal) = until_nul(bind) else { return &[] };
    let statement = portal.len() + 1;
    until_nul(&bind[statement..]).map_or(&[], |name| &bind[..=statement + name.len()])
}

/// The statement of a portal, by the names in its Bind.
pub fn statement_of(names: &[u8]) -> Option<&[u8]> {
    until_nul(names.get(until_nul(names)?.len() + 1..)?)
}

/// Whether the next message has the server describe the portal that this Bind makes: then the client hears what its
/// rows have by now.
pub fn describes_portal(next: &[u8], bind: &[u8]) -> bool {
    let portal = until_nul(bind).unwrap_or_default();
    let described = next.strip_prefix(b"D").and_then(|next| next.get(4..)?.strip_prefix(b"P")).and_then(until_nul);
    described == Some(portal)
}
