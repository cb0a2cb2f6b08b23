ALTER TABLE api_key ADD COLUMN expires_at INTEGER;
ALTER TABLE api_key ADD COLUMN own_branches INTEGER NOT NULL DEFAULT 0;
ALTER TABLE branch ADD COLUMN created_by_key INTEGER;
ALTER TABLE deleted_branch ADD COLUMN created_by_key INTEGER;

-- See audit.rs. A row outlives its key and its project.
CREATE TABLE audit (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    at INTEGER NOT NULL,
    last_at INTEGER NOT NULL,
    count INTEGER NOT NULL,
    key_id INTEGER,
    key TEXT,
    address TEXT,
    via TEXT,
    action TEXT NOT NULL,
    project TEXT,
    object TEXT NOT NULL, -- JSON
    details TEXT NOT NULL, -- JSON
    status INTEGER,
    ms INTEGER NOT NULL,
    fingerprint TEXT
) STRICT;
CREATE INDEX audit_at ON audit (at);
CREATE INDEX audit_fingerprint ON audit (fingerprint, at) WHERE fingerprint IS NOT NULL;
CREATE INDEX audit_errors ON audit (key_id, at) WHERE status >= 400;

-- See revocations.rs. These rows outlive a deletion, which can be undone.
CREATE TABLE revocation (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    project TEXT NOT NULL,
    role TEXT NOT NULL,
    is_removal INTEGER NOT NULL,
    is_superuser INTEGER NOT NULL,
    UNIQUE (project, role)
) STRICT;
CREATE TABLE applied_revocation (
    to_timeline TEXT PRIMARY KEY, -- a restore takes any column named `timeline` for a timeline in use
    last_id INTEGER NOT NULL
) STRICT;
CREATE VIEW pending_revocation AS
    SELECT branch.id AS branch, branch.timeline, revocation.* FROM revocation JOIN branch USING (project)
    WHERE revocation.id > coalesce((SELECT last_id FROM applied_revocation WHERE to_timeline = branch.timeline), 0);
