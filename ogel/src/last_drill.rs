//! The result of the last `ogel backup test`, which the daemon reads for its schedule and for `ogel status`.

use jiff::Timestamp;
use ogel_service::durable_file;
use serde::{Deserialize, Serialize};

use crate::{
    layout::{COPIER, Layout},
    progress::say,
    restore_test::RestoreTest,
};

#[derive(Serialize, Deserialize)]
pub struct LastDrill {
    store: String,
    pub ended_at: Timestamp,
    /// The first reason why the test failed.
    pub problem: Option<String>,
}

impl LastDrill {
    /// Its name in the copier's directory.
    pub const FILE: &str = "drill.json";

    pub fn load(layout: &Layout, store: &str) -> Option<Self> {
        let text = std::fs::read(layout.data(COPIER).join(Self::FILE)).ok()?;
        serde_json::from_slice::<Self>(&text).ok().filter(|last| last.store == store)
    }

    pub fn record(layout: &Layout, store: &str, outcome: &anyhow::Result<RestoreTest>) {
        let problem = match outcome {
            Ok(report) => report.first_problem().cloned(),
            Err(error) => Some(format!("{error:#}")),
        };
        let last = Self { store: store.to_owned(), ended_at: Timestamp::now(), problem };
        let (directory, text) = (layout.data(COPIER), serde_json::json!(last).to_string());
        let written = durable_file::create_folders(&directory)
            .and_then(|()| durable_file::replace(&directory.join(Self::FILE), text.as_bytes()));
        if let Err(error) = written {
            say(&format!("could not record the restore test in {}: {error}", directory.display()));
        }
    }
}
