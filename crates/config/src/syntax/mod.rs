//! The small languages inside the values of a pipeline file.

pub mod path;
pub mod pattern;
pub(crate) mod placeholder;
pub mod quantity;
pub mod route;
pub mod schema_version;
pub mod template;
pub mod url;
