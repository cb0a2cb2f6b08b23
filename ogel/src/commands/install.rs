//! `ogel install`: what an `ogel` lacks that came alone.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, anyhow, bail, ensure};
use ogel_diagnostics::release::Release;
use serde_json::json;

use super::{print, say};
use crate::install::fetched_folder;

/// Options of `ogel install`.
#[derive(clap::Args)]
pub struct Args {
    /// Path or URL of a .tar.gz package built by `make package` [default: the release of this version in the
    /// GitHub repository OGEL_REPOSITORY, or else in the one that ogel was built from]
    package: Option<String>,
}

/// The package of this version for this machine.
fn name() -> String {
    format!("ogelbase-{}-linux-{}.tar.gz", env!("CARGO_PKG_VERSION"), std::env::consts::ARCH)
}

/// There is no default repository: the downloaded binaries are executed, so their origin must be known.
fn address(built_from: Option<&str>) -> anyhow::Result<String> {
    let chosen = std::env::var("OGEL_REPOSITORY").ok().filter(|repository| !repository.is_empty());
    let repository = chosen.as_deref().or(built_from).context(
        "cannot download the package: this ogel was not built from a GitHub repository; hint: set OGEL_REPOSITORY \
         to OWNER/NAME, or run `ogel install FILE` with a package",
    )?;
    Ok(format!("https://github.com/{repository}/releases/download/v{}/{}", env!("CARGO_PKG_VERSION"), name()))
}

/// Fetches the package and unpacks it where `ogel` finds it. What was there is replaced when all of the new is there.
pub fn run(args: &Args, built_from: Option<&str>, json: bool) -> anyhow::Result<ExitCode> {
    let address = args.package.clone().map_or_else(|| address(built_from), Ok)?;
    let folder = fetched_folder();
    let parent = folder.parent().context("could not determine the home directory; hint: set XDG_DATA_HOME")?;
    fs::create_dir_all(parent).with_context(|| format!("could not create {}", parent.display()))?;
    let work = parent.join(format!(".unfinished-{}", std::process::id()));
    fs::create_dir_all(&work).with_context(|| format!("could not create {}", work.display()))?;
    let unpacked = get(&address, &work).and_then(|package| unpack(&package, &work));
    let installed = unpacked.and_then(|new| {
        if folder.exists() {
            fs::rename(&folder, work.join("old"))?;
        }
        Ok(fs::rename(new, &folder)?)
    });
    let _only_space_is_lost = fs::remove_dir_all(&work);
    installed?;
    print(json, &json!({ "folder": folder }), |_| {
        format!("installed PostgreSQL and the services in {}; start a cluster with `ogel up`", folder.display())
    });
    Ok(ExitCode::SUCCESS)
}

fn get(address: &str, work: &Path) -> anyhow::Result<PathBuf> {
    if !address.contains("://") {
        let file = PathBuf::from(address);
        ensure!(
            file.is_file(),
            "package file {address} does not exist; hint: run `make package` in a source checkout to build one in \
             target/package"
        );
        return Ok(file);
    }
    say(&format!("fetching {address}"));
    let (file, sums) = (work.join("package"), work.join("sums"));
    let hint = "could not obtain the package; hint: specify another with `ogel install FILE`, or build one with `make \
         package` in a source checkout";
    fetch(address, &file).with_context(|| hint.to_owned())?;
    let (beside, name) = address.rsplit_once('/').context("the package URL has no file name")?;
    fetch(&format!("{beside}/SHA256SUMS"), &sums).context("could not download the checksums of the package")?;
    let sum =
        Command::new("sha256sum").arg(&file).output().context("could not run sha256sum; hint: install coreutils")?;
    let sum = String::from_utf8_lossy(&sum.stdout).split_whitespace().next().unwrap_or_default().to_owned();
    let is_it = |line: &str| line.split_whitespace().collect::<Vec<_>>() == [sum.as_str(), name];
    ensure!(
        !sum.is_empty() && fs::read_to_string(&sums)?.lines().any(is_it),
        "checksum mismatch in the download of {address}; hint: try again"
    );
    Ok(file)
}

fn fetch(address: &str, file: &Path) -> anyhow::Result<()> {
    let mut curl = Command::new("curl");
    curl.args(["--fail", "--location", "--silent", "--show-error", "--retry", "3", "--output"]).arg(file).arg(address);
    let status = curl.status().context("could not run curl; hint: install it, or download the package manually")?;
    ensure!(status.success(), "could not download {address}");
    Ok(())
}

/// Returns the folder in it.
fn unpack(package: &Path, work: &Path) -> anyhow::Result<PathBuf> {
    let new = work.join("new");
    fs::create_dir(&new)?;
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(package).arg("-C").arg(&new).args(["--strip-components=1", "--no-same-owner"]);
    let done = tar.output().context("could not run tar; hint: install it")?;
    if !done.status.success() {
        let reason = String::from_utf8_lossy(&done.stderr).lines().next().unwrap_or_default().to_owned();
        bail!("could not extract {}: {reason}", package.display());
    }
    for needed in ["pg-install.json", "bin/ogel", "bin/pageserver", "ext/ogel.so"] {
        ensure!(
            new.join(needed).exists(),
            "{} is not an OgelBase package: it does not contain {needed}",
            package.display()
        );
    }
    check_release(&new)?;
    Ok(new)
}

/// `ogel` starts the services with the options of its own build, so it refuses those of another.
fn check_release(directory: &Path) -> anyhow::Result<()> {
    let hint = "could not run the package's programs; hint: use the package for this machine's architecture";
    let done = Command::new(directory.join("bin/ogel")).arg("--version").output().context(hint)?;
    if !done.status.success() {
        return Err(anyhow!("{}", String::from_utf8_lossy(&done.stderr).trim()).context(hint));
    }
    let printed = String::from_utf8_lossy(&done.stdout);
    let (theirs, own) = (printed.trim().trim_start_matches("ogel "), Release::current().to_string());
    ensure!(
        theirs == own,
        "cannot install a package of {theirs} for ogel {own}; hint: install ogel from the package's tag or commit \
         (`cargo install --tag` or `--rev`), or run `make package` at the commit of this ogel"
    );
    Ok(())
}
