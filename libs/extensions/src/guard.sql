/* Added by OgelBase. Owners of databases may create this extension, and this script runs with a superuser's rights, in a schema that they have chosen.
   A function or an operator that they have made there must not be what the script calls. */
DO $guard$
DECLARE
	schemas pg_catalog.oid[];
	names pg_catalog.name[] := '{CALLED}';
	planted pg_catalog.text;
BEGIN
	IF EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = SESSION_USER AND rolsuper) THEN
		RETURN;
	END IF;
	IF pg_catalog.current_setting('transaction_isolation') <> 'read committed' THEN
		RAISE EXCEPTION 'an extension is created, or updated, in a transaction that is READ COMMITTED';
	END IF;
	/* Nobody makes another one until the script has ended. */
	LOCK TABLE pg_catalog.pg_namespace, pg_catalog.pg_proc, pg_catalog.pg_operator IN SHARE ROW EXCLUSIVE MODE;
	schemas := ARRAY(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = ANY (pg_catalog.current_schemas(false)));
	SELECT made.shown INTO planted FROM (
		SELECT oid::pg_catalog.regprocedure::pg_catalog.text AS shown, proowner AS maker FROM pg_catalog.pg_proc
		WHERE pronamespace = ANY (schemas) AND proname = ANY (names)
		UNION ALL
		SELECT oid::pg_catalog.regoperator::pg_catalog.text, oprowner FROM pg_catalog.pg_operator WHERE oprnamespace = ANY (schemas)
		AND pg_catalog.strpos('OPERATORS'::pg_catalog.text, oprname::pg_catalog.text) > 0
	) AS made WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_roles AS role WHERE role.oid = made.maker AND rolsuper) LIMIT 1;
	IF planted IS NOT NULL THEN
		RAISE EXCEPTION USING
			MESSAGE = pg_catalog.format('%s would run with a superuser''s rights, because the extension''s script calls something of that name', planted),
			HINT = 'Create the extension in a schema of its own (CREATE SCHEMA x; CREATE EXTENSION ... SCHEMA x), or rename what is there.';
	END IF;
END
$guard$;
