//! Undo and merge on one stock server, where a copy of a database stands in for a point in time.
//!
//! Entire tables are compared, as with `--full`. What needs the WAL, a schema dump or the lineage of a branch is tested
//! on clusters, in `test_row_history.py` and `test_undo_and_merge.py`.

mod database;
mod merge;
mod undo;
