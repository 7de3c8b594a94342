//! A fact that one connection learns for the next ones, such as the other servers of a cluster.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// All copies of one pipeline's settings share the value, so the sink, the stores and later sessions know it too.
#[derive(Clone, Default)]
pub struct Remembered<T>(Arc<Mutex<T>>);

impl<T: Clone> Remembered<T> {
    pub(crate) fn value(&self) -> T {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn set(&self, value: T) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = value;
    }
}

/// Settings are equal whatever they have learnt.
impl<T> PartialEq for Remembered<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for Remembered<T> {}

impl<T> fmt::Debug for Remembered<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}
