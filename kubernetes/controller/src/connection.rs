//! Connection Secrets.

use std::{collections::BTreeMap, fs, path::Path};

use anyhow::{Context, ensure};
use k8s_openapi::{ByteString, api::core::v1::Secret, apimachinery::pkg::apis::meta::v1::OwnerReference};
use kube::{Api, ResourceExt, api::PostParams};
use percent_encoding::percent_decode_str;
use reqwest::Url;

/// Names the resource that a Secret is for. Unlike an owner reference, it survives a restore of the manifests.
const WRITTEN_FOR: &str = "ogelbase.io/written-for";

fn fields(uri: &str, ca: Option<&Path>) -> anyhow::Result<BTreeMap<String, ByteString>> {
    let url = Url::parse(uri)?;
    let decode = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
    let (host, port) = (url.host_str().unwrap_or_default(), url.port().unwrap_or(5432));
    let password = url.password().context("the owner's password is unknown; hint: run `ogel role password --new`")?;
    let (user, password) = (decode(url.username()), decode(password));
    let mut jdbc = Url::parse(&format!("postgresql://{host}:{port}{}", url.path()))?;
    jdbc.query_pairs_mut().extend_pairs(url.query_pairs()).extend_pairs([("user", &user), ("password", &password)]);
    let fields = [
        ("host", host.to_owned()),
        ("port", port.to_string()),
        ("dbname", decode(url.path().trim_start_matches('/'))),
        ("username", user),
        ("password", password),
        ("uri", uri.to_owned()),
        ("jdbc-uri", format!("jdbc:{jdbc}")),
    ];
    // A certificate from a public CA comes without this file.
    let ca = ca.filter(|file| file.exists()).map(fs::read_to_string).transpose()?.map(|ca| ("ca.crt", ca));
    Ok(fields.into_iter().chain(ca).map(|(name, value)| (name.to_owned(), ByteString(value.into()))).collect())
}

fn purpose(owner: Option<&OwnerReference>) -> String {
    owner.map_or("firstProject".into(), |owner| format!("{}/{}", owner.kind, owner.name))
}

/// Fails if the Secret was written for anything else.
pub async fn existing(
    secrets: &Api<Secret>,
    name: &str,
    owner: Option<&OwnerReference>,
) -> anyhow::Result<Option<Secret>> {
    let (found, purpose) = (secrets.get_opt(name).await?, purpose(owner));
    ensure!(
        found.as_ref().is_none_or(|secret| secret.annotations().get(WRITTEN_FOR) == Some(&purpose)),
        "Secret {name} exists, and was not written for {purpose}; hint: choose another connectionSecret"
    );
    Ok(found)
}

/// Creates or updates a Secret. Refuses to replace one that was written for anything else.
pub async fn write(
    secrets: &Api<Secret>,
    name: &str,
    owner: Option<OwnerReference>,
    uri: &str,
    ca: Option<&Path>,
) -> anyhow::Result<()> {
    let (before, purpose) = (existing(secrets, name, owner.as_ref()).await?, purpose(owner.as_ref()));
    let mut secret = Secret { data: Some(fields(uri, ca)?), ..before.clone().unwrap_or_default() };
    (secret.metadata.name, secret.metadata.owner_references) = (Some(name.to_owned()), owner.map(|owner| vec![owner]));
    secret.annotations_mut().insert(WRITTEN_FOR.into(), purpose);
    match before {
        None => drop(secrets.create(&PostParams::default(), &secret).await?),
        Some(before) if before != secret => drop(secrets.replace(name, &PostParams::default(), &secret).await?),
        Some(_) => {}
    }
    Ok(())
}
