//! What the services of a platform show each other. Each kind has a folder with its own only:
//!
//! ```text
//! storage/        keys.pub, safekeeper.token, pageserver.token
//! control-plane/  key (signs the computes' tokens), admin.token, api.key, host.key, proxy.key, passwords.key
//! computes/       keys.pub, api.key (the same as host.key)
//! proxy/          api.key (the same as proxy.key)
//! ```

use std::{
    fs,
    os::unix::fs::chown,
    path::{Path, PathBuf},
};

use anyhow::Context;
use ogel_service::auth::{Claims, Scope, SigningKey, new_api_key, sign};

use crate::tokens::{CLUSTER_DAYS, in_days, write_secret};

const PASSWORDS_KEY: &str = "control-plane/passwords.key";

const COMPUTES: &str = "computes";
/// Where each API key lies beside the control plane, and where with those who show it.
const API_KEYS: [(&str, Option<&str>); 3] =
    [("api.key", None), ("host.key", Some("computes/api.key")), ("proxy.key", Some("proxy/api.key"))];
const TOKENS: [(&str, Scope); 3] = [
    ("control-plane/admin.token", Scope::Admin),
    ("storage/safekeeper.token", Scope::SafekeeperPeer),
    ("storage/pageserver.token", Scope::Pageserver),
];

/// Makes what is missing, and returns that.
pub fn make(folder: &Path, owner: Option<u32>) -> anyhow::Result<Vec<PathBuf>> {
    let mut keys = Keys { folder, owner, made: Vec::new() };
    let key = folder.join("control-plane/key");
    if !key.exists() {
        let (private, public) = SigningKey::generate();
        // What an earlier key has signed opens nothing any more.
        for old in TOKENS.iter().map(|(token, _)| folder.join(token)) {
            let _is_not_there = fs::remove_file(old);
        }
        keys.write("storage/keys.pub", &public)?;
        keys.write("computes/keys.pub", &public)?;
        // Only for a new cluster: an existing control plane may keep its own elsewhere.
        if !folder.join(PASSWORDS_KEY).exists() && !folder.join("control-plane/api.key").exists() {
            let mut secret = [0; 32];
            getrandom::fill(&mut secret).map_err(anyhow::Error::msg)?;
            keys.write(PASSWORDS_KEY, &secret)?;
        }
        // Last: with it, all of this counts as made.
        keys.write("control-plane/key", &private)?;
    }
    let (key, exp) = (SigningKey::load(&key)?, in_days(CLUSTER_DAYS)?);
    for (file, scope) in TOKENS {
        if !folder.join(file).exists() {
            keys.write(file, &sign(&key, &Claims { scope, tenant: None, timeline: None, exp }))?;
        }
    }
    for (file, shown) in API_KEYS {
        let file = format!("control-plane/{file}");
        let known = fs::read_to_string(folder.join(&file)).ok();
        let key = known.clone().unwrap_or_else(new_api_key);
        if known.is_none() {
            keys.write(&file, &key)?;
        }
        if let Some(shown) = shown
            && fs::read_to_string(folder.join(shown)).ok() != Some(key.clone())
        {
            keys.write(shown, &key)?;
        }
    }
    Ok(keys.made)
}

struct Keys<'a> {
    folder: &'a Path,
    owner: Option<u32>,
    made: Vec<PathBuf>,
}

impl Keys<'_> {
    fn write(&mut self, file: &str, secret: &impl AsRef<[u8]>) -> anyhow::Result<()> {
        let path = self.folder.join(file);
        let parent = path.parent().unwrap_or(self.folder);
        fs::create_dir_all(parent).with_context(|| format!("could not create {}", parent.display()))?;
        write_secret(&path, secret)?;
        if let Some(owner) = self.owner.filter(|_| !file.starts_with(COMPUTES)) {
            for path in [parent, &path] {
                chown(path, Some(owner), None).with_context(|| {
                    format!(
                        "could not change the owner of {} to user {owner}; hint: run the command as root",
                        path.display()
                    )
                })?;
            }
        }
        self.made.push(path);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ogel_service::auth::{Access, Verifier};

    use super::*;

    #[test]
    fn what_is_there_stays_and_fits_together() {
        let folder = tempfile::tempdir().unwrap();
        let read = |file: &str| fs::read_to_string(folder.path().join(file)).unwrap();
        assert_eq!(make(folder.path(), None).unwrap().len(), 12);
        let key = read("control-plane/key");
        assert_eq!(make(folder.path(), None).unwrap(), [] as [PathBuf; 0]);
        let verifier = Verifier::load(&[read("storage/keys.pub")]).unwrap();
        let grant = verifier.verify(&read("storage/safekeeper.token")).unwrap();
        assert!(grant.check(Access::PeerNews).is_ok() && grant.check(Access::Manage).is_err());
        assert_eq!(read("proxy/api.key"), read("control-plane/proxy.key"));
        fs::remove_file(folder.path().join("proxy/api.key")).unwrap();
        assert_eq!(make(folder.path(), None).unwrap(), [folder.path().join("proxy/api.key")]);
        assert_eq!(read("control-plane/key"), key);
        // Whoever loses the key gets a new one, and tokens that it has signed.
        fs::remove_file(folder.path().join("control-plane/key")).unwrap();
        make(folder.path(), None).unwrap();
        let verifier = Verifier::load(&[read("computes/keys.pub")]).unwrap();
        assert!(verifier.verify(&read("control-plane/admin.token")).is_ok());
    }
}
