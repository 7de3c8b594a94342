//! Decides which column holds which field of an event, by the columns' names, their types and a few rows.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde_json::{Map, Value};
use tailpost_config::lowercase_alphanumerics;
use tailpost_config::pipeline::FieldForm;
use tailpost_core::report::Failure;
use tailpost_source::discovery::{FoundColumn, FoundTable, StoredType};

use crate::field::{ColumnChoice, EventField, NONE, matches_any_ignoring_affixes, name_contains_any_part};
use crate::remarks::quoted_list;

/// The user, who settles what the names and the rows leave open. Each choice is one of `flags`, and is given as its index.
pub trait Dialogue {
    /// Adds a point in which the file may be wrong.
    fn warn(&mut self, text: String);

    /// `None` if nobody answers.
    fn ask_user(&mut self, problem: &str, flags: &[String]) -> Option<usize>;

    /// Takes the first flag with a warning if nobody answers.
    fn ask_user_or_choose_first(&mut self, problem: &str, first_name: &str, flags: &[String]) -> usize {
        self.ask_user(problem, flags).unwrap_or_else(|| {
            self.warn(format!(
                "The file uses `{first_name}`, but {problem}. Add {}.",
                flags.join(", or ")
            ));
            0
        })
    }

    /// Goes on with the first flag if nobody answers, so that the SQL can be printed. No file may then be written.
    fn ask_user_or_fail_later(&mut self, problem: &str, flags: &[String]) -> usize;
}

#[derive(Debug, thiserror::Error, Failure)]
pub enum MappingError {
    #[error("{0}")]
    InvalidOption(String),
    #[error("`{table}` has no column of text, JSON or bytes for a payload")]
    #[remedy("add --column payload=COLUMN, or --table with another table, or --new-outbox")]
    NoPayloadColumn { table: String },
    #[error(
        "column `{column}` has the type `oid`, so the log has only the number of a large object, and not its content"
    )]
    #[remedy(
        "store the content in a column of type text, jsonb or bytea. In Hibernate, replace @Lob by \
         @Column(columnDefinition = \"text\")"
    )]
    LargeObject { column: String },
}

/// Parts of the names of ids that do not identify an aggregate.
const TECHNICAL_IDS: &str =
    "trace span causation request idempoten dedup lock lease worker claim instance batch schema actor creat";

/// Parts of the names of ids that more often give an event's context than its subject.
const CONTEXT_IDS: &str = "tenant correlation user org company workspace session transaction tx type status topic \
    routing partition source producer consumer process node app service owner parent event message";

pub struct ColumnMapping<'t> {
    pub table: &'t FoundTable,
    /// The column or JSON path of each decided field; `None` if the field has none.
    decided: BTreeMap<EventField, Option<String>>,
    /// The array with the headers' names, if the column of the headers has only their values.
    pub header_names: Option<&'t FoundColumn>,
    given: Vec<ColumnChoice>,
}

impl<'t> ColumnMapping<'t> {
    pub fn infer_from_table(
        table: &'t FoundTable,
        given: &[ColumnChoice],
        dialogue: &mut dyn Dialogue,
    ) -> Result<Self, MappingError> {
        let mut mapping = Self {
            table,
            decided: BTreeMap::new(),
            header_names: None,
            given: given.to_vec(),
        };
        for choice in given {
            mapping.apply_column_option(choice.clone())?;
        }
        if !mapping.decided.contains_key(&EventField::Payload) {
            let payload = mapping.find_payload_column(dialogue)?;
            mapping.map_field_if_undecided(EventField::Payload, payload);
        }
        mapping.map_cloudevents_subject();
        mapping.map_aggregate_type_and_id_pair();
        mapping.map_key_beside_topic();
        mapping.map_header_arrays();
        mapping.map_headers_member();
        for field in EventField::ALL {
            // Without a topic beside it, a partition is more often the poller's own.
            if field != EventField::Partition || mapping.column_path(EventField::Topic).is_some() {
                mapping.map_field_by_column_name(field, dialogue);
            }
        }
        mapping.map_unique_column_as_id();
        mapping.map_trace_context();
        mapping.guess_event_type_column(dialogue);
        mapping.map_field_to_json_member(EventField::EventType, dialogue);
        mapping.guess_record_key_if_unmapped(dialogue);
        let mut used = EventField::ALL.into_iter().filter_map(|field| mapping.column(field));
        if let Some(column) = used.find(|column| column.stored_as == StoredType::LargeObject) {
            return Err(MappingError::LargeObject {
                column: column.name.clone(),
            });
        }
        Ok(mapping)
    }

    fn apply_column_option(&mut self, mut choice: ColumnChoice) -> Result<(), MappingError> {
        let arrays = choice.column.as_deref().and_then(|column| column.split_once(','));
        if let (EventField::Headers, Some((names, values))) = (choice.field, arrays) {
            self.header_names = self
                .table
                .columns
                .iter()
                .find(|column| column.name.eq_ignore_ascii_case(names));
            choice.column = self.header_names.map(|_| values.to_owned()).or(choice.column);
        }
        self.decided
            .insert(choice.field, resolve_column_option(self.table, &choice)?);
        Ok(())
    }

    /// The form that `--column` names for the field.
    pub fn given_form(&self, field: EventField) -> Option<FieldForm> {
        self.given.iter().rfind(|choice| choice.field == field)?.form
    }

    /// Whether `--column` has decided the field.
    pub fn is_given(&self, field: EventField) -> bool {
        self.given.iter().any(|choice| choice.field == field)
    }

    /// Whether `--column` has named a key, or has said that there is none.
    pub fn is_key_given(&self) -> bool {
        self.is_given(EventField::Key) || self.is_given(EventField::AggregateId)
    }

    /// The field that gives a record its key.
    pub fn key_field(&self) -> EventField {
        self.column_path(EventField::Key)
            .map_or(EventField::AggregateId, |_| EventField::Key)
    }

    pub fn column_path(&self, field: EventField) -> Option<&str> {
        self.decided.get(&field)?.as_deref()
    }

    /// `None` also if the field is a member of a JSON column.
    pub fn column(&self, field: EventField) -> Option<&'t FoundColumn> {
        let name = self.column_path(field)?;
        self.table.columns.iter().find(|column| column.name == name)
    }

    pub fn unused_columns(&self) -> impl Iterator<Item = &'t FoundColumn> {
        self.table.columns.iter().filter(|column| self.is_unused(column))
    }

    fn is_unused(&self, column: &FoundColumn) -> bool {
        let headers_holder = self
            .column_path(EventField::Headers)
            .and_then(|path| path.split('.').next());
        let header_names = self.header_names.map(|names| names.name.as_str());
        let decided = self.decided.values().flatten().map(String::as_str);
        !decided
            .chain(headers_holder)
            .chain(header_names)
            .any(|name| name == column.name)
    }

    /// Has no effect on a field that is decided.
    fn map_field_if_undecided(&mut self, field: EventField, column: &FoundColumn) {
        self.decided.entry(field).or_insert_with(|| Some(column.name.clone()));
    }

    fn find_payload_column(&self, dialogue: &mut dyn Dialogue) -> Result<&'t FoundColumn, MappingError> {
        const FIELD: EventField = EventField::Payload;
        let has_no_other_meaning = |column: &&FoundColumn| {
            EventField::Headers
                .name_match_rank(&column.name)
                .is_none_or(|rank| rank > 1)
                && !name_contains_any_part(&column.name, "error exception trac context")
        };
        let documents: Vec<_> = self
            .unused_columns()
            .filter(|column| has_structured_content(column))
            .filter(has_no_other_meaning)
            .collect();
        let named = FIELD
            .columns_with_matching_names(self.table)
            .filter(|(_, column)| self.is_unused(column));
        let named = best_ranked_columns(named.map(|(rank, column)| {
            // The type decides only between vague names. `payload_json` and `payload_text` may each have some events.
            let shape = (rank > 0).then(|| {
                (
                    !has_structured_content(column),
                    column.stored_as == StoredType::ShortText,
                )
            });
            ((shape, rank), column)
        }));
        let mut candidates = match (&named[..], &documents[..]) {
            ([only], _) if FIELD.name_match_rank(&only.name) == Some(0) || has_structured_content(only) => {
                return Ok(only);
            }
            ([only], [])
                if only.stored_as != StoredType::ShortText || !matches_any_ignoring_affixes(&only.name, "event") =>
            {
                return Ok(only);
            }
            ([], [only]) => {
                dialogue.warn(format!(
                    "Only its type or content shows that `{0}` is the payload. Confirm it with --column payload={0}.",
                    only.name
                ));
                return Ok(only);
            }
            ([_, _, ..], _) => named,
            _ => self
                .unused_columns()
                .filter(|column| FIELD.accepts_column_type(column.stored_as))
                .collect(),
        };
        let table = self.table.full_name();
        if candidates.is_empty() {
            candidates.extend(
                self.unused_columns()
                    .filter(|column| FIELD.name_match_rank(&column.name).is_some()),
            );
        }
        candidates.sort_by_key(|column| {
            Reverse((
                has_no_other_meaning(column),
                has_structured_content(column),
                column.non_null_samples().count(),
                FIELD.name_match_rank(&column.name).is_some() || name_contains_any_part(&column.name, "after new"),
                column.stored_as != StoredType::ShortText,
            ))
        });
        let Some(likeliest) = candidates.first() else {
            return Err(MappingError::NoPayloadColumn {
                table: table.to_string(),
            });
        };
        let problem = format!("it is unclear which column of `{table}` has the payload");
        let flags = format_column_options(FIELD, &candidates);
        if candidates.len() == 1 && FIELD.name_match_rank(&likeliest.name).is_some() {
            return Ok(candidates[dialogue.ask_user_or_choose_first(&problem, &likeliest.name, &flags)]);
        }
        Ok(candidates[dialogue.ask_user_or_fail_later(&problem, &flags)])
    }

    /// Beside a `topic`, a `key` is the record's key, even if the table also has a `partition_key`.
    fn map_key_beside_topic(&mut self) {
        let find = |names| {
            let mut columns = self.unused_columns();
            columns.find(|column| matches_any_ignoring_affixes(&column.name, names) && !column.is_unique)
        };
        if let (Some(_), Some(key), Some(_)) = (find("topic"), find("key"), find("partitionkey")) {
            self.map_field_if_undecided(EventField::Key, key);
        }
    }

    /// Takes two arrays such as `header_keys` and `header_values`.
    fn map_header_arrays(&mut self) {
        let find = |parts| {
            self.unused_columns().find(|column| {
                matches!(
                    column.stored_as,
                    StoredType::TextArray | StoredType::BinaryArray | StoredType::Json
                ) && name_contains_any_part(&column.name, "header")
                    && name_contains_any_part(&column.name, parts)
            })
        };
        if let (Some(names), Some(values), false) = (find("key name"), find("val"), self.is_given(EventField::Headers))
        {
            self.header_names = Some(names);
            self.map_field_if_undecided(EventField::Headers, values);
        }
    }

    /// Takes a member such as `options.headers`, unless a column has that name itself.
    fn map_headers_member(&mut self) {
        const FIELD: EventField = EventField::Headers;
        let path_in = |column: &FoundColumn| {
            let objects = column
                .non_null_samples()
                .filter_map(|value| serde_json::from_slice(value).ok());
            let mut members = objects.flat_map(|object: Map<String, Value>| object);
            let (name, _) = members.find(|(name, value)| {
                FIELD.name_match_rank(name) == Some(0) && !name.contains('.') && (value.is_object() || value.is_array())
            })?;
            Some(format!("{}.{name}", column.name))
        };
        let has_own_column = FIELD.columns_with_matching_names(self.table).any(|(rank, _)| rank == 0);
        let path = self.unused_columns().find_map(path_in);
        if let Some(path) = path.filter(|_| !has_own_column) {
            self.decided.entry(FIELD).or_insert(Some(path));
        }
    }

    fn map_field_with_warning(&mut self, field: EventField, path: &str, risk: &str, dialogue: &mut dyn Dialogue) {
        self.decided.entry(field).or_insert_with(|| {
            let field = field.name();
            dialogue.warn(format!(
                "`{path}` gives the {field}, but {risk}. Confirm it with --column {field}={path}."
            ));
            Some(path.to_owned())
        });
    }

    /// OpenTelemetry's propagators write a map of headers, which applications store as JSON or as text.
    fn map_trace_context(&mut self) {
        let is_object = |column: &FoundColumn| {
            column.all_samples_match(|value| value.starts_with(b"{"))
                || (column.stored_as == StoredType::Json && column.non_null_samples().next().is_none())
        };
        let has_context = |column: &&FoundColumn| {
            let has_name = name_contains_any_part(&column.name, "trace tracing otel telemetry carrier propagat span");
            let has_form = is_object(column)
                || name_contains_any_part(&column.name, "context")
                || column.all_samples_match(|value| value.starts_with(b"00-"));
            let has_parent = column.all_samples_match(|value| String::from_utf8_lossy(value).contains("traceparent"));
            (has_parent || (has_name && has_form))
                && column.stored_as != StoredType::Binary
                && !name_contains_any_part(&column.name, "stack error header meta")
        };
        let Some(column) = self.unused_columns().find(has_context) else {
            return;
        };
        if !is_object(column) {
            self.map_field_if_undecided(EventField::Trace, column);
        } else if self.decided.contains_key(&EventField::Headers) {
            self.decided
                .entry(EventField::Trace)
                .or_insert_with(|| Some(format!("{}.traceparent", column.name)));
        } else {
            self.map_field_if_undecided(EventField::Headers, column);
        }
    }

    /// Takes a column such as `change_type`, if no column has a usual name for the event type.
    fn guess_event_type_column(&mut self, dialogue: &mut dyn Dialogue) {
        let is_type = |column: &&FoundColumn| {
            matches!(column.stored_as, StoredType::ShortText | StoredType::LongText)
                && lowercase_alphanumerics(&column.name).ends_with("type")
                && !name_contains_any_part(
                    &column.name,
                    "content mime media serial encod compress status error actor user key",
                )
                && !name_contains_any_part(
                    &column.name,
                    "aggregate entity exchange destination target broker transport",
                )
        };
        let types: Vec<_> = self.unused_columns().filter(is_type).collect();
        if let [only] = types[..] {
            self.map_field_with_warning(EventField::EventType, &only.name, "its name is vague", dialogue);
        }
    }

    /// Beside `source` and `type`, a `subject` is the thing that the event is about, and not a subject of NATS.
    fn map_cloudevents_subject(&mut self) {
        let find = |names| {
            self.unused_columns()
                .find(|column| matches_any_ignoring_affixes(&column.name, names))
        };
        if let (Some(subject), Some(_), Some(_)) = (find("subject"), find("source specversion"), find("type")) {
            let lacks = |field: EventField| field.columns_with_matching_names(self.table).next().is_none();
            if lacks(EventField::AggregateId) && lacks(EventField::Key) {
                self.map_field_if_undecided(EventField::AggregateId, subject);
            } else if EventField::Topic.columns_with_matching_names(self.table).count() == 1 {
                self.decided.entry(EventField::Topic).or_insert(None);
            }
        }
    }

    /// Takes the only pair such as `eventable_type` and `eventable_id` for the aggregate.
    fn map_aggregate_type_and_id_pair(&mut self) {
        if EventField::AggregateId
            .columns_with_matching_names(self.table)
            .next()
            .is_some()
        {
            return;
        }
        let pair_of = |kind: &'t FoundColumn| {
            let id_name = format!("{}id", lowercase_alphanumerics(&kind.name).strip_suffix("type")?);
            let id = self
                .unused_columns()
                .find(|id| lowercase_alphanumerics(&id.name) == id_name)?;
            let has_other_meaning = id.is_unique
                || EventField::EventId.name_match_rank(&id_name).is_some()
                || name_contains_any_part(&id_name, TECHNICAL_IDS)
                || name_contains_any_part(&id_name, "user payload content destination");
            (!has_other_meaning).then_some((kind, id))
        };
        let pairs: Vec<_> = self.unused_columns().filter_map(pair_of).collect();
        if let [(kind, id)] = pairs[..] {
            self.map_field_if_undecided(EventField::AggregateType, kind);
            self.map_field_if_undecided(EventField::AggregateId, id);
        }
    }

    fn map_field_by_column_name(&mut self, field: EventField, dialogue: &mut dyn Dialogue) {
        if self.decided.contains_key(&field) {
            return;
        }
        let mut named: Vec<_> = field
            .columns_with_matching_names(self.table)
            .filter(|(_, column)| self.is_unused(column))
            .collect();
        named.retain(|(_, column)| {
            let Some(reason) = field.reason_to_reject_column(column) else {
                return true;
            };
            let is_unreadable = field == EventField::Headers && column.non_null_samples().next().is_some();
            let (field, name) = (field.name(), &column.name);
            let advice = (!is_unreadable).then(|| format!(" To use it, add --column {field}={name}."));
            let advice = advice.unwrap_or_default();
            dialogue.warn(format!("`{name}` does not give the {field}, because {reason}.{advice}"));
            false
        });
        let best = best_ranked_columns(named.into_iter());
        // A NULL in the key's own column would leave a record without a key, though it has an aggregate id.
        let may_lose_key = |column: &FoundColumn| {
            field == EventField::Key
                && self.column_path(EventField::AggregateId).is_some()
                && (column.is_unique
                    || column.samples.contains(&None)
                    || (column.is_nullable && column.samples.is_empty()))
        };
        match best[..] {
            [] => {}
            [only] if !may_lose_key(only) => match field.describe_column_ambiguity(only, self.table) {
                Some(risk) => self.map_field_with_warning(field, &only.name, risk, dialogue),
                None => self.map_field_if_undecided(field, only),
            },
            _ => self.ask_for_column_or_skip(field, &best, dialogue),
        }
    }

    fn ask_for_column_or_skip(&mut self, field: EventField, candidates: &[&FoundColumn], dialogue: &mut dyn Dialogue) {
        let mut flags = format_column_options(field, candidates);
        flags.push(format!("--column {}={NONE}", field.name()));
        let answer = dialogue.ask_user(&format!("it is unclear which column has the {}", field.name()), &flags);
        if answer.is_none() {
            dialogue.warn(format!(
                "No column clearly has the {}, so the file names none. Add {}.",
                field.name(),
                flags.join(", or ")
            ));
        }
        let chosen = answer.and_then(|index| candidates.get(index));
        self.decided.insert(field, chosen.map(|column| column.name.clone()));
    }

    /// Another unique column, such as `order_id`, may repeat once the application has deleted a row.
    fn map_unique_column_as_id(&mut self) {
        let is_own_id = |column: &FoundColumn| {
            column.is_counter
                || name_contains_any_part(&column.name, "outbox event message idempoten dedup")
                || lowercase_alphanumerics(&column.name).contains(&lowercase_alphanumerics(&self.table.name))
        };
        let found = self
            .unused_columns()
            .find(|column| column.is_unique && is_own_id(column));
        if let Some(column) = found {
            self.map_field_if_undecided(EventField::EventId, column);
        }
    }

    /// Looks for the field's clearest names in the JSON objects of the headers and the payload.
    fn map_field_to_json_member(&mut self, field: EventField, dialogue: &mut dyn Dialogue) {
        let find_in = |holder| {
            let column = self
                .column(holder)
                .filter(|column| column.stored_as != StoredType::Binary)?;
            let objects: Vec<Map<String, Value>> = column
                .non_null_samples()
                .filter_map(|value| serde_json::from_slice(value).ok())
                .collect();
            let is_in_all = |name: &str| {
                objects
                    .iter()
                    .all(|object| matches!(object.get(name), Some(Value::String(_) | Value::Number(_))))
            };
            let mut names = objects.first()?.keys();
            let name =
                names.find(|name| field.name_match_rank(name) == Some(0) && !name.contains('.') && is_in_all(name))?;
            Some(format!("{}.{name}", column.name))
        };
        if let Some(path) = find_in(EventField::Headers).or_else(|| find_in(EventField::Payload)) {
            self.map_field_with_warning(field, &path, "other rows may lack it", dialogue);
        }
    }

    fn guess_record_key_if_unmapped(&mut self, dialogue: &mut dyn Dialogue) {
        const FIELD: EventField = EventField::AggregateId;
        if self.decided.contains_key(&EventField::Key) {
            return;
        }
        self.map_field_to_json_member(FIELD, dialogue);
        if self.decided.contains_key(&FIELD) {
            return;
        }
        let subject_of = |column: &FoundColumn| {
            let name = lowercase_alphanumerics(&column.name);
            let subject = ["uuid", "id", "key"]
                .iter()
                .find_map(|ending| name.strip_suffix(ending))?;
            let is_reference = EventField::EventId.name_match_rank(&name).is_none()
                && !column.is_unique
                && !name_contains_any_part(subject, TECHNICAL_IDS);
            (is_reference && FIELD.accepts_column_type(column.stored_as)).then(|| subject.to_owned())
        };
        let references: Vec<_> = self
            .unused_columns()
            .filter(|column| subject_of(column).is_some())
            .filter(|column| column.samples.is_empty() || column.non_null_samples().next().is_some())
            .collect();
        // `order_outbox` is about its `order_id`.
        let is_in_table_name = |column: &&&FoundColumn| {
            subject_of(column)
                .is_some_and(|subject| subject.len() > 2 && name_contains_any_part(&self.table.name, &subject))
        };
        let in_table_name: Vec<_> = references.iter().filter(is_in_table_name).collect();
        let subjects: Vec<_> = references
            .iter()
            .filter(|column| !name_contains_any_part(&column.name, CONTEXT_IDS))
            .collect();
        match (&in_table_name[..], &subjects[..]) {
            ([only], _) => self.map_field_if_undecided(FIELD, only),
            (_, [only]) => self.map_field_with_warning(FIELD, &only.name, "it may identify something else", dialogue),
            _ if references.is_empty() => {}
            _ => self.ask_for_column_or_skip(FIELD, &references, dialogue),
        }
    }
}

/// Checks a `--column` against the table, and returns the name in the table's own case.
fn resolve_column_option(table: &FoundTable, choice: &ColumnChoice) -> Result<Option<String>, MappingError> {
    use EventField::{AggregateId, AggregateType, EventType, Payload};
    let names = || table.columns.iter().map(|column| column.name.as_str());
    let field = choice.field.name();
    let refuse = |reason: &str| {
        MappingError::InvalidOption(format!(
            "--column {field}: {reason}: expected one of {}",
            quoted_list(names())
        ))
    };
    match (&choice.column, choice.field) {
        (None, Payload) => Err(refuse("each event needs a payload")),
        (None, AggregateId | AggregateType | EventType) if names().any(|name| name == field) => {
            Err(refuse("a column with the field's own name can only be replaced"))
        }
        (None, _) => Ok(None),
        (Some(path), _) if names().any(|name| name == path || path.split('.').next() == Some(name)) => {
            Ok(Some(path.clone()))
        }
        (Some(wanted), _) => match names().find(|name| name.eq_ignore_ascii_case(wanted)) {
            Some(name) => Ok(Some(name.to_owned())),
            None => Err(refuse(&format!("`{}` has no column `{wanted}`", table.full_name()))),
        },
    }
}

/// Whether the column's type or its values show structured content, as opposed to a name or an id.
pub fn has_structured_content(column: &FoundColumn) -> bool {
    match column.stored_as {
        StoredType::Json | StoredType::LargeObject => true,
        StoredType::Binary => !column.is_unique && !name_contains_any_part(&column.name, "id key hash version"),
        _ => column.all_samples_match(|value| matches!(value.trim_ascii_start().first(), Some(b'{' | b'[' | b'<'))),
    }
}

fn best_ranked_columns<'c, R: Ord>(ranked: impl Iterator<Item = (R, &'c FoundColumn)>) -> Vec<&'c FoundColumn> {
    let mut by_rank: BTreeMap<R, Vec<_>> = BTreeMap::new();
    ranked.for_each(|(rank, column)| by_rank.entry(rank).or_default().push(column));
    by_rank.into_values().next().unwrap_or_default()
}

fn format_column_options(field: EventField, columns: &[&FoundColumn]) -> Vec<String> {
    columns
        .iter()
        .map(|column| format!("--column {}={}", field.name(), column.name))
        .collect()
}
