//! The outbox tables of libraries that tailpost can read in place of the library's own delivery.

use tailpost_core::row::Table;

/// The library that made an outbox table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableLayout {
    MassTransit,
    NServiceBus,
    Cap,
    Wolverine,
    Eventuate,
    SpringModulith,
    Namastack,
}

impl TableLayout {
    /// Each layout with its name in a pipeline file.
    pub const NAMED: [(&str, Self); 7] = [
        ("masstransit", Self::MassTransit),
        ("nservicebus", Self::NServiceBus),
        ("cap", Self::Cap),
        ("wolverine", Self::Wolverine),
        ("eventuate", Self::Eventuate),
        ("spring_modulith", Self::SpringModulith),
        ("namastack", Self::Namastack),
    ];

    /// The fields that the unpacked events of every layout have.
    pub const FIELDS: [&str; 6] = ["id", "topic", "aggregate_id", "event_type", "payload", Self::HEADERS];
    /// The field of an unpacked event that holds the library's headers, as a JSON object.
    pub const HEADERS: &str = "headers";
    /// The field with the wrapper that goes around the payload after the processors, without that payload.
    pub const ENVELOPE: &str = "envelope";
    /// The members of MassTransit's envelope that are also columns, and headers of its Kafka rider.
    pub const MASSTRANSIT_HEADERS: [&str; 6] = [
        "MessageId",
        "CorrelationId",
        "ConversationId",
        "InitiatorId",
        "SourceAddress",
        "DestinationAddress",
    ];
    /// Only a message that its library has scheduled for later has this field.
    pub const SCHEDULED: &str = "scheduled";

    pub fn name(self) -> &'static str {
        let named = Self::NAMED.iter().find(|(_, layout)| *layout == self);
        named.map_or("", |(name, _)| name)
    }

    /// The other places of an unpacked event that can hold its key, as paths of a mask.
    pub(crate) fn copies_of_key(self) -> &'static [&'static str] {
        match self {
            Self::MassTransit => &["headers.CorrelationId"],
            Self::NServiceBus => &["headers['NServiceBus.CorrelationId']"],
            Self::Cap => &["headers['cap-kafka-key']"],
            Self::Wolverine => &["group_id", "headers['group-id']"],
            Self::Eventuate => &["headers.PARTITION_ID", "headers['event-aggregate-id']"],
            Self::SpringModulith | Self::Namastack => &[],
        }
    }

    /// The columns without which a row cannot be read.
    pub fn required_columns(self) -> &'static [&'static str] {
        match self {
            Self::MassTransit => &["MessageId", "Body", "OutboxId"],
            Self::NServiceBus => &["Operations"],
            Self::Cap => &["Id", "Name", "Content"],
            Self::Wolverine => &["id", "destination", "body"],
            Self::Eventuate => &["id", "destination", "headers", "payload"],
            Self::SpringModulith => &["id", "listener_id", "event_type", "serialized_event"],
            Self::Namastack => &["id", "handler_id", "record_key", "record_type", "payload"],
        }
    }

    /// The column that tells a row's age; `None` if the library writes no time.
    pub fn time_column(self) -> Option<&'static str> {
        match self {
            Self::MassTransit => Some("SentTime"),
            Self::Cap => Some("Added"),
            Self::Eventuate => Some("creation_time"),
            Self::SpringModulith => Some("publication_date"),
            Self::Namastack => Some("created_at"),
            Self::NServiceBus | Self::Wolverine => None,
        }
    }
}

/// The index of the column with this name, or else with a name that [means the same](column_names_match_loosely).
pub fn find_column(table: &Table, name: &str) -> Option<usize> {
    let similar = || {
        table
            .columns
            .iter()
            .position(|column| column_names_match_loosely(&column.name, name))
    };
    table.column_index(name).or_else(similar)
}

/// Whether two names mean the same column or member. Naming conventions change the case, and add `_` or `-`.
pub fn column_names_match_loosely(one: &str, other: &str) -> bool {
    fn lowercase_without_separators(name: &str) -> impl Iterator<Item = u8> {
        let letters = name.bytes().filter(|byte| !b"_-".contains(byte));
        letters.map(|byte| byte.to_ascii_lowercase())
    }
    lowercase_without_separators(one).eq(lowercase_without_separators(other))
}
