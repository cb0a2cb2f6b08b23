//! The key from which the host and the control plane derive the ticket secrets of direct ports. The control plane
//! cannot send those secrets, because their computes start without it.

use std::{fs, io, path::Path};

use ogel_ids::TimelineId;
use ogel_service::{auth::new_api_key, durable_file};
use ring::hmac;

use crate::proxy::TicketSecret;

/// The file's name in the cluster directory.
pub const FILE: &str = "tickets.key";

fn read(directory: &Path) -> Option<Vec<u8>> {
    fs::read(directory.join(FILE)).ok().filter(|key| key.len() >= 32)
}

/// Creates the key unless it exists.
pub fn create(directory: &Path) -> io::Result<()> {
    read(directory)
        .map_or_else(|| durable_file::replace_secret(&directory.join(FILE), new_api_key().as_bytes()), |_| Ok(()))
}

/// Returns `None` if the host runs a release that creates no key.
pub fn secret(directory: &Path, timeline: TimelineId) -> Option<TicketSecret> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &read(directory)?);
    Some(TicketSecret(hex::encode(hmac::sign(&key, timeline.to_string().as_bytes()))))
}
