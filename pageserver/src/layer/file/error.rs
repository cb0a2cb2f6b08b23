//! Why a layer file cannot be read or written.

use std::{io, path::PathBuf};

use ogel_object_store::StoreError;

/// Why a layer file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    /// The disk failed. Reading again may help; a write has not happened for certain.
    #[error("layer file {path}: {source}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// Not a layer file, or cut short. The file must be restored; reading again does not help.
    #[error(
        "layer file {path} is corrupt: {what}; pages that need it cannot be served; if the error persists, see \
         \"Data corruption\" in docs/troubleshooting.md"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong, and where.
        what: String,
    },
    /// Written by a newer program.
    #[error(
        "layer file {path} has format version {found}, but this release supports versions up to {known}: run the \
         newer release"
    )]
    FutureVersion {
        /// The file.
        path: PathBuf,
        /// Version in the file.
        found: u16,
        /// Newest version known here.
        known: u16,
    },
    /// A file of another timeline, tenant or place in the history.
    #[error("layer file {path} does not match its timeline's manifest: {what}; it was moved or copied here by mistake")]
    Foreign {
        /// The file.
        path: PathBuf,
        /// What differs.
        what: String,
    },
    /// The object store does not give it.
    #[error(transparent)]
    Remote(StoreError),
    /// A read that used a local image has failed. The image is disabled, and the read must start over.
    #[error("could not read a local image layer")]
    LocalImage,
    /// The sealed epoch that contained this LSN has been dropped.
    #[error("the history at {0} has expired")]
    Expired(ogel_ids::Lsn),
    /// The data is not in memory and the caller may not wait: read again on a thread that may.
    #[error("the data is not in memory")]
    WouldBlock,
}

impl LayerError {
    /// Whether the object store failed to answer, as opposed to lacking the object.
    pub fn is_store_outage(&self) -> bool {
        matches!(self, LayerError::Remote(error) if !matches!(error, StoreError::NotFound { .. }))
    }

    /// Reading again later can help: the bytes have not been seen. All other errors are in the bytes themselves.
    pub fn is_passing(&self) -> bool {
        match self {
            LayerError::Io { .. } | LayerError::Remote(_) | LayerError::WouldBlock | LayerError::LocalImage => true,
            LayerError::Damaged { .. }
            | LayerError::FutureVersion { .. }
            | LayerError::Foreign { .. }
            | LayerError::Expired(_) => false,
        }
    }
}
