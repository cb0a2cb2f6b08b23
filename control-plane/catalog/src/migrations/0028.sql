-- See password_reads.rs. A row outlives its key.
CREATE TABLE password_read (
    key_id INTEGER NOT NULL,
    verifier TEXT NOT NULL,
    read_at INTEGER NOT NULL,
    PRIMARY KEY (key_id, verifier)
) STRICT;

-- See superuser_sessions.rs.
CREATE INDEX role_of_session ON role (name) WHERE name GLOB 'ogel_session_*_*';
