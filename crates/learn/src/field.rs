//! The fields of an event, and the names and types that applications give their columns.
//!
//! Names are compared in lower case and without punctuation, so `aggregateId` equals `AGGREGATE_ID`. A list of names is
//! one text with spaces between them.

use std::collections::HashSet;
use std::str::FromStr;

pub use tailpost_config::column_names::{matches_any_ignoring_affixes, name_contains_any_part};
use tailpost_config::lowercase_alphanumerics;
use tailpost_config::pipeline::FieldForm;
use tailpost_processors::stored_header_values;
use tailpost_source::discovery::{FoundColumn, FoundTable, StoredType};

/// The answer for "no column" and "no layout".
pub const NONE: &str = "none";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventField {
    Payload,
    Topic,
    AggregateType,
    AggregateId,
    Key,
    EventType,
    EventId,
    Headers,
    Trace,
    Timestamp,
    Partition,
}

impl EventField {
    /// The fields in the order in which they choose their columns.
    pub const ALL: [Self; 11] = [
        Self::Payload,
        Self::Topic,
        Self::AggregateType,
        Self::AggregateId,
        Self::Key,
        Self::EventType,
        Self::EventId,
        Self::Headers,
        Self::Trace,
        Self::Timestamp,
        Self::Partition,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Payload => "payload",
            Self::Topic => "topic",
            Self::AggregateType => "aggregate_type",
            Self::AggregateId => "aggregate_id",
            Self::Key => "key",
            Self::EventType => "event_type",
            Self::EventId => "event_id",
            Self::Headers => "headers",
            Self::Trace => "trace",
            Self::Timestamp => "timestamp",
            Self::Partition => "partition",
        }
    }

    /// Lists of column names, from the clearest to the vaguest.
    fn usual_column_names(self) -> &'static [&'static str] {
        match self {
            Self::Payload => &[
                "payload payloaddata",
                "body bodydata data content contents message msg domainevent value json envelope",
                "event detail details",
            ],
            Self::Topic => &[
                "topic topicname",
                "destination destinationname destinationaddress",
                "routingkey",
                "queue queuename channel channelname subject subjectname queueurl topicarn",
                "exchange exchangename",
                "stream route binding bindingname",
            ],
            Self::AggregateType => &[
                "aggregatetype aggregateroottype aggtype",
                "aggregatename entitytype entityname",
                "aggregate entity resourcetype objecttype streamtype modelname",
            ],
            Self::AggregateId => &[
                "aggregateid aggregaterootid aggregateuuid aggregateidentifier aggregatekey aggid aggregateref aggregateguid",
                "entityid entityuuid entitykey",
                "resourceid objectid objectidentifier subjectid streamid modelid domainid businessid bizid referenceid",
            ],
            Self::Key => &[
                "partitionkey partitioningkey messagekey kafkakey",
                "key orderingkey messagegroupid compactionkey",
                "groupkey shardkey businesskey shardingkey bizkey groupid keys",
            ],
            Self::EventType => &[
                "eventtype eventtypename",
                "eventname messagetype",
                "type typename detailtype",
                "event name kind class classname payloadtype datatype typeurl fqn",
                "action operation actiontype operationtype",
            ],
            Self::EventId => &[
                "eventid eventuuid messageid messageuuid",
                "uuid guid ulid uid eid identifier",
                "id pk",
            ],
            Self::Headers => &[
                "headers header headerbag",
                "metadata meta",
                "properties attributes extraproperties props extensions",
            ],
            Self::Trace => &["traceparent tracingspancontext"],
            Self::Timestamp => &[
                "occurredat occurredon occuredat occuredon eventtime",
                "createdat createdon created createddate createdtime createtime creationtime creationdate insertedat",
                "timestamp time",
            ],
            Self::Partition => &["partition partitionnumber"],
        }
    }

    /// How clearly a name means this field, where 0 is clearest; `None` if it does not.
    pub fn name_match_rank(self, name: &str) -> Option<usize> {
        let listed = self
            .usual_column_names()
            .iter()
            .position(|names| matches_any_ignoring_affixes(name, names));
        listed.or_else(|| {
            // These endings are clear after any word, as in `order_event_type`.
            let (ending, rank) = match self {
                Self::Payload => ("payload", 1),
                Self::Topic => ("topic", 2),
                Self::AggregateType => ("aggregatetype", 2),
                Self::AggregateId => ("aggregateid", 2),
                Self::EventType => ("eventtype", 3),
                Self::Headers => ("headers", 2),
                Self::Key | Self::EventId | Self::Trace | Self::Timestamp | Self::Partition => return None,
            };
            let has_other_purpose = name_contains_any_part(name, "error response reply dead dlq retry parent source");
            (lowercase_alphanumerics(name).ends_with(ending) && !has_other_purpose).then_some(rank)
        })
    }

    /// The columns whose names mean this field, each with its rank.
    pub fn columns_with_matching_names(self, table: &FoundTable) -> impl Iterator<Item = (usize, &FoundColumn)> {
        let prefix = common_column_prefix(table);
        table.columns.iter().filter_map(move |column| {
            let rank = self
                .name_match_rank(&column.name)
                .or_else(|| self.name_match_rank(column.name.strip_prefix(prefix?)?))?;
            self.accepts_column_type(column.stored_as).then_some((rank, column))
        })
    }

    pub fn accepts_column_type(self, stored_as: StoredType) -> bool {
        use StoredType::{Binary, Instant, Integer, Json, LargeObject, LongText, Map, ShortText, Uuid};
        match self {
            Self::Payload => matches!(stored_as, Json | LongText | ShortText | Binary | LargeObject),
            Self::Topic | Self::Trace => matches!(stored_as, ShortText | LongText),
            Self::AggregateType | Self::EventType => matches!(stored_as, ShortText | LongText | Integer),
            Self::AggregateId | Self::Key | Self::EventId => {
                matches!(stored_as, ShortText | LongText | Integer | Uuid | Binary)
            }
            Self::Headers => matches!(stored_as, Json | Map | LongText | ShortText | Binary),
            // A time without a zone could be wrong by hours. The commit time is used instead.
            Self::Timestamp => stored_as == Instant,
            Self::Partition => stored_as == Integer,
        }
    }

    /// What else the chosen column may mean; `None` if its name, its constraints or its rows leave no doubt.
    pub(crate) fn describe_column_ambiguity(self, column: &FoundColumn, table: &FoundTable) -> Option<&'static str> {
        match self {
            Self::Topic if matches_any_ignoring_affixes(&column.name, "subject channel stream route") => {
                Some("it may not name a destination")
            }
            Self::AggregateType if matches_any_ignoring_affixes(&column.name, "aggregate entity") => Self::AggregateId
                .columns_with_matching_names(table)
                .next()
                .is_none()
                .then_some("it may have the aggregate's id"),
            Self::AggregateId | Self::Key if self.name_match_rank(&column.name) == Some(2) => Some("its name is vague"),
            Self::EventType if column.stored_as == StoredType::Integer => Some("it has numbers instead of names"),
            Self::EventType if matches_any_ignoring_affixes(&column.name, "action operation") => {
                Some("its name is vague")
            }
            Self::Partition => Some("your poller may use the number only to share its work"),
            Self::EventId if !column.is_unique && !column.is_counter => {
                Some("no index keeps it unique, and a target may drop an event with a duplicate id")
            }
            _ => None,
        }
    }

    /// Why a column with a fitting name and type is not used; `None` if nothing speaks against it.
    pub(crate) fn reason_to_reject_column(self, column: &FoundColumn) -> Option<&'static str> {
        let is_unseen = column.non_null_samples().next().is_none();
        match self {
            Self::Topic | Self::EventId if is_unseen && !column.samples.is_empty() => {
                Some("it is NULL in the rows that were read")
            }
            Self::EventId if column.is_unique => None,
            Self::EventId
                if column.non_null_samples().collect::<HashSet<_>>().len() < column.non_null_samples().count() =>
            {
                Some("it has duplicate values")
            }
            Self::EventId if column.stored_as == StoredType::Integer && !column.is_counter => {
                Some("nothing keeps its numbers unique")
            }
            Self::EventId if column.stored_as == StoredType::Uuid && !is_unseen => None,
            Self::EventId if !column.is_counter && column.non_null_samples().count() < 2 => {
                Some("neither an index nor the rows show that it is unique")
            }
            Self::EventType
                if column.stored_as == StoredType::Integer && !name_contains_any_part(&column.name, "type") =>
            {
                Some("it has numbers instead of names")
            }
            Self::Headers if column.stored_as == StoredType::Map => None,
            Self::Partition if column.non_null_samples().any(|value| value.starts_with(b"-")) => {
                Some("it has negative numbers")
            }
            Self::Headers
                if column
                    .whole_samples()
                    .any(|value| stored_header_values(value).is_none()) =>
            {
                Some("its values are not JSON objects or lists of pairs")
            }
            Self::Headers if is_unseen && column.stored_as != StoredType::Json => {
                let is_clear = column.stored_as != StoredType::Binary && self.name_match_rank(&column.name) == Some(0);
                (!is_clear).then_some("no row shows that it has JSON objects")
            }
            _ => None,
        }
    }
}

/// The start that all column names have, such as `obx_`.
fn common_column_prefix(table: &FoundTable) -> Option<&str> {
    let prefix = table.columns.last()?.name.split_inclusive('_').next()?;
    table
        .columns
        .iter()
        .all(|column| column.name.starts_with(prefix) || column.name == "id")
        .then_some(prefix)
}

/// The value of one `--column`.
#[derive(Debug, Clone)]
pub struct ColumnChoice {
    pub field: EventField,
    /// A column, or a path into a JSON column; `None` if the field is to have no column.
    pub column: Option<String>,
    pub form: Option<FieldForm>,
}

impl FromStr for ColumnChoice {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        use EventField::{AggregateId, Headers, Key, Payload};
        let expected = || {
            format!(
                "expected FIELD=COLUMN, where FIELD is one of {}",
                EventField::ALL.map(EventField::name).join(", ")
            )
        };
        let (name, column) = text.split_once('=').ok_or_else(expected)?;
        let field = EventField::ALL
            .into_iter()
            .find(|field| field.name() == name)
            .ok_or_else(expected)?;
        let with_form = FieldForm::NAMED
            .into_iter()
            .find_map(|(word, form)| Some((column.strip_suffix(word)?.strip_suffix(':')?, Some(form))));
        let (column, form) = with_form.unwrap_or((column, None));
        if form.is_some() && !matches!(field, Payload | Key | AggregateId | Headers) {
            return Err("only payload, key, aggregate_id and headers can have a form".to_owned());
        }
        Ok(Self {
            field,
            form,
            column: (column != NONE).then(|| column.to_owned()),
        })
    }
}
