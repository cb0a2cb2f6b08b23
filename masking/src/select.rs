//! Builds the expressions that the source evaluates for the table `t`. Keyed rules are applied to their results.

use ogel_util::quote::{identifier, literal};
use ring::digest::{SHA256, digest};
use serde::Serialize;

use crate::{constraints::constant_text, plan::Ruled, rules::Rule, schema::Column};

/// What decides a column's value, besides its rule. The expressions read the original row.
#[derive(Debug, Clone, Default, PartialEq, Serialize)]
pub struct Treatment {
    /// Columns with the same name here get equal results for equal values. Empty in version 1 of the rules.
    pub mapping: String,
    /// The expression on which the offset of a date depends, in place of the date itself.
    pub anchor: Option<String>,
    /// The condition under which the original is copied.
    pub kept_when: Option<String>,
    /// The condition under which the referenced row is omitted.
    pub null_when: Option<String>,
}

pub struct Field<'a> {
    pub column: &'a Column,
    pub rule: &'a Rule,
    pub(crate) treatment: Treatment,
    /// Stands for the mapping.
    pub(crate) scope: u128,
}

impl<'a> Field<'a> {
    pub(crate) fn new((column, rule): Ruled<'a>, treatment: Treatment) -> Self {
        let hash = digest(&SHA256, treatment.mapping.as_bytes());
        let hash = u128::from_be_bytes(*hash.as_ref().first_chunk().expect("the digest has 32 bytes"));
        Self { column, rule, scope: if treatment.mapping.is_empty() { 0 } else { hash }, treatment }
    }

    /// The value of a keyed rule follows the results of `kept_when` and `anchor`, if it has those.
    fn expressions(&self) -> Vec<String> {
        let Treatment { anchor, kept_when, null_when, .. } = &self.treatment;
        let (mut all, mut value) = (Vec::new(), expression((self.column, self.rule)));
        if self.rule.is_keyed() {
            all.extend(kept_when.iter().chain(anchor).cloned());
        } else if let Some(condition) = kept_when {
            let masked = if *self.rule == Rule::Null { "NULL" } else { &value };
            value = format!("CASE WHEN {condition} THEN t.{} ELSE {masked} END", identifier(&self.column.name));
        }
        if let Some(condition) = null_when {
            value = format!("CASE WHEN {condition} THEN NULL ELSE {value} END");
        }
        all.push(value);
        all
    }
}

pub(crate) fn expression((column, rule): Ruled<'_>) -> String {
    let (name, type_name) = (identifier(&column.name), &column.type_name);
    match rule {
        Rule::Null => "NULL::text".to_owned(),
        Rule::Constant(value) => format!("{}::{type_name}", literal(&constant_text(value))),
        Rule::Round(step) => format!("(round(t.{name}::numeric / {step}) * {step})::{type_name}"),
        Rule::Sql(sql) => format!("({sql}\n)::{type_name}"),
        _ => format!("t.{name}"),
    }
}

pub fn select_list(fields: &[Field<'_>]) -> String {
    Vec::from_iter(fields.iter().flat_map(Field::expressions)).join(", ")
}

pub fn name_list(fields: &[Field<'_>]) -> String {
    Vec::from_iter(fields.iter().map(|field| identifier(&field.column.name))).join(", ")
}
