//! Generates the JSON Schema from the key descriptions in `file`.
//!
//! A test (`tests/docs.rs`) generates the tables of docs/reference from the same descriptions. To update the
//! tables, run `TAILPOST_TEST_ACCEPT=1 cargo test --workspace --lib schema`.

mod json;

pub use json::json_schema;

#[cfg(test)]
pub(crate) mod tests;
