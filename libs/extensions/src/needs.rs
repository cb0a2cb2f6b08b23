//! Determines from an extension's files what a project needs in order to use it.

use std::{fs, path::Path};

use ogel_api::extensions::Needs;

use crate::{files, recipes, server::Server};

/// A library that refers to one of these expects to be preloaded.
const PRELOAD_SYMBOLS: [&str; 4] =
    ["process_shared_preload_libraries_in_progress", "shmem_request_hook", "RegisterBackgroundWorker", "emit_log_hook"];
/// Libraries without SQL objects that give owners no further privileges.
const REVIEWED_LIBRARIES: [&str; 4] = ["auto_explain", "passwordcheck", "pg_stat_statements", "wal2json"];
/// Of `requires`, which could be circular.
const MAX_DEPTH: u32 = 8;

/// Returns none if the installation has neither an extension nor a library of this name.
pub fn of(prefix: &Path, name: &str) -> Option<Needs> {
    let name = recipes::named(name).map_or(name, |recipe| recipe.extensions[0]);
    let mut needs = Needs { name: name.to_owned(), is_reviewed: true, ..Needs::default() };
    needs.has_objects = add(prefix, name, &mut needs, 0)?;
    Some(needs)
}

/// Returns whether there is a control file.
fn add(prefix: &Path, name: &str, needs: &mut Needs, depth: u32) -> Option<bool> {
    let [lib, share] = ["lib", "share"].map(|top| prefix.join(Server::own_directory(prefix, top)));
    let control = files::read_text(&share.join(format!("extension/{name}.control"))).ok();
    let parameter = |key| files::parameter(control.as_deref()?, key);
    let module = parameter("module_pathname").map(|path| path.trim_start_matches("$libdir/").trim_end_matches(".so"));
    let library =
        [name].into_iter().chain(module).find_map(|name| Some((name, fs::read(lib.join(format!("{name}.so"))).ok()?)));
    if control.is_none() && library.is_none() {
        return None;
    }
    for required in parameter("requires").into_iter().flat_map(|list| list.split(',')).filter(|_| depth < MAX_DEPTH) {
        add(prefix, required.trim(), needs, depth + 1);
    }
    let (is_trusted, recipe) = (parameter("trusted") == Some("true"), recipes::providing(name));
    let mut is_reviewed = is_trusted;
    if let Some((library, content)) = library {
        let is_plugin = files::has_symbol(&content, "_PG_output_plugin_init");
        let is_preloaded = match recipe {
            Some(recipe) => recipe.preload.is_some(),
            // It only optionally starts a worker, which duplicates the file cache.
            None if name == "pg_prewarm" || name == "ogel" => false,
            // It refuses to be preloaded by the postmaster.
            None if name == "pgtt" => false,
            None => {
                control.is_none() && !is_plugin
                    || PRELOAD_SYMBOLS.iter().any(|symbol| files::has_symbol(&content, symbol))
            }
        };
        needs.setup.plugins.extend(is_plugin.then(|| library.to_owned()));
        needs.setup.libraries.extend(is_preloaded.then(|| library.to_owned()));
        // A trusted script says nothing about a background worker.
        is_reviewed &= recipe.is_some() || !is_preloaded;
    }
    needs.is_reviewed &= is_reviewed || REVIEWED_LIBRARIES.contains(&name);
    Some(control.is_some())
}
