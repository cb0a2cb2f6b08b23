//! The object store's side of tenants and timelines: what survives the loss of this machine.
//!
//! - [`layout`]: names of objects. Pure.
//! - [`claim`]: who owns a tenant, and when it may be taken over. Pure.
//! - [`NewestClaim`]: who owns it by the store.
//! - [`standing`]: the pause of a claim's uploads, and how long it spares its predecessor's layers. Pure.
//! - [`TenantStore`]: a tenant that this process has claimed. Every object name carries its generation.
//! - [`manifest_log`]: base and edit objects of a timeline's manifest.
//! - [`ManifestFollower`]: a secondary's copy of a manifest.
//! - [`at_rest`]: the manifest of one that was closed.
//! - [`local`]: what the data directory records about the store, to notice its rollback.
//! - [`TimelineStore`]: the upload queue of a timeline. Order: layers, then the edit that names them, then the newest
//!   generation is looked up again, and only then is anything acknowledged, advertised or deleted (H24).
//! - [`archived_wal`]: reads the WAL that safekeepers have archived.
//! - [`wal_floor`]: which archived WAL may go. Pure.
//! - [`encryption`]: which objects are still to be encrypted.
//! - `layer_upload`: verifies layer files when they are uploaded. `missing_layers`: local files without an object.
//! - [`backup_holds`]: deletions wait for running backups.
//! - `deletion`: retries of failed deletions.
//! - `orphans`: layers that earlier generations left.
//!
//! Nothing here overwrites an object. A process that was taken over may go on writing for a while: its objects bear its
//! generation, nobody reads those that came after the takeover, and it learns of it before it acknowledges anything.

pub mod archived_wal;
pub mod at_rest;
pub mod backup_holds;
pub mod check;
pub mod claim;
mod deletion;
mod differential;
mod early_upload;
pub mod encryption;
mod layer_upload;
pub mod layout;
pub mod local;
mod manifest_follower;
pub mod manifest_log;
mod missing_layers;
mod newest_claim;
mod orphans;
pub mod standing;
mod tenant;
mod timeline;
pub mod wal_floor;

pub use claim::Fenced;
pub use early_upload::EarlyUpload;
pub(crate) use layer_upload::read_verified;
pub use layer_upload::{CorruptLayer, LayerUploadError, upload_file};
pub use manifest_follower::ManifestFollower;
pub use missing_layers::missing_layers;
pub use newest_claim::NewestClaim;
pub use tenant::{AttachError, ConfirmError, TenantStore};
pub use timeline::{GoneLayer, NewLayer, Ticket, TimelineStore, UploadError, UploadStatus};
