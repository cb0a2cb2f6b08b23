//! How a file will be imported, as the API returns it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::CsvSetting;

/// How a file will be imported. It can be loaded if there is no error and every question has an answer.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct CsvReport {
    /// Whether the import creates the table.
    pub creates_table: bool,
    /// The encoding, delimiter and header line. Nothing after an unanswered one has been determined.
    pub format: Vec<CsvQuestion>,
    /// Ambiguous rows and values, including those that a setting has answered.
    pub questions: Vec<CsvQuestion>,
    /// The number of rows to import.
    pub rows: u64,
    /// The columns that receive values.
    pub columns: Vec<CsvColumn>,
    /// The types that a column of a new table can have.
    pub types: Vec<String>,
    /// The first rows, abbreviated. A value with an open question appears as in the file.
    pub sample: Vec<Vec<Option<String>>>,
    /// What the import skips or converts.
    pub notes: Vec<String>,
    /// Why the file cannot be imported with these settings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl CsvReport {
    /// Whether there is no error and no open question.
    pub fn is_loadable(&self) -> bool {
        self.error.is_none() && self.open_questions().next().is_none()
    }

    /// The questions that prevent the import.
    pub fn open_questions(&self) -> impl Iterator<Item = &CsvQuestion> {
        self.format.iter().chain(&self.questions).filter(|question| question.answer.is_none())
    }
}

/// A column that receives values.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CsvColumn {
    /// The name in the table.
    pub name: String,
    /// The PostgreSQL type.
    pub r#type: String,
}

/// A decision about a file.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CsvQuestion {
    /// The subject, in a few words.
    pub label: String,
    /// What is ambiguous, with the line and the value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The possible answers.
    pub choices: Vec<CsvChoice>,
    /// The index of the choice that is in effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<usize>,
}

impl CsvQuestion {
    /// A question without an answer.
    pub(crate) fn open(label: impl ToString, reason: String, choices: Vec<CsvChoice>) -> Self {
        Self { label: label.to_string(), reason: Some(reason), choices, answer: None }
    }

    /// A question that `chosen` answers. That choice is added if it is not among the others.
    pub(crate) fn decided(label: &str, choices: Vec<CsvChoice>, chosen: CsvChoice) -> Self {
        let mut question = Self { label: label.to_owned(), reason: None, choices, answer: None };
        question.choose(chosen);
        question
    }

    pub(crate) fn choose(&mut self, chosen: CsvChoice) {
        let known = self.choices.iter().position(|choice| choice.setting == chosen.setting);
        self.answer = known.or(Some(self.choices.len()));
        self.choices.extend(known.is_none().then_some(chosen));
    }
}

/// A possible answer.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct CsvChoice {
    /// The effect of the choice.
    pub label: String,
    /// The setting that selects it.
    pub setting: CsvSetting,
}

impl CsvChoice {
    pub(crate) fn new(setting: CsvSetting, label: impl ToString) -> Self {
        Self { label: label.to_string(), setting }
    }
}

/// A line of the response to an inspection or a load. Each line but the last is `progress`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum CsvEvent {
    /// The fraction of the file that the current pass has read.
    Progress(f64),
    /// The result of an inspection, or the reason why a load did not start.
    Report(CsvReport),
    /// The rows were loaded, and the transaction is still open.
    Loaded(CsvLoaded),
    /// The operation failed, and has changed nothing.
    Failed(String),
}

/// The result of a load.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CsvLoaded {
    /// The number of rows added.
    pub rows: u64,
    /// The number of rows that a trigger of the table discarded.
    pub discarded: u64,
}

/// Shortens a value for display.
pub(crate) fn abbreviated(value: &str) -> String {
    const MAX_CHARS: usize = 60;
    value.char_indices().nth(MAX_CHARS).map_or_else(|| value.to_owned(), |(end, _)| format!("{}…", &value[..end]))
}

/// Formats a count with its noun, such as "2 rows".
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
