//! Directory trees and control files. PostgreSQL runs as another user, so everything is readable whatever the umask.

use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

/// Creates a directory and its missing parents.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    fs::create_dir_all(path)?;
    fs::set_permissions(path, Permissions::from_mode(0o755))
}

/// The files and links below a directory, relative to it and sorted.
pub fn list(root: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut files, mut directories) = (Vec::new(), vec![PathBuf::new()]);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(root.join(&directory))? {
            let entry = entry?;
            let list = if entry.file_type()?.is_dir() { &mut directories } else { &mut files };
            list.push(directory.join(entry.file_name()));
        }
    }
    files.sort();
    Ok(files)
}

/// Copies a file. A link within its directory stays a link; any other link is followed only within `root`.
pub fn copy(root: &Path, from: &Path, to: &Path) -> io::Result<()> {
    to.parent().map_or(Ok(()), create_directory)?;
    match (from.read_link(), from.canonicalize()) {
        (Ok(target), Ok(_)) if target.file_name() == Some(target.as_os_str()) => symlink(target, to),
        (_, Ok(real)) if real.is_file() && real.starts_with(root.canonicalize()?) => fs::copy(real, to).map(drop),
        _ => Ok(()),
    }
}

/// Removes a file or link, if it exists.
pub fn remove(path: &Path) -> io::Result<()> {
    fs::remove_file(path).or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// The name for `CREATE EXTENSION`, if the file is a primary control file.
pub fn extension_name(file: &Path) -> Option<&str> {
    let is_control = file.parent().is_some_and(|directory| directory.ends_with("extension"));
    file.file_name()?.to_str()?.strip_suffix(".control").filter(|name| is_control && !name.contains("--"))
}

/// The value of a parameter in the text of a control file. The last one counts.
pub fn parameter<'a>(control: &'a str, name: &str) -> Option<&'a str> {
    let value = |line: &'a str| {
        let rest = line.trim_start().strip_prefix(name).filter(|rest| rest.starts_with([' ', '\t', '=', '\'']))?;
        let rest = rest.trim_start_matches([' ', '\t', '=']);
        rest.strip_prefix('\'').map_or_else(|| rest.split([' ', '\t', '#']).next(), |quoted| quoted.split('\'').next())
    };
    control.lines().rev().find_map(value)
}

/// Whether a control file may let owners create its extension. PostgreSQL accepts many spellings of true.
pub(crate) fn is_trusted(control: &str) -> bool {
    parameter(control, "trusted").is_some_and(|value| value != "false")
}

/// Reads a text file of any encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path)?).into_owned())
}

/// The extensions among the files, with their default versions.
pub fn provided(root: &Path, files: &[PathBuf]) -> BTreeMap<String, String> {
    let version =
        |file| parameter(&read_text(&root.join(file)).unwrap_or_default(), "default_version").unwrap_or("-").to_owned();
    files.iter().filter_map(|file| Some((extension_name(file)?.to_owned(), version(file)))).collect()
}

/// Where a binary file first contains these bytes.
pub(crate) fn find(content: &[u8], wanted: &[u8]) -> Option<usize> {
    content.windows(wanted.len()).position(|window| window[0] == wanted[0] && window == wanted)
}

/// Whether a shared library imports or exports a symbol.
pub(crate) fn has_symbol(library: &[u8], name: &str) -> bool {
    find(library, format!("{name}\0").as_bytes()).is_some()
}
