//! The SQL that compares one table on two computes, and leaves the pairs of old and new rows on the second.

use std::ops::Range;

use ogel_api::history::TableColumns;

use crate::{
    catalog::{Column, Table},
    quote::{join, text_array, text_of},
};

/// The row versions of the compared blocks that the other side also has.
pub const THEIR_VERSIONS: &str = "pg_temp.their_versions";
pub const OLD_ROWS: &str = "pg_temp.old_rows";
/// Creates the tables that each comparison uses again.
pub const CREATE_WORK_TABLES: &str = r#"
    CREATE TEMP TABLE IF NOT EXISTS own_versions (tid tid, xid int8);
    CREATE TEMP TABLE IF NOT EXISTS their_versions (tid tid, xid int8);
    CREATE TEMP TABLE IF NOT EXISTS old_rows (v text[] COLLATE "C");
    CREATE TEMP TABLE IF NOT EXISTS new_rows (v text[] COLLATE "C")"#;
pub const CLEAR_WORK_TABLES: &str =
    "TRUNCATE pg_temp.own_versions, pg_temp.their_versions, pg_temp.old_rows, pg_temp.new_rows";

/// An index into the two states of a comparison.
pub const OLD: usize = 0;
pub const NEW: usize = 1;

#[derive(Debug, Clone)]
pub struct Blocks {
    /// Inclusive.
    pub ranges: Vec<[u32; 2]>,
    /// The transaction IDs that were assigned after the histories forked.
    pub new_xids: Range<u64>,
}

#[derive(Debug, Clone)]
pub struct Comparison {
    /// Makes the names of its temporary tables unique.
    pub number: usize,
    /// As in the new state, if it exists there.
    pub table: Table,
    /// The name in each state that has the table.
    pub names: [Option<String>; 2],
    /// The table's file in the old state.
    pub(crate) old_file: u32,
    pub columns: Vec<Column>,
    /// For each of `columns`, the expression of its text in the old state.
    pub(crate) old_values: Vec<String>,
    /// Positions in `columns`. Without a key, the table is a multiset.
    pub key: Vec<usize>,
    /// `None` compares the entire table.
    pub blocks: Option<Blocks>,
}

/// Sort expressions for the pairs, each followed by a comma. They give the index order of integers and UUIDs.
pub(crate) fn by_key(key: &[usize]) -> String {
    let value = |at: &usize| format!("(coalesce(old_row, new_row))[{}]", at + 1);
    join(key.iter().map(|at| format!("length({0}), {0}, ", value(at))), "")
}

impl Comparison {
    /// The temporary table of the pairs.
    pub fn pairs(&self) -> String {
        format!("pg_temp.pairs_{}", self.number)
    }

    pub fn create_pairs(&self) -> String {
        format!(r#"CREATE TABLE {} (old_row text[] COLLATE "C", new_row text[] COLLATE "C")"#, self.pairs())
    }

    /// Lists the visible row versions of the blocks, without reading any value. `None` if the entire table is compared.
    pub fn list_versions(&self, side: usize) -> Option<String> {
        let (blocks, table) = (self.blocks.as_ref()?, self.names[side].as_ref()?);
        let [firsts, lasts] = [0, 1].map(|end| join(blocks.ranges.iter().map(|range| range[end]), ","));
        Some(format!(
            "SET LOCAL enable_seqscan = off;
             INSERT INTO pg_temp.own_versions
             SELECT v.* FROM unnest('{{{firsts}}}'::int8[], '{{{lasts}}}'::int8[]) r(first, last), LATERAL (
                 SELECT t.ctid, t.xmin::text::int8 FROM ONLY {table} t
                 WHERE t.ctid >= format('(%s,0)', r.first)::tid AND t.ctid <= format('(%s,65535)', r.last)::tid
                 OFFSET 0) v"
        ))
    }

    /// Selects the versions that are the same row if the other side has them too. R2: branches reuse the transaction
    /// IDs that were assigned after the fork.
    pub fn shareable_versions(&self) -> Option<String> {
        let Range { start, end } = self.blocks.as_ref()?.new_xids;
        let (start, count, modulus) = (start as u32, end - start, 1u64 << 32);
        Some(format!("SELECT * FROM pg_temp.own_versions WHERE (xid - {start} + {modulus}) % {modulus} >= {count}"))
    }

    /// Selects the rows of one side that may differ. `None` if that side lacks the table.
    pub fn rows(&self, side: usize) -> Option<String> {
        let table = self.names[side].as_ref()?;
        let values = match side {
            OLD => text_array(&self.old_values),
            _ => text_array(self.columns.iter().map(|column| text_of(&column.name))),
        };
        match self.blocks {
            None => Some(format!("SELECT {values} FROM ONLY {table} t")),
            Some(_) => self.changed_rows(side, &values),
        }
    }

    /// Selects expressions over `t` for the listed row versions that the other side lacks.
    pub fn changed_rows(&self, side: usize, values: &str) -> Option<String> {
        let table = self.names[side].as_ref()?;
        Some(format!(
            "SELECT r.* FROM (TABLE pg_temp.own_versions EXCEPT TABLE {THEIR_VERSIONS} ORDER BY 1) m, LATERAL (
                 SELECT {values} FROM ONLY {table} t WHERE t.ctid = m.tid OFFSET 0) r"
        ))
    }

    /// Runs on the new side once it has the old rows. Returns the counts as the JSON of a `TableChanges`.
    pub fn pair_rows(&self) -> String {
        let pairs = self.pairs();
        let fill = self.rows(NEW).map(|rows| format!("INSERT INTO pg_temp.new_rows {rows};")).unwrap_or_default();
        let select = if self.key.is_empty() {
            // R18: a sort of a single column does not count the size of its values against `work_mem`.
            "(SELECT v, NULL::text[] FROM pg_temp.old_rows EXCEPT ALL SELECT v, NULL FROM pg_temp.new_rows) UNION ALL
             (SELECT NULL::text[], v FROM pg_temp.new_rows EXCEPT ALL SELECT NULL, v FROM pg_temp.old_rows)"
                .to_owned()
        } else {
            let same = join(self.key.iter().map(|at| format!("o.v[{0}] = n.v[{0}]", at + 1)), " AND ");
            format!(
                "SELECT o.v, n.v FROM pg_temp.old_rows o FULL JOIN pg_temp.new_rows n ON {same}
                 WHERE o.v IS DISTINCT FROM n.v"
            )
        };
        format!(
            "{fill} {}; INSERT INTO {pairs} {select};
             SELECT json_build_object('inserted', count(*) - count(old_row), 'deleted', count(*) - count(new_row),
                 'updated', count(*) FILTER (WHERE old_row IS NOT NULL AND new_row IS NOT NULL)) FROM {pairs}",
            self.create_pairs()
        )
    }

    /// Whether the target's table has another file than in the old state.
    pub(crate) fn is_rewritten_in(&self, target: &Table) -> bool {
        target.file != self.old_file
    }

    /// Selects the JSON of a `HistoryLine` for each pair: deletions, updates, then insertions, in the order of the key.
    pub fn row_lines(&self, limit: Option<u64>) -> String {
        let by_key = by_key(&self.key);
        format!(
            "SELECT json_build_object('row', json_build_object('old', old_row, 'new', new_row)) FROM {}
             ORDER BY new_row IS NOT NULL, old_row IS NULL, {by_key} old_row, new_row LIMIT {}",
            self.pairs(),
            limit.map_or(i64::MAX, |limit| i64::try_from(limit).unwrap_or(i64::MAX))
        )
    }

    pub fn header(&self) -> TableColumns {
        let columns: Vec<String> = self.columns.iter().map(|column| column.name.clone()).collect();
        let key = self.key.iter().map(|at| columns[*at].clone()).collect();
        TableColumns { table: self.table.name.clone(), columns, key }
    }
}
