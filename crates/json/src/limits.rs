//! Limits the memory for one document, where its length alone does not.

use serde_json::Value;

use super::is_valid_json;
use super::scan::JsonScanner;

const MAX_TREE_BYTES: usize = 96 << 20;
/// serde_json refuses deeper documents.
pub(crate) const MAX_TREE_DEPTH: usize = 127;
const MAX_GROWTH_BYTES: usize = 16 << 20;
pub(crate) const MAX_DIFFERENT_MEMBERS: usize = 250_000;
const MAX_HEADER_BYTES: usize = 4 << 20;

/// The limit that a document exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    #[error("its values would take more than the limit of {} MiB for a check by a schema", MAX_TREE_BYTES >> 20)]
    TreeSize,
    #[error("it is nested deeper than the limit of {MAX_TREE_DEPTH} levels for a check by a schema")]
    TreeDepth,
    #[error("the result would pass the limit of twice its size plus {} MiB", MAX_GROWTH_BYTES >> 20)]
    Growth,
    #[error("it has more than the limit of {MAX_DIFFERENT_MEMBERS} different members")]
    DifferentMembers,
    #[error("it has more than the limit of {} MiB of headers", MAX_HEADER_BYTES >> 20)]
    Headers,
}

/// Why a document has no tree.
#[derive(Debug)]
pub enum TreeError {
    Syntax(serde_json::Error),
    Limit(LimitExceeded),
}

/// Builds the tree of a document, which can take a hundred times its length.
pub fn parse_tree(json: &[u8]) -> Result<Value, TreeError> {
    /// The most that a byte of text adds to [`estimate_tree`]'s result.
    const MAX_BYTES_PER_BYTE: usize = 160;
    let check_limits = || match str::from_utf8(json).ok().filter(|text| is_valid_json(text)) {
        Some(text) => estimate_tree(text).map_err(TreeError::Limit),
        // The parser would build the tree up to the error.
        None if json.len() > MAX_TREE_BYTES / MAX_BYTES_PER_BYTE => {
            let error = serde_json::from_slice::<serde::de::IgnoredAny>(json).err();
            Err(error.map_or(TreeError::Limit(LimitExceeded::TreeSize), TreeError::Syntax))
        }
        None => Ok(()),
    };
    if json.len() > MAX_TREE_BYTES / MAX_BYTES_PER_BYTE {
        check_limits()?;
    }
    serde_json::from_slice(json).map_err(|error| check_limits().err().unwrap_or(TreeError::Syntax(error)))
}

/// Adds up what the arrays, objects and members of valid JSON allocate. Strings take only their own length.
fn estimate_tree(text: &str) -> Result<(), LimitExceeded> {
    let (mut scanner, mut bytes, mut depth) = (JsonScanner::new(text), 0, 0_usize);
    while let Some(byte) = scanner.peek() {
        if byte == b'"' && scanner.scan_string().is_some() {
            continue;
        }
        scanner.advance(1);
        let (cost, levels) = match byte {
            b'{' => (640, 1),
            b'[' => (128, 1),
            b'}' | b']' => (0, -1),
            b',' => (64, 0),
            b':' => (48, 0),
            _ => continue,
        };
        (bytes, depth) = (bytes + cost, depth.saturating_add_signed(levels));
        if depth > MAX_TREE_DEPTH {
            return Err(LimitExceeded::TreeDepth);
        }
        if bytes > MAX_TREE_BYTES {
            return Err(LimitExceeded::TreeSize);
        }
    }
    Ok(())
}

/// Checks the length of a result that is being written from an input.
pub fn check_growth(input_bytes: usize, result_bytes: usize) -> Result<(), LimitExceeded> {
    let fits = result_bytes <= input_bytes.saturating_mul(2).saturating_add(MAX_GROWTH_BYTES);
    fits.then_some(()).ok_or(LimitExceeded::Growth)
}

/// Checks the length of a text that holds headers, because each header takes many times its length.
pub fn check_header_text(bytes: usize) -> Result<(), LimitExceeded> {
    (bytes <= MAX_HEADER_BYTES).then_some(()).ok_or(LimitExceeded::Headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit_of(text: &str) -> Option<LimitExceeded> {
        match parse_tree(text.as_bytes()) {
            Ok(_) => None,
            Err(TreeError::Limit(limit)) => Some(limit),
            Err(TreeError::Syntax(error)) => panic!("{error}"),
        }
    }

    #[test]
    fn a_tree_is_refused_for_its_values_and_not_for_its_length() {
        let list = |item: &str, bytes: usize| format!("[{}0]", format!("{item},").repeat(bytes / (item.len() + 1)));
        assert_eq!(limit_of(&list(r#"{"a":1}"#, 1 << 20)), None);
        assert_eq!(limit_of(&list(r#"{"a":1}"#, 2 << 20)), Some(LimitExceeded::TreeSize));
        assert_eq!(limit_of(&format!("[\"{}\"]", r#"{[,:\""#.repeat(1 << 20))), None);
    }

    #[test]
    fn a_deep_document_is_refused_for_its_depth() {
        let nested = |levels| format!("{}{}", "[".repeat(levels), "]".repeat(levels));
        assert_eq!(limit_of(&nested(MAX_TREE_DEPTH)), None);
        for levels in [MAX_TREE_DEPTH + 1, 1 << 20] {
            assert_eq!(limit_of(&nested(levels)), Some(LimitExceeded::TreeDepth));
        }
    }

    #[test]
    fn broken_json_of_any_length_is_a_syntax_error() {
        for items in [1, 1 << 20] {
            let text = format!("[{}", r#"{"a":1},"#.repeat(items));
            assert!(matches!(parse_tree(text.as_bytes()), Err(TreeError::Syntax(_))));
        }
    }
}
