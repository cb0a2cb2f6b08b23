//! Compiles an extension against a PostgreSQL, and installs it there.

use std::{
    fs,
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use ogel_extensions::{advisories, files, recipes::Recipe, trust::trust};
use tokio::{
    process::Command,
    signal::unix::{SignalKind, signal},
};

/// Between two words on how long it takes.
const PATIENCE: Duration = Duration::from_secs(30);
/// Lines of a failed step that are shown.
const LAST_LINES: usize = 12;
/// What every extension is built with.
const COMPILER: [&str; 3] = ["gcc", "make", "libc6-dev"];

/// One build.
pub struct Build<'a> {
    /// What it is called.
    pub name: &'a str,
    /// Its source.
    pub archive: &'a Path,
    /// What is known about it.
    pub recipe: Option<&'static Recipe>,
    /// The PostgreSQL that it is for.
    pub server: &'a Path,
    /// An empty folder on the same disk.
    pub work: &'a Path,
    /// All that the programs say.
    pub log: &'a Path,
}

impl Build<'_> {
    /// Builds and installs it; returns the files that it consists of, relative to the server's folder. Nothing is installed unless everything
    /// could be built and written.
    pub async fn run(&self, say: impl Fn(&str)) -> anyhow::Result<Vec<PathBuf>> {
        fs::File::create(self.log).with_context(|| format!("could not write {}", self.log.display()))?;
        let libraries = self.recipe.map_or(&[][..], |recipe| recipe.packages);
        self.have_packages(&[&COMPILER[..], decompressor(self.archive), libraries].concat(), &say).await?;
        let (tree, stage) = (self.work.join("tree"), self.work.join("stage"));
        fs::create_dir_all(&tree)?;
        let mut unpack = Command::new("tar");
        unpack.arg("-xf").arg(self.archive).arg("-C").arg(&tree);
        self.step("unpacking", unpack, &say).await?;
        let tree = source_folder(&tree).with_context(|| {
            format!(
                "cannot build an extension from {}: it contains no Makefile, configure script or CMakeLists.txt",
                self.archive.display()
            )
        })?;
        if uses_make(&tree) {
            self.with_make(&tree, &stage, &say).await?;
        } else {
            self.with_cmake(&tree, &stage, &say).await?;
        }
        let staged = stage.join(self.server.strip_prefix("/").unwrap_or(self.server));
        // Packages and images ship it with the binaries.
        if tree.join("LICENSE").is_file() && staged.is_dir() {
            files::copy(&tree, &tree.join("LICENSE"), &staged.join("share/licences").join(self.name))?;
        }
        let files = files::list(&staged)
            .with_context(|| format!("the build installed no files in {}", self.server.display()))?;
        if self.recipe.is_some_and(|recipe| !recipe.is_outdated(&files::provided(&staged, &files))) {
            trust(&staged, &files, |_| true)?;
        }
        advisories::revoke_trust(&staged.join(advisories::control_directory(self.server)))?;
        for file in &files {
            let to = self.server.join(file);
            fs::create_dir_all(to.parent().unwrap_or(self.server))?;
            fs::rename(staged.join(file), &to).with_context(|| format!("could not write {}", to.display()))?;
        }
        Ok(files)
    }

    /// Builds a PGXS or Autoconf source, and installs it below `stage`.
    async fn with_make(&self, tree: &Path, stage: &Path, say: &impl Fn(&str)) -> anyhow::Result<()> {
        let pg_config = self.server.join("bin/pg_config");
        if tree.join("configure").is_file() {
            let arguments = self.recipe.map_or(&[][..], |recipe| recipe.configure);
            let pg_config = pg_config.display().to_string();
            let arguments = arguments.iter().map(|argument| argument.replace("PG_CONFIG", &pg_config));
            let mut configure = self.there("./configure", tree);
            configure.args(arguments);
            self.step("configuring", configure, say).await?;
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let make = |target: &[&str]| {
            let mut make = self.there("make", tree);
            // Without USE_PGXS, a makefile in the style of contrib expects PostgreSQL's source tree.
            make.env("USE_PGXS", "1")
                .arg(format!("PG_CONFIG={}", pg_config.display()))
                .args(self.recipe.map_or(&[][..], |recipe| recipe.make));
            make.args(target);
            make
        };
        self.step("compiling", make(&[&format!("-j{cores}")]), say).await?;
        self.step("installing", make(&["install", &format!("DESTDIR={}", stage.display())]), say).await
    }

    /// Builds a CMake source, and installs it below `stage`.
    async fn with_cmake(&self, tree: &Path, stage: &Path, say: &impl Fn(&str)) -> anyhow::Result<()> {
        if Command::new("cmake").arg("--version").output().await.is_err() {
            // CMake requires a C++ compiler unless the project lists its languages.
            self.have_packages(&["cmake", "g++"], say).await?;
        }
        let (objects, server) = (self.work.join("objects"), self.server.display());
        // Projects find PostgreSQL through a variable, a search prefix or the first pg_config in PATH.
        let path = std::env::var_os("PATH").unwrap_or_default();
        let path = std::env::join_paths([self.server.join("bin")].into_iter().chain(std::env::split_paths(&path)))?;
        let cmake = |action: &str| {
            let mut cmake = self.there("cmake", tree);
            cmake.env("PATH", &path).arg(action).arg(&objects);
            cmake
        };
        let mut configure = cmake("-B");
        configure.args(["-S", ".", "--no-warn-unused-cli", "-DCMAKE_BUILD_TYPE=Release"]).args([
            format!("-DPG_CONFIG={server}/bin/pg_config"),
            format!("-DCMAKE_PREFIX_PATH={server}"),
            format!("-DCMAKE_INSTALL_PREFIX={server}"),
        ]);
        self.step("configuring", configure, say).await?;
        let mut compile = cmake("--build");
        compile.arg("--parallel").arg(std::thread::available_parallelism().map_or(1, usize::from).to_string());
        self.step("compiling", compile, say).await?;
        let mut install = cmake("--install");
        install.env("DESTDIR", stage);
        self.step("installing", install, say).await
    }

    /// A program that works in the source's folder. What it makes can be read by PostgreSQL's user.
    fn there(&self, program: &str, tree: &Path) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "umask 022; exec \"$@\"", "sh", program]).current_dir(tree);
        // A make that has started ogel would have its say.
        for name in ogel_object_store::encryption::KEY_VARIABLES {
            command.env_remove(name);
        }
        command.env_remove("MAKEFLAGS").env_remove("MAKELEVEL").env_remove("MFLAGS");
        command
    }

    async fn step(&self, doing: &str, mut command: Command, say: &impl Fn(&str)) -> anyhow::Result<()> {
        let log = fs::OpenOptions::new().append(true).open(self.log)?;
        let began = log.metadata()?.len();
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0).kill_on_drop(true);
        let program = command.as_std().get_program().to_string_lossy().into_owned();
        let mut interrupts = signal(SignalKind::interrupt())?;
        let mut child = command.spawn().with_context(|| format!("{}: could not run {program}", self.name))?;
        let group = child.id().and_then(|id| i32::try_from(id).ok()).map(nix::unistd::Pid::from_raw);
        let mut minutes = tokio::time::interval(PATIENCE);
        minutes.tick().await;
        let mut waited = Duration::ZERO;
        let status = loop {
            tokio::select! {
                status = child.wait() => break status?,
                _ = minutes.tick() => {
                    waited += PATIENCE;
                    say(&format!("{}: {doing}, {} s so far", self.name, waited.as_secs()));
                }
                _ = interrupts.recv() => {
                    if let Some(group) = group {
                        let _it_may_have_ended = nix::sys::signal::killpg(group, nix::sys::signal::Signal::SIGTERM);
                    }
                    let _ = child.wait().await;
                    bail!("interrupted: {} was not installed", self.name)
                }
            }
        };
        if status.success() {
            return Ok(());
        }
        let said = fs::read(self.log).unwrap_or_default();
        let said = String::from_utf8_lossy(&said[usize::try_from(began)?.min(said.len())..]).into_owned();
        let lines: Vec<&str> = said.lines().filter(|line| !line.trim().is_empty()).collect();
        let end = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n  ");
        let how =
            status.signal().map_or_else(|| "failed".into(), |signal| format!("was terminated by signal {signal}"));
        let lacks = lacks(&said).map_or_else(String::new, |what| format!("{what}\n"));
        bail!("{} was not installed: {doing} {how}:\n  {end}\n{lacks}Full log: {}", self.name, self.log.display())
    }

    /// Installs what it is built with, as root; others are told what to install.
    async fn have_packages(&self, wanted: &[&str], say: &impl Fn(&str)) -> anyhow::Result<()> {
        let mut missing = Vec::new();
        for package in wanted {
            let status = Command::new("dpkg-query").args(["-W", "-f", "${Status}", package]).output().await;
            match status {
                Ok(status) if status.stdout.ends_with(b" installed") => {}
                Ok(_) => missing.push(*package),
                Err(_other_distribution) => return Ok(()),
            }
        }
        if missing.is_empty() {
            return Ok(());
        }
        let list = missing.join(" ");
        let command = format!("apt-get install -y --no-install-recommends {list}");
        ensure!(
            nix::unistd::geteuid().is_root(),
            "building {} requires system packages that are not installed; hint: run `sudo {command}`",
            self.name
        );
        say(&format!("{}: installing the system packages {list}", self.name));
        let mut apt = Command::new("sh");
        apt.args(["-c", &format!("apt-get update -q; {command}")]).env("DEBIAN_FRONTEND", "noninteractive");
        self.step("installing system packages", apt, say).await
    }
}

/// The package that `tar` needs for this archive, and that a minimal Debian lacks.
fn decompressor(archive: &Path) -> &'static [&'static str] {
    match archive.extension().and_then(|extension| extension.to_str()) {
        Some("xz" | "txz") => &["xz-utils"],
        Some("bz2" | "tbz" | "tbz2") => &["bzip2"],
        Some("zst" | "tzst") => &["zstd"],
        _ => &[],
    }
}

/// A source that supports both is built with make.
fn uses_make(tree: &Path) -> bool {
    ["Makefile", "GNUmakefile", "configure"].iter().any(|name| tree.join(name).is_file())
}

/// The folder with the makefile: the archive's own, or the only one in it.
fn source_folder(tree: &Path) -> Option<PathBuf> {
    let is_source = |folder: &Path| uses_make(folder) || folder.join("CMakeLists.txt").is_file();
    if is_source(tree) {
        return Some(tree.to_owned());
    }
    let mut folders = fs::read_dir(tree).ok()?.flatten().map(|entry| entry.path()).filter(|path| path.is_dir());
    folders.next().filter(|only| folders.next().is_none() && is_source(only))
}

/// What a compiler misses, in words.
fn lacks(said: &str) -> Option<String> {
    let header = said.lines().find_map(|line| {
        let (_, rest) = line.split_once("fatal error: ")?;
        rest.strip_suffix(": No such file or directory")
    })?;
    let owner = match header {
        "postgres.h" | "postgres_fe.h" => "PostgreSQL's headers are missing: reinstall the OgelBase package".to_owned(),
        other => format!("The header {other} is missing: install the -dev package that provides it"),
    };
    Some(owner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_header_is_named() {
        let said =
            "x.c:3:10: fatal error: geos_c.h: No such file or directory\n    3 | #include\ncompilation terminated.";
        assert!(lacks(said).is_some_and(|text| text.contains("geos_c.h")));
        assert_eq!(lacks("x.c:3: error: too few arguments"), None);
    }
}
