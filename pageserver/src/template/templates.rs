//! The templates that a pageserver was given, one for each major version of PostgreSQL.

use std::{path::PathBuf, sync::Arc};

use anyhow::{Context, bail, ensure};
use ogel_service::task::spawn_blocking;
use tokio::sync::OnceCell;

use super::{Template, archive};
use crate::allocator::release_freed_memory;

/// Each template is read when it is first needed. One that cannot be read is tried again by the next request.
pub struct Templates(Vec<Entry>);

struct Entry {
    path: PathBuf,
    major: OnceCell<u32>,
    template: OnceCell<Arc<Template>>,
}

impl Templates {
    /// Reads nothing yet.
    pub fn new(paths: &[PathBuf]) -> Templates {
        let entry = |path: &PathBuf| Entry { path: path.clone(), major: OnceCell::new(), template: OnceCell::new() };
        Templates(paths.iter().map(entry).collect())
    }

    /// Reads the newest template, which most timelines are made from, ahead of its first use.
    pub async fn warm_up(&self) -> anyhow::Result<()> {
        match self.majors().await?.last() {
            Some(newest) => self.get(Some(*newest)).await.map(drop),
            None => Ok(()),
        }
    }

    /// The template of this major version. A request that names none comes from a program that knows only one, and
    /// gets the oldest.
    pub async fn get(&self, major: Option<u32>) -> anyhow::Result<Arc<Template>> {
        let major = match major {
            Some(major) => major,
            None => *self.majors().await?.first().context(NONE_GIVEN)?,
        };
        let mut found: Vec<&Entry> = Vec::new();
        for entry in &self.0 {
            // A damaged template of another version is not in the way.
            if entry.major().await.is_ok_and(|its| its == major) {
                found.push(entry);
            }
        }
        match found[..] {
            [entry] => entry.template().await,
            [one, other, ..] => bail!(
                "{} and {} are both templates of PostgreSQL {major}: specify only one --template per version",
                one.path.display(),
                other.path.display()
            ),
            [] => {
                let majors: Vec<String> = self.majors().await?.iter().map(u32::to_string).collect();
                ensure!(!majors.is_empty(), NONE_GIVEN);
                bail!(
                    "this pageserver has no template of PostgreSQL {major}, only of {}: request another version, or \
                     add a --template for {major}",
                    majors.join(" and ")
                )
            }
        }
    }

    /// Oldest first.
    async fn majors(&self) -> anyhow::Result<Vec<u32>> {
        let mut majors = Vec::new();
        for entry in &self.0 {
            majors.push(entry.major().await?);
        }
        majors.sort_unstable();
        Ok(majors)
    }
}

const NONE_GIVEN: &str =
    "this pageserver was started without a template: build one with `pgxn/pg template` and specify it with --template";

impl Entry {
    async fn major(&self) -> anyhow::Result<u32> {
        let path = self.path.clone();
        let read = || async { spawn_blocking(move || archive::major_of(&path)).await? };
        self.major.get_or_try_init(read).await.copied()
    }

    async fn template(&self) -> anyhow::Result<Arc<Template>> {
        let path = self.path.clone();
        // The unpacked archive is about ten times as large as the result.
        let load = move || Template::load(&path).map(Arc::new).inspect(|_| release_freed_memory());
        let load = || async { spawn_blocking(load).await? };
        self.template.get_or_try_init(load).await.cloned()
    }
}
