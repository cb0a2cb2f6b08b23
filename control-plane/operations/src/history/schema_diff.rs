//! Formats the differences between two schema dumps.

use diffy::{DiffOptions, Line};

/// A unified diff. As with `diff -p`, the header of a hunk that begins within a statement has that statement's first
/// line, which names the table or function.
pub fn unified((old_name, old): (&str, &str), (new_name, new): (&str, &str)) -> String {
    if old == new {
        return String::new();
    }
    let mut options = DiffOptions::new();
    options.set_original_filename(old_name.to_owned()).set_modified_filename(new_name.to_owned());
    let patch = options.create_patch(old, new);
    let (old_lines, mut hunks) = (old.lines().collect::<Vec<_>>(), patch.hunks().iter());
    let mut text = String::new();
    for line in patch.to_string().split_terminator('\n') {
        text += line;
        if line.starts_with("@@")
            && let Some(hunk) = hunks.next()
        {
            let start = hunk.old_range().start().saturating_sub(1);
            let context = hunk.lines().iter().take_while(|line| matches!(line, Line::Context(_))).count();
            if let Some(first) = open_statement(&old_lines[..start + context]).filter(|&first| first < start) {
                text.extend([" ", old_lines[first]]);
            }
        }
        text.push('\n');
    }
    text
}

/// The index of the first line of the statement that continues after these lines.
fn open_statement(lines: &[&str]) -> Option<usize> {
    let is_complete = lines.last().is_none_or(|last| last.is_empty() || last.ends_with(';'));
    lines.iter().rposition(|line| line.starts_with("CREATE ") || line.starts_with("ALTER ")).filter(|_| !is_complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = "CREATE TABLE t (\n    a int,\n    b int,\n    c int,\n    d int\n);\n";

    fn header(old: &str, new: &str) -> String {
        unified(("old", old), ("new", new)).lines().nth(2).unwrap().to_owned()
    }

    #[test]
    fn a_hunk_names_the_table_that_gained_a_column() {
        assert_eq!(header(TABLE, &TABLE.replace("d int", "d int,\n    e int")), "@@ -2,5 +2,6 @@ CREATE TABLE t (");
    }

    #[test]
    fn a_new_statement_is_not_attributed_to_the_previous_one() {
        assert_eq!(header(TABLE, &format!("{TABLE}CREATE SCHEMA s;\n")), "@@ -4,3 +4,4 @@");
        assert_eq!(header("", TABLE), "@@ -0,0 +1,6 @@");
    }
}
