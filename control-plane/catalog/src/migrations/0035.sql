-- See `Branch` in records.rs.
ALTER TABLE branch ADD COLUMN keeps_credentials INTEGER NOT NULL DEFAULT 0;
ALTER TABLE deleted_branch ADD COLUMN keeps_credentials INTEGER NOT NULL DEFAULT 0;

-- The hashes of the console's cookies that were logged out. A row is needed until its cookie expires.
CREATE TABLE ended_login (hash TEXT PRIMARY KEY, expires_at_s INTEGER NOT NULL) STRICT, WITHOUT ROWID;

-- 1 if the data comes from a branch with other passwords, so that a role which the catalog does not list gets none.
ALTER TABLE password_due ADD COLUMN is_exclusive INTEGER NOT NULL DEFAULT 0;
ALTER TABLE deleted_password_due ADD COLUMN is_exclusive INTEGER NOT NULL DEFAULT 0;

-- See passwords_key.rs.
CREATE TABLE passwords_key (id INTEGER PRIMARY KEY CHECK (id = 1), sealed BLOB NOT NULL) STRICT;

-- A job looks for the branches of ended keys every second.
CREATE INDEX branch_of_key ON branch (created_by_key) WHERE created_by_key IS NOT NULL;
