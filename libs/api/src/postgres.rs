//! PostgreSQL's major versions. Its releases: whether a server runs the newest one that this version knows of. Its
//! settings, as people misspell them.

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The same list that builds take their source by.
const RELEASES: &str = include_str!("../../../pgxn/versions");

/// Turns off the event triggers that the session's role may skip: all for a superuser, and those of owners for a project
/// owner. For OgelBase's own sessions. It also succeeds on a server that lacks the extension's setting.
pub const SKIP_EVENT_TRIGGERS: &str = "SELECT pg_catalog.set_config(name, 'off', false) FROM pg_catalog.pg_settings
    WHERE name = 'ogel.owner_event_triggers'
        OR name = 'event_triggers' AND pg_catalog.has_parameter_privilege('event_triggers', 'SET')";

/// A major version of PostgreSQL, such as 18. The version of a timeline never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(transparent)]
pub struct PgMajor(pub u32);

impl PgMajor {
    /// PostgreSQL 17.
    pub const V17: Self = Self(17);
    /// PostgreSQL 18.
    pub const V18: Self = Self(18);
    /// The versions that these programs can serve, oldest first. An installation may have fewer.
    pub const ALL: [Self; 2] = [Self::V17, Self::V18];

    /// From a number as in `server_version_num`: 180006.
    pub const fn of_num(version_num: u32) -> Self {
        Self(version_num / 10_000)
    }

    /// From a release as PostgreSQL's programs name it: `18.6`.
    pub fn of_release(release: &str) -> Option<Self> {
        release.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok().map(Self)
    }

    /// Whether it is omitted of what is stored or sent, so that programs that know only 17 continue reading that.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// For a request to a pageserver: one of an earlier release refuses the field, and makes 17 without it.
    pub fn unless_default(self) -> Option<u32> {
        (!self.is_default()).then_some(self.0)
    }

    /// Versions as people read them: `17 and 18`.
    pub fn listed(all: impl IntoIterator<Item = Self>) -> String {
        let all: Vec<String> = all.into_iter().map(|major| major.to_string()).collect();
        match all.split_last() {
            None => "none".to_owned(),
            Some((only, [])) => only.clone(),
            Some((last, others)) => format!("{} and {last}", others.join(", ")),
        }
    }
}

/// What was stored or sent without a version is of 17. That is not the version of new projects.
impl Default for PgMajor {
    fn default() -> Self {
        Self::V17
    }
}

impl fmt::Display for PgMajor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Takes the versions of [`PgMajor::ALL`] only.
impl FromStr for PgMajor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = Self::ALL.into_iter().find(|major| major.to_string() == text.trim());
        known.ok_or_else(|| {
            format!("OgelBase supports PostgreSQL {}: specify one of these versions", Self::listed(Self::ALL))
        })
    }
}

/// There is a newer minor release than the one that runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Newer {
    /// The version that runs, such as `17.11`.
    pub running: String,
    /// The newest release of the same major version.
    pub newest: String,
    /// The day of that release.
    pub released: String,
    /// Security holes that were closed since the version that runs.
    pub security_fixes: u32,
}

impl Newer {
    /// Nothing is newer than `running`, or it is of a major version that is not known here.
    pub fn than(running: &str) -> Option<Self> {
        Self::among(RELEASES, running)
    }

    /// Of the newer releases of several major versions, the one that closes most security holes.
    pub fn most_urgent<'a>(running: impl IntoIterator<Item = &'a str>) -> Option<Self> {
        running.into_iter().filter_map(Self::than).max_by_key(|newer| newer.security_fixes)
    }

    fn among(releases: &str, running: &str) -> Option<Self> {
        // A server may add words of its distribution: `17.11 (Debian 17.11-1)`.
        let running = running.split_whitespace().next()?;
        let at = numbers(running)?;
        let mut newer: Vec<Release<'_>> = releases
            .lines()
            .filter_map(Release::read)
            .filter(|release| release.number.0 == at.0 && release.number > at)
            .collect();
        newer.sort_by_key(|release| release.number);
        let newest = newer.last()?;
        Some(Self {
            running: running.to_owned(),
            newest: newest.version.to_owned(),
            released: newest.day.to_owned(),
            security_fixes: newer.iter().map(|release| release.security_fixes).sum(),
        })
    }
}

/// What has `postgres` tell of all its settings.
pub const DESCRIBE: &str = "--describe-config";
/// What `postgres` says of a setting that it does not know.
const UNKNOWN: &str = "unrecognized configuration parameter \"";
/// A name with a wrong letter among so many is taken for a mistyped one.
const MISTAKE_EACH: usize = 4;
const NAMED: usize = 3;

/// The end of a refusal: which settings may have been meant, where PostgreSQL has refused one that it does not know. `described` is what it says to
/// [`DESCRIBE`].
pub fn meant_settings(refusal: &str, described: &str) -> Option<String> {
    let (_, rest) = refusal.split_once(UNKNOWN)?;
    let wanted = rest.split('"').next()?.to_ascii_lowercase();
    let mistakes = |name: &str| strsim::osa_distance(name, &wanted);
    let is_near = |name: &&str| mistakes(name) <= (wanted.len() / MISTAKE_EACH).max(1) || name.contains(&wanted);
    let mut near: Vec<&str> = described.lines().filter_map(|line| line.split('\t').next()).filter(is_near).collect();
    near.sort_by_key(|name| (mistakes(name), name.len()));
    near.truncate(NAMED);
    let (last, others) = near.split_last()?;
    let or = if others.is_empty() { "" } else { " or " };
    Some(format!("did you mean {}{or}{last}?", others.join(", ")))
}

/// The version in what `postgres -V` says: `postgres (PostgreSQL) 17.11`.
pub fn version_in(said: &str) -> Option<&str> {
    said.split_whitespace().find(|word| word.starts_with(|first: char| first.is_ascii_digit()))
}

impl fmt::Display for Newer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { running, newest, released, security_fixes } = self;
        write!(
            f,
            "PostgreSQL {running} is running; {newest} (released {released}) is available, with {security_fixes} \
             more security fixes"
        )
    }
}

struct Release<'a> {
    number: (u32, u32),
    version: &'a str,
    day: &'a str,
    security_fixes: u32,
}

impl<'a> Release<'a> {
    fn read(line: &'a str) -> Option<Self> {
        let mut words = line.split_whitespace();
        let version = words.next()?;
        Some(Self {
            number: numbers(version)?,
            version,
            day: words.next()?,
            security_fixes: words.next()?.parse().ok()?,
        })
    }
}

fn numbers(version: &str) -> Option<(u32, u32)> {
    let (major, minor) = version.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const THREE: &str =
        "# comment\n18.2 2026-11-12 50 aa\n17.12 2026-11-12 47 bb\n17.11 2026-08-13 31 cc\n17.10 2026-05-14 5 dd\n";

    #[test]
    fn fixes_of_all_releases_between_count() {
        let newer = Newer::among(THREE, "17.10").unwrap();
        assert_eq!((newer.newest.as_str(), newer.released.as_str(), newer.security_fixes), ("17.12", "2026-11-12", 78));
        assert_eq!(
            newer.to_string(),
            "PostgreSQL 17.10 is running; 17.12 (released 2026-11-12) is available, with 78 more security fixes"
        );
    }

    #[test]
    fn a_release_is_reported_before_the_patches_are_ported() {
        assert!(Newer::than("18.6").unwrap().security_fixes >= 52);
    }

    #[test]
    fn another_major_version_is_no_newer_release() {
        assert_eq!(Newer::among(THREE, "17.12"), None);
        assert_eq!(Newer::among(THREE, "17.13"), None);
        assert_eq!(Newer::among(THREE, "16.1"), None);
        assert_eq!(Newer::among(THREE, "19devel"), None);
    }

    #[test]
    fn a_distributions_words_do_not_matter() {
        assert_eq!(Newer::among(THREE, "17.11 (Debian 17.11-1)").unwrap().running, "17.11");
    }

    #[test]
    fn a_program_says_its_version() {
        assert_eq!(version_in("postgres (PostgreSQL) 17.11\n"), Some("17.11"));
        assert_eq!(version_in("postgres (PostgreSQL) 17.11 (Debian 17.11-1)"), Some("17.11"));
        assert_eq!(version_in(""), None);
    }

    #[test]
    fn a_mistyped_setting_leads_to_those_that_look_like_it() {
        let described =
            ["max_connections", "shared_buffers", "autovacuum_work_mem", "work_mem", "maintenance_work_mem"];
        let described: String = described.iter().map(|name| format!("{name}\tpostmaster\tGroup\tINTEGER\n")).collect();
        let meant = |name: &str| {
            meant_settings(&format!("FATAL:  unrecognized configuration parameter \"{name}\""), &described)
        };
        assert_eq!(meant("max_conection").as_deref(), Some("did you mean max_connections?"));
        assert_eq!(meant("Work_Mem_").as_deref(), Some("did you mean work_mem?"));
        assert_eq!(
            meant("mem").as_deref(),
            Some("did you mean work_mem, autovacuum_work_mem or maintenance_work_mem?")
        );
        assert_eq!(meant("colour"), None);
        assert_eq!(meant_settings("FATAL:  invalid value for parameter \"work_mem\"", &described), None);
    }

    #[test]
    fn the_versions_that_are_built_are_those_that_are_served() {
        let mut built: Vec<PgMajor> = RELEASES.lines().filter_map(PgMajor::of_release).collect();
        built.sort();
        built.dedup();
        assert_eq!(built, PgMajor::ALL);
        assert_eq!(
            "16".parse::<PgMajor>(),
            Err("OgelBase supports PostgreSQL 17 and 18: specify one of these versions".into())
        );
    }

    #[test]
    fn every_line_of_the_list_is_read() {
        let lines = RELEASES.lines().filter(|line| !line.starts_with('#'));
        assert!(lines.clone().count() > 0);
        for line in lines {
            assert!(Release::read(line).is_some(), "{line}");
        }
    }
}
