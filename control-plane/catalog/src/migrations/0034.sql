-- See lost_role_changes.rs. These rows outlive the deletion of a branch, which can be undone.
CREATE TABLE role_change (
    branch TEXT NOT NULL,
    name TEXT NOT NULL,
    changed_at INTEGER NOT NULL,
    deleted_at INTEGER NOT NULL, -- 0 if the role has not been deleted
    is_removal INTEGER NOT NULL,
    PRIMARY KEY (branch, name)
) STRICT, WITHOUT ROWID;
CREATE INDEX role_change_by_time ON role_change (changed_at);

CREATE TABLE lost_role_change (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    branch TEXT NOT NULL,
    name TEXT NOT NULL,
    is_removal INTEGER NOT NULL,
    UNIQUE (branch, name)
) STRICT;

-- A lost change has a negative ID.
DROP VIEW pending_revocation;
CREATE VIEW pending_revocation AS
    SELECT branch.id AS branch, branch.timeline, revocation.* FROM revocation JOIN branch USING (project)
    WHERE revocation.id > coalesce((SELECT last_id FROM applied_revocation WHERE to_timeline = branch.timeline), 0)
    UNION ALL
    SELECT branch, timeline, -lost.id, project, lost.name, is_removal, 1
    FROM lost_role_change AS lost JOIN branch ON branch.id = lost.branch;
