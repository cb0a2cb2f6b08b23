//! The numbers R1 to R20 refer to `docs/hazards.md`.

use serde_json::json;

use super::database::Database;

#[test]
fn a_merge_needs_the_migration_on_the_parent() {
    let schema = "CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes VALUES (1), (2)";
    let Some(db) = Database::create(schema) else { return };
    let migration = "ALTER TABLE notes ADD note text DEFAULT 'none'";
    let branch = db.branch(&format!("{migration}; UPDATE notes SET note = NULL WHERE id = 1"));
    db.merge(&branch, json!({})).fails("NOT_ALLOWED", "notes.note");
    db.sql(&format!("{migration}; UPDATE notes SET note = 'main' WHERE id = 2"));
    db.merge(&branch, json!({})).is("applied");
    assert_eq!(db.rows("notes"), ["1|NULL", "2|main"]);
}

#[test]
fn a_merge_is_refused_if_only_the_parent_has_reused_a_name() {
    let schema = "CREATE TABLE goods (id int PRIMARY KEY, price int); INSERT INTO goods VALUES (1, 5)";
    let Some(db) = Database::create(schema) else { return };
    let migration = "ALTER TABLE goods RENAME price TO old_price; ALTER TABLE goods ADD price int";
    let branch = db.branch("INSERT INTO goods VALUES (2, 6)");
    db.sql(migration);
    db.merge(&branch, json!({})).fails("NOT_ALLOWED", "goods.price");
    branch.later.sql(migration);
    db.merge(&branch, json!({})).is("applied");
    assert_eq!(db.rows("goods"), ["1|5|NULL", "2|6|NULL"]);
}

#[test]
fn r13_a_merge_adds_no_table_to_a_publication() {
    let Some(db) = Database::create("CREATE TABLE t (id int PRIMARY KEY)") else { return };
    db.superuser_sql("CREATE PUBLICATION everything FOR ALL TABLES");
    db.merge(&db.branch("INSERT INTO t VALUES (1)"), json!({})).is("applied");
    assert_eq!(db.sql("SELECT tablename FROM pg_publication_tables"), ["t"]);
    assert_eq!(db.rows("t"), ["1"]);
}

#[test]
fn r15_a_merge_advances_every_sequence_that_the_branch_used() {
    let schema =
        "CREATE SEQUENCE up; CREATE SEQUENCE down INCREMENT -3; CREATE SEQUENCE far; CREATE SEQUENCE restarted;
        CREATE SEQUENCE idle; CREATE TABLE t (up int, down int, far int8); SELECT nextval('idle')";
    let Some(db) = Database::create(schema) else { return };
    let branch = db.branch(
        "INSERT INTO t VALUES (nextval('up'), nextval('down'), setval('far', 1e12::int8));
         SELECT setval('restarted', 501, false)",
    );
    db.merge(&branch, json!({})).is("applied");
    let query = "SELECT nextval('up') > up, nextval('down') < down, nextval('far') > far, nextval('restarted') > 500,
        nextval('idle') FROM t";
    assert_eq!(db.sql(query), ["t|t|t|t|2"]);
}

#[test]
fn r16_equal_rows_with_different_children_are_a_conflict() {
    let schema = "CREATE TABLE cart (id serial PRIMARY KEY);
        CREATE TABLE line (cart int REFERENCES cart, sku text, PRIMARY KEY (cart, sku))";
    let Some(db) = Database::create(schema) else { return };
    let order = |sku| format!("INSERT INTO cart DEFAULT VALUES; INSERT INTO line VALUES (1, '{sku}')");
    let (same, different) = (db.branch(&order("a")), db.branch(&order("b")));
    db.sql(&order("a"));
    db.merge(&same, json!({})).is("applied");
    db.merge(&different, json!({})).is("conflicts");
    assert_eq!(db.rows("line"), ["1|a"]);
}

#[test]
fn a_key_that_both_sides_changed_is_a_conflict() {
    let schema = "CREATE TABLE seats (id int PRIMARY KEY, guest text); INSERT INTO seats VALUES (1, 'Ann')";
    let Some(db) = Database::create(schema) else { return };
    let branch = db.branch("UPDATE seats SET id = 2");
    db.sql("UPDATE seats SET id = 3");
    db.merge(&branch, json!({})).is("conflicts");
    assert_eq!(db.rows("seats"), ["3|Ann"]);
}
