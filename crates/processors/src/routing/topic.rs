//! Chooses the topic of an outbox event, and checks the name against Kafka's rules if they apply.
//!
//! If the processor has a route that does not match, only a topic that the processor itself configures can apply. The
//! event's default topic field may have another purpose, and the sink's template matches every event. Either would hide
//! the mismatch.

use std::fmt;
use std::sync::Arc;

use tailpost_config::syntax::route::Route;
use tailpost_config::syntax::template::Template;

use crate::TopicNaming;
use crate::error::{EventProblem, TopicFault, TopicRemedy};
use crate::field::lookup::{ChangeProperties, OutboxField};
use crate::field::{EventFields, FieldPath, FieldRegistry, FieldSlot, field_text_or_error};
use crate::template::{CompiledTemplate, RenderOutcome};

/// The maximum length of a topic's name in Kafka.
const MAX_BYTES: usize = 249;

/// The candidates for an outbox event's topic, in order. The first candidate that gives a name wins.
#[derive(Debug)]
pub(crate) struct TopicResolver {
    pub(crate) own: Option<ProcessorTopic>,
    /// The event's field that names its topic; `None` if no such field is used.
    pub(crate) column: Option<FieldSlot>,
    pub(crate) default_topic: Option<String>,
    pub(crate) sink: SinkTopic,
    /// The sink's key for its topic template, for messages.
    pub(crate) sink_key: &'static str,
    /// If true, only the processor's own rule and the event's field may give the topic.
    pub(crate) strict: bool,
    pub(crate) names: TopicNameBuilder,
}

/// The sink's topic template, which is the last candidate for an outbox event's topic.
#[derive(Debug)]
pub(crate) enum SinkTopic {
    None,
    /// The sink's template applies only to changes of captured tables.
    OfTables,
    Template(CompiledTemplate<OutboxField>),
}

impl SinkTopic {
    /// If the source also reads captured tables, a template that uses only names such as `source.table` is meant for
    /// those tables. Using it for outbox events would mix them with row changes. A constant topic applies to all
    /// events.
    pub(crate) fn new(topic: Option<&Template>, has_tables: bool, names: &mut FieldRegistry) -> Self {
        match topic {
            None => Self::None,
            Some(topic) if has_tables && topic.uses_only_change_metadata() => Self::OfTables,
            Some(topic) => Self::Template(CompiledTemplate::new(topic, |path| OutboxField::new(path, names))),
        }
    }
}

/// The processor's own template or route, which is the first candidate for an event's topic.
#[derive(Debug)]
pub(crate) enum ProcessorTopic {
    Template(CompiledTemplate<FieldPath>),
    Route { by: FieldSlot, route: Route },
}

impl ProcessorTopic {
    /// Appends the topic to `draft`, or returns the reason why there is no topic. In that case the caller must not use
    /// `draft`.
    fn append_topic<'a>(
        &'a self,
        fields: &EventFields<'_>,
        columns: &'a FieldRegistry,
        draft: &mut String,
    ) -> Result<Option<NoTopicReason<'a>>, EventProblem> {
        match self {
            Self::Template(template) => {
                let rendering = template.render(draft, |place, name| {
                    field_text_or_error(fields.field_at_path(place), name)
                })?;
                Ok(match rendering {
                    RenderOutcome::Whole => None,
                    RenderOutcome::Lacks(name) => Some(NoTopicReason::Template(name)),
                })
            }
            Self::Route { by, route } => {
                let name = columns.name(*by);
                // Empty text is not treated as missing: the regular expression decides whether it matches.
                Ok(match field_text_or_error(fields.field(*by), name)? {
                    None => Some(NoTopicReason::Route(name)),
                    Some(text) if route.append_topic_if_matches(text.as_str(), draft) => None,
                    Some(_) => Some(NoTopicReason::Match(name)),
                })
            }
        }
    }
}

/// Why the processor's own rule gave no topic. The message is formatted only for an error, because most such events get
/// a topic from a later candidate.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum NoTopicReason<'a> {
    #[error("the processor has no `topic`")]
    Nothing,
    #[error("the processor's `topic` finds no text in `{0}`")]
    Template(&'a str),
    #[error("the processor's `route` finds no text in `{0}`")]
    Route(&'a str),
    #[error("the processor's `route.regex` does not match the value of `{0}`")]
    Match(&'a str),
}

#[derive(Debug, Clone, Copy)]
enum TopicOrigin {
    Own,
    Column(FieldSlot),
    Default,
    Sink,
}

impl TopicResolver {
    /// Finds the event's topic. A name that Kafka does not allow is an error, because trying the next candidate would
    /// hide the mistake.
    pub(crate) fn resolve_topic<'a>(
        &mut self,
        fields: &EventFields<'a>,
        facts: ChangeProperties<'a>,
        columns: &FieldRegistry,
    ) -> Result<Arc<str>, EventProblem> {
        let step = self.write_topic_to_buffer(fields, facts, columns)?;
        self.names
            .validated_name_from_buffer()
            .map_err(|fault| EventProblem::IllegalTopic {
                origin: self.describe_topic_origin(step, columns),
                fault,
            })
    }

    fn write_topic_to_buffer<'a>(
        &mut self,
        fields: &EventFields<'a>,
        facts: ChangeProperties<'a>,
        columns: &FieldRegistry,
    ) -> Result<TopicOrigin, EventProblem> {
        let lack = match &self.own {
            None => NoTopicReason::Nothing,
            Some(own) => match own.append_topic(fields, columns, self.names.clear_and_borrow_name_buffer())? {
                None => return Ok(TopicOrigin::Own),
                Some(lack) => lack,
            },
        };
        let draft = self.names.clear_and_borrow_name_buffer();
        if let Some(column) = self.column
            && let Some(topic) = field_text_or_error(fields.field(column), columns.name(column))?
        {
            draft.push_str(topic.as_str());
        }
        if let (Some(column), false) = (self.column, draft.is_empty()) {
            return Ok(TopicOrigin::Column(column));
        }
        let tried = |last: Option<String>| {
            let second = self
                .column
                .map(|column| format!("the field `{}` holds no topic", columns.name(column)));
            join_with_and([Some(lack.to_string()), second, last].into_iter().flatten().collect())
        };
        let key = self.sink_key;
        if self.strict {
            let later = match self.own {
                Some(ProcessorTopic::Route { .. }) => "`default_topic`".to_owned(),
                Some(ProcessorTopic::Template(_)) | None => format!("`default_topic` or the sink's `{key}`"),
            };
            return Err(EventProblem::StrictTopic {
                tried: tried(None),
                remedy: self.remedy_for_unresolved_topic(fields),
                later,
            });
        }
        if let Some(topic) = &self.default_topic {
            draft.push_str(topic);
            return Ok(TopicOrigin::Default);
        }
        if let Some(ProcessorTopic::Route { .. }) = self.own {
            return Err(EventProblem::NoTopic {
                tried: tried(None),
                remedy: self.remedy_for_unresolved_topic(fields),
            });
        }
        let last = match &self.sink {
            SinkTopic::None => format!("the sink has no `{key}`"),
            SinkTopic::OfTables => {
                format!("the sink's `{key}` uses no field of the event, so it applies only to the source's `tables`")
            }
            SinkTopic::Template(template) => {
                match template.render(draft, |place, name| place.text(fields, facts, name))? {
                    RenderOutcome::Whole => return Ok(TopicOrigin::Sink),
                    RenderOutcome::Lacks(name) => format!("the sink's `{key}` finds no text in `{name}`"),
                }
            }
        };
        Err(EventProblem::NoTopic {
            tried: tried(Some(last)),
            remedy: self.remedy_for_unresolved_topic(fields),
        })
    }

    /// Names the rule that was meant to give the topic of an event which has none.
    fn remedy_for_unresolved_topic(&self, fields: &EventFields<'_>) -> TopicRemedy {
        let uses_sink = !self.strict && matches!(self.sink, SinkTopic::Template(_));
        match (&self.own, fields) {
            (None, _) if !uses_sink => TopicRemedy::SetRule,
            (_, EventFields::None { .. }) => TopicRemedy::KeepWithoutFields,
            (None, _) => TopicRemedy::CorrectSink(self.sink_key),
            (Some(ProcessorTopic::Template(_)), _) => TopicRemedy::CorrectTemplate,
            (Some(ProcessorTopic::Route { .. }), _) => TopicRemedy::CorrectRoute,
        }
    }

    fn describe_topic_origin(&self, step: TopicOrigin, columns: &FieldRegistry) -> String {
        match step {
            TopicOrigin::Own => match &self.own {
                Some(ProcessorTopic::Template(template)) => {
                    format!("the processor's `topic: {}`", template.template_text())
                }
                Some(ProcessorTopic::Route { .. }) | None => "the processor's `route`".to_owned(),
            },
            TopicOrigin::Column(column) => format!("the field `{}`", columns.name(column)),
            TopicOrigin::Default => "`default_topic`".to_owned(),
            TopicOrigin::Sink => match &self.sink {
                SinkTopic::Template(template) => format!("the sink's `topic: {}`", template.template_text()),
                SinkTopic::None | SinkTopic::OfTables => "the sink's `topic`".to_owned(),
            },
        }
    }
}

/// Joins the descriptions of the failed attempts into one phrase.
fn join_with_and(mut tried: Vec<String>) -> String {
    let last = tried.pop().unwrap_or_default();
    match tried.as_slice() {
        [] => last,
        [first] => format!("{first} and {last}"),
        before => format!("{}, and {last}", before.join(", ")),
    }
}

/// Validates topic names. Consecutive events with the same topic share one string.
#[derive(Default)]
pub(crate) struct TopicNameBuilder {
    draft: String,
    last: Option<Arc<str>>,
    /// Whether every name is allowed here, because the sink checks it.
    allows_all: bool,
    checkpoint_topic: Option<String>,
}

/// Omits the draft, because a refused topic name may contain data from a row.
impl fmt::Debug for TopicNameBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TopicNameBuilder")
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

impl TopicNameBuilder {
    pub(crate) fn for_sink(naming: TopicNaming<'_>) -> Self {
        Self {
            allows_all: !naming.is_of_kafka,
            checkpoint_topic: naming.checkpoint_topic.map(str::to_owned),
            ..Self::default()
        }
    }

    /// Clears and returns the buffer in which the caller writes a name for [`Self::validated_name_from_buffer`].
    pub(crate) fn clear_and_borrow_name_buffer(&mut self) -> &mut String {
        self.draft.clear();
        &mut self.draft
    }

    /// Returns the drafted topic name if it is allowed.
    pub(crate) fn validated_name_from_buffer(&mut self) -> Result<Arc<str>, TopicFault> {
        if self.last.as_ref().is_none_or(|last| **last != *self.draft) && !self.allows_all {
            validate_topic_name(&self.draft)?;
            if self.checkpoint_topic.as_ref() == Some(&self.draft) {
                return Err(TopicFault::HoldsCheckpoints);
            }
        }
        Ok(self.unvalidated_name_from_buffer())
    }

    /// Returns the drafted text without checking that it is a valid topic name.
    pub(crate) fn unvalidated_name_from_buffer(&mut self) -> Arc<str> {
        if let Some(last) = self.last.as_ref().filter(|last| ***last == *self.draft) {
            return Arc::clone(last);
        }
        let text = Arc::from(self.draft.as_str());
        self.last = Some(Arc::clone(&text));
        text
    }
}

fn validate_topic_name(name: &str) -> Result<(), TopicFault> {
    let allowed = |character: char| character.is_ascii_alphanumeric() || matches!(character, '.' | '_' | '-');
    let is_class_name = || {
        name.chars()
            .all(|character| character.is_alphanumeric() || r"._-:\/$+".contains(character))
    };
    match name {
        "" => Err(TopicFault::Empty),
        "." | ".." => Err(TopicFault::Dots),
        _ if name.len() > MAX_BYTES => Err(TopicFault::TooLong { bytes: name.len() }),
        _ => name
            .chars()
            .find(|character| !allowed(*character))
            .map_or(Ok(()), |found| {
                let name = is_class_name().then(|| name.to_owned());
                Err(TopicFault::Character { found, name })
            }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(text: &str) -> Result<Arc<str>, TopicFault> {
        let mut names = TopicNameBuilder::default();
        names.clear_and_borrow_name_buffer().push_str(text);
        names.validated_name_from_buffer()
    }

    #[test]
    fn illegal_kafka_topic_names_are_refused() {
        assert_eq!(name(""), Err(TopicFault::Empty));
        assert_eq!(name("."), Err(TopicFault::Dots));
        assert_eq!(name(".."), Err(TopicFault::Dots));
        assert_eq!(name(&"a".repeat(250)), Err(TopicFault::TooLong { bytes: 250 }));
        for text in [" ", "a b", "a/b", "é", "a\0", "a\n", "${a}"] {
            assert!(matches!(name(text), Err(TopicFault::Character { .. })), "{text:?}");
        }
        for text in ["...", "a", "A.b_c-9", &"a".repeat(249)] {
            assert_eq!(name(text).as_deref(), Ok(text));
        }
    }

    #[test]
    fn the_error_shows_the_illegal_character_and_a_class_name_but_no_other_text() {
        let error = |text| name(text).unwrap_err().to_string();
        assert_eq!(
            error("Shop::Order"),
            "the topic's name `Shop::Order` has the character ':'"
        );
        assert_eq!(error("a@example.com"), "the topic's name has the character '@'");
    }

    #[test]
    fn consecutive_equal_topic_names_share_one_allocation() {
        let mut names = TopicNameBuilder::default();
        let mut next = |text: &str| {
            names.clear_and_borrow_name_buffer().push_str(text);
            names.validated_name_from_buffer()
        };
        let (first, again) = (next("a").unwrap(), next("a").unwrap());
        assert!(Arc::ptr_eq(&first, &again));
        assert!(next("b c").is_err());
        assert_eq!(next("b").as_deref(), Ok("b"));
    }

    proptest! {
        #[test]
        fn any_accepted_topic_name_is_legal_in_kafka(text in any::<String>()) {
            if let Ok(name) = name(&text) {
                prop_assert!((1..=249).contains(&name.len()));
                prop_assert!(name.bytes().all(|byte| b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-".contains(&byte)));
                prop_assert!(&*name != "." && &*name != "..");
            }
        }
    }
}
