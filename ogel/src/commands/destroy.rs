//! `ogel destroy`.

use std::{collections::BTreeSet, ffi::OsString, fs, io, path::Path, process::ExitCode};

use anyhow::{Context, bail};
use ogel_api::postgres::PgMajor;
use ogel_process::folder;
use serde_json::json;

use super::{confirm, print};
use crate::{
    client::stop_daemon,
    cluster::{Cluster, stored},
    errors::Code,
    last_drill::LastDrill,
    layout::{CONTROL_PLANE, COPIER, HOST, Layout, PROXY},
};

/// Options of `ogel destroy`.
#[derive(clap::Args)]
pub struct Args {
    /// Do not prompt for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Stops the cluster and deletes it, after asking. What `ogel` did not make stays, and its folder then too.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let root = layout.root();
    // Only a folder that holds a cluster is touched; its configuration may be damaged, that is one reason to delete it.
    if crate::cluster::recovery::is_lost(layout) {
        bail!(crate::client::no_cluster(layout));
    }
    if !layout.config().exists() {
        bail!(Code::NoCluster.error(format!("there is no cluster in {}: nothing to destroy", root.display())));
    }
    if args.yes && layout.is_above() {
        bail!(
            "the cluster is in a parent directory, so deleting it requires --dir; hint: run `ogel --dir {} destroy \
             --yes`",
            ogel_util::quote::argument(&root.to_string_lossy())
        );
    }
    if !args.yes {
        confirm::require_terminal(format!(
            "this command deletes all data of the cluster in {}; hint: confirm with `ogel destroy --yes`",
            root.display()
        ))?;
        confirm::ask(&format!("all data of the cluster in {}", root.display()))?;
    }
    stop_daemon(layout, true).await?;
    let left = delete(layout)?;
    print(json, &json!({ "destroyed": root, "left": left }), |_| match left.as_slice() {
        [] => format!("deleted {}", root.display()),
        left => format!(
            "deleted the cluster in {}; files that ogel did not create were kept: {}",
            root.display(),
            left.join(", ")
        ),
    });
    Ok(ExitCode::SUCCESS)
}

/// Deletes by name what a cluster consists of, then the folder if nothing is left in it. Returns what is.
fn delete(layout: &Layout) -> anyhow::Result<Vec<String>> {
    let root = layout.root();
    let cluster = Cluster::load(layout).ok().flatten();
    // The store may be shared with other clusters, so the tenants are looked up before those who know them are gone.
    let tenants = tenants(layout, cluster.as_ref())?;
    crate::extensions::link::remove(layout)?;
    for name in names_in(root)? {
        let path = root.join(&name);
        match name.to_str().unwrap_or_default() {
            "auth" => delete_files(&path, |name| name == "key" || name == "key.pub" || name.ends_with(".token"))?,
            "extension" => delete_libraries(&path)?,
            "ogel-extensions" | "ogel-restore" | "ogel-follow" | "ogel-takeover" | "ogel-behind.json" => remove(&path)?,
            name if Layout::is_server(name) => remove(&path)?,
            COPIER => delete_files(&path, |name| name.starts_with(LastDrill::FILE))?,
            "logs" => delete_files(&path, is_log)?,
            "remote" => delete_objects(&path, &tenants)?,
            "daemon.lock" | "ogel.sock" | "ogel.json.new" | "passwords.key" | crate::encryption::FILE => remove(&path)?,
            ogel_api::ticket_key::FILE | crate::cluster::variables::SAVED_FILE => remove(&path)?,
            name if crate::cluster::is_branch_file(name) || crate::cluster::recovery::is_own_file(name) => {
                remove(&path)?
            }
            name if is_data_folder(&path, name, cluster.as_ref()) => remove(&path)?,
            _ => {}
        }
    }
    // The configuration goes last: after an interruption the folder is still known as a cluster's, and can be destroyed again.
    remove(&layout.config())?;
    let left = names_in(root)?;
    // A link to the folder is somebody's arrangement, and stays with the empty folder behind it.
    if left.is_empty() && !root.is_symlink() {
        fs::remove_dir(root).with_context(|| format!("could not delete {}", root.display()))?;
    }
    Ok(left.iter().map(|name| name.to_string_lossy().into_owned()).collect())
}

/// Earlier releases put the copy of `ogel.so` into the folder itself.
fn delete_libraries(folder: &Path) -> anyhow::Result<()> {
    let of_versions =
        PgMajor::ALL.map(|version| folder.join(version.to_string())).into_iter().filter(|one| one.is_dir());
    of_versions.chain([folder.to_owned()]).try_for_each(|one| delete_files(&one, |name| name.starts_with("ogel.so")))
}

/// Whether a node keeps its data there. A compute's folder has a marker, or a branch's name.
fn is_data_folder(path: &Path, name: &str, cluster: Option<&Cluster>) -> bool {
    let of_a_branch =
        || cluster.is_some_and(|cluster| cluster.local.branches.iter().any(|branch| branch.node() == name));
    match name {
        _ if name.ends_with(folder::DELETED) => Layout::is_node(name) && path.is_dir(),
        "pageserver" | "safekeeper-1" | "safekeeper-2" | "safekeeper-3" => path.is_dir(),
        HOST => path.join("host.pub").exists(),
        CONTROL_PLANE => path.join("catalog.sqlite").exists(),
        PROXY => ["proxy.crt", "configured.pem"].iter().any(|file| path.join(file).exists()),
        _ => name.starts_with("compute-") && path.is_dir() && (path.join("ogel-compute").exists() || of_a_branch()),
    }
}

fn is_log(name: &str) -> bool {
    let node = name.strip_suffix(".1").unwrap_or(name).strip_suffix(".log").unwrap_or_default();
    Path::new(name).file_stem() == Path::new(ogel_diagnostics::health::DAEMON_FILE).file_stem()
        || ["ogel", "pageserver", COPIER, HOST, CONTROL_PLANE, PROXY].contains(&node)
        || node.starts_with("safekeeper-")
        || node.starts_with("compute-")
        || node.starts_with("extension-")
}

/// All tenants that this cluster's nodes have data of.
fn tenants(layout: &Layout, cluster: Option<&Cluster>) -> anyhow::Result<BTreeSet<OsString>> {
    let mut tenants: BTreeSet<_> = cluster.map(|cluster| cluster.tenant.to_string().into()).into_iter().collect();
    for node in ["pageserver", "safekeeper-1", "safekeeper-2", "safekeeper-3"] {
        tenants.extend(names_in(&layout.data(node).join("tenants"))?);
    }
    Ok(tenants)
}

/// Deletes these tenants' objects, and the folders that are empty then.
fn delete_objects(store: &Path, tenants: &BTreeSet<OsString>) -> anyhow::Result<()> {
    for tenant in tenants {
        remove(&store.join("tenants").join(tenant))?;
    }
    for tenant in tenants {
        remove(&store.join("control").join(tenant))?; // the catalog has the name of the cluster's own tenant
        remove(&store.join("control").join(format!("{}{}", stored::PREFIX, tenant.display())))?;
        remove(&store.join("extensions").join(tenant))?;
    }
    for folder in [store.join("probe"), store.join("control"), store.join("extensions"), store.join("tenants")] {
        remove_if_empty(&folder)?;
    }
    // The store's identity is for those who still have data in it.
    if !store.join("tenants").exists() {
        remove(&store.join("identity.json"))?;
        remove(&store.join("behind"))?;
        remove(&store.join("backup-markers"))?;
        let is_key = |name: &str| ogel_object_store::encryption::KeyName::parse(&format!("keys/{name}")).is_some();
        let is_marker = |name: &str| ["changed-", "erased-"].iter().any(|start| name.starts_with(start));
        delete_files(&store.join("keys"), |name| is_key(name) || is_marker(name))?;
        for directory in ["tenants", "keys", "control", "extensions"] {
            remove(&store.join("scrub").join(directory))?;
        }
        remove_if_empty(&store.join("scrub"))?;
    }
    remove_if_empty(store)
}

/// Deletes the files with such names, and the folder if it is empty then.
fn delete_files(folder: &Path, is_ours: impl Fn(&str) -> bool) -> anyhow::Result<()> {
    for name in names_in(folder)?.iter().filter(|name| name.to_str().is_some_and(&is_ours)) {
        remove(&folder.join(name))?;
    }
    remove_if_empty(folder)
}

/// What is in a folder; nothing if it is not there.
fn names_in(folder: &Path) -> anyhow::Result<Vec<OsString>> {
    match fs::read_dir(folder) {
        Ok(entries) => entries.map(|entry| Ok(entry?.file_name())).collect(),
        Err(error) if [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory].contains(&error.kind()) => Ok(Vec::new()),
        Err(error) => Err(error).with_context(|| format!("could not read {}", folder.display())),
    }
}

/// Deletes a file or a whole folder; behind a link what it leads to, then the link.
fn remove(path: &Path) -> anyhow::Result<()> {
    let result = match fs::symlink_metadata(path) {
        Ok(found) if found.is_symlink() => {
            for name in names_in(path)? {
                remove(&path.join(name))?;
            }
            fs::remove_file(path)
        }
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    unless_gone(path, result)
}

fn remove_if_empty(folder: &Path) -> anyhow::Result<()> {
    if !names_in(folder)?.is_empty() {
        return Ok(());
    }
    unless_gone(folder, if folder.is_symlink() { fs::remove_file(folder) } else { fs::remove_dir(folder) })
}

fn unless_gone(path: &Path, result: io::Result<()>) -> anyhow::Result<()> {
    match result {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("could not delete {}", path.display()))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(root: &Path, paths: &[&str]) {
        for path in paths {
            let path = root.join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("folder");
            fs::write(path, "x").expect("file");
        }
    }

    #[test]
    fn only_what_ogel_made_is_deleted() {
        const THEIRS: [&str; 7] = [
            "src/a",
            "extensions/mine",
            "logs/a.txt",
            "auth/mine",
            "compute-notes/x",
            "remote/tenants/another/y",
            ".git/config",
        ];
        let folder = tempfile::tempdir().expect("temporary folder");
        let root = folder.path().join("cluster");
        let layout = Layout::new(&root).expect("layout");
        let tenant = "11".repeat(16);
        let [wal, page] = ["safekeeper-1", "remote"].map(|node| format!("{node}/tenants/{tenant}/x"));
        let ours = [
            "ogel.json",
            "ogel-extensions/x/extension.json",
            "ogel-postgresql/bin/postgres",
            "ogel-postgresql-18/bin/postgres",
            "extension/ogel.so",
            "extension/18/ogel.so",
            "logs/extension-x.log",
            "auth/key",
            "logs/compute-main.log",
            "pageserver/lock",
            &wal,
            "compute-x/ogel-compute",
        ];
        files(&root, &ours);
        files(&root, &[&page]);
        files(&root, &THEIRS);
        assert_eq!(delete(&layout).expect("deleted").len(), THEIRS.len());
        assert!(THEIRS.iter().all(|path| root.join(path).exists()));
        assert!(ours.iter().all(|path| !root.join(path).exists()));
        assert!(!root.join(page).exists() && !root.join("pageserver").exists());
    }

    #[test]
    fn a_folder_without_anything_else_goes_and_a_link_to_it_stays() {
        let folder = tempfile::tempdir().expect("temporary folder");
        let (root, disk) = (folder.path().join("cluster"), folder.path().join("disk"));
        let layout = Layout::new(&root).expect("layout");
        files(&root, &["ogel.json", "logs/ogel.log", "safekeeper-2/lock"]);
        assert!(delete(&layout).expect("deleted").is_empty() && !root.exists());
        files(&disk, &["ogel.json", "logs/ogel.log", "safekeeper-2/lock"]);
        std::os::unix::fs::symlink(&disk, &root).expect("link");
        assert!(delete(&layout).expect("deleted").is_empty() && root.exists());
        assert_eq!(names_in(&disk).expect("read").len(), 0);
    }
}
