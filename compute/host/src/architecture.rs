//! Keeps data on the CPU architecture that wrote it. Some indexes depend on whether `char` is signed.

use std::{env::consts::ARCH, fs, io::ErrorKind, path::Path, sync::LazyLock};

use anyhow::{Context, ensure};
use axum::http::HeaderMap;
use ogel_api::host::ARCHITECTURE;
use ogel_service::{durable_file, http::ApiError};

const FILE: &str = "architecture";

/// The host's distribution and architecture.
pub static PLATFORM: LazyLock<String> = LazyLock::new(ogel_extensions::bundle::platform);

/// The control plane may not know yet that another machine has taken a host's address.
pub fn check_start(headers: &HeaderMap) -> Result<(), ApiError> {
    match headers.get(ARCHITECTURE).map(|value| String::from_utf8_lossy(value.as_bytes())) {
        Some(wanted) if wanted != ARCH => Err(ApiError::unavailable(
            format!("the project's data is for the CPU architecture {wanted}, but the host is {ARCH}"),
            "",
        )),
        _ => Ok(()),
    }
}

/// A local cluster's host starts computes without the control plane, so its directory records the architecture.
pub fn check_directory(directory: &Path) -> anyhow::Result<()> {
    let path = directory.join(FILE);
    let recorded = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            return Ok(durable_file::replace_secret(&path, ARCH.as_bytes())?);
        }
        read => read.with_context(|| format!("could not read {}", path.display()))?,
    };
    let recorded = recorded.trim();
    ensure!(
        recorded == ARCH,
        "the cluster's data is for the CPU architecture {recorded}, but this machine is {ARCH}; hint: start the \
         cluster on {recorded}, and copy its databases with `ogel import`"
    );
    Ok(())
}
