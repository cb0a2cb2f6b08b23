//! Splits and classifies SQL text, without a server.
//!
//! Classification only improves compatibility. Safety does not depend on it, because a misclassified statement still
//! runs as the import role.

pub mod databases;
pub mod roles;
pub mod split;
pub mod statement;
mod subject;

pub use ogel_util::quote::{identifier, literal};

/// An array of type `text[]`.
pub fn array<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> String {
    let items: Vec<String> = items.into_iter().map(|item| literal(item.as_ref())).collect();
    format!("ARRAY[{}]::text[]", items.join(", "))
}
