//! Streams the result of a query on one server into `COPY FROM` on another.

use crate::{
    report::Report,
    wire::{COPY_BYTES, Connection},
};

pub struct Relay<'a> {
    pub query: &'a str,
    pub table: &'a str,
    /// Quoted and separated by commas.
    pub columns: &'a str,
    pub is_binary: bool,
    /// Requires that the table was truncated in the current transaction.
    pub freezes: bool,
    /// Receives the number of rows, and advances by this many bytes in total.
    pub progress: Option<(&'a Report, u64)>,
}

impl Relay<'_> {
    /// `append` adds one row to the data that is sent. Returns the number of rows that were stored.
    pub fn run(
        &self,
        from: &mut Connection,
        to: &mut Connection,
        mut append: impl FnMut(&[u8], &mut Vec<u8>) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let Self { query, table, columns, freezes, .. } = self;
        let format = if self.is_binary { "binary" } else { "text" };
        let list = if columns.is_empty() { String::new() } else { format!("({columns})") };
        to.execute(format!("COPY {table} {list} FROM STDIN (FORMAT {format}, FREEZE {freezes})"))?;
        let (mut buffer, mut progress) = (Vec::with_capacity(2 * COPY_BYTES), self.progress);
        // Progress is measured in the size on disk, which differs from the size of the stream.
        let mut advance = |bytes: u64, rows| {
            if let Some((report, unreported)) = &mut progress {
                report.advance(bytes.min(*unreported), rows);
                *unreported = unreported.saturating_sub(bytes);
            }
        };
        from.copy_out(&format!("COPY ({query}) TO STDOUT (FORMAT {format})"), |row| {
            append(row, &mut buffer)?;
            if buffer.len() >= COPY_BYTES {
                to.send_copy_data(&buffer)?;
                advance(buffer.len() as u64, 0);
                buffer.clear();
            }
            Ok(())
        })?;
        to.send_copy_data(&buffer)?;
        let rows = to.finish_copy()?.rows();
        advance(u64::MAX, rows);
        Ok(rows)
    }
}

pub fn unchanged(row: &[u8], data: &mut Vec<u8>) -> anyhow::Result<()> {
    data.extend_from_slice(row);
    Ok(())
}
