-- See masking.rs. A row outlives the deletion of its project, which can be undone.
CREATE TABLE masking (
    project TEXT PRIMARY KEY,
    branch TEXT NOT NULL,
    owner TEXT NOT NULL,
    source TEXT NOT NULL,
    source_branch TEXT,
    every_s INTEGER,
    due_at INTEGER,
    has_failed INTEGER NOT NULL,
    data_as_of INTEGER,
    baseline TEXT,
    refresh TEXT NOT NULL,
    stricter TEXT NOT NULL,
    rules TEXT,
    tables TEXT NOT NULL,
    record TEXT
) STRICT;
