//! `ogel extension add`. For each version of PostgreSQL, a package is tried first, and then a source build.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, bail, ensure};
use ogel_api::{
    extensions::{MAX_BYTES, is_name},
    postgres::PgMajor,
};
use ogel_extensions::recipes;
use reqwest::StatusCode;
use serde_json::json;

use super::place::Place;
use crate::{
    commands::{print, say},
    extensions::{self, Source, publish},
    install::Install,
    layout::Layout,
    platform::Refused,
};

#[derive(clap::Args)]
pub struct Args {
    /// Name of an extension, a Debian package file, a source directory or archive, or an https:// URL of the source
    #[arg(required = true, value_name = "EXTENSION")]
    extensions: Vec<String>,
    /// Name of the extension, if it cannot be derived from the file name
    #[arg(long)]
    name: Option<String>,
    /// Add it for this PostgreSQL major version only
    #[arg(long, value_name = "MAJOR", conflicts_with = "into")]
    pg_version: Option<PgMajor>,
    /// Build the pinned source release of pgvector, postgis, pg_cron, hypopg, pgaudit or pg_partman, even if there is
    /// a package
    #[arg(long)]
    from_source: bool,
    /// Build into this PostgreSQL installation instead of the cluster, for example for a container image
    #[arg(long, value_name = "DIR")]
    into: Option<PathBuf>,
    /// With --into: fail if the version that was built lacks known security fixes
    #[arg(long, requires = "into")]
    refuse_outdated: bool,
}

/// The names for `CREATE EXTENSION` with their versions, and the loadable modules.
type Contents = (BTreeMap<String, String>, Vec<String>);

struct Wanted {
    name: String,
    only_for: Option<PgMajor>,
    /// The content of a package, or nothing if the hosts are to download one.
    package: Option<Vec<u8>>,
    source: Option<Source>,
}

/// Splits `postgresql-18-rum` into its version and the extension's name.
fn split_package(package: &str) -> (Option<PgMajor>, &str) {
    let parts = package.strip_prefix("postgresql-").and_then(|rest| rest.split_once('-'));
    let (version, name) =
        parts.and_then(|(version, name)| Some((Some(PgMajor(version.parse().ok()?)), name))).unwrap_or((None, package));
    (version, recipes::named(name).map_or(name, |recipe| recipe.name))
}

/// On a machine without dpkg, the file's name stands in for its `Package` field.
fn package_name(file: &Path) -> String {
    let field = std::process::Command::new("dpkg-deb").args(["-f", "--"]).arg(file).arg("Package").output();
    if let Some(field) = field.ok().filter(|field| field.status.success()) {
        return String::from_utf8_lossy(&field.stdout).trim().to_owned();
    }
    let stem = file.file_stem().unwrap_or_default().to_string_lossy();
    let end = stem.match_indices('_').map(|(at, _)| at).find(|at| stem[at + 1..].starts_with(char::is_numeric));
    stem[..end.unwrap_or(stem.len())].to_owned()
}

impl Wanted {
    fn parse(text: &str, args: &Args) -> anyhow::Result<Self> {
        let (path, builds) = (Path::new(text), args.from_source || args.into.is_some());
        let (version, name, package, source) = if text.ends_with(".deb") && !builds {
            let size = fs::metadata(path).with_context(|| format!("could not read {text}"))?.len();
            ensure!(size <= MAX_BYTES as u64, "{text} is larger than 1 GiB");
            let content = fs::read(path).with_context(|| format!("could not read {text}"))?;
            ensure!(content.starts_with(b"!<arch>\ndebian-binary"), "{text} is not a Debian package");
            let package = package_name(path);
            let (version, name) = split_package(&package);
            (version, Ok(name.to_owned()), Some(content), None)
        } else if is_name(text) && (!path.exists() || recipes::named(text).is_some()) && !builds && args.name.is_none()
        {
            let (version, name) = split_package(text);
            (version, Ok(name.to_owned()), Some(Vec::new()), recipes::named(name).map(Source::Known))
        } else {
            let source = Source::parse(text)?;
            (None, source.name(), None, Some(source))
        };
        let name = args.name.clone().map_or(name, Ok)?;
        ensure!(is_name(&name), "could not derive an extension name from {text:?}; hint: specify one with --name");
        if let Some(version) = version.filter(|version| !PgMajor::ALL.contains(version)) {
            bail!("{text} is for PostgreSQL {version}, but OgelBase supports {}", PgMajor::listed(PgMajor::ALL));
        }
        Ok(Self { name, only_for: args.pg_version.or(version), package, source })
    }
}

pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<()> {
    if args.name.is_some() && args.extensions.len() > 1 {
        bail!("--name cannot be used with several extensions; hint: add them one at a time");
    }
    if let Some(name) = args.name.as_deref().filter(|name| !is_name(name)) {
        bail!("invalid extension name {name:?}; hint: use only letters, digits, _ and -");
    }
    for wanted in args.extensions.iter().map(|text| Wanted::parse(text, args)).collect::<anyhow::Result<Vec<_>>>()? {
        match args.into.as_ref().zip(wanted.source.as_ref()) {
            Some((prefix, source)) => {
                let provides = extensions::build_into(&std::path::absolute(prefix)?, source, &wanted.name, say).await?;
                if let Some(problem) = missing_fixes(&wanted.name, &provides) {
                    ensure!(!args.refuse_outdated, problem);
                    say(&format!("warning: {problem}"));
                }
            }
            None => add(&Place::find(layout).await?, &wanted, json).await?,
        }
    }
    Ok(())
}

fn missing_fixes(name: &str, provides: &BTreeMap<String, String>) -> Option<String> {
    let recipe = recipes::named(name).filter(|recipe| recipe.is_outdated(provides))?;
    let (version, fixed) = (provides.get(recipe.extensions[0])?, recipe.min_version_text());
    Some(format!(
        "{name} {version} lacks security fixes, so owners cannot create it; hint: add version {fixed} or later"
    ))
}

/// The versions to add it for, the cluster's own first.
async fn versions(place: &Place<'_>) -> anyhow::Result<Vec<PgMajor>> {
    if let Some(cluster) = &place.local {
        let mut all: Vec<_> = Install::find()?.majors().collect();
        all.sort_by_key(|version| *version != cluster.pg_version());
        return Ok(all);
    }
    let projects = place.api.as_ref().context("the cluster is not running")?.projects().await?;
    let used: BTreeSet<_> = projects.iter().map(|project| project.pg_version).collect();
    let mut all = PgMajor::ALL.to_vec();
    all.sort_by_key(|version| std::cmp::Reverse((used.contains(&version.0), *version)));
    Ok(all)
}

/// A failure for the first version is an error, and changes nothing. One for another version is reported.
async fn add(place: &Place<'_>, wanted: &Wanted, json: bool) -> anyhow::Result<()> {
    let (name, mut needs_restart) = (&wanted.name, false);
    let (mut provides, mut added, mut failed) = (None, BTreeSet::new(), Vec::new());
    let versions = match wanted.only_for {
        Some(only) => vec![only],
        None => versions(place).await?,
    };
    for version in versions {
        match add_for(place, wanted, version, &mut needs_restart).await {
            Ok(names) => {
                provides.get_or_insert(names);
                added.insert(version);
            }
            Err(error) if added.is_empty() => return Err(error),
            Err(error) => {
                say(&format!("warning: for PostgreSQL {version}, {error:#}"));
                failed.push(version);
            }
        }
    }
    let contents = provides.unwrap_or_default();
    let (provides, main, recipe) = (&contents.0, main_name(name, &contents), recipes::named(name));
    if let Some(problem) = missing_fixes(name, provides) {
        say(&format!("warning: {problem}"));
    }
    let preload = recipe.and_then(|recipe| recipe.preload);
    let answer = json!({
        "extension": name, "provides": provides, "pg_versions": added, "failed_for": failed,
        "needs_restart": place.api.is_some() && (needs_restart || preload.is_some()), "preload": preload, "enable_as": main,
    });
    print(json, &answer, |_| {
        let mut lines = vec![format!("{name} is installed for PostgreSQL {}", PgMajor::listed(added.iter().copied()))];
        lines.extend(
            (needs_restart && place.api.is_some())
                .then(|| "Running computes cannot load it yet: run `ogel restart` once".into()),
        );
        lines.push(match recipe.filter(|recipe| preload.is_none() && !recipe.is_outdated(provides)) {
            Some(_) => format!("To enable it in a database, run: CREATE EXTENSION {main};"),
            None => format!("To enable it in a project, run: ogel extension enable {main} -p PROJECT"),
        });
        lines.join("\n")
    });
    Ok(())
}

/// The extension that an addition is named after, or else its library. The others are usually dependencies.
fn main_name<'a>(name: &'a String, (provides, modules): &'a Contents) -> &'a String {
    let plain = |text: &str| text.replace(['_', '-'], "").replace("pg", "");
    let names = provides.keys().chain(modules.iter().filter(|_| provides.is_empty()));
    names.min_by_key(|one| strsim::levenshtein(&plain(one), &plain(name))).unwrap_or(name)
}

async fn add_for(
    place: &Place<'_>,
    wanted: &Wanted,
    version: PgMajor,
    needs_restart: &mut bool,
) -> anyhow::Result<Contents> {
    let (layout, name, source) = (place.layout, &wanted.name, wanted.source.as_ref().filter(|_| place.local.is_some()));
    if let (Some(package), Some(api)) = (&wanted.package, &place.api) {
        say(&format!(
            "{} {name} for PostgreSQL {version}",
            if package.is_empty() { "downloading" } else { "uploading" }
        ));
        match publish::upload(api, name, version, package.clone()).await {
            Ok(mut added) => {
                if place.local.is_some() {
                    extensions::forget_source(layout, name, version)?;
                }
                return added
                    .bundles
                    .pop()
                    .map(|bundle| (bundle.provides, bundle.modules))
                    .context("the control plane added nothing");
            }
            Err(error) if source.is_some() && !Refused::is(&error, StatusCode::FORBIDDEN) => {
                say(&format!("{error}; building from source instead"))
            }
            Err(error) => return Err(error.context(format!("could not add {name} for PostgreSQL {version}"))),
        }
    }
    let source = source.context(match place.local {
        Some(_) => "adding a package requires a running cluster; hint: run `ogel up`",
        None => {
            "only a local cluster can build from source; hint: add a package, or build the image with OGEL_EXTENSIONS"
        }
    })?;
    let install = Install::find()?;
    if extensions::is_outdated(layout, &install) {
        ensure!(
            place.api.is_none(),
            "PostgreSQL was updated, but the cluster still runs the previous build; hint: run `ogel restart`, then repeat this command"
        );
        extensions::renew(layout, &install, say).await?;
    }
    let kept = extensions::add(layout, &install, (source, name), version, say).await?;
    *needs_restart |= !extensions::link::switch_to_own_servers(layout, &install)?;
    publish::check_bundled(layout, name, version)?;
    if place.api.is_some() {
        publish::send_pending(layout).await?;
    }
    Ok((kept.provides, Vec::new()))
}
