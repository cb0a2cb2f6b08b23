//! `ogel extension …`.

use std::{path::PathBuf, process::ExitCode};

use anyhow::bail;
use clap::Subcommand;
use ogel_api::postgres::PgMajor;
use serde_json::{Value, json};

use super::{print, say, text::columns};
use crate::{
    client::Client,
    cluster::Cluster,
    extensions::{self, Added, Kept, Source, usage::Users},
    install::Install,
    layout::Layout,
};

/// Options of `ogel extension`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Build extensions for each installed PostgreSQL version: pgvector, postgis, pg_cron, hypopg, pgaudit, pg_partman,
    /// or any extension with a Makefile. They are rebuilt when PostgreSQL is updated
    Add {
        /// Name of a known extension, a source directory or archive, or an https:// URL of the source
        #[arg(required = true, value_name = "EXTENSION")]
        extensions: Vec<String>,
        /// Name of the extension, if it cannot be derived from the file name
        #[arg(long)]
        name: Option<String>,
        /// Build for this PostgreSQL major version only
        #[arg(long, value_name = "MAJOR", conflicts_with = "into")]
        pg_version: Option<PgMajor>,
        /// Install into this PostgreSQL installation instead of the cluster, for example to build a container image
        #[arg(long, value_name = "DIR")]
        into: Option<PathBuf>,
    },
    /// List added extensions and the databases that use them
    #[command(visible_alias = "ls")]
    List,
    /// Remove an extension that no database uses
    #[command(visible_alias = "rm")]
    Remove {
        /// Name of the extension
        name: String,
        /// Remove the extension even if a database uses it or suspended computes cannot be checked
        #[arg(long)]
        force: bool,
    },
}

/// Carries out `ogel extension`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    match &args.verb {
        Verb::Add { extensions, name, pg_version, into } => {
            if name.is_some() && extensions.len() > 1 {
                bail!("--name cannot be used with several extensions; hint: add them one at a time");
            }
            if let Some(name) = name.as_deref().filter(|name| !extensions::is_name(name)) {
                bail!("invalid extension name {name:?}; hint: use only letters, digits, _ and -");
            }
            let sources = extensions.iter().map(|text| Source::parse(text)).collect::<anyhow::Result<Vec<_>>>()?;
            for source in &sources {
                let name = name.clone().map_or_else(|| source.name(), Ok)?;
                match into {
                    Some(prefix) => extensions::build_into(&std::path::absolute(prefix)?, source, &name, say).await?,
                    None => add(layout, (source, &name), *pg_version, json).await?,
                }
            }
        }
        Verb::List => {
            Cluster::load_existing(layout)?;
            let (kept, users) = (extensions::all(layout)?, Users::find(layout).await?);
            let list: Vec<Value> = by_name(&kept).map(|builds| shown(builds, &users)).collect();
            print(json, &json!({ "extensions": list, "asleep": users.asleep }), |_| table(&kept, &users));
        }
        Verb::Remove { name, force } => {
            let users = Users::find(layout).await?;
            let kept =
                extensions::all(layout)?.into_iter().find(|one| one.name == *name || one.provides.contains_key(name));
            let used: Vec<String> = kept.iter().flat_map(|one| users.of(one)).collect();
            if !force && !used.is_empty() {
                bail!(
                    "extension {name} is used by {}; hint: run DROP EXTENSION there first, or add --force, which \
                     makes dependent objects unusable",
                    used.join(", ")
                );
            }
            if !force && kept.is_some() && !users.asleep.is_empty() {
                let asleep = users.asleep.join(", ");
                bail!(
                    "could not check whether {name} is in use on branches that accept no connections: {asleep}; hint: \
                     start their computes, or add --force"
                );
            }
            let kept = extensions::remove(layout, name)?;
            print(json, &json!({ "removed": kept.name }), |_| format!("deleted {}", kept.name));
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn add(layout: &Layout, source: (&Source, &str), only: Option<PgMajor>, json: bool) -> anyhow::Result<()> {
    let cluster = Cluster::load_existing(layout)?;
    let install = Install::find()?;
    if extensions::is_outdated(layout, &install) {
        if Client::connect(layout).await?.is_some() {
            bail!(
                "PostgreSQL was updated, but the cluster still runs the previous build; hint: run `ogel restart`, \
                 then repeat this command"
            );
        }
        extensions::renew(layout, &install, say).await?;
    }
    let needed = only.unwrap_or(cluster.pg_version());
    let others: Vec<PgMajor> = install.majors().filter(|version| only.is_none() && *version != needed).collect();
    let added = extensions::add(layout, &install, source, (needed, &others), say).await?;
    let Added { kept, built_for, failed_for, needs_restart, preload } = added;
    let runs = Client::connect(layout).await?.is_some();
    let names: Vec<&str> = kept.provides.keys().map(String::as_str).collect();
    let answer = json!({
        "extension": kept.name, "provides": kept.provides, "pg_versions": built_for, "failed_for": failed_for,
        "needs_restart": runs && (needs_restart || preload.is_some()), "preload": preload,
    });
    print(json, &answer, |_| {
        let create = names.iter().map(|name| format!("CREATE EXTENSION {name};")).collect::<Vec<_>>().join(" ");
        let restart = match preload {
            Some(library) => {
                let (command, libraries) = (if runs { "restart" } else { "up" }, preloaded(&cluster, library));
                format!(
                    "The extension must be preloaded: run `ogel {command} --pg-setting \
                     shared_preload_libraries={libraries}`\n"
                )
            }
            None if runs && needs_restart => {
                "Running computes cannot load added extensions yet: run `ogel restart` once\n".into()
            }
            None => String::new(),
        };
        let failed = failed_for.iter().map(|version| {
            format!(
                "The build for PostgreSQL {version} failed: try another source with `ogel extension add SOURCE \
                 --pg-version {version}`\n"
            )
        });
        let (versions, failed) = (PgMajor::listed(built_for.iter().copied()), failed.collect::<String>());
        format!(
            "{} is installed for PostgreSQL {versions}\n{failed}{restart}To enable it in a database, run: {create}",
            kept.name
        )
    });
    Ok(())
}

/// Those that are loaded already, and another one.
fn preloaded(cluster: &Cluster, library: &str) -> String {
    let set = cluster.local.settings.get("shared_preload_libraries");
    let others =
        set.iter().flat_map(|set| set.split(',')).map(str::trim).filter(|one| *one != library && !one.is_empty());
    others.chain([library]).collect::<Vec<_>>().join(",")
}

/// The builds of each extension, oldest PostgreSQL first.
fn by_name(kept: &[Kept]) -> impl Iterator<Item = &[Kept]> {
    kept.chunk_by(|one, next| one.name == next.name)
}

fn shown(builds: &[Kept], users: &Users) -> Value {
    let (kept, versions) = (&builds[0], builds.iter().map(|build| build.pg_version).collect::<Vec<_>>());
    json!({
        "name": kept.name, "provides": kept.provides, "source": kept.source, "pg_versions": versions,
        "used_by": users.of(kept),
    })
}

fn table(kept: &[Kept], users: &Users) -> String {
    if kept.is_empty() {
        return "no extensions were added; PostgreSQL's contrib extensions are always available; hint: add one with \
             `ogel extension add pgvector`"
            .into();
    }
    let row = |one: &Kept| {
        let provides: Vec<_> = one.provides.iter().map(|(name, version)| format!("{name} {version}")).collect();
        let used = Some(users.of(one).join(", ")).filter(|used| !used.is_empty()).unwrap_or("-".into());
        [one.name.clone(), provides.join(", "), one.pg_version.0.to_string(), used]
    };
    if !users.asleep.is_empty() {
        say(&format!("not checked, because they accept no connections: {}", users.asleep.join(", ")));
    }
    columns(["extension", "CREATE EXTENSION", "postgres", "used by"], kept.iter().map(row))
}
