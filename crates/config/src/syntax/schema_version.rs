//! The version of a schema in a registry.

use std::fmt;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum SchemaVersion {
    Number(u32),
    Latest,
}

impl SchemaVersion {
    /// Describes a valid version, for error messages.
    pub(crate) const EXPECTED: &str = "a whole number, 1 or more, or `latest`";

    pub fn parse(text: &str) -> Option<Self> {
        match text {
            "latest" => Some(Self::Latest),
            _ if !text.bytes().all(|byte| byte.is_ascii_digit()) => None,
            // In the registry's API, a version number has 31 bits.
            _ => text
                .parse()
                .ok()
                .filter(|number| (1..1 << 31).contains(number))
                .map(Self::Number),
        }
    }
}

impl fmt::Display for SchemaVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Number(number) => number.fmt(f),
            Self::Latest => f.write_str("latest"),
        }
    }
}
