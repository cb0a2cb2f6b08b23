//! Why the object store did not do what it was asked.

/// Why an operation failed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum StoreError {
    /// There is no such object. Certain.
    #[error("object {key} does not exist in the object store")]
    NotFound {
        /// Its name.
        key: String,
    },
    /// Somebody else has created an object of this name, with other content. Certain; trying again does not help.
    #[error("object {key} was already created by another process")]
    AlreadyExists {
        /// Its name.
        key: String,
    },
    /// The store did not answer, or said "later". **A write may or may not have happened**; writing the same again is safe.
    #[error("could not {operation} {key} in the object store: {cause}")]
    Unavailable {
        /// What was tried.
        operation: &'static str,
        /// On what.
        key: String,
        /// What the last attempt said.
        cause: String,
        /// Trying again later can help.
        retryable: bool,
    },
    /// The store, or how we are to use it, is wrong: somebody must change something first.
    #[error("could not use the object store {store}: {cause}; {remedy}")]
    Refused {
        /// Its address.
        store: String,
        /// What is wrong.
        cause: String,
        /// What to change.
        remedy: String,
    },
    /// An encrypted object is corrupt, was modified, or has lost its key. Trying again does not help.
    #[error("could not decrypt object {key}: {cause}")]
    Undecryptable {
        /// Its name.
        key: String,
        /// What is wrong.
        cause: String,
    },
    /// The object is larger than any valid one of its name. Trying again does not help.
    #[error(
        "object {key} has {size_bytes} bytes, which exceeds the limit of {limit_bytes}; another application may have \
         overwritten the object: restore it, or use another bucket or prefix"
    )]
    TooLarge {
        /// Its name.
        key: String,
        /// Its size.
        size_bytes: u64,
        /// The size that the reader accepts.
        limit_bytes: u64,
    },
}

impl StoreError {
    /// Trying the same again later can help.
    pub fn is_retryable(&self) -> bool {
        matches!(self, StoreError::Unavailable { retryable: true, .. })
    }

    /// The object is missing or unusable, although the store works.
    pub fn is_object_lost(&self) -> bool {
        matches!(self, StoreError::NotFound { .. } | StoreError::Undecryptable { .. } | StoreError::TooLarge { .. })
    }

    /// The object is certainly not there.
    pub fn is_not_found(&self) -> bool {
        matches!(self, StoreError::NotFound { .. })
    }
}

/// What one attempt ended with.
#[derive(Debug)]
pub(crate) enum Failure {
    NotFound,
    /// The name is taken, or (409) somebody creates it at this moment.
    Conflict,
    /// Worth another attempt.
    Transient {
        cause: String,
        /// The store asked for fewer requests.
        slow_down: bool,
    },
    /// Not worth one: `remedy` says what to change.
    Permanent {
        cause: String,
        remedy: &'static str,
    },
}

impl Failure {
    pub(crate) fn transient(cause: impl ToString) -> Self {
        Failure::Transient { cause: cause.to_string(), slow_down: false }
    }

    /// Short name, for metrics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Failure::NotFound => "not_found",
            Failure::Conflict => "conflict",
            Failure::Transient { slow_down: true, .. } => "slow_down",
            Failure::Transient { .. } => "transient",
            Failure::Permanent { .. } => "refused",
        }
    }
}

const CHECK_KEYS: &str = "check the access key (OGEL_S3_ACCESS_KEY_ID), its secret (OGEL_S3_SECRET_ACCESS_KEY) and its permissions on the \
     bucket";
const CHECK_SETTINGS: &str = "check OGEL_REMOTE (--remote) and the S3 settings (OGEL_S3_…)";

pub(crate) const USE_CONDITIONAL_WRITES: &str = "use a store with conditional writes, such as AWS S3, Cloudflare R2, \
     Google Cloud Storage (with a gs:// URL) or Azure Blob Storage; see docs/store.md#supported-stores";

const TOKEN_REQUEST: &str = "performing token request";

/// The status is 404, as for a missing object.
const MISSING_BUCKET: [&str; 2] = ["NoSuchBucket", "ContainerNotFound"];

/// A store may check a lock or the permission to overwrite before the condition, and then report an existing object
/// with status 403. The first code is R2's, the second is Azure's, and the others are Google's.
const OVERWRITE_DENIALS: [&str; 5] = [
    "ObjectLockedByBucketPolicy",
    "UnauthorizedBlobOverwrite",
    "RetentionPolicyNotMet",
    "ObjectUnderActiveHold",
    "storage.objects.delete",
];

/// What the store's own error code asks for, by what codes it is told.
const REMEDIES: [(&[&str], &str); 7] = [
    (&MISSING_BUCKET, "create the bucket, or specify another one in OGEL_REMOTE (--remote)"),
    (&[TOKEN_REQUEST], "check the workload identity of this process, or configure credentials"),
    (&["BlobArchived"], "move the objects out of the archive tier, and remove the rule that archives them"),
    (&["BlobImmutable", "RetentionPolicyNotMet", "ObjectUnderActiveHold"], "remove the retention policy or the hold"),
    (
        &["RequestTimeTooSkewed", "RequestExpired", "ExpiredRequest", "Request date header too"],
        "synchronize this machine's clock (NTP): request signatures are valid for 15 minutes",
    ),
    (
        &[
            "AuthorizationHeaderMalformed",
            "PermanentRedirect",
            "IllegalLocationConstraint",
            "InvalidRegionName",
            "eceived redirect",
        ],
        "set OGEL_S3_REGION to the bucket's region and OGEL_S3_ENDPOINT to that region's address",
    ),
    (&["ExpiredToken", "InvalidToken"], "renew OGEL_S3_SESSION_TOKEN"),
];

/// Codes of what passes, although their status (400) says that the request is wrong: the connection was slow or broken, and what came is not what
/// was sent. AWS' own clients try again, and R2 advises it.
const PASSING: [&str; 4] = ["RequestTimeout", "BadDigest", "ClientDisconnect", "IncompleteBody"];

fn passes(cause: &str) -> bool {
    PASSING.iter().any(|code| cause.contains(&format!("<Code>{code}")))
}

/// Azure's identity endpoint returns these statuses while it is updated, or the identity is being assigned.
fn is_identity_pending(cause: &str) -> bool {
    cause.contains(TOKEN_REQUEST) && cause.contains("MicrosoftAzure") && matches!(status(cause), Some(404 | 410))
}

fn mentions(cause: &str, codes: &[&str]) -> bool {
    codes.iter().any(|code| cause.contains(code))
}

fn remedy(cause: &str) -> Option<&'static str> {
    REMEDIES.iter().find(|(codes, _)| mentions(cause, codes)).map(|(_, remedy)| *remedy)
}

impl Failure {
    /// A prefix without objects has an empty listing, so status 404 means a wrong bucket or endpoint.
    pub(crate) fn of_listing(error: object_store::Error) -> Self {
        let cause = describe(&error);
        match status(&cause) {
            Some(404) if !is_identity_pending(&cause) => {
                Failure::Permanent { remedy: remedy(&cause).unwrap_or(CHECK_SETTINGS), cause }
            }
            _ => error.into(),
        }
    }

    /// Of a creation that must find the name free: only there a conflict says something about the object.
    pub(crate) fn of_creation(error: object_store::Error) -> Self {
        use object_store::Error;
        let cause = describe(&error);
        match error {
            Error::AlreadyExists { .. } | Error::Precondition { .. } | Error::NotModified { .. } => Failure::Conflict,
            _ if mentions(&cause, &OVERWRITE_DENIALS) => Failure::Conflict,
            _ if status(&cause) == Some(501) || cause.contains("<Code>NotImplemented") => Failure::Permanent {
                cause: format!("it does not implement conditional writes: {cause}"),
                remedy: USE_CONDITIONAL_WRITES,
            },
            error => error.into(),
        }
    }
}

impl From<object_store::Error> for Failure {
    fn from(error: object_store::Error) -> Self {
        use object_store::Error;
        let cause = describe(&error);
        match error {
            Error::NotFound { .. } if mentions(&cause, &MISSING_BUCKET) => {
                Failure::Permanent { remedy: remedy(&cause).unwrap_or(CHECK_SETTINGS), cause }
            }
            Error::NotFound { .. } => Failure::NotFound,
            // A request without a condition conflicts with another that is under way (S3: 409, OperationAborted), which passes.
            Error::AlreadyExists { .. } | Error::Precondition { .. } | Error::NotModified { .. } => {
                // Azure also reports immutable and archived objects with status 409.
                match remedy(&cause) {
                    Some(remedy) => Failure::Permanent { cause, remedy },
                    None => Failure::transient(cause),
                }
            }
            // A clock that is off is worth no retry, a token that has just expired neither.
            Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => {
                Failure::Permanent { remedy: remedy(&cause).unwrap_or(CHECK_KEYS), cause }
            }
            Error::NotImplemented { .. } | Error::NotSupported { .. } => {
                Failure::Permanent { cause, remedy: "use an object store that supports this operation" }
            }
            Error::InvalidPath { .. } | Error::UnknownConfigurationKey { .. } => {
                Failure::Permanent { cause, remedy: "check OGEL_REMOTE (--remote)" }
            }
            Error::Generic { .. } => match status(&cause) {
                Some(429 | 503) => Failure::Transient { cause, slow_down: true },
                _ if passes(&cause) || is_identity_pending(&cause) => Failure::transient(cause),
                Some(409) if cause.contains(BATCH_FAILURE) => {
                    Failure::Permanent { cause, remedy: "remove the object's immutability policy, hold or snapshots" }
                }
                Some(300..=399) => Failure::Permanent { remedy: remedy(&cause).unwrap_or(CHECK_SETTINGS), cause },
                None if cause.contains("eceived redirect") => {
                    Failure::Permanent { remedy: remedy(&cause).unwrap_or(CHECK_SETTINGS), cause }
                }
                Some(400..=407 | 410..=428 | 430..=499) => {
                    Failure::Permanent { remedy: remedy(&cause).unwrap_or(CHECK_SETTINGS), cause }
                }
                _ if cause.contains("No space left") || cause.contains("Disk quota") => Failure::transient(format!(
                    "{cause} (the object store's disk is full: free some disk space; no data is lost in the meantime)"
                )),
                _ => Failure::transient(cause),
            },
            _ => Failure::transient(cause),
        }
    }
}

/// The error with its causes, on one line of bounded length.
fn describe(error: &object_store::Error) -> String {
    let mut text = error.to_string();
    let mut source = std::error::Error::source(error);
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    let one_line: String = text.split_whitespace().collect::<Vec<_>>().join(" ");
    one_line.chars().take(1200).collect()
}

/// How the library reports that Azure refused one deletion of a batch.
const BATCH_FAILURE: &str = "Bulk delete request failed";

/// The HTTP status in an error's text; the library keeps its type to itself. `tests/hostile_server.rs` pins the form.
fn status(cause: &str) -> Option<u16> {
    let marker = if cause.contains(BATCH_FAILURE) { "(code: " } else { "status code: " };
    let (_, rest) = cause.split_once(marker)?;
    rest.get(..3)?.parse().ok()
}
