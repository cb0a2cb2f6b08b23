//! Why a file could not be read.

/// A failure to read a file. Retrying can help only after [`Error::Io`].
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file or a setting must be corrected.
    #[error("{0}")]
    Invalid(String),
    /// The file contains bytes that its encoding does not allow.
    #[error("line {line} is not valid {encoding}; hint: correct the line, or specify another encoding")]
    Encoding {
        /// The line with the first invalid byte.
        line: u64,
        /// The name of the encoding.
        encoding: &'static str,
    },
    /// The [`Source`](crate::Source) failed.
    #[error("could not read the file: {0}")]
    Io(std::io::Error),
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{InvalidData, InvalidInput, UnexpectedEof};
        match error.kind() {
            // The kinds of error that the gzip decoder returns.
            InvalidData | InvalidInput | UnexpectedEof => {
                Self::Invalid(format!("the compressed file is truncated or corrupt: {error}"))
            }
            _ => Self::Io(error),
        }
    }
}
