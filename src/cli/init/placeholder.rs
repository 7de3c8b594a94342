//! Writes and escapes the `${...}` placeholders of a pipeline file.

use tailpost_convert::yaml::YamlNode;

/// A text in which the reader of the file finds no placeholder.
pub(super) fn text_node_with_dollars_escaped(text: &str) -> YamlNode {
    YamlNode::text(text.replace('$', "$$"))
}

pub(super) fn format_placeholder(name: &str) -> String {
    format!("${{{name}}}")
}
