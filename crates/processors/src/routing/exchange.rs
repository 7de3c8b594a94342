//! Puts RabbitMQ's exchange before a record's topic, as `exchange/routing key`.
//!
//! Both are part of the topic, so that a dead letter and the audit log name the whole destination.

use std::sync::Arc;

use tailpost_config::syntax::template::Template;

use super::topic::TopicNameBuilder;
use crate::error::EventProblem;
use crate::field::FieldText;
use crate::template::{CompiledTemplate, RenderOutcome};

/// The template of an exchange. `F` locates a field in an event.
#[derive(Debug)]
pub(crate) struct ExchangeTemplate<F> {
    template: CompiledTemplate<F>,
    names: TopicNameBuilder,
}

impl<F> ExchangeTemplate<F> {
    pub(crate) fn new(template: &Template, place: impl FnMut(&[String]) -> F) -> Self {
        Self {
            template: CompiledTemplate::new(template, place),
            names: TopicNameBuilder::default(),
        }
    }

    pub(crate) fn prepend_exchange<'a>(
        &mut self,
        routing_key: &str,
        mut text: impl FnMut(&F, &str) -> Result<Option<FieldText<'a>>, EventProblem>,
    ) -> Result<Arc<str>, EventProblem> {
        let draft = self.names.clear_and_borrow_name_buffer();
        // A slash in the exchange's name would move a part of that name into the routing key.
        let usable = |place, name| Ok(text(place, name)?.filter(|text| !text.as_str().contains('/')));
        if let RenderOutcome::Lacks(field) = self.template.render(draft, usable)? {
            return Err(EventProblem::NoExchange {
                field: field.to_owned(),
            });
        }
        draft.push('/');
        draft.push_str(routing_key);
        Ok(self.names.unvalidated_name_from_buffer())
    }
}
