-- The objects within a database, on PostgreSQL 12 and later. `describe.sql` explains the columns.
SELECT NULL::text, tableoid, oid, 0, oid, oid, ARRAY[nspowner], coalesce(nspacl, acldefault('n', nspowner)),
    'required'::text, NULL::text, NULL::text, NULL::text
FROM pg_namespace

UNION ALL
SELECT NULL, c.tableoid, c.oid, 0, relnamespace, CASE relkind WHEN 'c' THEN reltype ELSE c.oid END, ARRAY[relowner],
    coalesce(relacl, acldefault((CASE relkind WHEN 'S' THEN 's' ELSE 'r' END)::"char", relowner)),
    CASE relkind WHEN 'f' THEN 'optional' ELSE 'required' END,
    ROW(relkind = 'r' AND relpersistence = 'u', relrowsecurity, relforcerowsecurity, relispopulated, a.columns,
        ARRAY(SELECT option FROM unnest(reloptions) AS option ORDER BY option COLLATE "C"),
        ARRAY(SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = c.oid ORDER BY inhseqno),
        -- A dump cannot preserve the column order of a table that inherits.
        CASE WHEN NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid) THEN a.positions END,
        (SELECT ROW(seqtypid::regtype, seqstart, seqincrement, seqmax, seqmin, seqcache, seqcycle)::text
         FROM pg_sequence WHERE seqrelid = c.oid),
        CASE relkind WHEN 'S' THEN ARRAY(
            SELECT format('%s.%I', refobjid::regclass, attname) FROM pg_depend
            JOIN pg_attribute ON (attrelid, attnum) = (refobjid, refobjsubid)
            WHERE classid = c.tableoid AND objid = c.oid AND refclassid = classid) END)::text,
    concat_ws(' ', a.defaults, pg_get_expr(relpartbound, c.oid), CASE
        WHEN relkind IN ('v', 'm') THEN pg_get_viewdef(c.oid) WHEN relkind = 'p' THEN pg_get_partkeydef(c.oid) END),
    ROW(a.positions, relpersistence, relam, (SELECT ftoptions FROM pg_foreign_table WHERE ftrelid = c.oid))::text
FROM pg_class c, LATERAL (
    SELECT array_agg(attname ORDER BY attnum) AS positions,
        array_agg(ROW(attname, format_type(atttypid, atttypmod), attnotnull, attidentity, attgenerated, attstorage,
            {compression}, nullif(attstattarget, -1), col_description(attrelid, attnum),
            -- OgelBase's PostgreSQL 17 keeps a column's version among its options.
            ARRAY(SELECT option FROM unnest(attoptions) AS option WHERE option !~ '^pg_attver='),
            (SELECT collname FROM pg_collation WHERE oid = attcollation))::text ORDER BY attname) AS columns,
        string_agg(attname || ' DEFAULT ' || pg_get_expr(adbin, adrelid), ', ' ORDER BY attname) AS defaults
    FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped) a
WHERE c.oid >= 16384 AND relkind NOT IN ('i', 'I', 't')

UNION ALL
SELECT NULL, c.tableoid, c.oid, attnum, relnamespace, c.oid, NULL, attacl, 'required', NULL, NULL, NULL
FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
WHERE c.oid >= 16384 AND cardinality(attacl) > 0 AND NOT attisdropped

UNION ALL
-- pg_dump omits invalid indexes, such as those of a running REINDEX CONCURRENTLY.
SELECT NULL, c.tableoid, c.oid, 0, relnamespace, indrelid, NULL, NULL, 'required',
    ROW(indisclustered, indisvalid)::text, pg_get_indexdef(c.oid), indisreplident::text
FROM pg_index JOIN pg_class c ON c.oid = indexrelid WHERE c.oid >= 16384 AND (indisvalid OR relkind = 'I')

UNION ALL
-- PostgreSQL derives inherited constraints from their parents, and its versions name them differently.
SELECT NULL, tableoid, oid, 0, connamespace, greatest(conrelid, contypid), NULL, NULL,
    CASE WHEN contype IN ('c', 'f') AND (NOT conislocal OR conparentid <> 0) THEN 'source' ELSE 'required' END,
    NULL, pg_get_constraintdef(oid), NULL
FROM pg_constraint WHERE oid >= 16384 AND contype NOT IN ('n', 't')

UNION ALL
SELECT NULL, t.tableoid, t.oid, 0, relnamespace, tgrelid, NULL, NULL,
    CASE WHEN EXISTS (SELECT FROM pg_depend WHERE classid = t.tableoid AND objid = t.oid AND deptype = 'P')
        THEN 'source' ELSE 'required' END,
    tgenabled::text, pg_get_triggerdef(t.oid), NULL
FROM pg_trigger t JOIN pg_class c ON c.oid = tgrelid WHERE NOT tgisinternal

UNION ALL
SELECT NULL, r.tableoid, r.oid, 0, relnamespace, ev_class, NULL, NULL, 'required', ev_enabled::text,
    pg_get_ruledef(r.oid), NULL
FROM pg_rewrite r JOIN pg_class c ON c.oid = ev_class WHERE r.oid >= 16384 AND rulename <> '_RETURN'

UNION ALL
SELECT NULL, p.tableoid, p.oid, 0, relnamespace, polrelid, polroles, NULL, 'required',
    ROW(polcmd, polpermissive)::text,
    concat('USING ', pg_get_expr(polqual, polrelid), ' CHECK ', pg_get_expr(polwithcheck, polrelid)), NULL
FROM pg_policy p JOIN pg_class c ON c.oid = polrelid

UNION ALL
SELECT NULL, p.tableoid, p.oid, 0, pronamespace, p.oid, ARRAY[proowner], coalesce(proacl, acldefault('f', proowner)),
    CASE WHEN (lanpltrusted OR prokind = 'a') AND NOT proleakproof AND proconfig IS NULL
        THEN 'required' ELSE 'optional' END,
    ROW(prokind, prosecdef, proisstrict, provolatile, proparallel, proconfig,
        CASE WHEN prokind <> 'a' THEN prosrc END,
        (SELECT ROW(aggkind, aggtransfn, aggfinalfn, aggcombinefn, aggmtransfn, aggminvtransfn, aggmfinalfn,
             aggtranstype::regtype, agginitval, aggminitval)::text FROM pg_aggregate WHERE aggfnoid = p.oid))::text,
    CASE WHEN prokind <> 'a' THEN pg_get_functiondef(p.oid) END, NULL
FROM pg_proc p JOIN pg_language l ON l.oid = prolang
WHERE p.oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = p.tableoid AND objid = p.oid AND deptype = 'i')

UNION ALL
SELECT NULL, t.tableoid, t.oid, 0, typnamespace, t.oid, ARRAY[typowner], coalesce(typacl, acldefault('T', typowner)),
    'required',
    ROW(typtype, typnotnull, format_type(typbasetype, typtypmod),
        (SELECT collname FROM pg_collation WHERE oid = typcollation),
        ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
        (SELECT ROW(rngsubtype::regtype, rngsubdiff)::text FROM pg_range WHERE rngtypid = t.oid))::text,
    pg_get_expr(typdefaultbin, 0), NULL
FROM pg_type t
WHERE t.oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = t.tableoid AND objid = t.oid AND deptype = 'i')

UNION ALL
SELECT format('default privileges of %s on %s%s', (SELECT name FROM roles WHERE oid = defaclrole),
        CASE defaclobjtype WHEN 'r' THEN 'tables' WHEN 'S' THEN 'sequences' WHEN 'f' THEN 'functions'
            WHEN 'T' THEN 'types' WHEN 'n' THEN 'schemas' ELSE 'large objects' END,
        ' in schema ' || nullif(defaclnamespace, 0)::regnamespace),
    tableoid, oid, 0, defaclnamespace, oid, NULL, defaclacl, 'required', NULL, NULL, NULL
FROM pg_default_acl

UNION ALL
SELECT NULL, tableoid, oid, 0, stxnamespace, stxrelid, ARRAY[stxowner], NULL, 'required', NULL,
    pg_get_statisticsobjdef(oid), to_jsonb(s) ->> 'stxstattarget'
FROM pg_statistic_ext s

UNION ALL
SELECT NULL, tableoid, oid, 0, collnamespace, oid, ARRAY[collowner], NULL, 'required', collisdeterministic::text, NULL,
    (to_jsonb(c) - 'collversion')::text
FROM pg_collation c WHERE oid >= 16384

UNION ALL
SELECT NULL, tableoid, oid, 0, oprnamespace, oid, ARRAY[oprowner], NULL, 'required',
    ROW(oprcode, oprrest, oprjoin, oprcom::regoperator, oprnegate::regoperator, oprcanmerge, oprcanhash)::text, NULL, NULL
FROM pg_operator WHERE oid >= 16384 AND oprcode <> 0

UNION ALL
SELECT NULL, tableoid, oid, 0, connamespace, oid, ARRAY[conowner], NULL, 'required',
    ROW(conforencoding, contoencoding, conproc, condefault)::text, NULL, NULL
FROM pg_conversion WHERE oid >= 16384

UNION ALL
SELECT NULL, tableoid, oid, 0, dictnamespace, oid, ARRAY[dictowner], NULL, 'required',
    (SELECT tmplname::text FROM pg_ts_template WHERE oid = dicttemplate), dictinitoption, NULL
FROM pg_ts_dict WHERE oid >= 16384

UNION ALL
SELECT NULL, tableoid, oid, 0, cfgnamespace, oid, ARRAY[cfgowner], NULL, 'required',
    ARRAY(SELECT ROW(maptokentype, mapdict::regdictionary)::text FROM pg_ts_config_map WHERE mapcfg = c.oid
          ORDER BY maptokentype, mapseqno)::text, NULL, NULL
FROM pg_ts_config c WHERE oid >= 16384

UNION ALL
SELECT NULL, tableoid, oid, 0, 0::oid, oid, ARRAY[pubowner], NULL, 'optional',
    ROW(puballtables, pubinsert, pubupdate, pubdelete, pubtruncate, ARRAY(
        SELECT prrelid::regclass::text FROM pg_publication_rel WHERE prpubid = p.oid
        ORDER BY prrelid::regclass::text COLLATE "C"))::text, NULL,
    ROW(p, ARRAY(SELECT (to_jsonb(r) - 'oid' - 'prrelid')::text FROM pg_publication_rel r WHERE prpubid = p.oid
                 ORDER BY 1))::text
FROM pg_publication p WHERE pubname !~ '^ogel_(import|way_back)_'

UNION ALL
-- The target can have another version of an extension, and pg_dump does not preserve its owner.
SELECT NULL, tableoid, oid, 0, 0::oid, oid, NULL, NULL, 'optional', extnamespace::regnamespace::text, NULL, extversion
FROM pg_extension WHERE extname <> 'plpgsql'

UNION ALL
SELECT NULL, catalog, oid, 0, namespace, oid, NULL, NULL, 'optional', NULL, NULL, definition FROM (
    SELECT tableoid, oid, 0::oid, o::text FROM pg_am o
    UNION ALL SELECT tableoid, oid, 0::oid, o::text FROM pg_cast o
    UNION ALL SELECT tableoid, oid, 0::oid, o::text FROM pg_event_trigger o
    UNION ALL SELECT tableoid, oid, 0::oid, o::text FROM pg_foreign_data_wrapper o
    UNION ALL SELECT tableoid, oid, 0::oid, o::text FROM pg_foreign_server o
    UNION ALL SELECT tableoid, oid, 0::oid, o::text FROM pg_language o
    UNION ALL SELECT tableoid, oid, opcnamespace, o::text FROM pg_opclass o
    UNION ALL SELECT tableoid, oid, opfnamespace, o::text FROM pg_opfamily o
    UNION ALL SELECT tableoid, oid, 0::oid, o::text FROM pg_transform o
    UNION ALL SELECT tableoid, oid, prsnamespace, o::text FROM pg_ts_parser o
    UNION ALL SELECT tableoid, oid, tmplnamespace, o::text FROM pg_ts_template o
) AS o (catalog, oid, namespace, definition)
WHERE oid >= 16384 AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = o.oid AND deptype = 'i')
