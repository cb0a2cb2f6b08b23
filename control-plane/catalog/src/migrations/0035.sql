-- See `Branch` in records.rs.
ALTER TABLE branch ADD COLUMN keeps_credentials INTEGER NOT NULL DEFAULT 0;
ALTER TABLE deleted_branch ADD COLUMN keeps_credentials INTEGER NOT NULL DEFAULT 0;

-- The hashes of the console's cookies that were logged out. A row is needed until its cookie expires.
CREATE TABLE ended_login (hash TEXT PRIMARY KEY, expires_at_s INTEGER NOT NULL) STRICT, WITHOUT ROWID;
