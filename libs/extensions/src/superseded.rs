//! Keeps the files of an extension's earlier versions in the bundle that replaces them.
//!
//! A database names the library of the version at which it has the extension, such as `timescaledb-2.20.so`. Its
//! branches, history and backups keep that name even after `ALTER EXTENSION … UPDATE`.

use std::{
    collections::BTreeSet,
    io::{self, Read},
    path::{Path, PathBuf},
};

use anyhow::Context;
use ogel_api::extensions::Bundle;

use crate::{bundle, files, recipes};

/// The files of the new version.
#[derive(Default)]
pub(crate) struct Successor {
    files: BTreeSet<PathBuf>,
    /// The extensions that owners may create.
    trusted: BTreeSet<String>,
}

impl Successor {
    /// `read` is called only for a control file.
    pub(crate) fn add(&mut self, file: &Path, read: impl FnOnce() -> io::Result<String>) -> io::Result<()> {
        if let Some(name) = files::extension_name(file)
            && (recipes::providing(name).is_some() || files::is_trusted(&read()?))
        {
            self.trusted.insert(name.to_owned());
        }
        self.files.insert(file.to_owned());
        Ok(())
    }

    /// Whether a file is an earlier version's script that an owner could run as a superuser, with its known faults.
    pub(crate) fn retires(&self, file: &Path) -> bool {
        let script = file.file_name().and_then(|name| name.to_str()?.split_once("--"));
        !self.files.contains(file) && script.is_some_and(|(extension, _)| self.trusted.contains(extension))
    }

    fn inherits(&self, file: &Path) -> bool {
        !self.files.contains(file) && !self.retires(file)
    }
}

/// The modules of `previous` that `new` lacks.
pub fn modules(new: &Bundle, previous: &Bundle) -> Vec<String> {
    let all = previous.modules.iter().chain(&previous.superseded_modules).chain(&new.superseded_modules);
    all.filter(|module| !new.modules.contains(module)).cloned().collect::<BTreeSet<_>>().into_iter().collect()
}

/// Returns the bundle `new` with the files that only `previous` has, or none if there are no such files.
pub fn merge(new: &[u8], previous: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
    let (bundle, replaced) =
        Bundle::of(new).zip(Bundle::of(previous)).context("the file is not an extension bundle")?;
    let (mut successor, mut is_needed) = (Successor::default(), false);
    for_each_file(new, |file, entry| {
        successor.add(file, || {
            let mut control = Vec::new();
            entry.read_to_end(&mut control).map(|_| String::from_utf8_lossy(&control).into_owned())
        })
    })?;
    for_each_file(previous, |file, _| {
        is_needed |= successor.inherits(file);
        Ok(())
    })?;
    if !is_needed {
        return Ok(None);
    }
    let mut merged = bundle::writer(&Bundle { superseded_modules: modules(&bundle, &replaced), ..bundle })?;
    for_each_file(new, |file, entry| append(&mut merged, file, entry))?;
    for_each_file(
        previous,
        |file, entry| {
            if successor.inherits(file) { append(&mut merged, file, entry) } else { Ok(()) }
        },
    )?;
    Ok(Some(merged.into_inner()?.finish()?))
}

type Entry<'a, 'b> = tar::Entry<'a, zstd::Decoder<'static, &'b [u8]>>;

/// Also verifies the checksum, because the merged bundle gets a new one.
fn for_each_file(content: &[u8], mut visit: impl FnMut(&Path, &mut Entry) -> io::Result<()>) -> io::Result<()> {
    let mut archive = tar::Archive::new(zstd::Decoder::with_buffer(content)?);
    for entry in archive.entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_dir() {
            let file = entry.path()?.into_owned();
            visit(&file, &mut entry)?;
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

fn append(archive: &mut tar::Builder<impl io::Write>, file: &Path, entry: &mut Entry) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_mtime(entry.header().mtime()?);
    header.set_size(entry.size());
    if let Some(target) = entry.link_name()? {
        header.set_entry_type(entry.header().entry_type());
        return archive.append_link(&mut header, file, target);
    }
    archive.append_data(&mut header, file, entry)
}

#[cfg(test)]
mod tests {
    use std::{fs, os::unix::fs::symlink};

    use ogel_api::postgres::PgMajor;

    use super::*;

    fn release(version: u32, control: &str) -> Vec<u8> {
        let stage = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            files::create_directory(stage.path().join(file).parent().unwrap()).unwrap();
            fs::write(stage.path().join(file), text).unwrap();
        };
        write(&format!("lib/gauge-{version}.so"), &version.to_string());
        write("libraries/libgauge.so", &version.to_string());
        write(&format!("share/extension/gauge--{version}.sql"), "");
        write("share/extension/gauge.control", control);
        symlink(format!("gauge-{version}.so"), stage.path().join(format!("lib/link-{version}.so"))).unwrap();
        let postgres = (PgMajor::V18, stage.path());
        bundle::Contents { name: "gauge", source: "", postgres, stage: stage.path(), dependencies: None }
            .pack()
            .unwrap()
    }

    fn unpacked(content: &[u8], names: &[&str]) -> Vec<Option<String>> {
        let stage = tempfile::tempdir().unwrap();
        bundle::unpack(content, stage.path()).unwrap();
        names.iter().map(|name| fs::read_to_string(stage.path().join(name)).ok()).collect()
    }

    #[test]
    fn the_files_of_all_earlier_versions_are_kept() {
        let second = merge(&release(2, ""), &release(1, "")).unwrap().unwrap();
        let third = merge(&release(3, ""), &second).unwrap().unwrap();
        assert_eq!(Bundle::of(&third).unwrap().superseded_modules, ["gauge-1", "gauge-2"]);
        let names = ["lib/link-1.so", "lib/gauge-2.so", "libraries/libgauge.so", "share/extension/gauge--1.sql"];
        assert_eq!(unpacked(&third, &names), ["1", "2", "3", ""].map(|text| Some(text.to_owned())));
        assert_eq!(merge(&release(1, ""), &release(1, "")).unwrap(), None);
    }

    #[test]
    fn a_trusted_extension_keeps_no_earlier_script() {
        let merged = merge(&release(2, "trusted = on"), &release(1, "")).unwrap().unwrap();
        assert_eq!(unpacked(&merged, &["lib/gauge-1.so", "share/extension/gauge--1.sql"]), [Some("1".into()), None]);
    }

    #[test]
    fn a_corrupt_bundle_gets_no_new_checksum() {
        let mut corrupt = release(2, "");
        *corrupt.last_mut().unwrap() ^= 1;
        assert!(merge(&corrupt, &release(1, "")).is_err());
    }
}
