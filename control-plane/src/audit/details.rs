//! Selects what the audit log keeps of a request's fields. Pure.
//!
//! A text is kept only if its field is listed here, so a new field cannot put a secret into the log.

use std::collections::BTreeMap;

use ogel_service::auth::API_KEY_PREFIX;
use serde_json::Value;

const PUBLIC_FIELDS: &str = "access addresses approve at bare_names branch branch_id cost database database_name \
    endpoint_id expires_at from from_at hard_delete ips key_name level lsn name owner_name parent_id parent_lsn \
    parent_timestamp preserve_under_name project projects right role role_name scope source_branch_id source_lsn \
    source_timestamp table tables timestamp type";
const OMITTED: &str = "(omitted)";
const MAX_FIELDS: usize = 24;
const MAX_CHARS: usize = 100;
/// An API key has at least this many characters after its prefix.
const KEY_CHARS: usize = 32;

/// Shortens a name that a client has sent. It is omitted if it looks like a misplaced key or connection string.
pub fn name(text: &str) -> String {
    let has_key = text.split_once(API_KEY_PREFIX).is_some_and(|(_, rest)| rest.len() >= KEY_CHARS);
    if has_key || text.contains("://") || text.contains("password=") {
        OMITTED.into()
    } else {
        text.chars().take(MAX_CHARS).collect()
    }
}

/// The parameters of a query string as a JSON object, with their flags and numbers.
pub fn typed(query: BTreeMap<String, String>) -> Value {
    let value = |text: String| match serde_json::from_str(&text) {
        Ok(Value::Bool(flag)) => flag.into(),
        _ => text.parse::<u32>().map_or(Value::String(text), Value::from),
    };
    query.into_iter().map(|(field, text)| (field, value(text))).collect()
}

/// Adds the fields of a JSON object by their paths, such as `branch.protected`.
pub fn add(details: &mut BTreeMap<String, String>, fields: &Value, parents: &[&str]) {
    for (field, value) in fields.as_object().into_iter().flatten() {
        let path = [parents, &[field.as_str()]].concat();
        // Deeper objects, such as `pg_settings`, can have keys that the client chooses.
        let is_shallow = parents.len() < 2 || path.ends_with(&["allowed_ips", "ips"]);
        let is_public = is_shallow && PUBLIC_FIELDS.split(' ').any(|public| public == field);
        let text = match value {
            Value::Object(_) => {
                add(details, value, &path);
                continue;
            }
            Value::Null if field == "expires_at" => "never".into(),
            Value::Null if parents.ends_with(&["pg_settings_changes"]) => "removed".into(),
            Value::Null => continue,
            Value::Array(items) if items.is_empty() && !is_public => continue,
            Value::Bool(_) => value.to_string(),
            Value::Number(_) if is_shallow && field != "password" => value.to_string(),
            Value::String(text) if is_public => name(text),
            Value::Array(items) if is_public => name(&Vec::from_iter(items.iter().filter_map(Value::as_str)).join(",")),
            _ => OMITTED.into(),
        };
        if details.len() < MAX_FIELDS {
            details.insert(name(&path.join(".")), text);
        }
    }
}
