-- See idempotency.rs.
CREATE TABLE idempotent_request (
    id TEXT PRIMARY KEY,
    fingerprint TEXT NOT NULL,
    created_at INTEGER NOT NULL,
    object TEXT, -- the ID of what the request has created
    status INTEGER,
    response BLOB
) STRICT;
