//! The remedy of an error that a flag can pass, as a list. A command that must not offer a flag leaves those entries out.

use std::fmt;

use tailpost_core::position::RecoveryFlag;

/// The flags that give events up. A halt that offers both prefers the first.
const LOSSY_FLAGS: [RecoveryFlag; 2] = [RecoveryFlag::AcceptGap, RecoveryFlag::FromSlot];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemedyKind {
    /// Brings the pipeline's position back, which is better than a refill.
    Resume,
    /// Any other advice that holds without a flag.
    Advice,
    Flag(RecoveryFlag),
}

/// Each text begins in lower case, and has no final full stop.
#[derive(Debug, Clone, Default)]
pub struct Remedies(Vec<(RemedyKind, String)>);

impl Remedies {
    pub(crate) fn with(mut self, kind: RemedyKind, text: impl Into<String>) -> Self {
        let text = text.into();
        let is_rightly_named =
            |flag: &RecoveryFlag| text.contains(&flag.to_string()) == (kind == RemedyKind::Flag(*flag));
        debug_assert!(LOSSY_FLAGS.iter().all(is_rightly_named), "{kind:?}: {text}");
        self.0.push((kind, text));
        self
    }

    pub fn with_advice(self, text: impl Into<String>) -> Self {
        self.with(RemedyKind::Advice, text)
    }

    pub fn with_accept_gap(self, text: impl Into<String>) -> Self {
        self.with(RemedyKind::Flag(RecoveryFlag::AcceptGap), text)
    }

    pub fn with_from_slot(self, text: impl Into<String>) -> Self {
        self.with(RemedyKind::Flag(RecoveryFlag::FromSlot), text)
    }

    pub(crate) fn offers(&self, flag: RecoveryFlag) -> bool {
        self.0.iter().any(|(kind, _)| *kind == RemedyKind::Flag(flag))
    }

    /// `None` if no flag passes the error.
    pub fn preferred_flag(&self) -> Option<RecoveryFlag> {
        LOSSY_FLAGS.into_iter().find(|flag| self.offers(*flag))
    }

    /// The text of the ways of these kinds; `None` if there are none.
    pub fn describe(&self, kinds: &[RemedyKind]) -> Option<String> {
        let remedies = Vec::from_iter(self.0.iter().filter(|(kind, _)| kinds.contains(kind)).cloned());
        (!remedies.is_empty()).then(|| Self(remedies).to_string())
    }
}

impl fmt::Display for Remedies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (_, text)) in self.0.iter().enumerate() {
            match text.split_at_checked(1) {
                _ if at == 0 => f.write_str(text)?,
                Some((first, rest)) => write!(f, ". {}{rest}", first.to_uppercase())?,
                None => write!(f, ". {text}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    use super::*;

    #[test]
    fn a_way_is_kept_or_left_out_with_all_its_sentences() {
        let remedies = Remedies::default()
            .with_from_slot("give --from-slot. Then drop the slot")
            .with_advice("restore `a. b`")
            .with_accept_gap("or give --accept-gap");
        let whole = "give --from-slot. Then drop the slot. Restore `a. b`. Or give --accept-gap";
        assert_eq!(remedies.to_string(), whole);
        assert_eq!(remedies.describe(&[RemedyKind::Advice]).unwrap(), "restore `a. b`");
        assert_eq!(remedies.describe(&[RemedyKind::Resume]), None);
        assert_eq!(remedies.preferred_flag(), Some(RecoveryFlag::AcceptGap));
    }

    #[test]
    fn an_error_names_a_flag_only_through_its_remedies() {
        let variants = Regex::new(r"(?s)#\[error\((.*?)\)\][ \n]*([A-Za-z]+)").unwrap();
        for code in [
            include_str!("table.rs"),
            include_str!("ownership.rs"),
            include_str!(concat!(env!("REPOSITORY_ROOT"), "/crates/source-postgres/src/error.rs")),
            include_str!(concat!(env!("REPOSITORY_ROOT"), "/crates/source-mysql/src/error.rs")),
            include_str!(concat!(env!("REPOSITORY_ROOT"), "/crates/source-mongodb/src/error.rs")),
        ] {
            let (_, arms) = code.split_once("fn remedies(").unwrap();
            for variant in variants.captures_iter(code) {
                let (text, name) = (&variant[1], &variant[2]);
                let names_flag = LOSSY_FLAGS.iter().any(|flag| text.contains(&flag.to_string()));
                assert!(!names_flag || text.contains("position set"), "{name}");
                let has_remedies = arms.contains(&format!("Self::{name}"));
                assert!(has_remedies || !text.contains("remedies()"), "{name}");
            }
        }
    }
}
