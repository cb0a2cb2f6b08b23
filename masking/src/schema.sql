WITH RECURSIVE
-- Each type with the types below its domains and arrays.
layers (oid, base, modifier, is_array, is_not_null) AS (
    SELECT DISTINCT atttypid, atttypid, -1, false, false FROM pg_attribute WHERE attrelid >= 16384
    UNION ALL
    SELECT l.oid, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, greatest(modifier, typtypmod),
        is_array OR typtype <> 'd', is_not_null OR typnotnull AND NOT is_array
    FROM layers l JOIN pg_type t ON t.oid = base WHERE typtype = 'd' OR typcategory = 'A' AND NOT is_array
),
parts (oid, part) AS (
    SELECT oid, oid FROM layers WHERE oid >= 16384
    UNION
    SELECT p.oid, inner_type FROM parts p JOIN pg_type t ON t.oid = part, LATERAL (
        VALUES (typelem), (typbasetype) UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid
    ) i (inner_type) WHERE inner_type >= 16384
),
types AS MATERIALIZED (
    SELECT l.*, typname, CASE
            WHEN typtype = 'e' THEN 'enum'
            WHEN typname = 'citext' THEN 'citext'
            WHEN t.oid >= 16384 THEN 'other'
            WHEN typname IN ('text', 'varchar') THEN 'text'
            WHEN typname IN ('int2', 'int4', 'int8') THEN 'integer'
            WHEN typname IN ('float4', 'float8') THEN 'float'
            WHEN typname IN ('date', 'timestamp', 'timestamptz') THEN 'date'
            WHEN typname IN ('json', 'jsonb') THEN 'json'
            WHEN typname IN ('bpchar', 'bytea', 'numeric', 'uuid', 'inet', 'bool') THEN typname
            ELSE 'other' END AS kind,
        (SELECT string_agg(concat_ws(' ', part, attnum, attname, atttypid), ',' ORDER BY part, attnum)
         FROM parts p JOIN pg_type y ON y.oid = part JOIN pg_attribute ON attrelid = y.typrelid
         WHERE p.oid = l.oid AND attnum > 0) AS fields
    FROM layers l JOIN pg_type t ON t.oid = base WHERE typtype <> 'd' AND (typcategory <> 'A' OR is_array)
),
sequences AS MATERIALIZED (
    SELECT relation, number, array_agg(DISTINCT format('%I.%I', nspname, relname)) AS sequences FROM (
        SELECT adrelid, adnum, refobjid FROM pg_attrdef d JOIN pg_depend ON (classid, objid) = (d.tableoid, d.oid)
        WHERE refclassid = 'pg_class'::regclass
        UNION ALL
        SELECT refobjid, refobjsubid, objid FROM pg_depend
        WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjsubid > 0
    ) s (relation, number, sequence) JOIN pg_class c ON c.oid = sequence JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind = 'S' GROUP BY relation, number
),
checks AS MATERIALIZED (
    SELECT relation, number, array_agg(pg_get_constraintdef(oid) ORDER BY conname) AS checks FROM (
        SELECT conrelid, conkey[1], oid, conname FROM pg_constraint WHERE contype = 'c' AND cardinality(conkey) = 1
        UNION ALL
        SELECT attrelid, attnum, c.oid, conname
        FROM pg_constraint c JOIN layers l ON base = contypid JOIN pg_attribute ON atttypid = l.oid
        WHERE contype = 'c' AND attrelid >= 16384
    ) c (relation, number, oid, conname) GROUP BY relation, number
),
columns AS (
    SELECT attrelid, json_agg(json_build_object(
        'name', attname, 'number', attnum, 'kind', kind, 'is_array', is_array,
        'type_name', format_type(atttypid, -1), 'signature', concat_ws(' ', atttypid, atttypmod, md5(fields)),
        'max_chars', CASE WHEN typname IN ('varchar', 'bpchar') THEN nullif(greatest(atttypmod, modifier), -1) - 4 END,
        'is_not_null', attnotnull OR is_not_null, 'is_generated', attgenerated <> '',
        'has_generator',
            attidentity <> '' OR coalesce(pg_get_expr(adbin, adrelid) ~ '^\(?nextval\(|uuid\w*\(\)$', false),
        'sequences', coalesce(sequences, '{}'), 'checks', coalesce(checks, '{}'),
        'expression', pg_get_expr(adbin, adrelid),
        'inputs', ARRAY(SELECT (regexp_matches(adbin, ':varattno (\d+)', 'g'))[1]::int)
    ) ORDER BY attnum) AS columns
    FROM pg_attribute JOIN types ON types.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    LEFT JOIN sequences s ON (s.relation, s.number) = (attrelid, attnum)
    LEFT JOIN checks c ON (c.relation, c.number) = (attrelid, attnum)
    WHERE attrelid >= 16384 AND attnum > 0 AND NOT attisdropped GROUP BY attrelid
),
tables AS (
    SELECT c.oid::int8, nspname || '.' || relname AS name, format('%I.%I', nspname, relname) AS sql_name,
        relkind AS kind, relpersistence = 'p' AS is_logged, relispopulated AS is_populated,
        pg_table_size(c.oid) AS size_bytes, config.filter AS extension_filter, coalesce(columns, '[]') AS columns,
        ARRAY(SELECT inhparent::int8 FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno) AS parents,
        ARRAY(
            SELECT unnest(partattrs::int2[] || ARRAY(SELECT (regexp_matches(partexprs, ':varattno (\d+)', 'g'))[1]::int2))
            FROM pg_partitioned_table WHERE partrelid = c.oid
        ) AS partition_key,
        ARRAY(
            SELECT json_build_object(
                'name', (SELECT relname FROM pg_class WHERE oid = indexrelid),
                'are_nulls_distinct', NOT indnullsnotdistinct, 'is_immediate', indimmediate, 'is_primary', indisprimary,
                'is_plain', indexprs IS NULL AND indpred IS NULL AND NOT indisexclusion,
                'columns', array_remove((indkey::int2[])[:indnkeyatts - 1], 0::int2)
                    || ARRAY(SELECT (regexp_matches(indexprs, ':varattno (\d+)', 'g'))[1]::int2),
                'condition_columns', ARRAY(SELECT (regexp_matches(indpred, ':varattno (\d+)', 'g'))[1]::int))
            FROM pg_index WHERE indrelid = c.oid AND indisvalid AND (indisunique OR indisexclusion)
        ) AS unique_keys,
        ARRAY(
            SELECT json_build_object(
                'name', conname, 'columns', conkey, 'table', confrelid::int8, 'referenced', confkey,
                'operators', ARRAY(
                    SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname)
                    FROM unnest(conpfeqop) WITH ORDINALITY u (oid, place) JOIN pg_operator USING (oid) ORDER BY place),
                'is_derived', EXISTS (SELECT FROM pg_constraint WHERE oid = k.conparentid AND confrelid <> k.confrelid))
            FROM pg_constraint k WHERE conrelid = c.oid AND contype = 'f' ORDER BY conname
        ) AS foreign_keys,
        ARRAY(
            SELECT json_build_object(
                'name', i.relname, 'is_unique', indisunique, 'is_exclusion', indisexclusion,
                'definition', CASE WHEN indisexclusion THEN (
                    SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE (conrelid, conindid) = (c.oid, i.oid) AND contype <> 'f'
                ) ELSE substr(pg_get_indexdef(i.oid), 1 + length(format(
                    'CREATE %sINDEX %I ON %I.%I ', CASE WHEN indisunique THEN 'UNIQUE ' END, i.relname, nspname, c.relname)))
                END)
            FROM pg_index JOIN pg_class i ON i.oid = indexrelid
            WHERE indrelid = c.oid AND c.relkind = 'r' AND indisvalid
                AND (indisunique OR indisexclusion OR indexprs IS NOT NULL OR indpred IS NOT NULL)
        ) AS indexes,
        ARRAY(
            SELECT unnest(conkey) FROM pg_constraint WHERE conrelid = c.oid AND contype = 'c'
            UNION
            SELECT (regexp_matches(concat(indexprs, indpred), ':varattno (\d+)', 'g'))[1]::int2
            FROM pg_index WHERE indrelid = c.oid
        ) AS checked_columns,
        ARRAY(SELECT conname FROM pg_constraint WHERE conrelid = c.oid AND NOT convalidated) AS unvalidated,
        c.oid IN (
            SELECT attrelid FROM pg_constraint JOIN parts ON part = contypid JOIN pg_attribute ON atttypid = parts.oid
            WHERE NOT convalidated
        ) AS has_unvalidated_domain,
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R'))
            OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_enabled IN ('A', 'R')) AS fires_on_replica
    FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace LEFT JOIN columns ON attrelid = c.oid
    LEFT JOIN (SELECT unnest(extconfig) AS oid, unnest(extcondition) AS filter FROM pg_extension) config
        ON config.oid = c.oid
    WHERE relkind IN ('r', 'p', 'm') AND nspname !~ '^(pg_|information_schema$|ogel_history$)'
        AND (config.oid IS NOT NULL OR NOT EXISTS (
            SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'))
)
SELECT json_build_object(
    'name', datname, 'oid', d.oid::int8,
    'tables', (SELECT coalesce(json_agg(tables ORDER BY name), '[]') FROM tables),
    'functions', ARRAY(
        SELECT json_build_object(
            'name', proname, 'definition', concat_ws(' ', p.oid::regprocedure, prosrc, pg_get_function_sqlbody(p.oid)))
        FROM pg_proc p WHERE p.oid >= 16384 AND NOT pg_is_other_temp_schema(pronamespace)
            AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p.tableoid, p.oid, 'e'))),
    'extensions', ARRAY(SELECT extname FROM pg_extension),
    'has_large_objects', EXISTS (SELECT FROM pg_largeobject_metadata),
    'settings', ARRAY(
        SELECT DISTINCT lower(split_part(setting, '=', 1)) FROM pg_db_role_setting, unnest(setconfig) AS setting
        WHERE setdatabase IN (0, d.oid) AND (setdatabase, setrole) <> (0, 0) AND setrole <> current_user::regrole))
FROM pg_database d WHERE datname = current_database()
