-- See notifications.rs. A row outlives the deletion of its project, which can be undone.
CREATE TABLE destination (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    name TEXT NOT NULL,
    kind TEXT NOT NULL,
    project TEXT,
    failures_only INTEGER NOT NULL,
    is_enabled INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    target BLOB NOT NULL
) STRICT;
CREATE TABLE notifier (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    state TEXT NOT NULL -- JSON
) STRICT;

-- The pg_cron jobs whose last run failed. A row outlives a deletion too.
CREATE TABLE failed_cron_job (
    endpoint TEXT NOT NULL,
    job INTEGER NOT NULL,
    PRIMARY KEY (endpoint, job)
) STRICT, WITHOUT ROWID;
