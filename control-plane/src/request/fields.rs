//! Decides what happens to the request fields that a route does not have. Pure.
//!
//! Neon's clients send more fields with each release, so an unknown field is normally ignored. It is refused if the
//! caller could mistake the result for a restricted one, or for other data than it is.

use std::collections::BTreeMap;

use control_plane_catalog::problem::Problem;
use serde_json::{Value, json};
use utoipa::ToSchema;

const ADDRESSES: &str = "restrict the client addresses with settings.allowed_ips";
const ALL_ROWS: &str = "omit the field; a branch always contains all rows of its parent, unchanged";

/// The fields of the Neon API that OgelBase does not implement and cannot ignore, each with a hint.
const UNSUPPORTED: [(&str, &str); 15] = [
    ("audit_log_level", "omit the field, and set log_statement in pg_settings"),
    ("block_public_connections", ADDRESSES),
    ("block_vpc_connections", ADDRESSES),
    ("disabled", "stop the compute with `ogel compute stop`, after which it refuses connections"),
    ("expires_at", "omit the field; only a key or a branch (branch.expires_at) can expire"),
    ("format", "omit the field, or specify sql"),
    ("hipaa", "omit the field"),
    ("init_source", ALL_ROWS),
    ("masking_rules", ALL_ROWS),
    ("preload_libraries", "set shared_preload_libraries in pg_settings"),
    ("quota", "set quotas with `ogel project limits`"),
    ("schema_only", ALL_ROWS),
    ("start_anonymization", ALL_ROWS),
    ("store_passwords", "omit the field; OgelBase does not store a password that you set with ALTER ROLE"),
    ("target_branch_id", "restore the snapshot as a new branch, then restore the target from that branch"),
];

/// Names that restrict access or select data on some route. On any other route, or in any other place, they would have
/// no effect.
const MISPLACED: [&str; 23] = [
    "access",
    "addresses",
    "allowed_ips",
    "at",
    "database",
    "dry_run",
    "finalize_restore",
    "lsn",
    "no_login",
    "on_call",
    "own_branches",
    "own_passwords",
    "parent_id",
    "parent_lsn",
    "parent_timestamp",
    "preserve_under_name",
    "projects",
    "protected",
    "read_only",
    "right",
    "source_lsn",
    "source_timestamp",
    "timestamp",
];

/// The beginnings of names that select the data of a new object. If one were ignored, the object would be empty.
const SOURCES: [&str; 8] = ["clone", "copy", "fork", "from", "parent", "seed", "source", "template"];

/// In a name of this length, two wrong letters count as a typing mistake. In a shorter one, only one does.
const LONG_NAME: usize = 8;

/// The fields that a route has, as a JSON Schema.
#[derive(Default)]
pub struct Known {
    root: Value,
    named: BTreeMap<String, Value>,
}

impl Known {
    pub fn of<T: ToSchema>() -> Self {
        let mut parts = Vec::new();
        T::schemas(&mut parts);
        Self { root: json!(T::schema()), named: parts.into_iter().map(|(name, part)| (name, json!(part))).collect() }
    }

    /// Refuses a body or a query string with a field that would be ignored, but must not be.
    pub fn check(&self, sent: &Value) -> Result<(), Problem> {
        self.check_object(&self.fields(&self.root), sent, "")
    }

    /// Removes the fields that the route ignores, so that they cannot displace others from an audit entry.
    pub fn only_known(&self, mut sent: Value) -> Value {
        self.remove_unknown(&self.root, &mut sent);
        sent
    }

    fn remove_unknown(&self, schema: &Value, sent: &mut Value) {
        let fields = self.fields(schema);
        if let Some(sent) = sent.as_object_mut().filter(|_| !fields.is_empty()) {
            sent.retain(|name, value| {
                fields.get(name.as_str()).map(|schema| self.remove_unknown(schema, value)).is_some()
            });
        }
    }

    /// The fields of an object, or of the objects in an array, with their schemas.
    fn fields<'a>(&'a self, schema: &'a Value) -> BTreeMap<&'a str, &'a Value> {
        let referred = schema["$ref"].as_str().and_then(|path| self.named.get(path.rsplit('/').next()?));
        let combined = ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|how| schema[how].as_array()).flatten();
        let inner = combined.chain(referred).chain(schema.get("items")).flat_map(|part| self.fields(part));
        let own = schema["properties"].as_object().into_iter().flatten();
        inner.chain(own.map(|(name, field)| (name.as_str(), field))).collect()
    }

    fn check_object(&self, fields: &BTreeMap<&str, &Value>, sent: &Value, path: &str) -> Result<(), Problem> {
        if let Some(items) = sent.as_array() {
            return items.iter().try_for_each(|item| self.check_object(fields, item, path));
        }
        for (name, value) in sent.as_object().into_iter().flatten() {
            if let Some(schema) = fields.get(name.as_str()) {
                // The keys of a map, such as `pg_settings`, are data.
                let inner = self.fields(schema);
                if !inner.is_empty() {
                    self.check_object(&inner, value, &format!("{path}{name}."))?;
                }
            } else if !has_no_effect(name, value) {
                let missing = fields.keys().copied().filter(|field| sent.get(field).is_none());
                refusal(name, missing).map_or(Ok(()), |hint| {
                    Err(Problem::rule(format!("this request does not support the field {path}{name}; hint: {hint}")))
                })?;
            }
        }
        Ok(())
    }
}

/// The hint with which an unknown field is refused, unless it can be ignored. `missing` are the fields that the object
/// could have had in addition.
fn refusal<'a>(name: &str, mut missing: impl Iterator<Item = &'a str>) -> Option<String> {
    if let Some((_, hint)) = UNSUPPORTED.iter().find(|(unsupported, _)| *unsupported == name) {
        return Some((*hint).to_owned());
    }
    if let Some(meant) = missing.find(|field| resembles(name, field)) {
        return Some(format!("use {meant}"));
    }
    if MISPLACED.contains(&name) {
        return Some("GET /v1/openapi.json lists the fields of each request".to_owned());
    }
    let selects_source = SOURCES.iter().any(|start| name.to_ascii_lowercase().starts_with(start));
    selects_source.then(|| "omit the field; to copy data, create a branch, or use `ogel import`".to_owned())
}

/// Whether the value requests what happens in any case.
fn has_no_effect(name: &str, value: &Value) -> bool {
    match (name, value) {
        ("store_passwords", Value::Bool(stores)) => *stores,
        ("preload_libraries", Value::Object(_)) => is_empty(&value["enabled_libraries"]),
        ("init_source", Value::String(source)) if source == "parent-data" => true,
        ("format", Value::String(format)) if format == "sql" => true,
        _ => is_empty(value),
    }
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_on) => !is_on,
        Value::Number(number) => number.as_u64() == Some(0),
        // A query string has only texts.
        Value::String(text) => text.is_empty() || text == "false",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

/// Whether two names differ only by a typing mistake, their case, or a suffix such as `_id`.
fn resembles(one: &str, other: &str) -> bool {
    let plain = |name: &str| name.to_ascii_lowercase().replace(|letter: char| !letter.is_ascii_alphanumeric(), "");
    let (one, other) = (plain(one), plain(other));
    let mistakes = if other.len() < LONG_NAME { 1 } else { 2 };
    let is_near = one.len().abs_diff(other.len()) <= mistakes && strsim::osa_distance(&one, &other) <= mistakes;
    is_near || stem(&one) == stem(&other)
}

fn stem(name: &str) -> &str {
    let stem = ["ids", "id", "name", "s"].into_iter().find_map(|suffix| name.strip_suffix(suffix));
    stem.filter(|stem| !stem.is_empty()).unwrap_or(name)
}
