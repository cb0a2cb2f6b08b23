//! The first pass over a file, which determines its layout and collects evidence.

use encoding_rs::{Encoding, UTF_8};

use crate::{
    CsvQuestion, Error, Settings, Source, TableColumn, dialect, encoding,
    evidence::Evidence,
    header, names, quotes,
    reader::{Reader, Record},
    rows::{Class, Layout},
};

const SAMPLE_ROWS: usize = 5;

/// What a file contains. It can be reused while [`Scan::is_valid_for`] holds.
#[derive(Debug)]
pub struct Scan {
    settings: Settings,
    pub(crate) table: Option<Vec<TableColumn>>,
    pub(crate) format: Vec<CsvQuestion>,
    /// The contents, which are unknown while a question in `format` is open, or else why the file is invalid.
    pub(crate) contents: Result<Option<Contents>, String>,
}

#[derive(Debug)]
pub(crate) struct Contents {
    pub layout: Layout,
    pub columns: Vec<FileColumn>,
    pub rows: u64,
    pub sample: Vec<Record>,
    /// The number of lines above the header that are not blank.
    pub titles: u64,
    /// For each kind of irregular record, the count and the first line.
    pub irregular: [Option<(u64, u64)>; 4],
}

#[derive(Debug)]
pub(crate) struct FileColumn {
    pub position: usize,
    /// The name in the table, or in the file if the table lacks the column.
    pub name: String,
    pub target: Option<TableColumn>,
    pub evidence: Evidence,
    /// The header or the table names the column. A trailing delimiter creates one without a name and without values.
    is_named: bool,
    /// The number of imported rows in which it is not empty.
    pub filled: u64,
}

impl Scan {
    /// Reads the whole file. `table` has the columns of the target table, if that exists. Only a failure of the
    /// source is an error here; the plan reports an invalid file.
    pub fn read(source: &dyn Source, table: Option<Vec<TableColumn>>, settings: &Settings) -> Result<Self, Error> {
        let mut scan = Self { settings: settings.for_scan(), table, format: Vec::new(), contents: Ok(None) };
        let read = encoding::declared(source, settings).and_then(|declared| {
            match scan.read_as(source, declared.unwrap_or(UTF_8)) {
                Err(Error::Encoding { line, .. }) if declared.is_none() => {
                    scan.format = vec![encoding::question(source, line)?];
                    Ok(None)
                }
                read => read,
            }
        });
        scan.contents = match read {
            Err(error @ Error::Io(_)) => return Err(error),
            read => read.map_err(|error| error.to_string()),
        };
        Ok(scan)
    }

    /// Whether reading the same file for this table with these settings would give the same scan.
    pub fn is_valid_for(&self, table: Option<&[TableColumn]>, settings: &Settings) -> bool {
        self.table.as_deref() == table && self.settings == settings.for_scan()
    }

    fn read_as(&mut self, source: &dyn Source, encoding: &'static Encoding) -> Result<Option<Contents>, Error> {
        self.format.push(encoding::decided(encoding));
        let Some(dialect) = dialect::decide(source, encoding, &self.settings, &mut self.format)? else {
            return Ok(None);
        };
        let Some(dialect) = quotes::decide(source, dialect, &self.settings, &mut self.format)? else {
            return Ok(None);
        };
        let sample = dialect::sample(source, dialect, &self.settings)?;
        if sample.len() < 2 {
            // A syntax error may have ended the sample.
            let mut reader = Reader::open(source, dialect)?;
            while reader.read(&mut Record::default())? {}
        }
        if sample.is_empty() {
            let empty = || Error::Invalid("the file is empty".into());
            return Err(self.settings.header_line().map_or_else(empty, header::missing));
        }
        let (question, header) = header::decide(&sample, self.table.as_deref(), &self.settings)?;
        let is_open = question.answer.is_none();
        self.format.push(question);
        if is_open {
            return Ok(None);
        }
        let layout = Layout::new(dialect, header, &sample, &self.settings);
        let columns = self.columns(&layout)?;
        let mut contents = Contents { layout, columns, rows: 0, sample: Vec::new(), titles: 0, irregular: [None; 4] };
        contents.collect(source, &self.settings)?;
        Ok(Some(contents))
    }

    fn columns(&self, layout: &Layout) -> Result<Vec<FileColumn>, Error> {
        let names = layout.header.as_ref().map_or_else(|| vec![""; layout.width], |header| header.values().collect());
        let targets = match (&self.table, &layout.header) {
            (None, _) => vec![None; layout.width],
            (Some(table), Some(_)) => names::matching(&names, table),
            (Some(table), None) => names::in_order(layout.width, table),
        };
        if let Some((_, Some(twice))) =
            targets.iter().enumerate().find(|(at, one)| one.is_some() && targets[..*at].contains(one))
        {
            return Err(Error::Invalid(format!("the header names column \"{}\" twice", twice.name)));
        }
        let column = |(position, (name, target)): (usize, (String, Option<&TableColumn>))| FileColumn {
            position,
            name: target.map_or(name, |target| target.name.clone()),
            target: target.cloned(),
            evidence: Evidence::default(),
            filled: 0,
            is_named: !names[position].is_empty() || target.is_some(),
        };
        Ok(names::for_new_table(&names).into_iter().zip(targets).enumerate().map(column).collect())
    }
}

impl Contents {
    fn collect(&mut self, source: &dyn Source, settings: &Settings) -> Result<(), Error> {
        let nulls: Vec<_> = self.columns.iter().map(|column| settings.nulls(&column.name)).collect();
        let (mut reader, mut record) = (Reader::open(source, self.layout.dialect)?, Record::default());
        while reader.read(&mut record)? {
            let class = self.layout.classify(&record)?;
            if let Class::Irregular(kind) = class {
                self.irregular[kind as usize].get_or_insert((0, record.line)).0 += 1;
            }
            if !self.layout.is_imported(&class) {
                let is_above = self.layout.header.as_ref().is_some_and(|header| record.line < header.line);
                self.titles += u64::from(is_above && !record.is_blank() && !dialect::is_declaration(&record));
                continue;
            }
            self.rows += 1;
            if self.sample.len() < SAMPLE_ROWS {
                self.sample.push(record.truncated());
            }
            for ((column, nulls), value) in self.columns.iter_mut().zip(&nulls).zip(record.values()) {
                column.filled += u64::from(!value.is_empty());
                if !value.is_empty() && !nulls.iter().any(|null| null == value) {
                    column.evidence.add(record.line, value);
                }
            }
        }
        self.columns.retain(|column| column.is_named || column.filled > 0);
        Ok(())
    }
}
