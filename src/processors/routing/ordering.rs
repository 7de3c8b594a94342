//! The setting that says which events a sink must deliver in order.

use crate::config::pipeline;
use crate::processors::template::Compiled;

/// A sink's ordering setting with its template compiled. `F` locates a field in an event.
#[derive(Debug)]
pub(crate) enum CompiledOrdering<F> {
    Key,
    Template(Compiled<F>),
    Source,
    Unordered,
}

impl<F> CompiledOrdering<F> {
    pub(crate) fn new(ordering: &pipeline::Ordering, place: impl FnMut(&[String]) -> F) -> Self {
        match ordering {
            pipeline::Ordering::Key => Self::Key,
            pipeline::Ordering::Template(template) => Self::Template(Compiled::new(template, place)),
            pipeline::Ordering::Source => Self::Source,
            pipeline::Ordering::Unordered => Self::Unordered,
        }
    }
}
