//! `ogel login` and `ogel logout`: whether commands work on a cluster elsewhere.

use std::{
    io::{self, IsTerminal, Read},
    path::PathBuf,
    process::ExitCode,
};

use anyhow::{Context, bail, ensure};
use serde_json::json;

use super::{confirm, print, say, to_the_end};
use crate::{
    errors::Code,
    layout::Layout,
    platform::{self, Api, Distrust, KEYS, Login, Place, read_address, read_fingerprint},
};

/// Options of `ogel login`.
#[derive(clap::Args)]
pub struct Args {
    /// URL of the cluster: https://HOST:PORT, where PORT is the SQL port. If omitted, show which cluster commands use
    address: Option<String>,
    /// File that contains an API key, or - for standard input [default: OGEL_API_KEY, OGEL_API_KEY_FILE, or a prompt]
    #[arg(long, value_name = "FILE", requires = "address")]
    key_file: Option<PathBuf>,
    /// Expected SHA-256 fingerprint of the cluster's certificate, for non-interactive use
    #[arg(long, value_name = "AB:CD:…", requires = "address")]
    fingerprint: Option<String>,
}

/// Logs in, or tells where one is.
pub async fn login(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let Some(typed) = &args.address else {
        tell(layout, json)?;
        return Ok(ExitCode::SUCCESS);
    };
    let address = read_address(typed)?;
    // The key is no use to whoever listens at a mistyped address, so the certificate comes first.
    let certificate = certificate(&address, args.fingerprint.as_deref()).await?;
    let key = key(&address, args.key_file.as_ref()).await?;
    let login = Login { address, key, certificate };
    let api = Api::of(Place::of(login.clone(), false)?)?;
    let refused = || {
        format!(
            "{} rejected the API key; hint: create a key on that cluster with `ogel key create NAME`",
            login.address
        )
    };
    let asked = async { api.get("/projects?limit=1").await.with_context(refused) };
    if to_the_end(asked, false).await?.is_none() {
        return Ok(ExitCode::from(130));
    }
    login.keep()?;
    let Login { address, certificate, .. } = &login;
    print(json, &json!({ "address": address, "certificate": certificate }), |_| told(layout, Some(&login)));
    Ok(ExitCode::SUCCESS)
}

/// Which cluster commands work on, whoever is logged in where.
fn meant(layout: &Layout) -> String {
    let folder = layout.root().display();
    match platform::named() {
        Some(named) => format!("{named} (set by OGEL_API)"),
        None if platform::folder_is_named() => {
            format!("the cluster in {folder} (set by --dir or OGEL_DIR)")
        }
        None => format!("the cluster in {folder}"),
    }
}

fn told(layout: &Layout, login: Option<&Login>) -> String {
    match login {
        Some(login) if platform::named().is_none() && !platform::folder_is_named() => {
            format!("logged in: commands use {} until you run `ogel logout`", login.address)
        }
        Some(login) => format!("logged in to {}, but commands use {}", login.address, meant(layout)),
        None => format!("not logged in: commands use {}", meant(layout)),
    }
}

/// The fingerprint of the certificate there, if the system does not trust it but somebody does.
async fn certificate(address: &str, expected: Option<&str>) -> anyhow::Result<Option<String>> {
    let expected = expected.map(read_fingerprint);
    let known = match &expected {
        Some(expected) => Some(expected.clone()),
        None => Login::kept()?.filter(|login| login.address == address).and_then(|login| login.certificate),
    };
    let place = Place { certificate: known.clone(), ..Place::without_key(address) };
    let refused = match Api::of(place)?.check_is_cluster().await {
        Ok(()) => return Ok(known),
        Err(error) => error,
    };
    let Some(Distrust { shown, was_known, .. }) = refused.downcast_ref() else { return Err(refused) };
    match expected {
        Some(expected) => bail!(Code::UntrustedCertificate.error(format!(
            "{address} presented the certificate {shown} instead of {expected}: the certificate was renewed or the \
             connection is being intercepted. No key was sent"
        ))),
        None if *was_known => return Err(refused),
        None if confirm::can_ask() => {
            say(&format!(
                "this system does not trust the certificate of {address}. Its SHA-256 fingerprint is\n  {shown}"
            ));
            ensure!(
                confirm::is_agreed("Does it match the fingerprint in the log of the cluster's proxy?")?,
                "not logged in, and no key was sent"
            );
        }
        None => bail!(Code::UntrustedCertificate.error(format!(
            "this system does not trust the certificate of {address}; hint: if the log of the cluster's proxy shows \
             the same fingerprint, run `ogel login {address} --fingerprint {shown}`"
        ))),
    }
    Ok(Some(shown.clone()))
}

/// A key for the API. No argument holds it, since everybody on a machine sees those.
async fn key(address: &str, file: Option<&PathBuf>) -> anyhow::Result<String> {
    // Those in the environment belong to the cluster that it names.
    let is_named = platform::named().is_none_or(|named| read_address(&named).is_ok_and(|named| named == address));
    let own = |name: &str| std::env::var_os(name).filter(|value| is_named && !value.is_empty());
    let [variable, file_variable] = KEYS.map(own);
    let text = match (file, variable, file_variable) {
        (Some(file), ..) if file.as_os_str() == "-" => {
            let mut text = String::new();
            io::stdin().read_to_string(&mut text)?;
            text
        }
        (Some(file), ..) => read(file.clone())?,
        (None, Some(key), _) => {
            key.into_string().ok().with_context(|| format!("{} does not contain a valid API key", KEYS[0]))?
        }
        (None, None, Some(file)) => read(file.into())?,
        (None, None, None) if io::stdin().is_terminal() => {
            confirm::secret(&format!("API key for {address} (create one there with `ogel key create NAME`): ")).await?
        }
        _ => bail!("no API key was specified; hint: use --key-file, or set {}", KEYS[0]),
    };
    let key = text.trim().to_owned();
    ensure!(
        !key.is_empty() && !key.contains(char::is_whitespace),
        "the API key is empty or contains white space; hint: create a key on that cluster with `ogel key create NAME`"
    );
    Ok(key)
}

fn read(file: PathBuf) -> anyhow::Result<String> {
    std::fs::read_to_string(&file).with_context(|| format!("could not read {}", file.display()))
}

/// Tells which cluster commands work on, and why.
fn tell(layout: &Layout, json: bool) -> anyhow::Result<()> {
    let login = Login::kept()?;
    let certificate = Login::current()?.and_then(|login| login.certificate);
    let value = json!({ "address": platform::elsewhere()?, "certificate": certificate });
    print(json, &value, |_| told(layout, login.as_ref()));
    Ok(())
}

/// Has commands work on the local cluster again.
pub fn logout(layout: &Layout, json: bool) -> anyhow::Result<ExitCode> {
    // What cannot be read is forgotten all the same.
    let address = Login::kept().unwrap_or_default().map(|login| login.address);
    Login::forget()?;
    print(json, &json!({ "address": address }), |_| match &address {
        Some(address) => format!(
            "logged out: commands use {}. The API key remains valid for {address} until it is revoked",
            meant(layout)
        ),
        None => told(layout, None),
    });
    Ok(ExitCode::SUCCESS)
}
