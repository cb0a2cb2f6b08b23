/* compute-ext/ogel--1.0--1.1.sql */

-- complain if script is sourced in psql, rather than via ALTER EXTENSION
\echo Use "ALTER EXTENSION ogel UPDATE" to load this file. \quit

-- This runs with a superuser's rights in a schema that the database's owner may have filled: so it calls nothing, and names each type's schema.
CREATE FUNCTION ogel.wait_for(lsn pg_catalog.pg_lsn, timeout pg_catalog.interval DEFAULT NULL) RETURNS pg_catalog.pg_lsn
AS 'MODULE_PATHNAME', 'ogel_wait_for' LANGUAGE C VOLATILE PARALLEL UNSAFE;
COMMENT ON FUNCTION ogel.wait_for(pg_catalog.pg_lsn, pg_catalog.interval) IS 'Waits until this replica has replayed a position, and returns the one that it has; later statements see what was committed up to there';
