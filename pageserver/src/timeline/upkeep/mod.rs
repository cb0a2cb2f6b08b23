//! What becomes of layers: memory goes to files, files are merged, history that nobody needs goes.
//!
//! | file | duty |
//! |---|---|
//! | `flush.rs` | frozen layers into files; `checkpoint.rs`: on demand |
//! | `layer_files.rs` | the files |
//! | `publish.rs` | the manifest names them, readers see them, the object store gets them |
//! | `compaction/` | merges |
//! | `gc.rs` | which history is kept; `seen_time.rs`: by what clock; `gc_state.rs`: its state |
//! | `wal_trim.rs` | archived WAL that nobody needs goes |
//! | `retirement.rs` | deleted timelines that branches still read |
//! | `repair.rs` | restores a layer's object from the local file |
//! | `working_set.rs` | the layers to prefetch before a move |
//! | `layer_list.rs` | what there is, for people |

mod checkpoint;
mod compaction;
mod file_ranges;
mod flush;
mod gc;
mod gc_state;
mod layer_files;
mod layer_list;
mod publish;
mod repair;
mod replicas;
mod retirement;
mod seen_time;
mod wal_trim;
mod working_set;

pub use checkpoint::CheckpointError;
pub(in crate::timeline) use checkpoint::CheckpointRequest;
pub use compaction::{CompactionLimits, CompactionReport, LevelLimits, MergeDemand};
pub(in crate::timeline) use compaction::{Schedule, stored_value};
pub use flush::FlushHelper;
pub(in crate::timeline) use flush::MAX_FROZEN;
pub use gc::{GcReport, Retention};
pub(in crate::timeline) use gc_state::GcState;
pub(in crate::timeline) use layer_files::open_layers;
pub(crate) use layer_files::remove_leftovers;
pub use layer_list::{LayerInfo, LayerSummary};
pub use replicas::REPLICA_LEASE;
pub use seen_time::{Moment, SeenTime};
pub use wal_trim::{EXPORT_LEASE, WalTrimReport};
