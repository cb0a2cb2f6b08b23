//! Advances sequences past the rows that an undo or merge inserts (R15).

use serde::Deserialize;

use crate::quote::{join, literal};

/// The value that a sequence has reached in the source state.
#[derive(Debug, Clone, Deserialize)]
pub struct Sequence {
    pub name: String,
    value: i64,
}

/// Returns one JSON array of [`Sequence`]: those that `tables` own or use in a default, and those among `relations`.
pub fn query(tables: &[u32], relations: &[u32]) -> String {
    let (tables, relations) = (join(tables, ","), join(relations, ","));
    format!(
        "WITH tables(oid) AS (
             SELECT unnest('{{{tables}}}'::oid[])
             UNION SELECT a.relid FROM unnest('{{{tables}}}'::oid[]) t, pg_partition_ancestors(t) a
         ), linked(oid) AS (
             SELECT unnest('{{{relations}}}'::oid[])
             UNION SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass
                 AND refclassid = 'pg_class'::regclass AND refobjid IN (TABLE tables)
             UNION SELECT d.refobjid FROM pg_attrdef a JOIN pg_depend d ON d.objid = a.oid
                 WHERE d.classid = 'pg_attrdef'::regclass AND d.refclassid = 'pg_class'::regclass
                 AND a.adrelid IN (TABLE tables))
         SELECT coalesce(json_agg(s ORDER BY s.name), '[]') FROM (
             SELECT seqrelid::regclass::text AS name, pg_sequence_last_value(seqrelid) AS value
             FROM pg_sequence WHERE NOT seqcycle AND seqrelid IN (TABLE linked) OFFSET 0) s
         WHERE s.value IS NOT NULL"
    )
}

impl Sequence {
    /// Returns a row if the target has the sequence.
    pub fn exists(&self) -> String {
        format!("SELECT 1 FROM pg_sequence WHERE seqrelid = to_regclass({}) AND NOT seqcycle", literal(&self.name))
    }

    fn select_if_behind(&self, expression: &str) -> String {
        let Self { name, value } = self;
        format!(
            "SELECT {expression} FROM {name} q, pg_sequence s WHERE s.seqrelid = {}::regclass
             AND sign(s.seqincrement::numeric) * ({value}::numeric - q.last_value) >= q.is_called::int",
            literal(name)
        )
    }

    /// Returns a row if the target's sequence could return a value that the source has used.
    pub fn is_behind(&self) -> String {
        self.select_if_behind("1")
    }

    /// `ALTER SEQUENCE` blocks `nextval`, so that the sequence cannot move back, and makes `setval` transactional.
    pub fn advance(&self) -> String {
        let set = self.select_if_behind(&format!("setval(s.seqrelid, {})", self.value));
        format!("ALTER SEQUENCE {} NO CYCLE; {set}", self.name)
    }
}
