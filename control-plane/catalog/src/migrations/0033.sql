-- See password_reads.rs.
ALTER TABLE password_read ADD COLUMN branch TEXT;
ALTER TABLE password_read ADD COLUMN role TEXT;
ALTER TABLE password_read ADD COLUMN project TEXT;

-- Two names that a role has had with the same password.
CREATE TABLE role_alias (
    project TEXT NOT NULL,
    name TEXT NOT NULL,
    alias TEXT NOT NULL,
    PRIMARY KEY (project, name, alias)
) STRICT, WITHOUT ROWID;

-- The last key that an earlier release has issued. Its reads were not recorded.
CREATE TABLE unrecorded_key (last_id INTEGER NOT NULL) STRICT;
INSERT INTO unrecorded_key SELECT seq FROM sqlite_sequence WHERE name = 'api_key';

-- A branch that was restored from a snapshot has no parent. `source` is the branch of the snapshot.
CREATE TABLE restored_from (branch TEXT PRIMARY KEY, source TEXT NOT NULL) STRICT;
