//! Determines the delimiter, and the meaning of backslashes.

use encoding_rs::Encoding;

use crate::{
    CsvChoice, CsvOption, CsvQuestion, Error, Settings, Source, number,
    reader::{Dialect, Reader, Record},
    text::Text,
};

const DELIMITERS: [(u8, &str); 4] = [(b',', "comma"), (b';', "semicolon"), (b'\t', "tab"), (b'|', "pipe")];
const SAMPLE_RECORDS: usize = 50;

/// Parses the value of the delimiter option.
pub(crate) fn delimiter(value: &str) -> Option<u8> {
    match value.as_bytes() {
        b"\\t" | b"\t" => Some(b'\t'),
        [mark] if mark.is_ascii_punctuation() && !b"\"\\".contains(mark) => Some(*mark),
        _ => DELIMITERS.iter().find(|(_, name)| *name == value).map(|(delimiter, _)| *delimiter),
    }
}

/// The first records that are not blank. A syntax error ends the sample, because the dialect may be wrong. If the
/// specified header is far down, the titles above it are omitted.
pub(crate) fn sample(source: &dyn Source, dialect: Dialect, settings: &Settings) -> Result<Vec<Record>, Error> {
    let first_line = settings.header_line().filter(|line| *line > SAMPLE_RECORDS as u64 / 2).unwrap_or(0);
    let (mut reader, mut record, mut sample) = (Reader::open(source, dialect)?, Record::default(), Vec::new());
    while sample.len() < SAMPLE_RECORDS {
        match reader.read(&mut record) {
            Ok(true) if record.is_blank() || record.line < first_line && !is_declaration(&record) => {}
            Ok(true) => sample.push(record.truncated()),
            Ok(false) | Err(Error::Invalid(_)) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(sample)
}

/// Whether this is the line, such as `sep=;`, in which Excel declares the delimiter.
pub(crate) fn is_declaration(record: &Record) -> bool {
    record.line == 1 && record.filled() == 1 && record.field(0).text.eq_ignore_ascii_case("sep=")
}

/// The number of records that a delimiter splits into the same number of fields.
fn score(sample: &[Record]) -> usize {
    if sample.first().is_some_and(is_declaration) {
        return usize::MAX;
    }
    let widths: Vec<usize> = sample.iter().map(Record::width).skip_while(|width| *width == 1).collect();
    let split = || widths.iter().filter(|width| **width > 1);
    if split().count() * 2 <= widths.len() && widths.len() < sample.len() {
        return 0;
    }
    split().map(|width| split().filter(|other| *other == width).count()).max().unwrap_or(0)
}

/// The delimiters that fit the start of the file best.
fn candidates(source: &dyn Source, encoding: &'static Encoding, settings: &Settings) -> Result<Vec<u8>, Error> {
    let (mut scores, quotes) = (Vec::new(), settings.of_file(CsvOption::Quotes));
    for (delimiter, _) in DELIMITERS {
        let read =
            |has_quotes| sample(source, Dialect { encoding, delimiter, has_escapes: false, has_quotes }, settings);
        let sample = read(quotes != Some("literal"))?;
        // One name above numbers with decimal commas is a single column.
        let is_number = |record: &Record| record.width() == 1 && number::parse(record.field(0).text.trim()).is_some();
        if let [name, values @ ..] = sample.as_slice()
            && delimiter == b';'
            && name.width() == 1
            && !name.field(0).text.contains([',', '\t', '|'])
            && values.iter().all(is_number)
            && values.iter().any(|record| record.field(0).text.contains(','))
        {
            return Ok(vec![delimiter]);
        }
        // The quotes of a tab-separated file may be ordinary characters.
        let without_quotes = if delimiter == b'\t' && quotes.is_none() { score(&read(false)?) } else { 0 };
        scores.push((delimiter, score(&sample).max(without_quotes)));
    }
    let best = scores.iter().map(|(_, score)| *score).max().unwrap_or(0);
    if best == 0 {
        return Ok(vec![b',']);
    }
    Ok(scores.into_iter().filter(|(_, score)| *score == best).map(|(delimiter, _)| delimiter).collect())
}

fn delimiter_choice(delimiter: u8) -> CsvChoice {
    let known = DELIMITERS.iter().find(|(known, _)| *known == delimiter);
    let name = known.map_or_else(|| char::from(delimiter).to_string(), |(_, name)| (*name).to_owned());
    CsvChoice::new(CsvOption::Delimiter.set(&name), name[..1].to_uppercase() + &name[1..])
}

/// Whether backslashes are escapes, or else the first line on which they could be.
fn has_escapes(source: &dyn Source, encoding: &'static Encoding) -> Result<Result<bool, u64>, Error> {
    let mut text = Text::open(source, encoding)?;
    let (mut has_null, mut has_other, mut first, mut is_field_start) = (false, false, None, true);
    while text.peek()?.is_some() {
        if text.line_break()?.is_some() || text.eat(b'\t')? {
            is_field_start = true;
            continue;
        }
        if text.eat(b'\\')? {
            let letter = text.peek()?.filter(|letter| b"N.\\bfnrtv".contains(letter));
            letter.map(|letter| text.eat(letter)).transpose()?;
            let is_alone = is_field_start && text.peek()?.is_none_or(|next| b"\t\r\n".contains(&next));
            match letter {
                Some(b'N') if is_alone => has_null = true,
                Some(b'.') if is_alone => {}
                None | Some(b'N' | b'.') => has_other = true,
                Some(_) => {}
            }
            first.get_or_insert(text.line);
        } else {
            text.run(*b"\t\\");
        }
        is_field_start = false;
    }
    Ok(match first {
        Some(line) if has_null == has_other => Err(line),
        _ => Ok(has_null),
    })
}

/// Adds the decisions to `format`, and returns the dialect unless one of them is open.
pub(crate) fn decide(
    source: &dyn Source,
    encoding: &'static Encoding,
    settings: &Settings,
    format: &mut Vec<CsvQuestion>,
) -> Result<Option<Dialect>, Error> {
    let candidates = match settings.of_file(CsvOption::Delimiter).and_then(delimiter) {
        Some(delimiter) => vec![delimiter],
        None => candidates(source, encoding, settings)?,
    };
    let &[delimiter] = candidates.as_slice() else {
        let reason = "several delimiters split the first lines equally well".to_owned();
        format.push(CsvQuestion::open("Delimiter", reason, candidates.into_iter().map(delimiter_choice).collect()));
        return Ok(None);
    };
    let choices = DELIMITERS.map(|(delimiter, _)| delimiter_choice(delimiter));
    format.push(CsvQuestion::decided("Delimiter", choices.into(), delimiter_choice(delimiter)));

    let has_escapes = match settings.of_file(CsvOption::Backslashes) {
        Some(value) => Ok(value == "escape"),
        None if delimiter == b'\t' => has_escapes(source, encoding)?,
        None => return Ok(Some(Dialect { encoding, delimiter, has_escapes: false, has_quotes: true })),
    };
    let choices = vec![
        CsvChoice::new(CsvOption::Backslashes.set("literal"), "Ordinary characters"),
        CsvChoice::new(CsvOption::Backslashes.set("escape"), "Escapes of COPY: \\n is a line break, \\N is NULL"),
    ];
    format.push(match has_escapes {
        Ok(has_escapes) => {
            CsvQuestion::decided("Backslashes", choices.clone(), choices[usize::from(has_escapes)].clone())
        }
        Err(line) => {
            CsvQuestion::open("Backslashes", format!("the backslash in line {line} may be an escape"), choices)
        }
    });
    Ok(has_escapes.ok().map(|has_escapes| Dialect { encoding, delimiter, has_escapes, has_quotes: !has_escapes }))
}
