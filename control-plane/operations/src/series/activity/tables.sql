-- The branches that have an activity history. Triggers keep `bytes` equal to the sum of the two other tables.
CREATE TABLE IF NOT EXISTS activity_branch (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    project TEXT NOT NULL,
    bytes INTEGER NOT NULL DEFAULT 0
) STRICT;

-- A minute of one supervisor's run, or of the proxies if `run` is 0: JSON, compressed with zstd, without the texts of
-- its statements.
CREATE TABLE IF NOT EXISTS activity_minute (
    branch INTEGER NOT NULL,
    minute INTEGER NOT NULL,
    run INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    body BLOB NOT NULL,
    UNIQUE (branch, minute, run)
) STRICT;

-- The text of a statement, and the last minute that uses it. `is_exact` if it is from pg_stat_statements.
CREATE TABLE IF NOT EXISTS activity_text (
    branch INTEGER NOT NULL,
    key INTEGER NOT NULL,
    minute INTEGER NOT NULL,
    is_exact INTEGER NOT NULL,
    bytes INTEGER NOT NULL,
    text TEXT NOT NULL,
    UNIQUE (branch, key)
) STRICT;
CREATE INDEX IF NOT EXISTS activity_text_minute ON activity_text (branch, minute);
