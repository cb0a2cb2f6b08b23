//! The connection strings of the roles that an import has created.

use std::collections::BTreeMap;

use anyhow::Context;
use ogel_api::v2::answers::Roles;
use ogel_import_api::Import;
use percent_encoding::percent_decode_str;
use reqwest::Url;

use crate::{platform::Api, received::parse};

/// By role name, and without passwords, which the roles keep. `url` is the connection string of another role.
pub async fn connection_strings(api: &Api, import: &Import, url: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let path = format!("/projects/{}/branches/{}/roles", import.project, import.branch_id);
    let Roles { roles } = parse(api.get(&path).await?)?;
    let mut url = Url::parse(url)?;
    let user = percent_decode_str(url.username()).decode_utf8_lossy().into_owned();
    let (own, endpoint) = user.split_at(user.rfind(".ep-").unwrap_or(user.len()));
    let mut strings = BTreeMap::new();
    for role in roles.into_iter().filter(|role| role.created_at >= import.began_at && role.name != own) {
        if role.privileges.is_some_and(|has| has.login) {
            let user = format!("{}{endpoint}", role.name.replace('%', "%25"));
            url.set_password(None).and(url.set_username(&user)).ok().context("the connection string has no host")?;
            strings.insert(role.name, url.to_string());
        }
    }
    Ok(strings)
}

pub fn text(strings: &BTreeMap<String, String>) -> String {
    const MAX_SHOWN: usize = 10;
    let mut text = String::from(if strings.is_empty() { "" } else { "Imported roles, without their passwords:\n" });
    text.extend(strings.values().take(MAX_SHOWN).map(|url| format!("  {url}\n")));
    let omitted = strings.len().saturating_sub(MAX_SHOWN);
    text.extend((omitted > 0).then(|| format!("  and {omitted} more; see `ogel url --role ROLE`\n")));
    text
}
