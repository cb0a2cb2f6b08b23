//! The PostgreSQL that tests of several crates need: what `pgxn/pg` has built, by the manifest that `make` leaves in
//! the target folder.
//!
//! A bare `cargo test` goes without and says so. Where [`REQUIRED`] is set, as by `make test`, a test that cannot run
//! has failed.
#![allow(clippy::disallowed_methods, clippy::print_stderr, reason = "for tests only")]
#![warn(missing_docs)]

mod server;

use std::path::{Path, PathBuf};

pub use server::shared_server;

/// Environment variable: with any value but the empty one, nothing may be skipped for want of PostgreSQL.
pub const REQUIRED: &str = "OGEL_TEST_REQUIRE_POSTGRES";
const NEWEST: u32 = 18;

/// The major version that tests run with unless they name one: `OGEL_PG_MAJOR`, or the newest.
pub fn major() -> u32 {
    let named = std::env::var("OGEL_PG_MAJOR").ok().filter(|text| !text.is_empty());
    named.map_or(NEWEST, |text| text.parse().expect("OGEL_PG_MAJOR is a number"))
}

/// Installation of stock PostgreSQL of [`major`], or `OGEL_STOCK_PG`; `None` when the test is to be skipped.
pub fn stock() -> Option<PathBuf> {
    stock_of(major())
}

/// The template cluster's archive of [`major`], or `OGEL_TEMPLATE`; `None` when the test is to be skipped.
pub fn template() -> Option<PathBuf> {
    template_of(major())
}

/// [`stock`] of a given major version.
pub fn stock_of(major: u32) -> Option<PathBuf> {
    find("OGEL_STOCK_PG", "stock", major)
}

/// [`template`] of a given major version.
pub fn template_of(major: u32) -> Option<PathBuf> {
    find("OGEL_TEMPLATE", "template", major)
}

fn find(variable: &str, field: &str, wanted: u32) -> Option<PathBuf> {
    if let Some(path) = std::env::var_os(variable).filter(|_| wanted == major()) {
        return Some(path.into());
    }
    let test = std::env::current_exe().ok()?;
    let places = [format!("pg-install-{wanted}.json"), format!("release/pg-install-{wanted}.json")];
    let found =
        test.ancestors().find_map(|folder| places.iter().find_map(|place| in_manifest(&folder.join(place), field)));
    if found.is_none() {
        let how = format!(
            "no {field} of PostgreSQL {wanted} that a pg-install-{wanted}.json in the target folder names: \
             build it with `make postgres-all`, or name one in {variable}"
        );
        let required = std::env::var_os(REQUIRED).is_some_and(|value| !value.is_empty());
        assert!(!required, "{REQUIRED} is set, and there is {how}");
        eprintln!("skipped: there is {how}");
    }
    found
}

/// What the manifest names and the disk has.
fn in_manifest(manifest: &Path, field: &str) -> Option<PathBuf> {
    let text = std::fs::read(manifest).ok()?;
    let manifest: serde_json::Value = serde_json::from_slice(&text).ok()?;
    Some(PathBuf::from(manifest.get(field)?.as_str()?)).filter(|path| path.exists())
}
