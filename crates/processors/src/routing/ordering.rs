//! The setting that says which events a sink must deliver in order.

use tailpost_config::pipeline;

use crate::template::CompiledTemplate;

/// A sink's ordering setting with its template compiled. `F` locates a field in an event.
#[derive(Debug)]
pub(crate) enum CompiledOrdering<F> {
    Key,
    Template(CompiledTemplate<F>),
    Source,
    Unordered,
}

impl<F> CompiledOrdering<F> {
    pub(crate) fn new(ordering: &pipeline::OrderingConfig, place: impl FnMut(&[String]) -> F) -> Self {
        match ordering {
            pipeline::OrderingConfig::Key => Self::Key,
            pipeline::OrderingConfig::Template(template) => Self::Template(CompiledTemplate::new(template, place)),
            pipeline::OrderingConfig::Source => Self::Source,
            pipeline::OrderingConfig::Unordered => Self::Unordered,
        }
    }
}
