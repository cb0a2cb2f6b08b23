//! The second pass over a file, which converts its rows to the text format of `COPY`.

use crate::{
    Error, Source,
    column::Column,
    reader::{Reader, Record},
    rows::Layout,
};

const BATCH_BYTES: usize = 4 << 20;

/// The conversion of a file in which nothing is ambiguous.
#[derive(Debug)]
pub struct Load {
    pub(crate) layout: Layout,
    pub(crate) columns: Vec<Column>,
}

/// The input of one `COPY`.
#[derive(Debug, Default)]
pub struct Batch {
    /// The rows, each on one line.
    pub text: String,
    /// The line of the file on which each row starts.
    pub lines: Vec<u64>,
}

impl Load {
    /// Converts the file, and passes each batch to `emit` until that returns false.
    pub fn convert(&self, source: &dyn Source, mut emit: impl FnMut(Batch) -> bool) -> Result<(), Error> {
        let (mut reader, mut record) = (Reader::open(source, self.layout.dialect)?, Record::default());
        let mut batch = Batch::default();
        while reader.read(&mut record)? {
            if !self.layout.is_imported(&self.layout.classify(&record)?) {
                continue;
            }
            for column in &self.columns {
                match column.convert(self.layout.field(&record, column.position)) {
                    Some(value) => escape(&value, &mut batch.text),
                    None => batch.text.push_str("\\N"),
                }
                batch.text.push('\t');
            }
            batch.text.pop();
            batch.text.push('\n');
            batch.lines.push(record.line);
            if batch.text.len() >= BATCH_BYTES && !emit(std::mem::take(&mut batch)) {
                return Ok(());
            }
        }
        if !batch.lines.is_empty() {
            emit(batch);
        }
        Ok(())
    }
}

fn escape(mut value: &str, text: &mut String) {
    while let Some(at) = value.bytes().position(|byte| matches!(byte, b'\\' | b'\n' | b'\r' | b'\t')) {
        text.push_str(&value[..at]);
        text.push_str(match value.as_bytes()[at] {
            b'\n' => "\\n",
            b'\r' => "\\r",
            b'\t' => "\\t",
            _ => "\\\\",
        });
        value = &value[at + 1..];
    }
    text.push_str(value);
}
