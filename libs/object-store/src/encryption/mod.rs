//! Encryption at rest. `docs/encryption.md` describes its use, and `docs/formats.md` its formats.
//!
//! | file | responsibility |
//! |---|---|
//! | `envelope.rs` | the format of an encrypted object; pure |
//! | `names.rs` | names of keys and of encrypted objects; pure |
//! | `operator_key.rs` | the operator's key, which wraps all others |
//! | `stored_keys.rs` | creates, unwraps and rotates the keys in the store |
//! | `rewrap.rs` | wraps them again, and checks which operator keys unwrap them |
//! | `erasure.rs` | keeps erased keys from being stored again |
//! | `keyring.rs` | the keys that this process has unwrapped |
//! | `objects.rs` | writes and reads objects with those keys |
//! | `scan.rs` | decrypts a large object while it is downloaded |
//!
//! The other methods of [`crate::ObjectStore`] transfer the stored bytes, so backups and cleanup need no key.

pub mod envelope;
mod erasure;
mod keyring;
mod names;
mod objects;
mod operator_key;
mod rewrap;
mod scan;
mod stored_keys;
#[cfg(test)]
mod tests;

pub use erasure::erased_tenant;
pub use keyring::KEY_LIST_LIFETIME;
pub(crate) use keyring::Keyring;
pub use names::{KeyName, Scope, split_key_number};
pub use objects::OpenObject;
pub use operator_key::{KEY_VARIABLES, KeySettings};
pub use rewrap::{NO_COMMON_WRAPPER, Rewrapped, has_common_wrapper};
pub use stored_keys::verify_key_object;

/// What encryption at rest does not cover, as status commands list it.
pub const NEVER_ENCRYPTED: &str = "names, sizes and times of objects; manifests, ownership records, pg_control and backup \
    inventories; memory and logs; the disks of safekeepers, computes and control planes; the pageserver's upgrades directory";
