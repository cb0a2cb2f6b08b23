-- See `Project` in records.rs.
ALTER TABLE project ADD COLUMN architecture TEXT;
ALTER TABLE deleted_project ADD COLUMN architecture TEXT;
CREATE INDEX project_without_architecture ON project (tenant) WHERE architecture IS NULL;
