//! Where an extension's source comes from.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context, bail, ensure};
use ogel_api::{extensions::is_name, postgres::PgMajor};
use ogel_extensions::recipes::{self, RECIPES, Recipe};
use ring::digest::{SHA256, digest};
use tokio::process::Command;

/// Gets source packages of Debian and Ubuntu, checked against their signed lists.
const SOURCE_PACKAGE: &str = include_str!("../../../pgxn/source-package");

/// What `ogel extension add` was told.
#[derive(Debug)]
pub enum Source {
    /// One that is known.
    Known(&'static Recipe),
    /// A folder with a makefile.
    Folder(PathBuf),
    /// An archive of such a folder.
    Archive(PathBuf),
    /// Where there is one.
    Url(String),
}

impl Source {
    /// What is meant.
    pub fn parse(text: &str) -> anyhow::Result<Source> {
        let path = Path::new(text);
        if text.starts_with("https://") || text.starts_with("http://") {
            return Ok(Source::Url(text.to_owned()));
        }
        if let Some(recipe) = recipes::named(text) {
            return Ok(Source::Known(recipe));
        }
        if path.is_dir() {
            return Ok(Source::Folder(path.canonicalize()?));
        }
        if path.is_file() {
            return Ok(Source::Archive(path.canonicalize()?));
        }
        let names: Vec<_> = RECIPES.iter().map(|recipe| recipe.name).collect();
        bail!(
            "{text:?} is neither a source directory or archive nor a known extension; hint: the known extensions are \
             {}",
            names.join(", ")
        )
    }

    /// Under which name it is kept.
    pub fn name(&self) -> anyhow::Result<String> {
        let file = match self {
            Source::Known(recipe) => return Ok(recipe.name.to_owned()),
            Source::Folder(path) | Source::Archive(path) => path.file_name().unwrap_or_default().to_string_lossy(),
            Source::Url(url) => {
                url.split(['?', '#']).next().unwrap_or_default().rsplit('/').next().unwrap_or_default().into()
            }
        };
        // vector-0.8.0.tar.gz is vector
        let stem = file.split(".tar").next().unwrap_or_default().trim_end_matches(".tgz");
        let version = stem
            .rfind(['-', '_'])
            .filter(|at| stem[at + 1..].trim_start_matches('v').starts_with(|c: char| c.is_ascii_digit()));
        let name: String = stem[..version.unwrap_or(stem.len())].to_ascii_lowercase();
        // A remaining dot belongs to a version, as in v1.0.tar.gz.
        ensure!(
            is_name(&name) && !name.contains('.'),
            "could not derive an extension name from {file:?}; hint: specify one with --name"
        );
        Ok(name)
    }

    /// Puts an archive of it into `folder`, and returns its path. A known one comes in a release for `version`.
    pub async fn fetch(&self, version: PgMajor, folder: &Path, log: &Path) -> anyhow::Result<PathBuf> {
        match self {
            Source::Known(recipe) => match pinned(recipe, version, folder).await {
                Err(error) => from_distribution(recipe.source_package, version, folder, log).await.map_err(|_| error),
                archive => archive,
            },
            Source::Url(url) => download(url, folder).await,
            Source::Archive(path) => {
                let to = folder.join(path.file_name().unwrap_or_default());
                std::fs::copy(path, &to)
                    .with_context(|| format!("could not copy {} to {}", path.display(), to.display()))?;
                Ok(to)
            }
            Source::Folder(path) => {
                let to = folder.join("source.tar");
                let mut tar = Command::new("tar");
                tar.arg("-C").arg(path).args(["--exclude-vcs", "-cf"]).arg(&to).arg(".");
                run(tar, &format!("could not read {}", path.display())).await?;
                Ok(to)
            }
        }
    }
}

/// Runs a program to its end; when it fails, the end of what it said is the reason.
async fn run(mut command: Command, consequence: &str) -> anyhow::Result<Vec<u8>> {
    let program = command.as_std().get_program().to_string_lossy().into_owned();
    let done = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let done = done.with_context(|| format!("{consequence}: could not run {program}"))?;
    let said = String::from_utf8_lossy(&done.stderr);
    let last = said.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("no error message was printed");
    ensure!(done.status.success(), "{consequence}: {last}");
    Ok(done.stdout)
}

/// Downloads the newest pinned release that the distribution's mirror or its authors provide.
async fn pinned(recipe: &Recipe, version: PgMajor, folder: &Path) -> anyhow::Result<PathBuf> {
    let mut outcome = Err(anyhow::anyhow!("{} has no pinned release for PostgreSQL {version}", recipe.name));
    for release in recipe.releases.iter().filter(|release| release.only_for.is_none_or(|only| only == version)) {
        let (mut script, file) =
            (Command::new("bash"), folder.join(release.pool.rsplit('/').next().unwrap_or_default()));
        script.args(["-c", SOURCE_PACKAGE, "source-package", "--pool", release.pool, release.checksum]).arg(&file);
        outcome = run(script, &format!("could not download {}", release.pool)).await.map(|_| file);
        if let Some(url) = release.url.filter(|_| outcome.is_err()) {
            outcome = download(url, folder).await.and_then(|file| {
                let checksum: String =
                    digest(&SHA256, &std::fs::read(&file)?).as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
                ensure!(checksum == release.checksum, "{url} has the SHA-256 {checksum}, not {}", release.checksum);
                Ok(file)
            });
        }
        let Err(error) = &outcome else { break };
        crate::progress::say(&format!("warning: {error}; trying another release, which may lack security fixes"));
    }
    outcome
}

async fn from_distribution(package: &str, version: PgMajor, folder: &Path, log: &Path) -> anyhow::Result<PathBuf> {
    let work = folder.join("package");
    std::fs::create_dir_all(&work)?;
    let mut script = Command::new("bash");
    script.args(["-c", SOURCE_PACKAGE, "source-package", package]).arg(&work);
    script.envs((!version.is_default()).then(|| ("SUITES_OF", format!("postgresql-{version}"))));
    script.stderr(std::fs::File::create(log)?).stdin(Stdio::null()).kill_on_drop(true);
    let done = script.stdout(Stdio::piped()).spawn()?.wait_with_output().await?;
    let said = String::from_utf8_lossy(&done.stdout);
    let archive = said.trim().split_once(' ').filter(|_| done.status.success()).map(|(_, path)| PathBuf::from(path));
    let archive = archive.context("the Linux distribution has no source package for the extension")?;
    let to = folder.join(archive.file_name().unwrap_or_default());
    std::fs::rename(&archive, &to)?;
    std::fs::remove_dir_all(&work)?;
    Ok(to)
}

async fn download(url: &str, folder: &Path) -> anyhow::Result<PathBuf> {
    let file = url.split(['?', '#']).next().unwrap_or_default().rsplit('/').next().unwrap_or_default();
    let to = folder.join(if file.is_empty() { "source" } else { file });
    let mut curl = Command::new("curl");
    curl.args(["-fsSL", "--retry", "2", "--connect-timeout", "20", "-o"]).arg(&to).arg(url);
    let consequence = format!("could not download {url} (you can download it manually and specify the file instead)");
    run(curl, &consequence).await?;
    Ok(to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_in_what_is_given() {
        for (given, name) in [
            ("https://example.net/pg_hint-1.2.tar.gz?x=1", "pg_hint"),
            ("https://example.net/tags/v1.2/my-thing_v1.2.tgz", "my-thing"),
            ("https://example.net/plain", "plain"),
            ("vector", "pgvector"),
            ("pg-cron", "pg_cron"),
        ] {
            assert_eq!(Source::parse(given).and_then(|source| source.name()).expect(given), name);
        }
        assert!(["..", ".", "", "/srv", "a/b"].iter().all(|name| !is_name(name)) && is_name("pg_hint-plan"));
        assert!(Source::parse("no-such-thing").expect_err("unknown").to_string().contains("postgis"));
        let unnamed = Source::Url("https://example.net/v1.0.tar.gz".into()).name();
        assert!(unnamed.expect_err("a version is no name").to_string().contains("--name"));
    }
}
