-- See `Project` in records.rs.
ALTER TABLE project ADD COLUMN has_superuser INTEGER NOT NULL DEFAULT 0;
ALTER TABLE project ADD COLUMN locale TEXT;
ALTER TABLE project ADD COLUMN extensions TEXT NOT NULL DEFAULT '{}';
ALTER TABLE deleted_project ADD COLUMN has_superuser INTEGER NOT NULL DEFAULT 0;
ALTER TABLE deleted_project ADD COLUMN locale TEXT;
ALTER TABLE deleted_project ADD COLUMN extensions TEXT NOT NULL DEFAULT '{}';

CREATE TABLE bundle (
    id TEXT PRIMARY KEY,
    object TEXT NOT NULL,
    bundle TEXT NOT NULL
) STRICT;

-- When a suspended compute has its next pg_cron job. A row outlives a deletion, which can be undone.
CREATE TABLE next_job (
    endpoint TEXT PRIMARY KEY,
    due_at INTEGER,
    read_at INTEGER NOT NULL
) STRICT;
