-- See password_reads.rs.
ALTER TABLE password_read ADD COLUMN branch TEXT;
ALTER TABLE password_read ADD COLUMN role TEXT;

-- The last key that an earlier release has issued. Its reads were not recorded.
CREATE TABLE unrecorded_key (last_id INTEGER NOT NULL) STRICT;
INSERT INTO unrecorded_key SELECT seq FROM sqlite_sequence WHERE name = 'api_key';

-- A branch that was restored from a snapshot has no parent. `source` is the branch of the snapshot.
CREATE TABLE restored_from (branch TEXT PRIMARY KEY, source TEXT NOT NULL) STRICT;
