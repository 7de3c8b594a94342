//! A validate processor's cache of schemas from a registry, and its pending request for a schema.
//!
//! An answer that cannot change stays cached until it is evicted. The answer for `latest` or for a missing schema can
//! change. It is fetched again when it is old, and before an event is rejected because of it.

use std::fmt;
use std::sync::Arc;

use hashlink::LruCache;

use super::field_text;
use crate::clients::schema_registry::{CachedAnswerKind, RegistryAnswer, SchemaId, SchemaRequest};
use crate::config::SchemaRegistry;
use crate::config::syntax::schema_version::SchemaVersion;
use crate::processors::field::{EventFields, FieldPath, FieldRegistry, FieldText};
use crate::processors::template::{CompiledTemplate, RenderOutcome};

/// The maximum number of registry answers in the cache.
const MOST_KNOWN: usize = 1000;
/// The maximum length of a subject in bytes. A longer subject is treated as missing from the registry.
const LONGEST_SUBJECT: usize = 1024;

/// The cached answers of one schema registry, and the pending request to it.
pub(super) struct RegistrySchemas {
    registry: Arc<SchemaRegistry>,
    /// The template for an event's subject; `None` if the subject is the event type.
    subject: Option<SubjectTemplate>,
    known: LruCache<SchemaId, CachedSchema>,
    /// The id of the schema that was last found in the cache.
    last: Option<SchemaId>,
    question: Option<SchemaRequest>,
    /// Whether the registry has already answered for the current event. That answer is final for the event.
    is_answered: bool,
}

struct SubjectTemplate {
    template: CompiledTemplate<FieldPath>,
    fields: Vec<FieldPath>,
}

struct CachedSchema {
    answer: RegistryAnswer,
    is_old: bool,
}

impl CachedSchema {
    fn can_change(&self, id: &SchemaId) -> bool {
        id.version == SchemaVersion::Latest || !matches!(self.answer, RegistryAnswer::Schema(_))
    }
}

impl RegistrySchemas {
    pub(super) fn new(registry: &Arc<SchemaRegistry>, names: &mut FieldRegistry) -> Self {
        let subject = registry.subject.as_ref().map(|template| {
            let mut fields = Vec::new();
            let template = CompiledTemplate::new(template, |path| {
                fields.push(names.register_path(path));
                names.register_path(path)
            });
            SubjectTemplate { template, fields }
        });
        Self {
            registry: Arc::clone(registry),
            subject,
            known: LruCache::new(MOST_KNOWN),
            last: None,
            question: None,
            is_answered: false,
        }
    }

    pub(super) fn registry(&self) -> &Arc<SchemaRegistry> {
        &self.registry
    }

    /// The event's fields that the subject template uses.
    pub(super) fn subject_fields(&self) -> &[FieldPath] {
        self.subject.as_ref().map_or(&[], |subject| &subject.fields)
    }

    /// The registry subject for an event.
    ///
    /// # Errors
    /// The event lacks a field that the subject needs. The error text names the field.
    pub(super) fn subject(&self, fields: &EventFields<'_>, event_type: Option<&str>) -> Result<String, String> {
        let Some(subject) = &self.subject else {
            return event_type
                .map(str::to_owned)
                .ok_or_else(|| "an event without a type".to_owned());
        };
        let mut text = String::new();
        let rendering = subject.template.render(&mut text, |path, _| {
            let text = field_text(fields, path);
            Ok(text.map(|text| FieldText::Made(text.into_owned())))
        });
        match rendering {
            Ok(RenderOutcome::Whole) => Ok(text),
            Ok(RenderOutcome::Lacks(field)) => Err(format!("an event without `{field}`")),
            // This case cannot occur, because the closure above never returns an error.
            Err(problem) => Err(problem.to_string()),
        }
    }

    /// The cached answer for this schema; `None` if the event must wait until the schema is fetched.
    pub(super) fn find_or_request_schema(&mut self, id: SchemaId) -> Option<RegistryAnswer> {
        // An empty subject, `.` or `..` would change the path of the request's URL.
        let is_legal = !matches!(id.subject.as_str(), "" | "." | "..") && id.subject.len() <= LONGEST_SUBJECT;
        if !is_legal {
            self.last = None;
            return Some(RegistryAnswer::Missing);
        }
        let known = match self.known.get(&id) {
            Some(kept) if !kept.is_old || self.is_answered => {
                let answer = kept.answer.clone();
                self.last = Some(id);
                return Some(answer);
            }
            Some(_) => CachedAnswerKind::Old,
            None => CachedAnswerKind::Nothing,
        };
        self.request_schema(id, known);
        None
    }

    /// Called before an event is rejected. If the cached answer that was used may have changed, requests it again and
    /// returns true: the event must then wait.
    pub(super) fn refresh_last_schema_if_changeable(&mut self) -> bool {
        let Some(id) = self.last.take().filter(|_| !self.is_answered) else {
            return false;
        };
        let can_change = self.known.get(&id).is_some_and(|kept| kept.can_change(&id));
        if can_change {
            self.request_schema(id, CachedAnswerKind::Doubted);
        }
        can_change
    }

    fn request_schema(&mut self, id: SchemaId, known: CachedAnswerKind) {
        let registry = Arc::clone(&self.registry);
        self.question = Some(SchemaRequest { registry, id, known });
    }

    /// Records that the current event is finished, so the next event may ask the registry again.
    pub(super) fn finish_event(&mut self) {
        self.is_answered = false;
        self.last = None;
    }

    pub(super) fn pending_schema_request(&self) -> Option<&SchemaRequest> {
        self.question.as_ref()
    }

    pub(super) fn accept_registry_answer(&mut self, answer: RegistryAnswer) {
        let Some(SchemaRequest { id, .. }) = self.question.take() else {
            return;
        };
        self.is_answered = true;
        match (answer, self.known.get_mut(&id)) {
            (RegistryAnswer::Unchanged, Some(kept)) => kept.is_old = false,
            // No cached answer exists that could be marked as fresh.
            (RegistryAnswer::Unchanged, None) => {}
            (answer, _) => {
                let kept = CachedSchema { answer, is_old: false };
                self.known.insert(id, kept);
            }
        }
    }

    /// Marks the cached answers that can change as old, so that they are fetched again.
    pub(super) fn mark_schemas_stale(&mut self) {
        for (id, kept) in self.known.iter_mut() {
            kept.is_old = kept.can_change(id);
        }
    }
}

impl fmt::Debug for RegistrySchemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegistrySchemas")
            .field("url", &self.registry.url.as_str())
            .field("known", &self.known.len())
            .field("question", &self.question)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
