//! The SQL of an import. Each `table` argument is a name that [`describe_table`] has returned, which is quoted.

use ogel_util::quote::{identifier, literal};

use crate::{CsvColumn, TableColumn};

/// Starts the transaction. With the year first, PostgreSQL rejects a date such as 01/02/2026 inside an array or a range
/// instead of guessing. The timeout releases the locks of a client that disappears.
pub const BEGIN: &str = "BEGIN; SET LOCAL DateStyle = 'ISO, YMD'; SET LOCAL client_min_messages = warning; \
    SET LOCAL idle_in_transaction_session_timeout = '5min'";

/// A query with one row: the quoted form of a name as the user typed it, and whether that relation exists.
pub fn describe_table(name: &str) -> String {
    let name = literal(name);
    format!(
        "SELECT pg_catalog.string_agg(pg_catalog.quote_ident(part), '.' ORDER BY place),
                pg_catalog.to_regclass({name}) IS NOT NULL
         FROM pg_catalog.unnest(pg_catalog.parse_ident({name})) WITH ORDINALITY AS parts (part, place)"
    )
}

/// A query whose rows [`table_column`] parses.
pub fn describe_columns(table: &str) -> String {
    format!(
        "WITH RECURSIVE typed AS (
             SELECT attrelid, attnum, atttypid AS type FROM pg_catalog.pg_attribute
             WHERE attrelid = {}::pg_catalog.regclass AND attnum > 0 AND NOT attisdropped
             UNION ALL
             SELECT attrelid, attnum, typbasetype FROM typed JOIN pg_catalog.pg_type t ON t.oid = type WHERE typtype = 'd'
         )
         SELECT attname,
                CASE WHEN typcategory = 'S' AND typnamespace <> 'pg_catalog'::pg_catalog.regnamespace THEN 'text'
                     ELSE pg_catalog.format_type(type, NULL) END,
                attidentity <> '' OR attgenerated <> '' OR coalesce(pg_catalog.pg_get_expr(adbin, adrelid) LIKE 'nextval(%', false),
                attgenerated <> ''
         FROM typed JOIN pg_catalog.pg_attribute USING (attrelid, attnum)
         JOIN pg_catalog.pg_type t ON t.oid = type AND typtype <> 'd'
         LEFT JOIN pg_catalog.pg_attrdef ON adrelid = attrelid AND adnum = attnum
         ORDER BY attnum",
        literal(table)
    )
}

/// Parses a row of [`describe_columns`].
pub fn table_column(row: Vec<String>) -> Option<TableColumn> {
    let [name, r#type, is_automatic, is_generated] = row.try_into().ok()?;
    Some(TableColumn { name, r#type, is_automatic: is_automatic == "t", is_generated: is_generated == "t" })
}

fn joined(columns: &[CsvColumn], format: impl Fn(&CsvColumn) -> String) -> String {
    columns.iter().map(format).collect::<Vec<_>>().join(", ")
}

/// Creates the table.
pub fn create_table(table: &str, columns: &[CsvColumn]) -> String {
    format!(
        "CREATE TABLE {table} ({})",
        joined(columns, |column| format!("{} {}", identifier(&column.name), column.r#type))
    )
}

/// Loads one batch.
pub fn copy(table: &str, columns: &[CsvColumn]) -> String {
    format!("COPY {table} ({}) FROM STDIN", joined(columns, |column| identifier(&column.name)))
}

/// Makes the column `id` of a new table its primary key, if the values allow that.
pub fn add_primary_key(table: &str, columns: &[CsvColumn]) -> Option<String> {
    let body = format!(
        "BEGIN
             ALTER TABLE {table} ADD PRIMARY KEY (id);
         EXCEPTION WHEN unique_violation OR not_null_violation OR program_limit_exceeded THEN NULL;
         END"
    );
    columns.iter().any(|column| column.name == "id").then(|| format!("DO {}", literal(&body)))
}

/// Advances the sequences of the imported columns past the highest value, so that later inserts do not conflict.
/// Deferred constraints are checked first, because a rollback does not undo `setval`.
pub fn advance_sequences(table: &str, columns: &[CsvColumn]) -> String {
    let (table, names) = (literal(table), joined(columns, |column| literal(&column.name)));
    let body = format!(
        "DECLARE counter record; highest numeric;
         BEGIN
             FOR counter IN
                 WITH imported AS (
                     SELECT attrelid, attname, attnum FROM pg_catalog.pg_attribute
                     WHERE attrelid = {table}::pg_catalog.regclass AND attname = ANY (ARRAY[{names}]::name[])
                       AND atttypid = ANY ('{{int2,int4,int8,numeric}}'::pg_catalog.regtype[])
                 ), used AS (
                     SELECT attname, pg_catalog.pg_get_serial_sequence({table}, attname)::pg_catalog.regclass::oid AS id
                     FROM imported
                     UNION
                     SELECT attname, refobjid FROM imported
                     JOIN pg_catalog.pg_attrdef d ON adrelid = attrelid AND adnum = attnum
                     JOIN pg_catalog.pg_depend ON classid = 'pg_catalog.pg_attrdef'::pg_catalog.regclass AND objid = d.oid
                      AND refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass
                 )
                 SELECT attname, seqrelid, seqstart, seqmax
                 FROM used JOIN pg_catalog.pg_sequence ON seqrelid = id WHERE seqincrement > 0
             LOOP
                 EXECUTE pg_catalog.format('SELECT max(%I) FROM %s', counter.attname, {table}) INTO highest;
                 IF highest > coalesce(pg_catalog.pg_sequence_last_value(counter.seqrelid), counter.seqstart - 1) THEN
                     PERFORM pg_catalog.setval(counter.seqrelid, least(highest, counter.seqmax)::bigint);
                 END IF;
             END LOOP;
         END"
    );
    format!("SET CONSTRAINTS ALL IMMEDIATE; DO {}", literal(&body))
}

/// Finds the line of the file, and the column, to which the context of an error in [`copy`] refers.
pub fn error_location(context: &str, lines: &[u64]) -> Option<String> {
    let (_, place) = context.lines().find(|line| line.starts_with("COPY "))?.split_once(", line ")?;
    let (row, rest) = place.split_at(place.bytes().take_while(u8::is_ascii_digit).count());
    let line = lines.get(row.parse::<usize>().ok()?.checked_sub(1)?)?;
    Some(match rest.strip_prefix(", column ") {
        Some(column) => format!("line {line}, column \"{}\"", column.split_once(": ").map_or(column, |(name, _)| name)),
        None => format!("line {line}"),
    })
}
