-- See default_roles.rs. The default applies to projects that were created with the cluster.
ALTER TABLE project ADD COLUMN admin_role TEXT NOT NULL DEFAULT 'postgres';
ALTER TABLE deleted_project ADD COLUMN admin_role TEXT NOT NULL DEFAULT 'postgres';

-- The role that a project was created with is its oldest owner. Releases up to 0.3 stored no privileges.
UPDATE project SET admin_role = coalesce((
    SELECT role.name FROM role JOIN branch ON branch.id = role.branch
    WHERE branch.project = project.id AND is_default AND (privileges IS NULL
        OR json_extract(privileges, '$.create_role') AND json_extract(privileges, '$.read_all_data'))
    ORDER BY role.created_at, role.rowid LIMIT 1), admin_role)
WHERE NOT is_builtin;
UPDATE deleted_project SET admin_role = coalesce((
    SELECT role.name FROM deleted_role AS role JOIN deleted_branch AS branch ON branch.id = role.branch
    WHERE branch.project = deleted_project.id AND is_default AND (privileges IS NULL
        OR json_extract(privileges, '$.create_role') AND json_extract(privileges, '$.read_all_data'))
    ORDER BY role.created_at, role.rowid LIMIT 1), admin_role)
WHERE NOT is_builtin;
