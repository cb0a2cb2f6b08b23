//! Where a command about a project works: its branch, and how a program of PostgreSQL connects there.

use anyhow::{Context, bail};
use ogel_api::{branches::Reached, v2::Branch};
use ogel_util::quote::argument;
use percent_encoding::percent_decode_str;
use reqwest::Method;
use serde_json::json;

use super::say;
use crate::{
    errors::Code,
    names::instead,
    platform::{Api, Sql},
    received::parse,
};

/// The branch with this name or id, or the default one.
pub async fn branch(api: &Api, project: &str, named: Option<&str>) -> anyhow::Result<Branch> {
    let all = api.branches(project).await?;
    if let Some(branch) = all.iter().find(|one| named.map_or(one.default, |name| one.name == name || one.id == name)) {
        return Ok(branch.clone());
    }
    let Some(name) = named else { bail!("project {project} has no default branch") };
    let names = all.iter().map(|branch| branch.name.as_str());
    bail!(Code::NotFound.error(format!(
        "the project has no branch {name:?}{}",
        instead(name, names, "ogel branch list --project PROJECT")
    )))
}

/// The connection string of a branch's first database, for its owner. If the owner's password is not stored, as after
/// an import, it is for the administrative role.
pub async fn connection_string(api: &Api, project: &str, named: Option<&str>) -> anyhow::Result<String> {
    let id = api.project(project).await?.typed.id;
    let branch = branch(api, &id, named).await?;
    let path = format!("/ogel/v1/projects/{id}/branches/{}/reach?optional_password=true", branch.id);
    let url = parse::<Reached>(api.ask(Method::POST, &path, Some(&json!({}))).await?)?.connection_string;
    warn_of_missing_password(&url, &branch.name, Some(&id));
    Ok(url)
}

/// Warns if a connection string for the proxy has no password.
pub fn warn_of_missing_password(connection_string: &str, branch: &str, project: Option<&str>) {
    let Some(url) = reqwest::Url::parse(connection_string).ok().filter(|url| url.password().is_none()) else { return };
    let user = percent_decode_str(url.username()).decode_utf8_lossy();
    if let Some((role, _)) = user.rsplit_once(".ep-") {
        let project = project.map(|name| format!(" -p {}", argument(name))).unwrap_or_default();
        say(&format!(
            "the password of role {role} is not stored, so the connection string omits it; hint: add the existing \
             password, or set a new one with `ogel role password {} --new{project} --branch {branch}`",
            argument(role)
        ));
    }
}

/// A name as a part of a path.
pub fn segment(name: &str) -> String {
    // A URL would lose these segments. The control plane removes the suffix from the names of roles and databases.
    if [".", ".."].contains(&name) {
        return format!("{name}%00");
    }
    let mut url = reqwest::Url::parse("http://x/").expect("it is one");
    if let Ok(mut segments) = url.path_segments_mut() {
        segments.push(name);
    }
    url.path().trim_start_matches('/').to_owned()
}

/// The variables that lead PostgreSQL's programs to a database, beside `options` that are set already. Their own arguments override them one by one, so the
/// compute is named apart from the role. It is reached by `sql` where that is known.
pub fn variables(
    connection_string: &str,
    options: &str,
    sql: Option<&Sql>,
) -> anyhow::Result<Vec<(&'static str, String)>> {
    let url = reqwest::Url::parse(connection_string).context("the branch has no connection string")?;
    let text = |part: &str| percent_decode_str(part).decode_utf8_lossy().into_owned();
    let user = text(url.username());
    let (role, compute) = match user.rsplit_once('.') {
        Some((role, compute)) if compute.starts_with("ep-") => (role, Some(compute)),
        _ => (user.as_str(), None),
    };
    // A string that names no compute leads to the compute itself.
    let sql = sql.filter(|_| compute.is_some());
    let own = || (url.host_str().unwrap_or_default().to_owned(), url.port().unwrap_or(5432));
    let (host, port) = sql.map_or_else(own, |sql| (sql.host.clone(), sql.port));
    let mut all = vec![
        ("PGHOST", host),
        ("PGPORT", port.to_string()),
        ("PGUSER", role.to_owned()),
        ("PGDATABASE", text(url.path().trim_start_matches('/'))),
    ];
    if let Some(compute) = compute {
        all.push(("PGOPTIONS", format!("{options} endpoint={compute}").trim_start().to_owned()));
    }
    all.extend(url.password().map(|password| ("PGPASSWORD", text(password))));
    all.extend(url.query_pairs().find(|(name, _)| name == "sslmode").map(|(_, mode)| ("PGSSLMODE", mode.into_owned())));
    if sql.is_some_and(|sql| sql.is_far) {
        // Server and client prove to each other that they know the password, and that nobody is in between, whoever has signed the certificate.
        let own = |name: &&str| std::env::var_os(name).is_none();
        all.retain(|(name, _)| *name != "PGSSLMODE");
        // libpq would compare the certificate with those that somebody has kept for another server.
        if ["PGSSLMODE", "PGSSLROOTCERT"].iter().all(own) {
            all.push(("PGSSLROOTCERT", NO_FILE.to_owned()));
        }
        all.extend(["PGSSLMODE", "PGCHANNELBINDING"].into_iter().filter(own).map(|name| (name, "require".to_owned())));
    }
    Ok(all)
}

/// Nothing is ever there.
const NO_FILE: &str = "/dev/null/none";

/// These would lead elsewhere.
pub const MISLEADING: [&str; 2] = ["PGHOSTADDR", "PGSERVICE"];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_led_to_the_compute_whatever_role_they_take() {
        let all = "postgresql://my%20shop.ep-calm-sea-1:p%2Fw@db.example.com:5433/a%20b?sslmode=require";
        let all = variables(all, "-c a=b", None).expect("a string");
        let expected = [
            ("PGHOST", "db.example.com"),
            ("PGPORT", "5433"),
            ("PGUSER", "my shop"),
            ("PGDATABASE", "a b"),
            ("PGOPTIONS", "-c a=b endpoint=ep-calm-sea-1"),
            ("PGPASSWORD", "p/w"),
            ("PGSSLMODE", "require"),
        ];
        assert_eq!(all, expected.map(|(name, value)| (name, value.to_owned())));
        let local = variables("postgresql://postgres@127.0.0.1:55432/postgres", "", None).expect("a string");
        assert_eq!(local.len(), 4, "{local:?}");
        let sql = Sql { host: "far".into(), port: 5, is_far: true };
        let far = variables("postgresql://a.ep-b@127.0.0.1:55432/a", "", Some(&sql)).expect("a string");
        for (name, value) in
            [("PGHOST", "far"), ("PGPORT", "5"), ("PGSSLMODE", "require"), ("PGCHANNELBINDING", "require")]
        {
            assert!(far.contains(&(name, value.to_owned())), "{far:?}");
        }
    }
}
