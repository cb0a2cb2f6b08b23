-- The source database of the import tests. Objects named superuser_* cannot be imported.
CREATE ROLE app_owner LOGIN PASSWORD 'owner secret' CREATEDB;
CREATE ROLE app_rw LOGIN PASSWORD 'rw secret' CONNECTION LIMIT 50 VALID UNTIL '2100-01-01';
CREATE ROLE "Report Readers" NOLOGIN;
CREATE ROLE admin LOGIN PASSWORD 'admin secret' SUPERUSER REPLICATION;
GRANT "Report Readers" TO app_rw;
GRANT pg_monitor, pg_read_server_files TO admin;
ALTER ROLE app_rw SET work_mem = '5MB';
COMMENT ON ROLE app_rw IS 'the application';
CREATE DATABASE shop OWNER app_owner TEMPLATE template0 LC_COLLATE 'C' LC_CTYPE 'C';
ALTER DATABASE shop SET statement_timeout = '5min';
\connect shop
CREATE EXTENSION pg_trgm;
CREATE EXTENSION citext;
CREATE SCHEMA sales AUTHORIZATION app_owner;
GRANT USAGE ON SCHEMA sales TO app_rw, "Report Readers";
CREATE TYPE sales.mood AS ENUM ('sad', 'ok');
CREATE TABLE sales.customer (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    name text NOT NULL,
    email citext UNIQUE,
    moods sales.mood[],
    tenant name NOT NULL DEFAULT 'app_rw',
    length int GENERATED ALWAYS AS (length(name)) STORED
);
CREATE INDEX ON sales.customer USING gin (name gin_trgm_ops);
COMMENT ON TABLE sales.customer IS E'a comment; with\n\\! lines\n-- that look like commands';
CREATE TABLE sales.orders (
    id bigserial,
    customer bigint REFERENCES sales.customer,
    day date NOT NULL,
    total numeric,
    ratio float8,
    PRIMARY KEY (id, day)
) PARTITION BY RANGE (day);
CREATE TABLE sales.orders_old PARTITION OF sales.orders FOR VALUES FROM (MINVALUE) TO ('2026-01-01');
CREATE TABLE sales.orders_new PARTITION OF sales.orders DEFAULT;
CREATE INDEX ON sales.orders (customer);
CREATE TABLE public.keyless (number int, note text);
CREATE TABLE public.documents (number int, body json);
CREATE TABLE public."Append Only" (id serial PRIMARY KEY, at timestamptz DEFAULT clock_timestamp());
CREATE TABLE public.doubled (number int, twice int GENERATED ALWAYS AS (2 * number) STORED);
CREATE TABLE public.no_columns ();
CREATE UNLOGGED TABLE public.cache (id int PRIMARY KEY);
CREATE FUNCTION sales.log_change() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
    AS $$ BEGIN INSERT INTO public."Append Only" DEFAULT VALUES; RETURN NULL; END $$;
CREATE TRIGGER log_change AFTER INSERT ON sales.customer FOR EACH ROW EXECUTE FUNCTION sales.log_change();
ALTER TABLE sales.customer ENABLE ALWAYS TRIGGER log_change;
CREATE VIEW sales.names AS SELECT name FROM sales.customer;

INSERT INTO sales.customer (name, email, moods, tenant)
    SELECT E'Zoë\t\\. ' || i, i || '@example.com', '{sad,ok}', CASE i % 2 WHEN 0 THEN 'app_rw' ELSE 'other' END
    FROM generate_series(1, 200) i;
INSERT INTO sales.orders (customer, day, total, ratio)
    SELECT 1 + i % 200, date '2025-01-01' + i, i / 7.0, i / 3::float8 FROM generate_series(1, 1000) i;
INSERT INTO public.keyless SELECT i % 20, 'note' FROM generate_series(1, 50) i;
INSERT INTO public.documents SELECT i, '{"a": 1}' FROM generate_series(1, 20) i;
INSERT INTO public.no_columns SELECT FROM generate_series(1, 3);
INSERT INTO public.cache VALUES (1), (2);
CREATE MATERIALIZED VIEW sales.totals AS SELECT day, total FROM sales.orders WHERE id <= 10 WITH NO DATA;
SELECT lo_from_bytea(4711, '\x00ff5c2e0a'), lo_from_bytea(4712, repeat('x', 100000)::bytea);
ALTER LARGE OBJECT 4711 OWNER TO app_owner;
GRANT SELECT ON LARGE OBJECT 4711 TO app_rw;
COMMENT ON LARGE OBJECT 4712 IS 'large';

ALTER TABLE sales.customer OWNER TO app_owner;
ALTER TABLE sales.orders OWNER TO app_owner;
ALTER TABLE sales.orders_old OWNER TO app_owner;
ALTER TABLE sales.orders_new OWNER TO app_owner;
ALTER MATERIALIZED VIEW sales.totals OWNER TO app_owner;
-- This owner cannot create objects in the schema.
ALTER TABLE public.keyless OWNER TO app_rw;
ALTER TABLE public."Append Only" OWNER TO app_owner;
REVOKE UPDATE, DELETE, REFERENCES, TRIGGER ON public."Append Only" FROM app_owner;
REFRESH MATERIALIZED VIEW sales.totals;
ALTER TABLE sales.customer ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON sales.customer TO app_rw USING (tenant = current_user);
GRANT SELECT, INSERT, UPDATE ON sales.customer TO app_rw;
GRANT SELECT (name) ON sales.customer TO "Report Readers";
GRANT SELECT ON sales.orders TO app_rw WITH GRANT OPTION;
GRANT SELECT ON sales.orders TO "Report Readers";
SET ROLE app_rw;
GRANT SELECT ON sales.orders TO admin;
RESET ROLE;
ALTER DEFAULT PRIVILEGES FOR ROLE app_owner IN SCHEMA sales GRANT SELECT ON TABLES TO "Report Readers";

CREATE FOREIGN DATA WRAPPER superuser_wrapper;
CREATE FUNCTION public.on_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN END $$;
CREATE EVENT TRIGGER drop_trigger ON sql_drop EXECUTE FUNCTION public.on_ddl();
