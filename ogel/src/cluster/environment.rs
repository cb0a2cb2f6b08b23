//! Settings of the environment that a cluster's data depends on. They are written down when it is made, and in force
//! from then on, whatever the shell says in which it is started the next time: another object store lacks the data,
//! another retention deletes history.

use std::{collections::BTreeMap, path::Path, time::Duration};

use anyhow::{Context, bail};
use ogel_object_store::{Provider, SECOND_CREDENTIALS, URL_FORMS};
use serde::{Deserialize, Serialize};

/// A variable that is kept.
struct Variable {
    name: &'static str,
    /// What the nodes take when it is not set; empty when they go without.
    default: &'static str,
    /// What another value would do to the data; none where it does no harm: then the newest value is kept.
    consequence: Option<&'static str>,
}

const REMOTE: &str = "OGEL_REMOTE";
const SECOND_REMOTE: &str = "OGEL_SECOND_REMOTE";
/// As its value: there is no second store any more.
const NONE: &str = "none";
const SECOND: &str = "OGEL_SECOND_";
const EVERY: &str = "OGEL_SECOND_EVERY_S";
const KEEP_DAYS: &str = "OGEL_SECOND_KEEP_DAYS";
const VERIFY_DAYS: &str = "OGEL_SECOND_VERIFY_DAYS";
const PRUNE_EVERY: &str = "OGEL_SECOND_PRUNE_EVERY_S";
const ALLOW_UNLOCKED: &str = "OGEL_SECOND_ALLOW_UNLOCKED";
const DRILL_EVERY: &str = "OGEL_SECOND_DRILL_EVERY_S";
const STOP_WITHOUT_COPY: &str = "OGEL_STOP_WITHOUT_COPY_S";
pub const AUTH: &str = "OGEL_AUTH";
pub const SCRAM: &str = "scram-sha-256";
const ELSEWHERE: &str = "another object store would not contain the cluster's data, and WAL archived there would be \
     missing from the original store";
const LESS_HISTORY: &str = "a shorter retention period permanently deletes older history";
const LESS_WAL: &str = "archived WAL that is no longer retained is permanently deleted";

const KEPT: [Variable; 26] = [
    Variable { name: REMOTE, default: "", consequence: Some(ELSEWHERE) },
    Variable { name: "OGEL_S3_ENDPOINT", default: "", consequence: Some(ELSEWHERE) },
    Variable { name: "OGEL_S3_REGION", default: "", consequence: None },
    Variable { name: "OGEL_GCS_ENDPOINT", default: "", consequence: Some(ELSEWHERE) },
    Variable { name: "OGEL_AZURE_ENDPOINT", default: "", consequence: Some(ELSEWHERE) },
    Variable { name: "OGEL_RETENTION_S", default: "604800", consequence: Some(LESS_HISTORY) },
    Variable { name: "OGEL_RETENTION_BYTES", default: "0", consequence: Some(LESS_HISTORY) },
    Variable { name: "OGEL_WAL_MARGIN_S", default: "86400", consequence: Some(LESS_WAL) },
    Variable { name: "OGEL_KEEP_WAL", default: "false", consequence: Some(LESS_WAL) },
    Variable {
        name: "OGEL_NO_SYNC",
        default: "false",
        consequence: Some("without fsync, a power failure can lose acknowledged commits"),
    },
    Variable { name: "OGEL_DOMAIN", default: "", consequence: None },
    // A start from another shell must not open ports that have asked for passwords.
    Variable { name: AUTH, default: "trust", consequence: None },
    Variable { name: "OGEL_IMPORT_NETWORKS", default: "0.0.0.0/0,::/0", consequence: None },
    Variable { name: "OGEL_KEEP_CACHE_S", default: "86400", consequence: None },
    // Nor must it end the copies.
    Variable { name: SECOND_REMOTE, default: NONE, consequence: None },
    Variable { name: "OGEL_SECOND_S3_ENDPOINT", default: "", consequence: None },
    Variable { name: "OGEL_SECOND_S3_REGION", default: "", consequence: None },
    Variable { name: "OGEL_SECOND_GCS_ENDPOINT", default: "", consequence: None },
    Variable { name: "OGEL_SECOND_AZURE_ENDPOINT", default: "", consequence: None },
    Variable { name: EVERY, default: "900", consequence: None },
    Variable { name: KEEP_DAYS, default: "35", consequence: None },
    Variable { name: VERIFY_DAYS, default: "30", consequence: None },
    Variable { name: PRUNE_EVERY, default: "0", consequence: None },
    Variable { name: ALLOW_UNLOCKED, default: "false", consequence: None },
    Variable { name: DRILL_EVERY, default: "0", consequence: None },
    Variable { name: STOP_WITHOUT_COPY, default: "0", consequence: None },
];

/// The kept variables that are set, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Environment(BTreeMap<String, String>);

impl Environment {
    /// Reads them with `read`, which is [`std::env::var`] but in tests.
    pub fn read(read: impl Fn(&str) -> Option<String>) -> anyhow::Result<Environment> {
        let mut values = BTreeMap::new();
        for Variable { name, default, .. } in KEPT {
            // A file written on Windows leaves a carriage return at the end of each value.
            let Some(value) = read(name).map(|value| value.trim().to_owned()) else { continue };
            if value.is_empty() {
                bail!("environment variable {name} is empty; hint: set a value, or run `unset {name}`");
            }
            if name == AUTH && !["trust", SCRAM].contains(&value.as_str()) {
                bail!("invalid value for {AUTH}: {value}; hint: specify trust or {SCRAM}");
            }
            if name == ALLOW_UNLOCKED && value.parse::<bool>().is_err() {
                bail!("invalid value {value:?} for {name}; hint: specify true or false");
            }
            if [EVERY, KEEP_DAYS].contains(&name)
                && !value.parse::<u32>().is_ok_and(|number| number > 0 || name == KEEP_DAYS)
            {
                bail!("invalid value for {name}: {value}; hint: specify a positive integer");
            }
            if [STOP_WITHOUT_COPY, VERIFY_DAYS, PRUNE_EVERY, DRILL_EVERY].contains(&name)
                && value.parse::<u32>().is_err()
            {
                let unit = if name == VERIFY_DAYS { "days" } else { "seconds" };
                bail!("invalid value for {name}: {value}; hint: specify a whole number of {unit}, or 0 for never");
            }
            if default.parse::<u64>().is_ok() && value.parse::<u64>().is_err() {
                bail!("invalid value for {name}: {value}; hint: specify a whole number, such as {default}");
            }
            if name == SECOND_REMOTE
                && value != NONE
                && Provider::of_url(&value).is_none()
                && !value.starts_with("file:")
            {
                bail!("invalid value for {name}: {value}; hint: specify {URL_FORMS}, or {NONE}");
            }
            if name == REMOTE && value.starts_with("memory:") {
                bail!("invalid value for {name}: {value} keeps no data; hint: specify {URL_FORMS}");
            }
            let value = if [REMOTE, SECOND_REMOTE].contains(&name) { in_full(name, &value)? } else { value };
            values.insert(name.to_owned(), value);
        }
        Ok(Environment(values))
    }

    /// Those of this process.
    pub fn of_this_process() -> anyhow::Result<Environment> {
        Environment::read(|name| std::env::var(name).ok())
    }

    /// What is in force when a cluster that was made with these is started with `now`: these, and what does no harm of
    /// the others. A value that would harm is refused.
    pub fn with(&self, now: &Environment, root: &Path) -> anyhow::Result<Environment> {
        let mut together = self.clone();
        for Variable { name, default, consequence } in KEPT {
            let Some(value) = now.0.get(name) else { continue };
            let kept = self.0.get(name).map_or(default, String::as_str);
            match consequence {
                Some(consequence) if value != kept => {
                    let made_with = if kept.is_empty() { "without it".into() } else { format!("with {kept}") };
                    bail!(
                        "{name} is {value} in this shell, but the cluster in {} was created {made_with}: \
                         {consequence}; hint: run `unset {name}` and repeat the command, or apply the new value \
                         permanently with `ogel up --accept-environment`",
                        root.display()
                    );
                }
                Some(_) => {}
                // The region of a bucket, where there is one.
                None if self.is_for_another_provider(name) => {}
                None => _ = together.0.insert(name.to_owned(), value.clone()),
            }
        }
        Ok(together)
    }

    /// The names of the variables whose effective values differ.
    pub fn differences(&self, other: &Environment) -> Vec<&'static str> {
        let differs = |one: &&Variable| {
            self.value(one.name).unwrap_or(one.default) != other.value(one.name).unwrap_or(one.default)
        };
        KEPT.iter().filter(differs).map(|variable| variable.name).collect()
    }

    /// The same, but harmful values are taken too.
    pub fn replaced_by(&self, now: &Environment) -> Environment {
        let mut all = Environment(self.0.clone().into_iter().chain(now.0.clone()).collect());
        // The services would refuse the endpoint of the previous provider.
        for name in self.0.keys().filter(|name| now.remote().is_some() && now.is_for_another_provider(name)) {
            all.0.remove(name);
        }
        all
    }

    /// Whether this variable configures a kind of bucket that the cluster's object store is not.
    fn is_for_another_provider(&self, name: &str) -> bool {
        is_for_another_provider(name, self.remote().unwrap_or_default())
    }

    /// The same cluster with the store in its own folder.
    pub fn without_remote(mut self) -> Environment {
        self.0.retain(|name, _| name != REMOTE && Provider::of_variable(name).is_none());
        self
    }

    /// What holds for a cluster that is restored elsewhere.
    pub fn without_stores(mut self) -> Environment {
        self.0.retain(|name, _| !is_of_copies(name));
        self.without_remote()
    }

    /// These, with what `now` says of the second store.
    pub fn with_second_store_of(&self, now: &Environment) -> Environment {
        let second = now.0.iter().filter(|(name, _)| is_of_copies(name));
        self.replaced_by(&Environment(second.map(|(name, value)| (name.clone(), value.clone())).collect()))
    }

    /// The second store, if there is one.
    pub fn second_remote(&self) -> Option<&str> {
        self.value(SECOND_REMOTE).filter(|url| *url != NONE)
    }

    /// Time between scheduled restore tests of the second store, if they are enabled.
    pub fn drill_interval(&self) -> Option<Duration> {
        self.value(DRILL_EVERY)?.parse().ok().filter(|seconds| *seconds > 0).map(Duration::from_secs)
    }

    /// Of a kept variable.
    pub fn value(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// For the nodes: each variable with its value, or none where they must not see the one of the shell.
    pub fn for_nodes(&self) -> Vec<(&'static str, Option<String>)> {
        self.for_copier().into_iter().chain(SECOND_CREDENTIALS.map(|name| (name, None))).collect()
    }

    /// The same for the one that has the keys of the second store.
    pub fn for_copier(&self) -> Vec<(&'static str, Option<String>)> {
        KEPT.iter().map(|variable| (variable.name, self.0.get(variable.name).cloned())).collect()
    }

    /// These, with the OGEL_AUTH of `before` where they have none.
    pub fn or_auth_of(mut self, before: &Environment) -> Environment {
        if let Some(method) = before.0.get(AUTH) {
            self.0.entry(AUTH.to_owned()).or_insert_with(|| method.clone());
        }
        self
    }

    /// Whether the ports of the branches ask for passwords.
    pub fn asks_for_passwords(&self) -> bool {
        self.0.get(AUTH).is_some_and(|method| method == SCRAM)
    }

    /// The object store; none is the folder `remote` in the cluster's folder.
    pub fn remote(&self) -> Option<&str> {
        self.0.get(REMOTE).map(String::as_str)
    }
}

/// Whether `ogel.json` records this variable.
pub fn is_kept(name: &str) -> bool {
    KEPT.iter().any(|variable| variable.name == name)
}

/// Whether this variable configures a kind of bucket that the store at `url` is not.
pub fn is_for_another_provider(name: &str, url: &str) -> bool {
    Provider::of_variable(name).is_some_and(|provider| Some(provider) != Provider::of_url(url))
}

fn is_of_copies(name: &str) -> bool {
    name.starts_with(SECOND) || name == STOP_WITHOUT_COPY
}

/// The store as it is written down: a folder with its whole path, since the next `ogel up` may come from another one.
pub fn in_full(name: &str, remote: &str) -> anyhow::Result<String> {
    let Some(path) = remote.strip_prefix("file:") else { return Ok(remote.trim_end_matches('/').to_owned()) };
    let path = match path.strip_prefix("//") {
        // A folder that is there was used so by somebody, who finds it again.
        Some(folder) if !folder.starts_with('/') && !Path::new(folder).is_dir() => bail!(
            "invalid value for {name}: {remote} specifies the host {:?} instead of a directory; hint: write \
             file:///{folder} with three slashes",
            folder.split('/').next().unwrap_or_default()
        ),
        Some(folder) => folder,
        None => path,
    };
    let path = std::path::absolute(path)
        .with_context(|| format!("invalid value for {name}: {remote} does not specify a directory"))?;
    let path = path
        .to_str()
        .with_context(|| format!("invalid value for {name}: the absolute path of {remote} is not valid UTF-8"))?;
    Ok(format!("file://{}", if path == "/" { path } else { path.trim_end_matches('/') }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(values: &[(&str, &str)]) -> anyhow::Result<Environment> {
        Environment::read(|name| values.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned()))
    }

    fn refusal(made_with: &[(&str, &str)], now: &[(&str, &str)]) -> String {
        let (made_with, now) = (of(made_with).expect("settings"), of(now).expect("settings"));
        made_with.with(&now, Path::new("/c")).err().map(|error| error.to_string()).unwrap_or_default()
    }

    #[test]
    fn what_would_harm_the_data_is_refused_by_name() {
        for (made_with, now) in [
            (&[][..], &[("OGEL_REMOTE", "file:///elsewhere")][..]),
            (&[("OGEL_REMOTE", "s3://a/b")], &[("OGEL_REMOTE", "s3://a/c")]),
            (&[("OGEL_REMOTE", "s3://a/b")], &[("OGEL_S3_ENDPOINT", "http://x")]),
            (&[], &[("OGEL_RETENTION_S", "0")]),
            (&[("OGEL_RETENTION_S", "9999999")], &[("OGEL_RETENTION_S", "604800")]),
        ] {
            let text = refusal(made_with, now);
            assert!(text.contains(now[0].0) && text.contains("unset") && text.contains("/c"), "{text}");
        }
    }

    #[test]
    fn the_same_values_and_none_are_good() {
        let s3 = [("OGEL_REMOTE", "s3://a/b"), ("OGEL_S3_ENDPOINT", "http://x")];
        assert_eq!(refusal(&s3, &s3), "");
        assert_eq!(refusal(&s3, &[]), "");
        assert_eq!(refusal(&s3, &[("OGEL_REMOTE", " s3://a/b/\r"), ("OGEL_S3_REGION", "auto")]), "");
        assert_eq!(refusal(&[], &[("OGEL_RETENTION_S", "604800"), ("OGEL_RETENTION_BYTES", "0")]), "");
        let kept =
            of(&s3).expect("settings").with(&of(&[("OGEL_S3_REGION", "auto")]).expect("settings"), Path::new("/"));
        assert_eq!(kept.expect("good").0["OGEL_S3_REGION"], "auto");
        let named = of(&[("OGEL_DOMAIN", "db.example.com"), ("OGEL_S3_REGION", "auto")]).expect("settings");
        let kept = Environment::default().with(&named, Path::new("/")).expect("good");
        assert_eq!(kept.0.into_keys().collect::<Vec<_>>(), ["OGEL_DOMAIN"], "there is no bucket that has a region");
    }

    #[test]
    fn a_store_that_keeps_no_data_is_refused() {
        assert!(of(&[("OGEL_REMOTE", "memory:")]).is_err());
    }

    #[test]
    fn folders_are_kept_with_their_whole_path() {
        let kept =
            |remote: &str| of(&[("OGEL_REMOTE", remote)]).map(|kept| kept.remote().unwrap_or_default().to_owned());
        assert_eq!(kept("file:///a/b/\r").expect("good"), "file:///a/b");
        assert_eq!(kept("file:/a").expect("good"), "file:///a");
        assert!(kept("file:a").expect("good").ends_with("/a"));
        assert!(kept("file://tmp/x").expect_err("two slashes").to_string().contains("file:///tmp/x"));
        assert!(kept(" ").expect_err("empty").to_string().contains("unset OGEL_REMOTE"));
    }
}
