//! Lets the generated code of `Failure` and `diagnosis!` treat a value by whether its type is a `Failure`.
//!
//! Both traits have the same methods. For `(&Argument(value)).method()`, Rust prefers [`FailureArgument`] where it
//! applies, because [`PlainArgument`] needs one more reference.

use super::{Diagnosis, Failure, RecoveryAction};

/// The failures inside of a new one.
#[derive(Debug, Default)]
pub struct Nested(Vec<Diagnosis>);

impl Nested {
    pub fn finish(self, cause: String) -> Diagnosis {
        Diagnosis::wrapping(cause, self.0)
    }
}

#[derive(Debug)]
pub struct Argument<'a, T: ?Sized>(pub &'a T);

pub trait FailureArgument {
    /// Returns the cause.
    fn collect_into(&self, nested: &mut Nested) -> String;
    fn nested_recovery_action(&self) -> RecoveryAction;
}

impl<T: Failure + ?Sized> FailureArgument for Argument<'_, T> {
    fn collect_into(&self, nested: &mut Nested) -> String {
        let diagnosis = self.0.diagnosis();
        let cause = diagnosis.cause().to_owned();
        nested.0.push(diagnosis);
        cause
    }

    fn nested_recovery_action(&self) -> RecoveryAction {
        self.0.recovery_action()
    }
}

pub trait PlainArgument<'a, T: ?Sized> {
    /// Returns the value.
    fn collect_into(&self, nested: &mut Nested) -> &'a T;

    fn nested_recovery_action(&self) -> RecoveryAction {
        RecoveryAction::Halt
    }
}

impl<'a, T: ?Sized> PlainArgument<'a, T> for &Argument<'a, T> {
    fn collect_into(&self, _: &mut Nested) -> &'a T {
        self.0
    }
}
