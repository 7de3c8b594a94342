//! Edits a pipeline's text. A replacement that misses would leave a test with another pipeline than it means.

pub trait EditText {
    /// Replaces each `old`, and fails the test if there is none.
    #[track_caller]
    fn edit(&self, old: &str, new: &str) -> String;

    /// For a text that rightly may lack `old`, such as a template without that placeholder.
    fn edit_if_present(&self, old: &str, new: &str) -> String;

    /// Replaces the first `old`, and fails the test if there is none.
    #[track_caller]
    fn edit_first(&self, old: &str, new: &str) -> String;
}

impl EditText for str {
    fn edit(&self, old: &str, new: &str) -> String {
        assert!(self.contains(old), "{old:?} is not in {self}");
        self.replace(old, new)
    }

    fn edit_if_present(&self, old: &str, new: &str) -> String {
        self.replace(old, new)
    }

    fn edit_first(&self, old: &str, new: &str) -> String {
        assert!(self.contains(old), "{old:?} is not in {self}");
        self.replacen(old, new, 1)
    }
}

/// Rewrites a message of the terminal into the form of the log, where the remedy is a field.
pub fn as_logged(message: &str) -> String {
    message.edit_if_present(". Remedy: ", " remedy=")
}
