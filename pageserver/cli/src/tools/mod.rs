//! Tools for people who must look inside: `pageserver layer dump|check`, `pageserver check`; and for a second store: `pageserver store`.

mod layer;
mod remote_check;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use pageserver_backup::print_line;

/// Inspect layer files and object stores, and manage backups.
#[derive(Debug, Parser)]
#[command(name = "pageserver", version)]
struct Tool {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Inspect a layer file
    #[command(subcommand)]
    Layer(layer::LayerCommand),
    /// Check an object store for missing, corrupt and orphaned objects. Exit status: 0 if there are none, 1 if problems
    /// were found, 2 if the check could not run
    Check(remote_check::CheckArgs),
    /// Back up the object store to a backup repository
    #[command(subcommand)]
    Store(Box<pageserver_backup::StoreCommand>),
    /// Show the state of encryption at rest, and rotate or erase keys. Exit status: 0 on success, 1 if the work is
    /// incomplete, 2 if it could not be done
    Encryption(Box<pageserver_backup::EncryptionArgs>),
}

/// Runs the tool that the command line names; `None` when it names none, and the server is meant.
pub fn run_named() -> Option<ExitCode> {
    let named = std::env::args_os().nth(1)?;
    if named != "layer" && named != "check" && named != "store" && named != "encryption" {
        return None;
    }
    let done = match Tool::parse().command {
        Command::Layer(command) => layer::run(&command),
        Command::Check(args) => remote_check::run(&args),
        Command::Store(command) => pageserver_backup::run(&command),
        Command::Encryption(args) => args.run(),
    };
    Some(done.unwrap_or_else(|error| {
        eprintln!("error: {error:#}");
        ExitCode::from(2)
    }))
}
