SELECT c.oid::int8, format('%I.%I', n.nspname, c.relname) AS name, ARRAY[n.nspname, c.relname] AS path,
    c.relfilenode::int8 AS file, c.reltablespace::int8 AS tablespace, c.relkind AS kind, c.relam = 2 AS is_heap,
    c.relpersistence = 'p' AS is_logged,
    ARRAY(
        SELECT json_build_object(
            'name', a.attname, 'number', a.attnum, 'type_name', format_type(a.atttypid, a.atttypmod),
            'type_oid', a.atttypid::int8, 'type_modifier', a.atttypmod, 'is_generated', a.attgenerated <> '',
            'is_not_null', a.attnotnull, 'has_default', a.atthasdef OR a.attidentity <> '',
            'default_oid', (SELECT d.oid::int8 FROM pg_attrdef d WHERE (d.adrelid, d.adnum) = (a.attrelid, a.attnum)),
            'user_types', CASE WHEN a.atttypid < 16384 THEN '{}' ELSE ARRAY(
                WITH RECURSIVE used(oid) AS (
                    SELECT a.atttypid
                    UNION SELECT part.oid FROM used JOIN pg_type y ON y.oid = used.oid, LATERAL (
                        VALUES (y.typelem), (y.typbasetype)
                        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = y.typrelid
                        UNION ALL SELECT rngsubtype FROM pg_range WHERE y.oid IN (rngtypid, rngmultitypid)
                    ) part(oid) WHERE part.oid >= 16384)
                SELECT oid::int8 FROM used) END,
            'missing', array_to_string(a.attmissingval, ''), 'version', a.xmin::text::int8,
            'shares_version', EXISTS(
                SELECT FROM pg_attribute previous, unnest(a.attoptions) o
                WHERE (previous.attrelid, previous.attnum) = (a.attrelid, a.attnum - 1)
                    AND starts_with(o, 'pg_attver=') AND o = ANY (previous.attoptions)),
            'properties', md5(ROW(
                a.attname, a.attnotnull, a.atthasmissing, a.attidentity, a.attstattarget, a.attacl,
                -- PostgreSQL 17.12 keeps a version among the options, which ALTER TYPE changes.
                ARRAY(SELECT o FROM unnest(a.attoptions) o WHERE NOT starts_with(o, 'pg_attver=')),
                a.attinhcount, a.attislocal,
                (SELECT regexp_replace(d.adbin, ':location -?[0-9]+', '', 'g') FROM pg_attrdef d
                 WHERE (d.adrelid, d.adnum) = (a.attrelid, a.attnum)))::text))
        FROM pg_attribute a
        WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v'
        ORDER BY a.attnum
    ) AS columns,
    -- The primary key, or else the oldest unique index that identifies every row.
    coalesce((
        SELECT k.columns FROM pg_index i, LATERAL (
            SELECT count(*) AS usable,
                json_agg(json_build_object(
                    'name', a.attname, 'operator', format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname),
                    'index', i.indexrelid::int8
                ) ORDER BY u.position) AS columns
            FROM generate_series(0, i.indnkeyatts - 1) u(position)
            JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum = i.indkey[u.position]
            JOIN pg_opclass oc ON oc.oid = i.indclass[u.position]
            JOIN pg_amop m ON m.amopfamily = oc.opcfamily AND m.amoplefttype = oc.opcintype
                AND m.amoprighttype = oc.opcintype AND m.amopmethod = 403 AND m.amopstrategy = 3
            JOIN pg_operator o ON o.oid = m.amopopr
            WHERE a.attnotnull AND a.attgenerated = '' AND a.attcollation = i.indcollation[u.position]
                -- Since PostgreSQL 18, a NOT NULL constraint can be NOT VALID.
                AND NOT EXISTS (SELECT FROM pg_constraint v
                    WHERE v.conrelid = c.oid AND v.contype = 'n' AND NOT v.convalidated AND v.conkey[1] = a.attnum)
        ) k
        WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND k.usable = i.indnkeyatts
        ORDER BY i.indisprimary DESC, i.indexrelid LIMIT 1
    ), '[]') AS key,
    ARRAY(
        SELECT json_build_array(pn.nspname, p.relname) FROM pg_partition_ancestors(c.oid) u
        JOIN pg_class p ON p.oid = u.relid JOIN pg_namespace pn ON pn.oid = p.relnamespace
        WHERE c.relispartition AND p.oid <> c.oid
    ) AS ancestors
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
WHERE c.oid >= 16384 AND c.relkind IN ('r', 'p', 'm', 'f') AND c.relpersistence <> 't'
