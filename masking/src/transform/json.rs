//! Masks a JSON document. Keys can be data too, so both keys and values are scrambled where no rule applies (M1).

use std::collections::BTreeMap;

use serde_json::{Value, value::RawValue};

use super::Masker;
use crate::rules::{JsonRules, Rule};

/// Deeper values become null, which bounds the recursion.
const MAX_DEPTH: usize = 100;

#[derive(Clone, Copy)]
struct Place<'a> {
    paths: Option<&'a JsonRules>,
    /// That of the nearest enclosing path that has one.
    rule: Option<&'a Rule>,
    depth: usize,
}

fn string(bytes: &[u8]) -> String {
    Value::from(String::from_utf8_lossy(bytes)).to_string()
}

impl Masker {
    /// Returns none if the text is not JSON.
    pub(super) fn json(&mut self, paths: &JsonRules, text: &str) -> Option<String> {
        Some(self.node(serde_json::from_str(text).ok()?, Place { paths: Some(paths), rule: None, depth: 0 }))
    }

    /// The type `json` accepts strings that are not valid Unicode. They become null.
    fn node(&mut self, raw: &RawValue, place: Place<'_>) -> String {
        let masked =
            (place.depth < MAX_DEPTH).then(|| self.parsed(raw.get(), Place { depth: place.depth + 1, ..place }));
        masked.flatten().unwrap_or_else(|| "null".into())
    }

    fn parsed(&mut self, text: &str, place: Place<'_>) -> Option<String> {
        let is_last = !text.starts_with(['{', '[']) || place.paths.is_none_or(|paths| paths.children.is_empty());
        Some(match (place.rule.unwrap_or(&Rule::Scramble), text.as_bytes().first()?) {
            (Rule::Keep, _) if is_last => text.to_owned(),
            (Rule::Constant(value), _) if is_last => value.to_string(),
            (Rule::Null, _) | (_, b'n') if is_last => return None,
            (_, b'[') => {
                let items: Vec<&RawValue> = serde_json::from_str(text).ok()?;
                format!("[{}]", items.iter().map(|item| self.node(item, place)).collect::<Vec<_>>().join(","))
            }
            (_, b'{') => {
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(text).ok()?;
                let members = members.iter().map(|(key, value)| self.member(key, value, place));
                format!("{{{}}}", members.collect::<Vec<_>>().join(","))
            }
            (rule, b'"') => string(&self.text(rule, serde_json::from_str::<String>(text).ok()?.as_bytes())),
            (_, b't' | b'f') => "false".into(),
            (Rule::Round(step), _) => {
                Some((text.parse::<f64>().ok()? / step).round() * step).filter(|number| number.is_finite())?.to_string()
            }
            _ => self.scramble_number(text),
        })
    }

    fn member(&mut self, key: &str, value: &RawValue, place: Place<'_>) -> String {
        let paths = place.paths.and_then(|paths| paths.children.get(key).or_else(|| paths.children.get("*")));
        let rule = paths.and_then(|paths| paths.own.as_deref()).or(place.rule);
        let key = if paths.is_some() || rule.is_some() { key.into() } else { self.scramble_text(key.as_bytes()) };
        format!("{}:{}", string(&key), self.node(value, Place { paths, rule, ..place }))
    }
}
