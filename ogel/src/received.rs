//! Responses that commands read through a type, and print for `--json`.
//!
//! The server may be of a later release than this command, so the output must keep the fields that the type lacks.

use std::ops::Deref;

use anyhow::Context;
use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, DeserializeOwned},
    ser,
};
use serde_json::Value;

pub const NOT_UNDERSTOOD: &str = "could not parse the response of the control plane";

/// Reads a response of the control plane as its type.
pub fn parse<T: DeserializeOwned>(response: Value) -> anyhow::Result<T> {
    serde_json::from_value(response).context(NOT_UNDERSTOOD)
}

/// A `T` with the JSON that it was read from. It serializes as that JSON, plus the defaults of the fields that a server
/// of an earlier release has omitted.
#[derive(Debug, Clone)]
pub struct Received<T> {
    pub typed: T,
    pub raw: Value,
}

/// For a value that this command has created instead of the server.
impl<T: Serialize> From<T> for Received<T> {
    fn from(typed: T) -> Self {
        Self { raw: serde_json::json!(typed), typed }
    }
}

impl<T> Deref for Received<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Received<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = Value::deserialize(deserializer)?;
        Ok(Self { typed: serde_json::from_value(raw.clone()).map_err(de::Error::custom)?, raw })
    }
}

impl<T: Serialize> Serialize for Received<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut merged = serde_json::to_value(&self.typed).map_err(ser::Error::custom)?;
        overlay(&mut merged, &self.raw);
        merged.serialize(serializer)
    }
}

fn overlay(base: &mut Value, raw: &Value) {
    match (base, raw) {
        (Value::Object(base), Value::Object(raw)) => {
            raw.iter().for_each(|(name, raw)| overlay(base.entry(name).or_insert(Value::Null), raw));
        }
        (Value::Array(base), Value::Array(raw)) if base.len() == raw.len() => {
            base.iter_mut().zip(raw).for_each(|(base, raw)| overlay(base, raw));
        }
        (base, raw) => *base = raw.clone(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[derive(Default, Serialize, Deserialize)]
    #[serde(default)]
    struct Node {
        size: u32,
        children: Vec<Node>,
    }

    #[test]
    fn unknown_fields_are_kept_and_omitted_ones_get_their_defaults() {
        let node: Received<Node> = parse(json!({ "size": 1, "new": 2, "children": [{ "newer": [3] }] })).unwrap();
        let child = json!({ "size": 0, "children": [], "newer": [3] });
        assert_eq!((node.size, json!(node)), (1, json!({ "size": 1, "new": 2, "children": [child] })));
    }
}
