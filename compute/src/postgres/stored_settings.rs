//! A compute ignores a stored setting that prevents its start, and reports that, unless it is required. Pure.
//!
//! A value that was accepted can fail later, for example after an upgrade or on another host. PostgreSQL does not
//! always name the setting, so each candidate is tested by a start without it. A setting remains ignored only if
//! PostgreSQL then starts, or fails with another error. If no candidate helps, all settings are restored and the start
//! fails.

use std::collections::{BTreeMap, VecDeque};

use ogel_api::{
    copies::{Disposable, KEPT_STATE, READ_ONLY, REDACT_CREDENTIALS},
    ignored_settings::IgnoredSetting,
    postgres::PgMajor,
    slots::{DEFAULT_KEEP_SIZE, KEEP_SIZE, OWNERS_PUBLISH, RUNNING_KEEP_SIZE},
};

use super::{settings::parse_user_settings, start_failure::StartFailure, versioned_settings};
use crate::follow;

type Settings = BTreeMap<String, String>;

const PRELOADED: &str = "shared_preload_libraries";

/// Whether a start must fail rather than continue without this setting (H114).
fn is_required(name: &str, value: &str) -> bool {
    let is_on = ["on", "true", "yes", "1"].iter().any(|on| value.eq_ignore_ascii_case(on));
    // A preloaded library can enforce rules, as passwordcheck and pgaudit do.
    [PRELOADED, KEPT_STATE, READ_ONLY, REDACT_CREDENTIALS, OWNERS_PUBLISH, KEEP_SIZE, RUNNING_KEEP_SIZE].contains(&name)
        || Disposable::PointInTime.settings().any(|fixed| fixed.0 == name && fixed.1 == value)
        // One start without either of these loses data: the changes for logical slots, or the commit timestamps.
        || name == "wal_level" && value == "logical"
        || name == "track_commit_timestamp" && is_on
}

/// The stored settings of a compute, and those of them that it ignores.
#[derive(Debug, Default)]
pub struct StoredSettings {
    accepted: Settings,
    /// Refused before the first start.
    refused: Vec<IgnoredSetting>,
    /// Found by earlier searches.
    found: Vec<IgnoredSetting>,
    search: Option<Search>,
}

/// The search for the cause of one failure.
#[derive(Debug)]
struct Search {
    failure: StartFailure,
    /// What each remaining start omits. The first is the current one.
    trials: VecDeque<Vec<IgnoredSetting>>,
}

impl StoredSettings {
    /// Parses `NAME=VALUE` texts. The last one of a name counts, unless `explicit` overrides it.
    pub fn new(texts: &[String], explicit: &Settings, version: PgMajor, is_replica: bool) -> Self {
        let name_of = |text: &str| text.split('=').next().unwrap_or_default().trim().to_ascii_lowercase();
        let by_name: BTreeMap<String, &String> = texts.iter().map(|text| (name_of(text), text)).collect();
        let mut stored = Self::default();
        for (name, text) in by_name.into_iter().filter(|(name, _)| !explicit.contains_key(name)) {
            match parse(&name, text, version, is_replica) {
                Ok(setting) => stored.accepted.extend(setting),
                Err(error) => stored.refused.push(IgnoredSetting { name, reason: format!("{error:#}") }),
            }
        }
        // The slots of a publisher must stay limited (H71).
        if stored.accepted.contains_key(RUNNING_KEEP_SIZE) && stored.refused.iter().any(|one| one.name == KEEP_SIZE) {
            stored.accepted.extend([KEEP_SIZE, RUNNING_KEEP_SIZE].map(|name| (name.into(), DEFAULT_KEEP_SIZE.into())));
        }
        stored
    }

    /// The stored settings for the next start.
    pub fn effective(&self) -> Settings {
        let mut settings = self.accepted.clone();
        settings.retain(|name, _| self.omitted().all(|omitted| omitted.name != *name));
        settings
    }

    /// The settings that [`Self::effective`] lacks.
    pub fn ignored(&self) -> Vec<IgnoredSetting> {
        self.refused.iter().chain(self.omitted()).cloned().collect()
    }

    /// The settings of preloaded libraries that the log of a successful start rejects. PostgreSQL only warns about
    /// those, and uses their defaults.
    pub fn rejected_by_libraries(&self, log: &str) -> Vec<IgnoredSetting> {
        let warnings: Vec<_> = log.lines().filter_map(|line| Some(line.split_once("WARNING:  ")?.1)).collect();
        let rejected = |name: String| {
            let phrases = [format!("parameter \"{name}\""), format!("parameter name \"{name}\"")];
            let reason =
                warnings.iter().find(|text| phrases.iter().any(|phrase| text.to_lowercase().contains(phrase)))?;
            Some(IgnoredSetting { name, reason: (*reason).to_owned() })
        };
        self.effective().into_keys().filter(|name| name.contains('.')).filter_map(rejected).collect()
    }

    /// Chooses the settings for another start after this failure. Returns false if none are left to try.
    pub fn retry_after(&mut self, failure: StartFailure) -> bool {
        let mut search = self.search.take();
        match search.as_mut().map(|search| (search.trials.pop_front(), search.failure.is_like(&failure))) {
            Some((_, true)) => {}
            // The same settings have caused another error, so the failure is not reproducible.
            Some((Some(omitted), false)) if omitted.is_empty() => search = None,
            previous => {
                self.found.extend(previous.and_then(|(omitted, _)| omitted).unwrap_or_default());
                search = Some(Search { trials: trials(&self.effective(), &failure), failure });
            }
        }
        self.search = search.filter(|search| !search.trials.is_empty());
        if self.search.is_none() {
            self.found.clear();
        }
        self.search.is_some()
    }

    /// Ends the search, because PostgreSQL has started.
    pub fn confirm(&mut self) {
        self.found.extend(self.search.take().and_then(|mut search| search.trials.pop_front()).unwrap_or_default());
    }

    fn omitted(&self) -> impl Iterator<Item = &IgnoredSetting> {
        self.found.iter().chain(self.search.iter().filter_map(|search| search.trials.front()).flatten())
    }
}

fn parse(name: &str, text: &str, version: PgMajor, is_replica: bool) -> anyhow::Result<Settings> {
    let setting = parse_user_settings(&[text.to_owned()])?;
    if let Some(since) = versioned_settings::introduced_after(version, name) {
        anyhow::bail!("it requires PostgreSQL {since}, and this is {version}");
    }
    if is_replica {
        follow::settings::check(&setting)?;
    }
    Ok(setting)
}

/// What to omit, in order: each setting that the failure suggests, all of those together, and each other setting.
fn trials(settings: &Settings, failure: &StartFailure) -> VecDeque<Vec<IgnoredSetting>> {
    let (mut suspects, mut others) = (Vec::new(), Vec::new());
    for (name, _) in settings.iter().filter(|(name, value)| !is_required(name, value)) {
        let list = if failure.suggests(name) { &mut suspects } else { &mut others };
        list.push(IgnoredSetting { name: name.clone(), reason: failure.reason(name) });
    }
    let mut trials: VecDeque<_> = suspects.iter().map(|one| vec![one.clone()]).collect();
    // Without a suspect, this repeats the start unchanged, so that no setting is blamed for a transient failure.
    if suspects.len() > 1 || suspects.is_empty() && !others.is_empty() {
        trials.push_back(suspects);
    }
    trials.extend(others.into_iter().map(|one| vec![one]));
    trials
}

#[cfg(test)]
mod tests;
