//! Determines the encoding. Only Unicode can be recognized with certainty, so any other encoding is a question.

use std::io::{BufRead, BufReader, Read};

use encoding_rs::{Encoding, REPLACEMENT, UTF_8, UTF_16BE, UTF_16LE};

use crate::{CsvChoice, CsvOption, CsvQuestion, Error, Settings, Source, report::abbreviated, text};

const LABEL: &str = "Encoding";
const UNICODE: [&str; 3] = ["utf-8", "utf-16le", "utf-16be"];
/// The legacy encodings that are offered. A setting can name others.
const LEGACY: [(&str, &str); 16] = [
    ("windows-1252", "Western European"),
    ("windows-1250", "Central European"),
    ("iso-8859-2", "Central European"),
    ("windows-1251", "Cyrillic"),
    ("koi8-r", "Cyrillic"),
    ("windows-1253", "Greek"),
    ("windows-1254", "Turkish"),
    ("windows-1255", "Hebrew"),
    ("windows-1256", "Arabic"),
    ("windows-1257", "Baltic"),
    ("macintosh", "Mac Roman"),
    ("shift_jis", "Japanese"),
    ("euc-jp", "Japanese"),
    ("gb18030", "Simplified Chinese"),
    ("big5", "Traditional Chinese"),
    ("euc-kr", "Korean"),
];
/// Other formats, by their first bytes.
const OTHER_FORMATS: [(&[u8], &str); 11] = [
    (b"PK\x03\x04", "a spreadsheet or a ZIP archive; hint: save the sheet as CSV, or extract the archive"),
    (b"\xd0\xcf\x11\xe0", "an Excel workbook; hint: save the sheet as CSV"),
    (b"PGDMP", "a pg_dump archive, not CSV"),
    (b"--\n-- PostgreSQL database", "an SQL dump, not CSV"),
    (b"SQLite format 3", "an SQLite database; hint: export the table as CSV"),
    (b"%PDF-", "a PDF document, not CSV"),
    (b"BZh91AY", "compressed with bzip2; hint: decompress it first"),
    (b"\xfd7zXZ", "compressed with xz; hint: decompress it first"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd; hint: decompress it first"),
    (b"\xff\xfe\0\0", "encoded in UTF-32; hint: convert it to UTF-8"),
    (b"\0\0\xfe\xff", "encoded in UTF-32; hint: convert it to UTF-8"),
];

/// Looks up an encoding by its WHATWG label, or by a PostgreSQL name such as WIN1250.
pub(crate) fn named(name: &str) -> Option<&'static Encoding> {
    let name = name.to_ascii_lowercase();
    let windows = || Encoding::for_label(format!("windows-{}", name.strip_prefix("win")?).as_bytes());
    Encoding::for_label(name.as_bytes()).or_else(windows).filter(|encoding| *encoding != REPLACEMENT)
}

/// The encoding that the settings or the first bytes declare.
pub(crate) fn declared(source: &dyn Source, settings: &Settings) -> Result<Option<&'static Encoding>, Error> {
    let mut start = Vec::new();
    text::bytes(source)?.take(2000).read_to_end(&mut start)?;
    if let Some((_, format)) = OTHER_FORMATS.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(Error::Invalid(format!("the file is {format}")));
    }
    // A byte-order mark is certain, and a setting such as "utf-16" does not state the byte order.
    let marked = Encoding::for_bom(&start).map(|(encoding, _)| encoding);
    if let Some(encoding) = marked.or_else(|| named(settings.of_file(CsvOption::Encoding)?)) {
        return Ok(Some(encoding));
    }
    // In UTF-16, every other byte of ASCII text is zero.
    let zeros = |parity: usize| start.iter().skip(parity).step_by(2).filter(|byte| **byte == 0).count();
    let (even, odd, many) = (zeros(0), zeros(1), start.len() / 5);
    match () {
        () if odd > many && even <= many / 10 => Ok(Some(UTF_16LE)),
        () if even > many && odd <= many / 10 => Ok(Some(UTF_16BE)),
        () if even + odd > 1 + start.len() / 100 => Err(Error::Invalid("the file is not a text file".into())),
        () => Ok(None),
    }
}

pub(crate) fn decided(encoding: &'static Encoding) -> CsvQuestion {
    let choice = |name: &str, label: String| CsvChoice::new(CsvOption::Encoding.set(name), label);
    let unicode = UNICODE.iter().map(|name| choice(name, name.to_uppercase()));
    let legacy = LEGACY.iter().map(|(name, script)| choice(name, format!("{script} ({name})")));
    let name = encoding.name().to_ascii_lowercase();
    CsvQuestion::decided(LABEL, unicode.chain(legacy).collect(), choice(&name, name.clone()))
}

/// Asks for the encoding of a file that is not UTF-8. Each choice shows how it decodes some words of the file.
pub(crate) fn question(source: &dyn Source, line: u64) -> Result<CsvQuestion, Error> {
    const MAX_WORDS: usize = 4;
    let (mut file, mut bytes) = (BufReader::new(text::bytes(source)?), Vec::new());
    let (mut words, mut valid_line, mut number) = (Vec::<Vec<u8>>::new(), None, 1_u64);
    while file.by_ref().take(1 << 20).read_until(b'\n', &mut bytes)? > 0 {
        if Encoding::utf8_valid_up_to(&bytes) < bytes.len() {
            // These bytes are never the second byte of a character in the offered encodings.
            for word in bytes.split(|byte| b" ,;\t\"\r\n".contains(byte)) {
                if words.len() < MAX_WORDS && !word.is_ascii() && !words.iter().any(|known| known == word) {
                    words.push(word.to_vec());
                }
            }
        } else if !bytes.is_ascii() {
            valid_line.get_or_insert(number);
        }
        number += u64::from(bytes.ends_with(b"\n"));
        bytes.clear();
    }
    let example = words.join(&b' ');
    let choices = LEGACY.iter().filter_map(|(name, script)| {
        let text = named(name)?.decode_without_bom_handling_and_without_replacement(&example)?;
        let label = format!("{} ({script})", abbreviated(&text).replace(char::is_control, "\u{fffd}"));
        Some(CsvChoice::new(CsvOption::Encoding.set(name), label))
    });
    let utf8 = UTF_8.name();
    let reason = match valid_line {
        None => format!("line {line} is not valid {utf8}, and the file does not declare its encoding"),
        Some(valid) => format!(
            "line {line} is not valid {utf8}, but line {valid} is; if the file mixes encodings, correct it, because \
             each choice garbles one of these lines"
        ),
    };
    Ok(CsvQuestion::open(LABEL, reason, choices.collect()))
}
