//! `ogel service …`: the cluster starts with the machine.

use std::{
    fs,
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use nix::unistd::{Uid, User};
use serde_json::json;

use super::{print, say};
use crate::{client::stop_daemon, cluster::Cluster, layout::Layout};

/// Options of `ogel service`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Install a systemd service that starts the cluster: a system service if run as root, otherwise a user service
    Install {
        /// Name of the systemd service
        #[arg(long, default_value = "ogel")]
        name: String,
        /// Print the unit file without installing it
        #[arg(long)]
        print: bool,
    },
    /// Remove the systemd service; the cluster's data is kept
    Remove {
        /// Name of the systemd service
        #[arg(long, default_value = "ogel")]
        name: String,
    },
}

/// Whose systemd is meant.
struct Manager {
    is_root: bool,
}

impl Manager {
    fn unit(&self, name: &str) -> anyhow::Result<PathBuf> {
        let is_usable = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        ensure!(
            !name.is_empty() && name.chars().all(is_usable),
            "invalid service name {name:?}; hint: use only letters, digits and dashes"
        );
        let folder = if self.is_root {
            "/etc/systemd/system".into()
        } else {
            PathBuf::from(std::env::var_os("HOME").context("HOME is not set")?).join(".config/systemd/user")
        };
        Ok(folder.join(format!("{name}.service")))
    }

    fn systemctl(&self, arguments: &[&str]) -> anyhow::Result<()> {
        let mut command = Command::new("systemctl");
        command.args((!self.is_root).then_some("--user")).args(arguments);
        let done = command.status();
        if done.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            bail!(
                "there is no systemd on this machine; hint: configure your init system to run `ogel up` in the \
                 cluster directory"
            );
        }
        ensure!(done?.success(), "systemctl {} failed", arguments.join(" "));
        Ok(())
    }
}

/// Carries out `ogel service`.
pub async fn run(layout: &Layout, args: &Args, json: bool) -> anyhow::Result<ExitCode> {
    let manager = Manager { is_root: Uid::effective().is_root() };
    match &args.verb {
        Verb::Install { name, print: only_print } => {
            Cluster::load_existing(layout)?;
            let owner = fs::metadata(layout.root())?.uid();
            let user = User::from_uid(Uid::from_raw(owner))?.map_or_else(|| owner.to_string(), |user| user.name);
            let text = unit(&std::env::current_exe()?, layout.root(), manager.is_root.then_some(user.as_str()))?;
            if *only_print {
                print(json, &json!({ "unit": text }), |_| text.trim_end().to_owned());
                return Ok(ExitCode::SUCCESS);
            }
            let file = manager.unit(name)?;
            manager.systemctl(&["daemon-reload"])?;
            if fs::read_to_string(&file).is_ok_and(|there| there != text) {
                bail!(
                    "unit file {} already exists with different content; hint: save any changes you need and run \
                     `ogel service remove`, or choose another --name",
                    file.display()
                );
            }
            fs::create_dir_all(file.parent().unwrap_or(Path::new("/")))?;
            fs::write(&file, text).with_context(|| format!("could not write {}", file.display()))?;
            // What runs already would not be systemd's.
            stop_daemon(layout, false).await?;
            manager.systemctl(&["daemon-reload"])?;
            manager.systemctl(&["enable", "--now", name])?;
            if !manager.is_root {
                say("the service starts when you log in; to start it at boot, run `sudo loginctl enable-linger $USER`");
            }
            print(json, &json!({ "service": name, "unit": file }), |_| {
                format!(
                    "installed systemd service {name}; start and stop the cluster with systemctl. Unit file: {}",
                    file.display()
                )
            });
        }
        Verb::Remove { name } => {
            let file = manager.unit(name)?;
            ensure!(file.exists(), "service {name} is not installed: {} does not exist", file.display());
            ensure!(
                fs::read_to_string(&file)?.contains("OGEL_DIR="),
                "cannot remove {}: it is not an OgelBase service",
                file.display()
            );
            manager.systemctl(&["disable", "--now", name])?;
            fs::remove_file(&file)?;
            manager.systemctl(&["daemon-reload"])?;
            print(json, &json!({ "removed": name }), |_| {
                format!("removed service {name}; start the cluster with `ogel up`")
            });
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// The text of the unit. `user` is for a system's own.
fn unit(program: &Path, root: &Path, user: Option<&str>) -> anyhow::Result<String> {
    let (program, root) = (program.display().to_string(), root.display().to_string());
    ensure!(
        !format!("{program}{root}").contains(['"', '\\', '%', '\n', '$']),
        "cannot use the path {root} or {program} in a systemd unit; hint: use directories without quotes, %, $ or \
         backslashes in their names"
    );
    let user = user.map_or(String::new(), |user| format!("User={user}\n"));
    let target = if user.is_empty() { "default.target" } else { "multi-user.target" };
    // The kernel ends the process that takes too much memory, and the cluster goes on without it until it is started again.
    Ok(format!(
        "[Unit]\nDescription=OgelBase in {root}\nAfter=network-online.target\nWants=network-online.target\n\n\
         [Service]\nType=forking\n{user}Environment=\"OGEL_DIR={root}\"\nEnvironmentFile=-{root}/service.env\nExecStart=\"{program}\" up\n\
         ExecStop=\"{program}\" down\nTimeoutStartSec=5min\nTimeoutStopSec=2min\nRestart=on-failure\nOOMPolicy=continue\n\n\
         [Install]\nWantedBy={target}\n"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_names_the_cluster_and_its_owner() {
        let text = unit(Path::new("/usr/lib/ogelbase/bin/ogel"), Path::new("/srv/my shop/.ogel"), Some("alice"))
            .expect("fine");
        assert!(text.contains("Environment=\"OGEL_DIR=/srv/my shop/.ogel\"") && text.contains("User=alice"), "{text}");
        assert!(unit(Path::new("/ogel"), Path::new("/srv/100%"), None).is_err());
    }
}
