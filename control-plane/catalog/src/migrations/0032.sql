-- See `ApiKey` in records.rs.
ALTER TABLE api_key ADD COLUMN server_log INTEGER NOT NULL DEFAULT 0;
