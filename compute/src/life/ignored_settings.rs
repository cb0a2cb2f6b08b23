//! Applies and reports the decisions of [`crate::postgres::stored_settings`].

use std::{
    fs::{self, File},
    io::{self, Write},
};

use ogel_api::ignored_settings::{FILE, IgnoredSetting};

use super::{data_dir::DataDir, start::NotStarted, supervisor::Supervisor};

impl Supervisor {
    /// Changes the settings for the next start. Returns whether that start may overcome `error`.
    pub(super) fn retry_with_other_settings(&mut self, error: &anyhow::Error) -> bool {
        let Some(failure) = error.downcast_ref::<NotStarted>().and_then(|error| error.failure.clone()) else {
            return false;
        };
        let before = self.stored_settings.effective();
        let retries = self.stored_settings.retry_after(failure);
        let after = self.stored_settings.effective();
        for name in before.keys().chain(after.keys()).filter(|name| before.get(*name) != after.get(*name)) {
            self.conf_file.set_for_next_start(name, after.get(name));
            match after.get(name) {
                Some(value) => self.config.pg_settings.insert(name.clone(), value.clone()),
                None => self.config.pg_settings.remove(name),
            };
        }
        if retries {
            tracing::warn!(
                error = format!("{error:#}"),
                "retrying the start to find a stored setting that prevents it"
            );
        }
        retries
    }

    /// Must be called before the compute is shown as running.
    pub(super) fn report_ignored_settings(&self, log_start: u64) {
        let mut ignored = self.stored_settings.ignored();
        ignored.extend(self.stored_settings.rejected_by_libraries(&self.data_dir.log_since(log_start)));
        ignored.iter().for_each(|setting| tracing::warn!("{setting}"));
        if let Err(error) = write(&self.data_dir, &ignored) {
            tracing::warn!(%error, "could not record the ignored settings");
        }
        self.board.update(|shown| shown.ignored_settings = ignored);
    }
}

/// The host reads the file, and the owners of a project can read PostgreSQL's log.
fn write(data_dir: &DataDir, ignored: &[IgnoredSetting]) -> io::Result<()> {
    let log_path = data_dir.log_path();
    let path = log_path.with_file_name(FILE);
    if ignored.is_empty() {
        return if path.exists() { fs::remove_file(path) } else { Ok(()) };
    }
    fs::write(path, serde_json::to_vec(ignored)?)?;
    let mut log = File::options().append(true).open(log_path)?;
    ignored.iter().try_for_each(|setting| log.write_all(format!("WARNING:  {setting}\n").as_bytes()))
}
