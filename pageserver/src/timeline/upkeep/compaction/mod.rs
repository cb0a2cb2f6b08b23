//! Compaction keeps reads cheap and removes expired history. [`crate::layer::tree`] shows the structure it maintains.
//!
//! | file | responsibility |
//! |---|---|
//! | `limits.rs` | thresholds |
//! | `plan.rs`, `plan_levels.rs` | the next task for a node of a small or a large timeline; pure |
//! | `stack.rs` | a node's layers as the planner sees them |
//! | `schedule.rs` | which nodes to examine, and which have a job |
//! | `load.rs` | whether merges for reads can wait; pure |
//! | `retry.rs` | when failed jobs run again; pure |
//! | `rewrite.rs` | passes over the whole tree: full compaction, and the removal of discarded data |
//! | `run.rs` | entry points: chooses and dispatches jobs |
//! | `job.rs`, `push.rs`, `seal.rs`, `image.rs` | the jobs |
//! | `parallel.rs` | runs the parts of a job on idle threads |
//! | `reencrypt.rs` | replaces a layer by an encrypted copy |
//! | `absorb.rs` | copies a retired ancestor's pages below the timeline's own |
//! | `output.rs` | runs the merge and writes its files |
//! | `backpressure.rs`, `demand.rs` | ingest and flushes that wait for compaction |

mod absorb;
mod backpressure;
mod demand;
mod image;
mod job;
mod limits;
mod load;
mod output;
mod parallel;
mod plan;
mod plan_levels;
mod push;
mod reencrypt;
mod retry;
mod rewrite;
mod run;
mod schedule;
mod seal;
mod stack;

pub use demand::MergeDemand;
pub use job::CompactionReport;
pub use limits::{CompactionLimits, LevelLimits};
pub(super) use output::NewFiles;
pub(in crate::timeline) use output::stored_value;
pub(in crate::timeline) use schedule::Schedule;
