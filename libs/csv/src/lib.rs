//! Reads CSV files for import, without guessing.
//!
//! [`Scan::read`] reads the whole file and collects evidence for each column. [`Scan::plan`] combines that evidence
//! with the user's [`Settings`]. Whatever neither decides becomes a [`CsvQuestion`] in the [`CsvReport`], and each of
//! its choices names the setting that answers it. Only a plan without open questions provides a [`Load`].
//!
//! The crate opens no file and no connection: the caller provides a [`Source`], and runs the SQL.

#![warn(missing_docs)]

mod column;
mod date;
mod dialect;
mod encoding;
mod error;
mod evidence;
mod header;
mod json;
mod load;
mod names;
mod number;
mod plan;
mod quotes;
mod reader;
mod report;
mod rows;
mod scan;
mod settings;
pub mod sql;
mod text;

pub use error::Error;
pub use load::{Batch, Load};
pub use names::TableColumn;
pub use plan::Plan;
pub use report::{CsvChoice, CsvColumn, CsvEvent, CsvLoaded, CsvQuestion, CsvReport};
pub use scan::Scan;
pub use settings::{CsvOption, CsvSetting, Settings, TYPES};
pub use text::Source;
