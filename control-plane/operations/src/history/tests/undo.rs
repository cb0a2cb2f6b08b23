//! The numbers R1 to R20 refer to `docs/hazards.md`.

use serde_json::json;

use super::database::Database;

const ONE_ROW: &str = "CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 0); INSERT INTO t VALUES (1, 5)";

#[test]
fn conflicts_are_resolved_as_requested() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t SELECT i, i FROM generate_series(1, 4) i";
    for (action, outcome, expected) in
        [("stop", "conflicts", "0 5 0"), ("keep", "applied", "1 5 3"), ("overwrite", "applied", "1 2 3 4")]
    {
        let Some(db) = Database::create(schema) else { return };
        let update = db.commit("UPDATE t SET v = 0");
        db.sql("UPDATE t SET v = 5 WHERE id = 2; DELETE FROM t WHERE id = 4");
        let report = db.undo(&update, json!({"on_conflict": action})).is(outcome);
        let conflicts = report["conflicts"].as_array().unwrap();
        let mut keys = Vec::from_iter(conflicts.iter().map(|conflict| conflict["key"].as_str().unwrap()));
        keys.sort_unstable();
        assert_eq!(keys, ["id=2", "id=4"]);
        assert_eq!(db.sql("SELECT v FROM t ORDER BY id").join(" "), expected);
    }
}

#[test]
fn later_changes_to_a_kept_column_are_not_conflicts() {
    let schema = "CREATE TABLE t (id int PRIMARY KEY, price int, stock int, updated_at int);
        INSERT INTO t VALUES (1, 5, 0, 10), (2, 5, 0, 10)";
    let Some(db) = Database::create(schema) else { return };
    let update = db.commit("UPDATE t SET price = 0, updated_at = 11; INSERT INTO t VALUES (3, 0, 0, 11)");
    db.sql("UPDATE t SET stock = 1, updated_at = 12 WHERE id = 2; UPDATE t SET updated_at = 12 WHERE id = 3");
    db.undo(&update, json!({})).is("conflicts");
    db.undo(&update, json!({"keep_columns": ["updated"]})).fails("NOT_ALLOWED", "updated");
    db.undo(&update, json!({"keep_columns": ["t.updated_at"]})).is("applied");
    assert_eq!(db.rows("t"), ["1|5|0|10", "2|5|1|12"]);
}

#[test]
fn r4_a_renamed_enum_label_blocks_an_undo() {
    let schema = "CREATE TYPE mood AS ENUM ('a', 'b'); CREATE TABLE t AS SELECT 'a'::mood m";
    let Some(db) = Database::create(schema) else { return };
    let delete = db.commit("DELETE FROM t");
    db.sql("ALTER TYPE mood RENAME VALUE 'a' TO 'c'; ALTER TYPE mood RENAME VALUE 'b' TO 'a'");
    db.undo(&delete, json!({})).fails("NOT_ALLOWED", "mood");
    assert!(db.rows("t").is_empty());
}

#[test]
fn r4_restored_rows_follow_each_migration() {
    for (accident, migration, expected) in [
        ("DELETE FROM t", "ALTER TABLE t ADD a int DEFAULT 7, ALTER a SET DEFAULT 8", "1|5|7"),
        ("DELETE FROM t", "ALTER TABLE t ADD a int NOT NULL DEFAULT 7; ALTER TABLE t ALTER a DROP DEFAULT", "1|5|7"),
        ("DELETE FROM t", "ALTER TABLE t RENAME n TO m; ALTER TABLE t ADD n int", "1|5|NULL"),
        ("UPDATE t SET n = 0", "ALTER TABLE t RENAME id TO number", "1|5"),
    ] {
        let Some(db) = Database::create(ONE_ROW) else { return };
        let accident = db.commit(accident);
        db.sql(migration);
        db.undo(&accident, json!({})).is("applied");
        assert_eq!(db.rows("t"), [expected], "{migration}");
    }
}

#[test]
fn r4_an_undo_needs_only_the_key_and_the_changed_columns() {
    let schema = "CREATE TYPE size AS ENUM ('s'); CREATE TYPE other AS ENUM ('a');
        CREATE TABLE t (id int PRIMARY KEY, n int, note varchar(5), cents int, sizes size[]);
        INSERT INTO t VALUES (1, 7, 'x', 3, '{s}'), (2, 7, 'x', 3, '{s}')";
    let Some(db) = Database::create(schema) else { return };
    let (update, delete) = (db.commit("UPDATE t SET n = 0 WHERE id = 1"), db.commit("DELETE FROM t WHERE id = 2"));
    db.sql(
        "ALTER TABLE t ALTER note TYPE text, ALTER cents TYPE bigint USING cents * 100;
         ALTER TYPE other RENAME VALUE 'a' TO 'b'",
    );
    db.undo(&update, json!({})).is("applied");
    db.undo(&delete, json!({})).fails("NOT_ALLOWED", "converted");
    assert_eq!(db.rows("t"), ["1|7|x|300|{s}"]);
}

#[test]
fn r4_a_conversion_that_keeps_the_type_is_refused() {
    let Some(db) = Database::create(ONE_ROW) else { return };
    let delete = db.commit("DELETE FROM t");
    db.sql("ALTER TABLE t ALTER n TYPE int USING n * 100");
    db.undo(&delete, json!({})).fails("NOT_ALLOWED", "column n ");
    assert!(db.rows("t").is_empty());
}

#[test]
fn r4_another_change_does_not_hide_the_conversion_of_a_key() {
    let schema = "CREATE TABLE t (v int, id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1, 0), (2, 2, 20)";
    for change in ["ALTER TABLE t RENAME id TO number", "ALTER TABLE t ALTER v TYPE bigint"] {
        for is_converted in [true, false] {
            let Some(db) = Database::create(schema) else { return };
            let update = db.commit("UPDATE t SET n = 0 WHERE id = 2");
            db.sql(if is_converted {
                "ALTER TABLE t ALTER id TYPE int USING 3 - id"
            } else {
                "CLUSTER t USING t_pkey"
            });
            db.sql(change);
            if is_converted {
                db.undo(&update, json!({})).fails("NOT_ALLOWED", "converted");
                assert_eq!(db.rows("t"), ["1|2|0", "2|1|0"], "{change}");
            } else {
                db.undo(&update, json!({})).is("applied");
                assert_eq!(db.rows("t"), ["1|1|0", "2|2|20"], "{change}");
            }
        }
    }
}

#[test]
fn r4_a_conversion_does_not_affect_the_columns_after_it() {
    let schema = "CREATE TABLE t (v int, id int PRIMARY KEY, n int); INSERT INTO t VALUES (10, 1, 5)";
    let Some(db) = Database::create(schema) else { return };
    let update = db.commit("UPDATE t SET n = 0");
    db.sql("ALTER TABLE t ALTER v TYPE bigint USING v * 100");
    db.undo(&update, json!({})).is("applied");
    assert_eq!(db.rows("t"), ["1000|1|5"]);
}

#[test]
fn r4_an_unknown_value_of_a_later_column_is_a_conflict() {
    let Some(db) = Database::create(ONE_ROW) else { return };
    let delete = db.commit("DELETE FROM t");
    db.sql("ALTER TABLE t ADD lot int DEFAULT 1 + floor(random())");
    db.undo(&delete, json!({})).is("conflicts");
    assert!(db.rows("t").is_empty());
    db.undo(&delete, json!({"on_conflict": "overwrite"})).is("applied");
    assert_eq!(db.rows("t"), ["1|5|1"]);
}

#[test]
fn an_undo_is_refused_after_the_key_was_dropped() {
    let schema =
        "CREATE TABLE staff (id int PRIMARY KEY, role text); INSERT INTO staff VALUES (1, 'admin'), (2, 'user')";
    let Some(db) = Database::create(schema) else { return };
    let update = db.commit("UPDATE staff SET role = 'admin' WHERE id = 2");
    db.sql("ALTER TABLE staff ADD uid int; UPDATE staff SET uid = id; ALTER TABLE staff DROP id");
    db.undo(&update, json!({})).fails("NOT_ALLOWED", "staff");
    assert_eq!(db.rows("staff"), ["admin|1", "admin|2"]);
}

#[test]
fn r7_keys_are_looked_up_with_their_own_operator() {
    let schema = "CREATE EXTENSION citext; CREATE TABLE logins (name citext NOT NULL UNIQUE, n int);
        CREATE TABLE visits (name citext REFERENCES logins (name));
        INSERT INTO logins VALUES ('Ann', 1); INSERT INTO visits VALUES ('ANN')";
    let Some(db) = Database::create(schema) else { return };
    db.undo(&db.commit("UPDATE logins SET name = 'ann'"), json!({})).is("applied");
    assert_eq!(db.rows("logins"), ["Ann|1"]);
    // Compared as text, the restored row would have no parent.
    db.undo(&db.commit("DELETE FROM visits"), json!({})).is("applied");
    assert_eq!(db.rows("visits"), ["ANN"]);
}

#[test]
fn r10_a_trigger_that_fires_for_the_undo_cannot_change_the_result() {
    let schema = "CREATE TABLE stamped AS SELECT 1 id;
        CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.id := 9; RETURN NEW; END';
        CREATE TRIGGER own BEFORE INSERT ON stamped FOR EACH ROW EXECUTE FUNCTION stamp()";
    let Some(db) = Database::create(schema) else { return };
    let delete = db.commit("DELETE FROM stamped");
    for (mode, named) in [("ALWAYS", "stamped"), ("REPLICA", "trigger own")] {
        db.sql(&format!("ALTER TABLE stamped ENABLE {mode} TRIGGER own"));
        db.undo(&delete, json!({})).fails("NOT_ALLOWED", named);
        assert!(db.rows("stamped").is_empty());
    }
}

#[test]
fn r11_a_temporal_foreign_key_is_refused() {
    let schema = "CREATE TABLE rooms (id int4range, open daterange, PRIMARY KEY (id, open WITHOUT OVERLAPS));
        CREATE TABLE stays (id int4range, open daterange,
            CONSTRAINT within FOREIGN KEY (id, PERIOD open) REFERENCES rooms (id, PERIOD open));
        INSERT INTO rooms VALUES ('[1,1]', '(,)'); INSERT INTO stays TABLE rooms";
    let has_temporal_keys = ogel_test_postgres::major() >= 18;
    let Some(db) = has_temporal_keys.then(|| Database::create(schema)).flatten() else { return };
    db.undo(&db.commit("DELETE FROM stays"), json!({})).fails("NOT_ALLOWED", "within");
    assert!(db.rows("stays").is_empty());
}

#[test]
fn r12_a_lock_that_is_not_released_is_reported() {
    let Some(db) = Database::create(ONE_ROW) else { return };
    let (delete, mut holder) = (db.commit("DELETE FROM t"), db.session());
    holder.sql("BEGIN; LOCK t");
    db.undo(&delete, json!({})).fails("LOCKED", &holder.sql("SELECT pg_backend_pid()")[0]);
    assert!(holder.sql("TABLE t").is_empty());
}

/// Every role that may write all tables can create objects there.
#[test]
fn r13_an_undo_runs_no_code_from_a_table_in_the_shared_ledger_schema() {
    let Some(db) = Database::create("CREATE TABLE t AS SELECT generate_series(1, 2) id") else { return };
    db.undo(&db.commit("DELETE FROM t WHERE id = 1"), json!({})).is("applied");
    db.sql(
        "CREATE SEQUENCE calls;
         CREATE TYPE mood AS ENUM ('good');
         CREATE FUNCTION counted(mood) RETURNS json LANGUAGE sql AS $$ SELECT to_json(nextval('public.calls')) $$;
         CREATE CAST (mood AS json) WITH FUNCTION counted;
         DROP VIEW ogel_history.applied;
         CREATE TABLE ogel_history.applied AS SELECT 1 AS xid, 'good'::mood AS relation",
    );
    db.undo(&db.commit("DELETE FROM t WHERE id = 2"), json!({})).is("conflicts");
    assert_eq!(db.sql("SELECT is_called FROM calls"), ["f"]);
}

#[test]
fn r15_an_undo_advances_a_sequence_that_was_moved() {
    let schema = "CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t SELECT FROM generate_series(1, 3)";
    let Some(db) = Database::create(schema) else { return };
    let truncate = db.commit("TRUNCATE t RESTART IDENTITY");
    db.sql("CREATE SCHEMA support; ALTER TABLE t SET SCHEMA support");
    db.undo(&truncate, json!({})).is("applied");
    assert_eq!(db.sql("INSERT INTO support.t DEFAULT VALUES RETURNING id > 3"), ["t"]);
}

#[test]
fn r15_an_open_insert_does_not_block_an_undo() {
    let schema = "CREATE TABLE t (id serial PRIMARY KEY); INSERT INTO t DEFAULT VALUES";
    let Some(db) = Database::create(schema) else { return };
    let (delete, mut application) = (db.commit("DELETE FROM t"), db.session());
    application.sql("BEGIN; INSERT INTO t DEFAULT VALUES");
    assert_eq!(db.undo(&delete, json!({})).is("applied")["locked"], json!([]));
    application.sql("COMMIT");
    assert_eq!(db.rows("t"), ["1", "2"]);
}
