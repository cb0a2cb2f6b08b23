//! Matches the compared columns with those of the target, whose schema may have changed since (R4).

use std::ops::Range;

use crate::{
    Refusal,
    catalog::{Column, Table},
    compare::Comparison,
    conversions::Conversions,
    later_columns,
    output::short_name,
    plan::Context,
    quote::{join, text_array},
};

const TEXT: u32 = 25;
const VARCHAR: u32 = 1043;

pub(crate) struct Layout {
    /// The target's columns: the compared ones, its other writable ones, then its generated ones.
    pub columns: Vec<Column>,
    /// The positions in `columns` of the writable columns that were not compared.
    pub extra: Range<usize>,
    /// For each of those, its value in a row that no statement has changed. `None` if that is unknown.
    pub extra_values: Vec<Option<Option<String>>>,
    /// Positions in `columns`. Empty if the comparison has no key.
    pub key: Vec<usize>,
    /// The positions of the columns whose type was changed with an unknown conversion.
    pub converted: Vec<usize>,
    /// The positions of other columns whose conversion the history does not rule out.
    pub possibly_converted: Vec<usize>,
    /// The positions of the columns whose later changes are not conflicts.
    pub kept: Vec<usize>,
    /// The compared columns that the target has dropped.
    pub dropped: Vec<String>,
    /// A relation of the pairs, without those columns.
    pub pairs: String,
}

/// Whether `ALTER TYPE` has left the text of every value as it was. A rewrite may have applied any expression.
fn reads_alike(old: &Column, new: &Column, is_rewritten: bool) -> bool {
    let is_text = |column: &Column| [TEXT, VARCHAR].contains(&column.type_oid);
    !new.was_retyped_since(old) || !is_rewritten && (old.type_oid == new.type_oid || is_text(old) && is_text(new))
}

fn project(pairs: &str, subscripts: &[usize]) -> String {
    let row = |side: &str| {
        let values = text_array(subscripts.iter().map(|at| format!("{side}[{at}]")));
        format!("CASE WHEN {side} IS NOT NULL THEN {values} END AS {side}")
    };
    format!(
        "(SELECT * FROM (SELECT {} FROM {pairs}) p WHERE old_row IS DISTINCT FROM new_row)",
        join(["old_row", "new_row"].map(row), ", ")
    )
}

/// Without a key, an update is a deletion and an insertion. They cancel out if only omitted columns have changed. The
/// constant column lets the sorts spill to disk, as in [`Comparison::pair_rows`].
fn without_equal_rows(pairs: &str) -> String {
    let rows = |side: &str| format!("SELECT {side} AS own, 0 FROM {pairs} p WHERE {side} IS NOT NULL");
    let (old, new) = (rows("old_row"), rows("new_row"));
    format!(
        "(SELECT own AS old_row, NULL::text[] AS new_row FROM ({old} EXCEPT ALL {new}) deleted
          UNION ALL SELECT NULL, own FROM ({new} EXCEPT ALL {old}) inserted)"
    )
}

fn missing_column(table: &Table, column: &Column, context: &Context<'_>) -> Refusal {
    let Context { source, target, .. } = context;
    let hint = match context.is_undo {
        true => "omit the table with --exclude-table; `ogel history XID --rows` prints the changes".to_owned(),
        false => format!("migrate {target} first"),
    };
    Refusal(format!(
        "{source} needs the column {}.{} of type {}, which {target} does not have; hint: {hint}",
        short_name(&table.name),
        column.name,
        column.type_name
    ))
}

impl Layout {
    /// An undo follows the columns of the same table by their numbers. The two branches of a merge number the columns
    /// that they add independently, so it uses the names.
    pub fn new(comparison: &Comparison, table: &Table, context: &Context<'_>) -> Result<Self, Refusal> {
        let by_number = context.is_undo && table.oid == comparison.table.oid;
        let is_rewritten = comparison.is_rewritten_in(table);
        let (mut columns, mut subscripts, mut converted, mut dropped) = (vec![], vec![], vec![], vec![]);
        let mut possibly_converted = Vec::new();
        for (column, subscript) in comparison.columns.iter().zip(1..) {
            let is_same = |own: &&Column| match by_number {
                true => own.number == column.number,
                false => own.name == column.name && own.type_name == column.type_name,
            };
            let is_key = comparison.key.contains(&(subscript - 1));
            match table.writable_columns().find(is_same) {
                Some(own) => {
                    let may_be_converted = by_number && is_rewritten && own.was_altered_since(column);
                    let is_converted_key = may_be_converted && is_key && !table.has_key_index_of(&comparison.table);
                    let place = (comparison.table.oid, column.number);
                    let is_in_history = context.conversions.converted.contains(&place);
                    if is_in_history || is_converted_key || by_number && !reads_alike(column, own, is_rewritten) {
                        converted.push(columns.len());
                    } else if context.conversions.doubtful.contains(&place) {
                        possibly_converted.push(columns.len());
                    }
                    columns.push(own.clone());
                    subscripts.push(subscript);
                }
                // The other columns do not identify a row.
                None if by_number && !is_key => dropped.push(column.name.clone()),
                None => return Err(missing_column(table, column, context)),
            }
        }
        let is_extra = |own: &&Column| columns.iter().all(|column: &Column| column.number != own.number);
        let extras: Vec<Column> = table.writable_columns().filter(is_extra).cloned().collect();
        let extra_values = extras.iter().map(|own| extra_value(comparison, table, own, context)).collect();
        let extra = columns.len()..columns.len() + extras.len();
        columns.extend(extras);
        let is_kept = |at: &usize| context.keep_columns.iter().any(|name| table.is_column_named(&columns[*at], name));
        let kept = (0..extra.end).filter(is_kept).collect();
        columns.extend(table.columns.iter().filter(|column| column.is_generated).cloned());
        let position = |at: &usize| subscripts.iter().position(|subscript| *subscript == at + 1);
        let key = comparison.key.iter().filter_map(position).collect();
        let pairs = match (dropped.is_empty(), comparison.key.is_empty()) {
            (true, _) => comparison.pairs(),
            (false, false) => project(&comparison.pairs(), &subscripts),
            (false, true) => without_equal_rows(&project(&comparison.pairs(), &subscripts)),
        };
        Ok(Self { columns, extra, extra_values, key, converted, possibly_converted, kept, dropped, pairs })
    }
}

fn extra_value(comparison: &Comparison, table: &Table, own: &Column, context: &Context<'_>) -> Option<Option<String>> {
    // The comparison omits a generated column, which `DROP EXPRESSION` turns into an ordinary one.
    let was_generated = |column: &Column| column.is_generated && column.number == own.number;
    if table.oid == comparison.table.oid && comparison.table.columns.iter().any(was_generated) {
        return None;
    }
    let (Conversions { converted, doubtful, .. }, place) = (context.conversions, (table.oid, own.number));
    let may_be_converted = converted.contains(&place) || doubtful.contains(&place);
    // A conversion of NULL is assumed to be NULL.
    later_columns::initial_value(table, own, comparison.is_rewritten_in(table), context.later_values)
        .filter(|value| value.is_none() || !may_be_converted)
}
