//! `ogel extension list` and `ogel extension remove`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};
use ogel_api::{
    extensions::{Bundles, ExtensionUsers},
    postgres::PgMajor,
};
use ogel_extensions::recipes;
use reqwest::Method;
use serde::Serialize;
use serde_json::json;

use super::place::Place;
use crate::{
    commands::{print, say, text::columns},
    extensions::{self, publish},
};

#[derive(Default, Serialize)]
struct Listed {
    name: String,
    provides: BTreeMap<String, String>,
    source: String,
    pg_versions: BTreeSet<PgMajor>,
    used_by: Vec<String>,
    enabled_in: BTreeSet<String>,
    /// A build lacks known security fixes.
    outdated: bool,
}

/// The added extensions, and the branches that could not be checked.
async fn find(place: &Place<'_>) -> anyhow::Result<(Vec<Listed>, Vec<String>)> {
    let (stored, users): (Bundles, ExtensionUsers) = match &place.api {
        Some(api) => (
            serde_json::from_value(api.get("/ogel/v1/extensions").await?)?,
            serde_json::from_value(api.get("/ogel/v1/extension-users").await?)?,
        ),
        None => {
            say("the cluster is stopped, so only extensions that were built from source are known");
            let unchecked = place
                .local
                .iter()
                .flat_map(|cluster| &cluster.local.branches)
                .map(|branch| branch.name.clone())
                .collect();
            (Bundles::default(), ExtensionUsers { unchecked, ..ExtensionUsers::default() })
        }
    };
    let built = if place.local.is_some() { extensions::all(place.layout)? } else { Vec::new() };
    let builds = built.into_iter().map(|kept| (kept.name, kept.pg_version, kept.source, kept.provides));
    let bundles =
        stored.bundles.into_iter().map(|bundle| (bundle.name, bundle.pg_version, bundle.source, bundle.provides));
    let mut all = BTreeMap::new();
    for (name, version, source, provides) in builds.chain(bundles) {
        let outdated = recipes::named(&name).is_some_and(|recipe| recipe.is_outdated(&provides));
        let used_by = provides.keys().filter_map(|name| users.databases.get(name)).flatten().cloned().collect();
        let enabled_in =
            provides.keys().chain([&name]).filter_map(|name| stored.enabled_in.get(name)).flatten().cloned().collect();
        let listed = all.entry(name.clone()).or_insert(Listed {
            name,
            provides,
            source,
            used_by,
            enabled_in,
            ..Listed::default()
        });
        listed.pg_versions.insert(version);
        listed.outdated |= outdated;
    }
    Ok((all.into_values().collect(), users.unchecked))
}

pub async fn list(place: &Place<'_>, json: bool) -> anyhow::Result<()> {
    let (all, unchecked) = find(place).await?;
    print(json, &json!({ "extensions": all, "asleep": unchecked }), |_| {
        if all.is_empty() {
            return "no extensions were added; PostgreSQL's contrib extensions are always available; hint: add one with `ogel extension add postgis`".into();
        }
        if !unchecked.is_empty() {
            say(&format!("not checked, because they accept no connections: {}", unchecked.join(", ")));
        }
        for Listed { name, .. } in all.iter().filter(|one| one.outdated) {
            say(&format!("warning: {name} lacks security fixes; hint: update it with `ogel extension add {name}`"));
        }
        let joined = |items: Vec<String>| if items.is_empty() { "-".into() } else { items.join(", ") };
        let row = |one: &Listed| {
            let provides = one.provides.iter().map(|(name, version)| format!("{name} {version}")).collect();
            let versions = one.pg_versions.iter().map(PgMajor::to_string).collect();
            [
                one.name.clone(),
                joined(provides),
                joined(versions),
                joined(one.used_by.clone()),
                joined(one.enabled_in.iter().cloned().collect()),
            ]
        };
        columns(["extension", "CREATE EXTENSION", "postgres", "used by", "enabled in"], all.iter().map(row))
    });
    Ok(())
}

pub async fn remove(place: &Place<'_>, name: &str, force: bool, json: bool) -> anyhow::Result<()> {
    let (all, unchecked) = find(place).await?;
    ensure!(!all.is_empty(), "no extension was added to this cluster");
    let Some(meant) =
        all.iter().find(|one| one.name == name).or(all.iter().find(|one| one.provides.contains_key(name)))
    else {
        bail!(
            "no extension {name:?} was added; hint: specify one of {}",
            all.iter().map(|one| &*one.name).collect::<Vec<_>>().join(", ")
        );
    };
    ensure!(
        force || meant.used_by.is_empty(),
        "extension {name} is used by {}; hint: run DROP EXTENSION there first, or add --force, which makes dependent objects unusable",
        meant.used_by.join(", ")
    );
    if let Some(project) = meant.enabled_in.first().filter(|_| !force) {
        bail!(
            "extension {name} is enabled in project {project}; hint: run `ogel extension disable` first, or add --force"
        );
    }
    ensure!(
        force || unchecked.is_empty(),
        "could not check whether {name} is in use on branches that accept no connections: {}; hint: start their computes, or add --force",
        unchecked.join(", ")
    );
    if place.local.is_some() {
        publish::note_removal(place.layout, &meant.name)?;
        extensions::remove(place.layout, &meant.name)?;
    }
    match &place.api {
        Some(_) if place.local.is_some() => publish::send_pending(place.layout).await?,
        Some(api) => drop(api.ask(Method::DELETE, &format!("/ogel/v1/extensions/{}", meant.name), None).await?),
        None => {}
    }
    print(json, &json!({ "removed": meant.name }), |_| format!("deleted {}", meant.name));
    Ok(())
}
