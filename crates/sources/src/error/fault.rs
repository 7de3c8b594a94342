//! What an error means for the pipeline.

use tailpost_base::model::position::RecoveryFlag;

/// Each error type gives its faults in one `match` without a wildcard. So a new error does not compile until somebody has
/// decided what it means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    pub action: RecoveryAction,
    /// Whether the cause is a server, a right or a setting, and not the log or the checkpoint.
    pub is_setup: bool,
    /// Whether a login, a right or a certificate has failed.
    pub is_access_denied: bool,
    /// Whether the error may mean that another instance has taken over.
    pub may_be_overtaken: bool,
    /// `None` if a refill does not help.
    pub(crate) gap: Option<GapKind>,
    /// Whether only an open stream shows the gap, so that the next connection must be told of it.
    pub(crate) shows_only_in_stream: bool,
    /// The flags that the error's text offers.
    pub(crate) ways_out: WaysOut,
    /// Whether the text says enough about its flags, and needs no hint at a backfill or a replay.
    pub(crate) has_whole_remedy: bool,
    /// Whether the server has refused a query for lack of a right on its table.
    pub(crate) is_table_denied: bool,
}

/// How the pipeline reacts to an error of its source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecoveryAction {
    /// The error may be temporary: retry with back-off.
    Retry,
    /// The source disconnected because the pipeline was full: reconnect as soon as there is room.
    RetryWhenThereIsRoom,
    /// Another instance is reading the source: retry at a fixed interval, ready to take over.
    StandBy,
    /// A reader that is not known to be this pipeline has the source: retry at a fixed interval.
    WaitForReader,
    /// The error is permanent: stop until an operator acts.
    Halt,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum GapKind {
    /// The server has dropped a part of the log that the pipeline was reading.
    LostLog,
    /// The log may be another one, or the pipeline does not know how far it had read.
    OtherLog,
}

pub(crate) type WaysOut = &'static [RecoveryFlag];

pub(crate) const ACCEPT_GAP: WaysOut = &[RecoveryFlag::AcceptGap];
pub(crate) const FROM_SLOT: WaysOut = &[RecoveryFlag::FromSlot];
pub(crate) const BOTH_FLAGS: WaysOut = &[RecoveryFlag::AcceptGap, RecoveryFlag::FromSlot];

impl Fault {
    pub(crate) const HALT: Self = Self::new(RecoveryAction::Halt);
    pub(crate) const RETRY: Self = Self::new(RecoveryAction::Retry);

    pub(crate) const fn new(action: RecoveryAction) -> Self {
        Self {
            action,
            is_setup: false,
            is_access_denied: false,
            may_be_overtaken: false,
            gap: None,
            shows_only_in_stream: false,
            ways_out: &[],
            has_whole_remedy: false,
            is_table_denied: false,
        }
    }

    pub(crate) fn retry_if(is_temporary: bool) -> Self {
        if is_temporary { Self::RETRY } else { Self::HALT }
    }

    /// A halt that a refill can end.
    pub(crate) fn gap(kind: GapKind) -> Self {
        Self {
            gap: Some(kind),
            ..Self::HALT
        }
    }

    pub(crate) fn offering(self, ways_out: WaysOut) -> Self {
        Self { ways_out, ..self }
    }

    pub(crate) fn of_setup(self) -> Self {
        Self { is_setup: true, ..self }
    }

    pub(crate) fn denied_if(self, is_access_denied: bool) -> Self {
        Self {
            is_access_denied,
            ..self
        }
    }

    pub(crate) fn maybe_overtaken(self) -> Self {
        Self {
            may_be_overtaken: true,
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use regex::Regex;

    #[test]
    fn each_error_offers_the_flags_that_its_text_names() {
        let variants = Regex::new(r"(?s)#\[error\((.*?)\)\][ \n]*([A-Za-z]+)").unwrap();
        let offer = Regex::new(r"offering\(([^)]*)").unwrap();
        for code in [
            include_str!("table.rs"),
            include_str!("../ownership/error.rs"),
            include_str!("../postgres/error.rs"),
            include_str!("../mysql/error.rs"),
            include_str!("../mongodb/error.rs"),
        ] {
            let (_, arms) = code.split_once("fn fault(").unwrap();
            for variant in variants.captures_iter(code) {
                let (text, name) = (&variant[1].replace("set --accept-gap", ""), &variant[2]);
                let named = match (text.contains("--accept-gap"), text.contains("--from-slot")) {
                    (true, true) => Some("BOTH_FLAGS"),
                    (true, false) => Some("ACCEPT_GAP"),
                    (false, true) => Some("FROM_SLOT"),
                    (false, false) => None,
                };
                let arm = Regex::new(&format!(r"(?s)Self::{name}\b.*?=>(.*?)\n {{8,12}}(Self::|\}})")).unwrap();
                let arm = arm.captures(arms).expect(name).get(1).unwrap().as_str();
                let listed = offer.captures(arm).map(|offer| offer.get(1).unwrap().as_str());
                // The other arms take the flags from a field or from a cause.
                if listed.is_none_or(|listed| listed == listed.to_uppercase()) {
                    assert_eq!(listed, named, "{name}");
                }
            }
        }
    }
}
