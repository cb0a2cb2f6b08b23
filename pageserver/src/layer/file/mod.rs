//! Layer files: immutable, checked on every read. `docs/formats.md` has the byte diagram.
//!
//! A file is header, data blocks, index blocks, tombstone block, root block, footer. Everything behind the data is enough to answer
//! what a file holds without its data, and can be fetched alone.
//!
//! Version 3, which large timelines write, stores each index block beside its data in a *chunk*, and has a *locator* in
//! place of the root block. With the locators in memory, a page miss takes one round of I/O.

mod block;
mod cache;
mod checksum;
mod chunk;
mod chunk_table;
mod content;
mod cursor;
mod descriptor;
mod differences;
mod error;
mod estimate;
mod examine;
mod examine_input;
mod fetch;
mod format;
mod key_set;
mod local_read;
mod locate;
mod locate_chunked;
mod locator;
mod outline;
mod output;
mod packing;
mod prefetch;
mod read_ahead;
mod reader;
mod sequential;
mod source;
mod stored_value;
mod verify;
mod writer;

pub use block::PackedPage;
pub use cache::BlockCache;
pub use checksum::has_checksum;
pub use descriptor::{descriptors_are_scarce, set_descriptor_limit};
pub use error::LayerError;
pub use estimate::overlap;
pub use examine::{Examined, ExaminedVersion, examine, examine_stream};
pub use fetch::{SCAN_READS, fetch, fetch_packed};
pub use format::{FORMAT_VERSION, HEADER_MAGIC, LayerHeader, LayerKind};
pub use locate::Probe;
pub use outline::VersionOutline;
pub use output::LayerOutput;
pub use packing::Packing;
pub use prefetch::{Prefetch, load_indexes};
pub use reader::LayerFile;
pub use sequential::Versions;
pub use source::{RemoteLayer, RemoteReader};
pub use stored_value::StoredValue;
pub use verify::verify_download;
pub use writer::{EncodedBody, LayerFileWriter, LayerWriter, Written, write_file};
