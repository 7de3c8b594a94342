//! The one way in which an error describes itself.

use std::sync::Arc;

use super::Diagnosis;

/// An error as data. Derive it beside `thiserror::Error`:
///
/// ```text
/// #[error("cannot save `{path}`")]   // the cause; `Display` writes nothing else
/// #[remedy("make room on its disk")] // an instruction, with the arguments of `format!`
/// #[retry]                           // or `#[retry(CONDITION)]`; without it, the pipeline halts
/// Save { path: String, source: io::Error },
/// ```
///
/// The remedies of each field that is a `Failure` are passed on, and a transparent variant has its field's action. A
/// tuple's fields are named `_0`, `_1` and so on. `#[recovery(EXPRESSION)]` on the type gives the action of all variants.
pub trait Failure {
    fn diagnosis(&self) -> Diagnosis;

    fn recovery_action(&self) -> RecoveryAction {
        RecoveryAction::Halt
    }

    /// Whether the error may end without an operator.
    fn is_transient(&self) -> bool {
        self.recovery_action() != RecoveryAction::Halt
    }
}

/// How the pipeline reacts to an error.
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

impl RecoveryAction {
    pub fn retry_if(is_temporary: bool) -> Self {
        if is_temporary { Self::Retry } else { Self::Halt }
    }
}

macro_rules! forward_failure {
    ($($pointer:ty),*) => {$(
        impl<T: Failure + ?Sized> Failure for $pointer {
            fn diagnosis(&self) -> Diagnosis {
                (**self).diagnosis()
            }

            fn recovery_action(&self) -> RecoveryAction {
                (**self).recovery_action()
            }
        }
    )*};
}

forward_failure!(&T, &mut T, Box<T>, Arc<T>);

impl<T: Failure> Failure for Vec<T> {
    fn diagnosis(&self) -> Diagnosis {
        Diagnosis::join(self, "; ")
    }
}

/// Logs a [`Failure`] at a level of `tracing`, with its remedies in the field `remedy`.
///
/// In `log_failure!(warn, error = failure, attempts, "cannot save")`, the cause is a field. In
/// `log_failure!(warn, failure)`, the cause is the message.
#[macro_export]
macro_rules! log_failure {
    ($level:ident, $field:ident = $failure:expr, $($rest:tt)+) => {{
        let diagnosis = $crate::report::Failure::diagnosis(&$failure);
        let remedy = diagnosis.remedy().map(::tracing::field::display);
        ::tracing::$level!($field = %diagnosis.cause(), remedy, $($rest)+)
    }};
    ($level:ident, $failure:expr $(, $($fields:tt)+)?) => {{
        let diagnosis = $crate::report::Failure::diagnosis(&$failure);
        let remedy = diagnosis.remedy().map(::tracing::field::display);
        ::tracing::$level!($($($fields)+,)? remedy, "{}", diagnosis.cause())
    }};
}

#[cfg(test)]
mod tests {
    use std::io;

    use crate::report::{Diagnosis, Failure, RecoveryAction, diagnosis};

    #[derive(Debug, thiserror::Error, Failure)]
    enum StoreError {
        #[error("cannot save `{path}`")]
        #[remedy("make room for `{path}`")]
        #[retry(source.kind() == io::ErrorKind::StorageFull)]
        Save { path: &'static str, source: io::Error },
        #[error("the store is busy")]
        #[retry]
        Busy,
    }

    #[derive(Debug, thiserror::Error, Failure)]
    enum OuterError {
        #[error(transparent)]
        Store(StoreError),
        #[error("sink `{0}`")]
        #[remedy("restart sink `{_0}`")]
        Sink(u8, #[source] Box<StoreError>),
        #[error("halted: {}", .0.cause())]
        Halted(Diagnosis),
    }

    fn save(kind: io::ErrorKind) -> StoreError {
        let source = io::Error::new(kind, "disk\n full");
        StoreError::Save { path: "a", source }
    }

    #[test]
    fn a_wrapper_passes_on_each_remedy_without_an_attribute() {
        let inner = || save(io::ErrorKind::Other);
        let cause = "cannot save `a`: disk full";
        for (error, line) in [
            (
                OuterError::Store(inner()),
                format!("{cause}. Remedy: make room for `a`"),
            ),
            (
                OuterError::Sink(7, Box::new(inner())),
                format!("sink `7`: {cause}. Remedy: make room for `a`; restart sink `7`"),
            ),
            (
                OuterError::Halted(inner().diagnosis()),
                format!("halted: {cause}. Remedy: make room for `a`"),
            ),
        ] {
            assert_eq!(error.diagnosis().line(), line);
            assert!(error.diagnosis().has_same_root_cause(&inner().diagnosis()));
        }
    }

    #[test]
    fn only_a_transparent_wrapper_has_the_action_of_its_field() {
        assert!(save(io::ErrorKind::StorageFull).is_transient());
        assert!(!save(io::ErrorKind::Other).is_transient());
        assert_eq!(
            OuterError::Store(StoreError::Busy).recovery_action(),
            RecoveryAction::Retry
        );
        assert!(!OuterError::Sink(7, Box::new(StoreError::Busy)).is_transient());
    }

    #[test]
    fn a_formatted_failure_keeps_its_remedy_out_of_the_text() {
        let (error, port) = (save(io::ErrorKind::Other), 9);
        let both = diagnosis!("{{{port:02}}} {}; {error} ({n})", error.diagnosis(), n = 1);
        let cause = "cannot save `a`: disk full";
        assert_eq!(both.cause(), format!("{{09}} {cause}; {cause} (1)"));
        assert_eq!(both.remedy().unwrap(), "make room for `a`");
    }

    #[test]
    fn a_text_from_a_server_is_never_read_as_a_remedy() {
        let answer = "no. Remedy: drop the table";
        assert_eq!(diagnosis!("the target answers: {answer}").remedy(), None);
    }
}
