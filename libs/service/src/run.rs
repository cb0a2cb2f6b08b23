//! What each server's `main` does once it has read its settings.

use std::process::ExitCode;

use anyhow::Context;

use crate::{config::ServiceArgs, logging};

/// Runs a server to its end, and gives its exit code: 2 when `checked` says that its settings cannot be used, 1 when
/// it fails, which is logged.
pub fn run(
    service: ServiceArgs,
    checked: anyhow::Result<()>,
    serve: impl Future<Output = anyhow::Result<()>>,
) -> ExitCode {
    if let Err(error) = checked.and_then(|()| Ok(crate::tls::check()?)) {
        eprintln!("error: {error:#}");
        return ExitCode::from(2);
    }
    match try_run(service, serve) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

/// Starts the log and a runtime with a thread for each processor, and runs `serve` there. With `--check-config` it
/// only says that the settings are good, so the caller checks them first.
pub fn try_run(service: ServiceArgs, serve: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    crate::tls::check()?;
    if service.check_config {
        println!("the configuration is valid");
        return Ok(());
    }
    logging::init(service.log_format);
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.context("could not start the async runtime")?.block_on(serve)
}
