-- The database itself and its settings, without what a cutover has changed. `describe.sql` explains the columns.
SELECT 'the database'::text, 0::oid, 0::oid, 0, 0::oid, 0::oid, ARRAY[datdba], coalesce(datacl, acldefault('d', datdba)),
    'required'::text, ROW(encoding, {connection_limit}, shobj_description(oid, 'pg_database'))::text, NULL::text, NULL::text
FROM pg_database WHERE datname = current_database()

UNION ALL
SELECT format('database setting %s%s', lower(split_part(setting, '=', 1)), ' of role ' || nullif(setrole, 0)::regrole),
    0::oid, 0::oid, 0, 0::oid, 0::oid, NULL, NULL, 'optional', substr(setting, strpos(setting, '=')), NULL, NULL
FROM pg_db_role_setting, unnest(setconfig) AS setting
WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database()) AND NOT {is_fence}
