//! Reading at an LSN.
//!
//! | file | step |
//! |---|---|
//! | `wait.rs`, `waiters.rs` | until the LSN is ingested |
//! | `page_cache.rs`, `kept_page.rs`, `frames.rs` | pages already made |
//! | `lineage.rs` | the layers of a timeline and of those it branched from |
//! | `pages.rs` | pages: located, fetched, made |
//! | `bulk.rs` | pages of an export, past the page cache |
//! | `values.rs` | sizes, segments and lists |
//! | `image_requests.rs` | pages that were dear to read, for merges |
//! | `damaged.rs` | pages that cannot be made |

mod bulk;
mod damaged;
mod frames;
mod image_requests;
mod kept_page;
mod lineage;
mod page_cache;
mod pages;
mod values;
mod wait;
mod waiters;

pub use damaged::DamagedPages;
pub use image_requests::ImageRequests;
use kept_page::KeptPage;
pub(in crate::timeline) use lineage::Lineage;
pub(in crate::timeline) use page_cache::TimelinePages;
pub use page_cache::{BudgetError, Hit, PageCache};
pub use pages::{PageBatch, PageId, PageMaker};
pub use values::ReadError;
pub use wait::WaitError;
pub(in crate::timeline) use waiters::Waiters;
