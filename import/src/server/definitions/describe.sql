-- Describes the rows of `objects.sql` or `database.sql` in terms that do not depend on OIDs.
--
-- name       NULL if the catalog and the OID identify the object
-- namespace  0 if the object is in no schema
-- parent     the object whose membership in an extension applies
-- holders    the owner, or the roles of a policy
-- scope      see `Scope`
-- exact      values that must be equal on both servers
-- printed    SQL that PostgreSQL reconstructs
-- local      values that are only compared with earlier ones of the same server
WITH roles AS MATERIALIZED (
    SELECT oid, CASE WHEN rolname = ANY ({replaced_roles}) THEN 'the owner' ELSE quote_ident(rolname) END AS name
    FROM pg_roles UNION ALL SELECT 0, 'PUBLIC'
), described AS MATERIALIZED (
    SELECT o.catalog, o.oid, o.subid, o.printed, o.local,
        coalesce(o.name, (SELECT type || ' ' || identity FROM pg_identify_object(o.catalog, o.oid, o.subid))) AS name,
        CASE WHEN parent IN (SELECT objid FROM pg_depend WHERE deptype = 'e') THEN 'source' ELSE scope END AS scope,
        ROW(exact,
            (SELECT description FROM pg_description WHERE (objoid, classoid, objsubid) = (o.oid, o.catalog, o.subid)),
            ARRAY(SELECT DISTINCT name COLLATE "C" FROM roles WHERE oid = ANY (holders) ORDER BY 1),
            ARRAY(SELECT DISTINCT ROW((SELECT name FROM roles WHERE oid = grantee), privilege_type, is_grantable,
                      (SELECT name FROM roles WHERE oid = grantor))::text COLLATE "C"
                  FROM aclexplode(CASE WHEN cardinality(acl) > 0 THEN acl END)
                  WHERE privilege_type <> {unknown_privilege} ORDER BY 1))::text AS exact
    FROM (
{objects}
    ) AS o (name, catalog, oid, subid, namespace, parent, holders, acl, scope, exact, printed, local)
    WHERE namespace = ANY (0::oid || ARRAY(SELECT oid FROM pg_namespace WHERE {is_imported}))
)
-- The import changes replica identities on the source, so the digest does not include them.
SELECT name, scope, left(md5(ROW(exact, printed, local)::text), 12),
    md5(ROW(exact, (SELECT relreplident FROM pg_class c WHERE (c.tableoid, c.oid, 0) = (catalog, d.oid, subid)
                    AND relkind = 'r' AND {has_replica_identity}))::text),
    CASE WHEN scope <> 'source' THEN printed END
FROM described d WHERE name IS NOT NULL
