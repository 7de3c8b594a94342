//! The sentences that tell the user what was learnt.

#[derive(Debug, Default)]
pub struct Remarks {
    pub notes: Vec<String>,
    /// The points in which the file may be wrong. Each becomes an `Unsure` line.
    pub warnings: Vec<String>,
}

pub fn quoted_list(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| format!("`{}`", name.as_ref())).collect();
    names.join(", ")
}
