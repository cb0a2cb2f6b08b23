//! Combines a scan with the settings.

use crate::{
    CsvChoice, CsvColumn, CsvOption, CsvQuestion, CsvReport, Error, Load, Scan, Settings, TYPES,
    column::Column,
    reader::Record,
    report::{abbreviated, counted},
    rows::Irregular,
    scan::{Contents, FileColumn},
};

/// PostgreSQL's limit for a table.
const MAX_COLUMNS: usize = 1600;

/// How a file will be imported.
#[derive(Debug)]
pub struct Plan {
    /// The description for the user.
    pub report: CsvReport,
    /// Present only if the report has no error and no open question.
    pub load: Option<Load>,
}

impl Scan {
    /// Decides how to import the file. The scan must be valid for these settings.
    pub fn plan(&self, settings: &Settings) -> Plan {
        assert!(self.is_valid_for(self.table.as_deref(), settings), "the scan was made with other settings");
        let mut report = CsvReport {
            creates_table: self.table.is_none(),
            format: self.format.clone(),
            types: TYPES.map(str::to_owned).into(),
            ..CsvReport::default()
        };
        let load = match &self.contents {
            Ok(Some(contents)) => contents.plan(settings, &mut report).map(Some).map_err(|error| error.to_string()),
            Ok(None) => Ok(None),
            Err(error) => Err(error.clone()),
        };
        report.error = load.as_ref().err().cloned().or(report.error);
        let load = load.ok().flatten().filter(|_| report.is_loadable());
        Plan { report, load }
    }
}

impl Contents {
    fn plan(&self, settings: &Settings, report: &mut CsvReport) -> Result<Load, Error> {
        report.rows = self.rows;
        if let Some(header) = self.layout.header.as_ref().filter(|_| self.titles > 0) {
            report.notes.push(format!(
                "skipping {} above the header in line {}",
                counted(self.titles, "line"),
                header.line
            ));
        }
        if self.layout.header.is_none() {
            report.notes.push("the file has no header line".into());
        }
        self.ask_about_rows(settings, report);
        if self.rows == 0 && report.open_questions().next().is_none() {
            return Err(Error::Invalid("the file has no rows".into()));
        }
        self.check_column_settings(settings, report.creates_table)?;
        let mut columns = Vec::new();
        for column in self.imported_columns(settings, report)? {
            columns.push(Column::decide(column, self.layout.dialect.delimiter, settings, report));
        }
        let describe = |column: &Column| CsvColumn { name: column.name.clone(), r#type: column.r#type.clone() };
        report.columns = columns.iter().map(describe).collect();
        let preview = |record: &Record| {
            let values = columns.iter().map(|column| column.convert(self.layout.field(record, column.position)));
            values.map(|value| value.as_deref().map(abbreviated)).collect()
        };
        report.sample = self.sample.iter().map(preview).collect();
        Ok(Load { layout: self.layout.clone(), columns })
    }

    /// Whether one of several columns has a value in every row. Spreadsheets pad such a table with empty rows, whereas
    /// an empty line in a file with one column is usually a NULL.
    fn has_required_column(&self) -> bool {
        self.columns.len() > 1 && self.rows > 0 && self.columns.iter().any(|column| column.filled == self.rows)
    }

    fn ask_about_rows(&self, settings: &Settings, report: &mut CsvReport) {
        for (kind, found) in Irregular::ALL.into_iter().zip(self.irregular) {
            let Some((count, line)) = found else { continue };
            let (label, finding, keep) = match kind {
                Irregular::Empty => ("Empty rows", "has no values", "Import with NULL in every column"),
                Irregular::RepeatedHeader => ("Repeated headers", "repeats the header", "Import as data"),
                Irregular::Total => ("Total rows", "looks like a total of other rows", "Import as data"),
                Irregular::Short => (
                    "Short rows",
                    "has too few fields, so it may be truncated",
                    "Import with NULL for the missing fields",
                ),
            };
            let rows = counted(count, "row");
            let choices = vec![
                CsvChoice::new(kind.option().set("keep"), keep),
                CsvChoice::new(kind.option().set("skip"), format!("Skip {rows}")),
            ];
            let is_padding = kind == Irregular::Empty && self.has_required_column();
            let answer = settings.of_file(kind.option()).map(|value| usize::from(value == "skip"));
            let answer = answer.or(is_padding.then_some(1));
            let others = if count > 1 { format!(" ({rows} in all)") } else { String::new() };
            let reason = format!("line {line} {finding}{others}");
            if answer == Some(1) {
                report.notes.push(format!("skipping {}: {reason}", label.to_lowercase()));
            }
            report.questions.push(CsvQuestion { answer, ..CsvQuestion::open(label, reason, choices) });
        }
    }

    /// Refuses a setting that would have no effect.
    fn check_column_settings(&self, settings: &Settings, creates_table: bool) -> Result<(), Error> {
        for setting in settings.iter() {
            if setting.option == CsvOption::Type && !creates_table {
                return Err(Error::Invalid("cannot set the type of a column in an existing table".into()));
            }
            if let Some(name) = &setting.column
                && self.columns.iter().all(|column| column.name != *name)
            {
                return Err(Error::Invalid(format!(
                    "option {} names the unknown column \"{name}\"; hint: the columns are {}",
                    setting.option.name(),
                    list(self.columns.iter())
                )));
            }
        }
        Ok(())
    }

    fn imported_columns(&self, settings: &Settings, report: &mut CsvReport) -> Result<Vec<&FileColumn>, Error> {
        let is_extra = |column: &&FileColumn| !report.creates_table && column.target.is_none();
        let is_generated = |column: &&FileColumn| column.target.as_ref().is_some_and(|target| target.is_generated);
        let imported: Vec<_> =
            self.columns.iter().filter(|column| !is_extra(column) && !is_generated(column)).collect();
        let (extra, generated) =
            (list(self.columns.iter().filter(is_extra)), list(self.columns.iter().filter(is_generated)));
        if imported.is_empty() && self.rows > 0 {
            return Err(Error::Invalid(format!(
                "the table accepts none of the file's columns: {}",
                list(self.columns.iter())
            )));
        }
        if imported.len() > MAX_COLUMNS {
            return Err(Error::Invalid(format!(
                "the file has {} columns, but a table can have at most {MAX_COLUMNS}",
                imported.len()
            )));
        }
        if !generated.is_empty() {
            report.notes.push(format!("skipping generated columns: {generated}"));
        }
        if !extra.is_empty() {
            let choices = vec![CsvChoice::new(CsvOption::ExtraColumns.set("skip"), "Import the other columns")];
            let answer = settings.of_file(CsvOption::ExtraColumns).map(|_| 0);
            let question = CsvQuestion::open("Extra columns", format!("the table has no column {extra}"), choices);
            report.questions.push(CsvQuestion { answer, ..question });
            report.notes.extend(answer.map(|_| format!("skipping columns that the table lacks: {extra}")));
        }
        Ok(imported)
    }
}

fn list<'a>(columns: impl Iterator<Item = &'a FileColumn>) -> String {
    columns.map(|column| format!("\"{}\"", column.name)).collect::<Vec<_>>().join(", ")
}
