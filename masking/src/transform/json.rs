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

    /// Each path has its own mapping, and so have the keys of each object (M12).
    fn member(&mut self, key: &str, value: &RawValue, place: Place<'_>) -> String {
        let (inner, outer) = (place.below(key), self.keyed.scope);
        if let Some(rule) = inner.paths.and_then(|paths| paths.own.as_deref()) {
            self.note_match(rule);
        }
        let is_named = inner.paths.is_some() || inner.rule.is_some();
        let scopes =
            [("keys", ""), ("path", key)].map(|(purpose, name)| self.keyed.inner_scope(purpose, name.as_bytes()));
        self.keyed.scope = scopes[0];
        let key = if is_named { key.into() } else { self.scramble_text(key.as_bytes()) };
        self.keyed.scope = scopes[1];
        let member = format!("{}:{}", string(&key), self.node(value, inner));
        self.keyed.scope = outer;
        member
    }
}

impl Place<'_> {
    fn child(self, key: &str, matches_any: bool) -> Self {
        let paths =
            self.paths.and_then(|paths| paths.children.get(key).or(paths.children.get("*").filter(|_| matches_any)));
        Self { paths, rule: paths.and_then(|paths| paths.own.as_deref()).or(self.rule), ..self }
    }

    /// A key with dots also matches the path that it spells. Where it would otherwise be revealed, a part of that path
    /// is enough.
    fn below(self, key: &str) -> Self {
        let plain = self.child(key, true);
        let Some((first, rest)) = key.split_once('.') else { return plain };
        let is_revealed = plain.rule.is_some_and(Rule::reveals);
        let start = Self { rule: None, ..self }.child(first, false);
        let spelled = rest.split('.').fold(start, |place, part| place.child(part, is_revealed));
        match spelled.paths.is_some() || is_revealed && spelled.rule.is_some() {
            true => Self { rule: spelled.rule.or(self.rule), ..spelled },
            false => plain,
        }
    }
}

/// The paths that have a rule.
pub(super) fn ruled_paths(paths: &JsonRules) -> Vec<(String, &Rule)> {
    let mut all = Vec::new();
    for (key, child) in &paths.children {
        all.extend(child.own.as_deref().map(|rule| (key.clone(), rule)));
        all.extend(ruled_paths(child).into_iter().map(|(path, rule)| (format!("{key}.{path}"), rule)));
    }
    all
}
