//! What lies where in a cluster's folder.
//!
//! ```text
//! .ogel/
//!   ogel.json            the cluster's configuration (cluster.rs)
//!   ogel.json.copy       detects an older file, and restores a lost one (cluster/recovery.rs)
//!   ogel.json.stored     the number of its copy in the object store
//!   endpoints.json       cache of the direct ports in the catalog (`ogel_api::endpoint_cache`)
//!   endpoints.generation detects an older copy of that cache
//!   doors.json           which of their computes are running or stopped
//!   tickets.key          the key for their session tickets
//!   daemon.lock          held by the daemon while it lives
//!   ogel.sock            where the daemon listens
//!   safekeeper-1..3/     a store each
//!   pageserver/          a cache of the object store
//!   auth/                keys and tokens, if the nodes ask for them (`ogel up --auth`)
//!   host/                computes of projects; disposable
//!   control-plane/       catalog of the projects; a copy is in the object store
//!   proxy/               its certificate
//!   passwords.key        decrypts the passwords of their roles
//!   remote/              the object store, unless OGEL_REMOTE names another
//!   compute-BRANCH/      disposable
//!   extension/MAJOR/     a copy of ogel.so, if PostgreSQL's own user cannot reach the original
//!   ogel-extensions/NAME/  extensions that were added, with their sources
//!   ogel-postgresql/     a copy of PostgreSQL 17 that has them; ogel-postgresql-18/ likewise
//!   ogel-restore/        while `ogel restore` is not finished
//!   ogel-follow/         a follower's copies, and the key to their store (restore/follow.rs)
//!   ogel-takeover/       while `ogel takeover` is not finished
//!   ogel-behind.json     after a takeover, until all is brought over: what opens the store that has the rest
//!   logs/NODE.log        what each process printed; ogel.log is the daemon's
//! ```

use std::{
    borrow::Cow,
    ffi::OsString,
    fs::{self, File},
    os::{fd::AsRawFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    sync::OnceLock,
};

use anyhow::Context;
use ogel_api::postgres::PgMajor;
use ogel_extensions::server::{LINKS, Server};
use ogel_util::quote;

/// The node that runs the computes.
pub const HOST: &str = "host";
/// The node that knows the projects.
pub const CONTROL_PLANE: &str = "control-plane";
/// The node that leads clients to projects, and wakes those.
pub const PROXY: &str = "proxy";
/// The node that copies the object store into the second one.
pub const COPIER: &str = "copier";
/// Name of a cluster's folder that nobody has named.
const DEFAULT: &str = ".ogel";

/// Paths of one cluster's folder.
#[derive(Debug, Clone)]
pub struct Layout {
    root: PathBuf,
    above: bool,
}

impl Layout {
    /// The folder need not exist yet; the path is made absolute. `.ogel` is looked for in the folders above, too, as git does with its own.
    pub fn new(dir: &Path) -> anyhow::Result<Layout> {
        let unusable = || format!("invalid cluster directory {}", dir.display());
        let here = std::path::absolute(at_home(dir, std::env::var_os("HOME"))).with_context(unusable)?;
        let above = if dir == Path::new(DEFAULT) { find_above(&here) } else { None };
        let layout = Layout { above: above.is_some(), root: above.unwrap_or(here) };
        let is_found_again =
            dir == Path::new(DEFAULT) || std::env::var_os("OGEL_DIR").is_some_and(|given| given == dir);
        if !is_found_again {
            let _the_first_one_counts = NAMED.set(layout.root.clone());
        }
        Ok(layout)
    }

    /// Of another cluster than the one that the command is about, and that its advice names.
    pub fn beside(dir: &Path) -> anyhow::Result<Layout> {
        Ok(Layout { root: std::path::absolute(dir)?, above: false })
    }

    /// From now on, commands that are advised name this folder: without it they would work elsewhere.
    pub fn name_in_advice(&self) {
        let _the_first_one_counts = NAMED.set(self.root.clone());
    }

    /// Whether the cluster belongs to a folder above the working directory.
    pub fn is_above(&self) -> bool {
        self.above
    }

    /// The folder itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The cluster's own PostgreSQL of a version, if it has extensions.
    pub fn server(&self, version: PgMajor) -> PathBuf {
        Server::new(&self.root, version).copy()
    }

    /// Whether a folder of this name is such a PostgreSQL.
    pub fn is_server(name: &str) -> bool {
        PgMajor::ALL.iter().any(|version| Server::new(Path::new(""), *version).copy() == Path::new(name))
    }

    /// What was added to that, a folder each. Its name is nobody else's: a cluster may lie in a folder with other things.
    pub fn extensions(&self) -> PathBuf {
        self.root.join("ogel-extensions")
    }

    /// The cluster's configuration.
    pub fn config(&self) -> PathBuf {
        self.root.join("ogel.json")
    }

    /// What a restore has done so far.
    pub fn restoring(&self) -> PathBuf {
        self.root.join("ogel-restore")
    }

    /// What makes it a follower.
    pub fn following(&self) -> PathBuf {
        self.root.join("ogel-follow")
    }

    /// What a takeover has done so far.
    pub fn taking_over(&self) -> PathBuf {
        self.root.join("ogel-takeover")
    }

    /// Opens the store from which its own one reads what is not brought over yet.
    pub fn behind(&self) -> PathBuf {
        self.root.join("ogel-behind.json")
    }

    /// Locked by the daemon.
    pub fn lock(&self) -> PathBuf {
        self.root.join("daemon.lock")
    }

    /// Whether a folder of this name is a node's.
    pub fn is_node(name: &str) -> bool {
        ["safekeeper-", "pageserver", "compute-", HOST, CONTROL_PLANE, PROXY].iter().any(|kind| name.starts_with(kind))
    }

    /// Data folder of a node.
    pub fn data(&self, node: &str) -> PathBuf {
        self.root.join(node)
    }

    /// The local object store.
    pub fn remote(&self) -> PathBuf {
        self.root.join("remote")
    }

    /// The same, as a URL.
    pub fn remote_url(&self) -> String {
        format!("file://{}", self.remote().display())
    }

    /// A copy of the extension, where PostgreSQL's own user cannot reach the original.
    pub fn extension(&self) -> PathBuf {
        self.root.join(LINKS)
    }

    /// Decrypts the passwords of projects' roles. It outlives the control plane's folder.
    pub fn passwords_key(&self) -> PathBuf {
        self.root.join("passwords.key")
    }

    /// Folder of keys and tokens; nodes ask for tokens if it is there.
    pub fn auth(&self) -> PathBuf {
        self.root.join("auth")
    }

    /// File with the token of `whom`, if nodes ask for tokens.
    pub fn token(&self, whom: &str) -> Option<PathBuf> {
        Some(self.auth().join(format!("{whom}.token"))).filter(|path| path.exists())
    }

    /// Folder of the logs.
    pub fn logs(&self) -> PathBuf {
        self.root.join("logs")
    }

    /// Log of a node, or of the daemon (`ogel`).
    pub fn log(&self, node: &str) -> PathBuf {
        self.logs().join(format!("{node}.log"))
    }

    /// Who runs the cluster, and how to be that: for somebody who may not.
    pub fn belongs_to(&self) -> String {
        let owner = fs::metadata(&self.root).ok().map(|folder| nix::unistd::Uid::from_raw(folder.uid()));
        let user = owner.and_then(|uid| nix::unistd::User::from_uid(uid).ok()?).map(|user| user.name);
        match user.or_else(|| owner.map(|uid| format!("#{uid}"))) {
            Some(user) => format!(
                "the cluster in {} belongs to user {user}; hint: run the command as that user: `sudo -u {user} ogel \
                 …`",
                self.root.display()
            ),
            None => format!("{} belongs to another user", self.root.display()),
        }
    }

    /// The daemon's socket, reached through an open folder because socket paths are limited to 107 bytes while folders are not.
    /// The returned file must stay open while the path is used.
    pub fn socket(&self) -> anyhow::Result<(File, PathBuf)> {
        let folder = File::open(&self.root).with_context(|| format!("could not open {}", self.root.display()))?;
        let path = PathBuf::from(format!("/proc/self/fd/{}/ogel.sock", folder.as_raw_fd()));
        Ok((folder, path))
    }
}

/// The folder that was named for this command, if the next command would not find it by itself.
static NAMED: OnceLock<PathBuf> = OnceLock::new();

/// Set when commands that name no project mean another one than the local database.
static ELSEWHERE: OnceLock<()> = OnceLock::new();
/// What works on any project.
const ON_PROJECTS: [&str; 6] = ["psql", "exec", "url", "branch", "compute", "why"];

/// From now on, commands that are advised for the local database name it.
pub fn name_local_database() {
    let _once = ELSEWHERE.set(());
}

/// A command as it has to be typed to mean the local database, unless it names a project.
pub fn on_local_database(command: &str) -> Cow<'_, str> {
    if ELSEWHERE.get().is_some() { with_main(command) } else { command.into() }
}

fn with_main(command: &str) -> Cow<'_, str> {
    let verb = command.strip_prefix("ogel ").and_then(|rest| rest.split(' ').next()).unwrap_or_default();
    if !ON_PROJECTS.contains(&verb) || command.contains(" -p ") || command.contains(" --project") {
        return command.into();
    }
    command.replacen(verb, &format!("{verb} -p main"), 1).into()
}

/// A text for people in which the commands that it advises are for the same cluster, and for the same database.
pub fn advise(text: &str) -> Cow<'_, str> {
    let parts = text.split('`').enumerate();
    let parts = parts.map(|(place, part)| if place % 2 == 1 { on_local_database(part) } else { part.into() });
    let text = crate::hints::on_separate_lines(&crate::hints::printable(&parts.collect::<Vec<_>>().join("`")));
    match NAMED.get() {
        Some(folder) => advise_for(folder, &text).into(),
        None => text.into(),
    }
}

fn advise_for(folder: &Path, text: &str) -> String {
    let folder = folder.to_string_lossy();
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+".contains(&byte);
    let quoted = if folder.bytes().all(plain) { folder.into_owned() } else { quote::shell(&folder) };
    // Behind the command: so it is still found by its name.
    let mut parts = text.split('`').map(str::to_owned).collect::<Vec<_>>();
    for command in parts.iter_mut().skip(1).step_by(2) {
        if command.starts_with("ogel ") && !command.contains("--dir") {
            *command += &format!(" --dir {quoted}");
        }
    }
    parts.join("`")
}

/// `~/db` as the shell would have read it: it does not in `--dir=~/db`, nor in a file of variables. A folder with that name comes first.
fn at_home(dir: &Path, home: Option<OsString>) -> PathBuf {
    match (dir.strip_prefix("~"), home) {
        (Ok(rest), Some(home)) if !dir.exists() => Path::new(&home).join(rest),
        _ => dir.to_owned(),
    }
}

/// The nearest cluster in a folder above, if there is none here. One of somebody else is not ours to run.
fn find_above(here: &Path) -> Option<PathBuf> {
    let is_ours = |folder: &PathBuf| {
        let config = fs::metadata(folder.join("ogel.json"));
        config.is_ok_and(|config| config.uid() == nix::unistd::geteuid().as_raw())
    };
    // A cluster that has lost the file must not be mistaken for the one above it.
    if here.join("ogel.json").exists() || here.join("ogel.json.copy").exists() {
        return None;
    }
    here.parent()?.ancestors().skip(1).map(|folder| folder.join(DEFAULT)).find(is_ours)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_found_from_the_folders_below() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let below = folder.path().join("a/b").join(DEFAULT);
        assert_eq!(find_above(&below), None);
        fs::create_dir_all(folder.path().join(DEFAULT)).expect("folder");
        fs::write(folder.path().join(DEFAULT).join("ogel.json"), "").expect("file");
        assert_eq!(find_above(&below), Some(folder.path().join(DEFAULT)));
        assert_eq!(find_above(&folder.path().join(DEFAULT)), None, "it is here");
    }

    #[test]
    fn a_tilde_is_the_home() {
        let home = || Some("/home/a".into());
        assert_eq!(at_home(Path::new("~/db"), home()), Path::new("/home/a/db"));
        assert_eq!(at_home(Path::new("~db"), home()), Path::new("~db"));
        assert_eq!(at_home(Path::new("a/~"), home()), Path::new("a/~"));
    }

    #[test]
    fn advice_for_the_local_database_names_it() {
        for (command, expected) in [
            ("ogel compute start main", "ogel compute -p main start main"),
            ("ogel psql", "ogel psql -p main"),
            ("ogel branch list -p shop", "ogel branch list -p shop"),
            ("ogel project list", "ogel project list"),
            ("--yes", "--yes"),
        ] {
            assert_eq!(with_main(command), expected);
        }
    }

    #[test]
    fn advice_names_the_folder() {
        let text = "stop it with `ogel down`, or `ogel --dir /x up`";
        assert_eq!(advise_for(Path::new("/a b"), text), "stop it with `ogel down --dir '/a b'`, or `ogel --dir /x up`");
        assert_eq!(advise_for(Path::new("/c"), "`ogel up`"), "`ogel up --dir /c`");
    }
}
