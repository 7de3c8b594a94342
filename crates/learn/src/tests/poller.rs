//! Makes up pollers, and the events of their applications.

use std::sync::Arc;

use jiff::Timestamp;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::{Value, json};
use tailpost_clients::kafka::native::calls::partition_for_key;
use tailpost_config::pipeline::KeyHash;
use tailpost_core::event::{Change, ChangeEvent, Operation, RowChange, SelectedAs};
use tailpost_core::position::{BackfilledRow, DatabaseKind, EventPosition, RowIdentity};
use tailpost_core::record::{Header, Record};
use tailpost_core::row::{CellValue, Column, ColumnKind, Row, Table};
use tailpost_source::discovery::{FoundColumn, FoundTable, StoredType};

pub(super) const PARTITIONS: usize = 6;
const COLUMNS: [(&str, ColumnKind, StoredType); 11] = [
    ("id", ColumnKind::Integer, StoredType::Integer),
    ("aggregate_id", ColumnKind::Text, StoredType::ShortText),
    ("event_type", ColumnKind::Text, StoredType::ShortText),
    ("account", ColumnKind::Text, StoredType::ShortText),
    ("title", ColumnKind::Text, StoredType::LongText),
    ("cause", ColumnKind::Text, StoredType::ShortText),
    ("topic", ColumnKind::Text, StoredType::ShortText),
    ("payload", ColumnKind::Json, StoredType::Json),
    ("created_at", ColumnKind::Text, StoredType::Instant),
    ("status", ColumnKind::Text, StoredType::ShortText),
    ("sent_at", ColumnKind::Text, StoredType::Instant),
];

pub(super) fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).unwrap()
}

#[derive(Debug, Clone)]
pub(super) struct Event {
    pub(super) id: i64,
    pub(super) order: String,
    pub(super) kind: &'static str,
    pub(super) account: &'static str,
    pub(super) title: String,
    pub(super) cause: Option<String>,
    pub(super) topic: &'static str,
    pub(super) payload: Value,
    pub(super) status: &'static str,
    pub(super) has_sent_at: bool,
}

impl Event {
    pub(super) fn random(id: i64, random: &mut StdRng) -> Self {
        Self {
            id,
            order: format!("o{}", random.random_range(100..999)),
            kind: pick(random, &["Placed", "Paid", "Voided"]),
            account: pick(random, &["north", "south", "west"]),
            title: format!("Title {}", random.random::<u16>()),
            cause: random.random_bool(0.5).then(|| format!("c{}", random.random::<u16>())),
            topic: pick(random, &["orders", "orders", "refunds"]),
            payload: json!({"ref": format!("r{}", random.random::<u64>()), "total": random.random::<u8>()}),
            status: "NEW",
            has_sent_at: false,
        }
    }

    fn time(&self, seconds_later: i64) -> Timestamp {
        Timestamp::from_microsecond(
            (1_790_000_000 + self.id + seconds_later) * 1_000_000 + self.id * 102_947 % 1_000_000,
        )
        .unwrap()
    }

    pub(super) fn to_row(&self) -> ChangeEvent {
        let cells = [
            Some(self.id.to_string()),
            Some(self.order.clone()),
            Some(self.kind.to_owned()),
            Some(self.account.to_owned()),
            Some(self.title.clone()),
            self.cause.clone(),
            Some(self.topic.to_owned()),
            Some(with_spaces(&self.payload)),
            Some(self.time(0).to_string()),
            Some(self.status.to_owned()),
            self.has_sent_at.then(|| self.time(3).to_string()),
        ];
        let table = Table {
            database: "shop".to_owned(),
            schema: "public".to_owned(),
            name: "outbox".to_owned(),
            columns: Vec::from(COLUMNS.map(|(name, kind, _)| Column {
                name: name.to_owned(),
                kind,
                declared: Default::default(),
                key: name == "id",
            })),
            keyed: true,
            name_case: Default::default(),
            id_restarts: false,
            id_generation: None,
        };
        let values = cells
            .map(|cell| cell.map_or(CellValue::Null, |text| CellValue::Text(text.into())))
            .into();
        ChangeEvent {
            position: EventPosition::Backfill(Arc::new(BackfilledRow {
                identity: RowIdentity(self.id.try_into().unwrap()),
                database: DatabaseKind::Postgres,
                number: 1,
                cursor: None,
            })),
            commit_time_us: self.time(0).as_microsecond(),
            selection: SelectedAs::Outbox,
            change: Change::Row(RowChange {
                operation: Operation::Insert,
                table: Arc::new(table),
                before: None,
                after: Some(Row { values }),
            }),
            replicated_from: None,
            receipt: None,
        }
    }
}

/// As PostgreSQL and Python write JSON.
fn with_spaces(json: &Value) -> String {
    json.to_string().replace("\":", "\": ").replace(",\"", ", \"")
}

/// A header, a member of a wrapper, or a key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) name: &'static str,
    value: fn(&Event) -> Value,
}

const fn part(name: &'static str, value: fn(&Event) -> Value) -> Part {
    Part { name, value }
}

/// A plain poller has only the parts before the last three.
const PARTS: [Part; 11] = [
    part("eventId", |event| json!(event.id)),
    part("type", |event| json!(event.kind)),
    part("__TypeId__", |event| json!(format!("com.shop.{}Event", event.kind))),
    part("customer", |event| json!(event.account)),
    part("subject", |event| json!(event.title)),
    part("causeId", |event| json!(event.cause)),
    part("parent", |event| json!(event.cause)),
    part("time", |event| json!(format!("{:.3}", event.time(0)))),
    part("path", |event| {
        json!(format!("{}/{}", event.account.to_uppercase(), event.order))
    }),
    part("origin", |_| json!("shop")),
    part("sentAt", |event| json!(event.time(3).to_string())),
];
pub(super) const KEYS: [Part; 5] = [
    part("none", |_| Value::Null),
    part("order", |event| json!(event.order)),
    part("id", |event| json!(event.id)),
    part("word and order", |event| json!(format!("order-{}", event.order))),
    part("account and order", |event| {
        json!(format!("{}:{}", event.account, event.order))
    }),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AfterSending {
    SetsStatus(&'static str),
    SetsTime,
    Deletes,
}

#[derive(Debug)]
pub(super) struct Poller {
    pub(super) key: Part,
    hash: KeyHash,
    /// Whether the key only chooses the partition.
    pub(super) hides_key: bool,
    pub(super) headers: Vec<Part>,
    /// The members beside `data`. Without any, the value is the payload.
    pub(super) members: Vec<Part>,
    writes_spaces: bool,
    writes_nulls: bool,
    pub(super) after_sending: AfterSending,
}

impl Poller {
    pub(super) fn random(is_plain: bool, random: &mut StdRng) -> Self {
        use AfterSending::{Deletes, SetsStatus, SetsTime};
        let [headers, members] = [(); 2].map(|()| {
            let count = pick(random, &[0, 2, 4]);
            PARTS[..PARTS.len() - 3 * usize::from(is_plain)]
                .sample(random, count)
                .copied()
                .collect()
        });
        Self {
            key: pick(random, &KEYS),
            hash: pick(random, &KeyHash::NAMED).1,
            headers,
            members,
            hides_key: false,
            writes_spaces: random.random(),
            writes_nulls: random.random(),
            after_sending: pick(random, &[SetsStatus("SENT"), SetsStatus("SHIPPED"), SetsTime, Deletes]),
        }
    }

    pub(super) fn describe_table(&self) -> FoundTable {
        let columns = COLUMNS.map(|(name, _, stored_as)| FoundColumn {
            name: name.to_owned(),
            stored_as,
            is_nullable: matches!(name, "cause" | "sent_at"),
            is_unique: name == "id",
            is_counter: name == "id",
            default: (name == "status").then(|| "NEW".to_owned()),
            labels: Vec::new(),
            samples: Vec::new(),
        });
        let count = columns.len() - usize::from(self.after_sending == AfterSending::Deletes);
        FoundTable {
            columns: columns[..count].to_vec(),
            ..FoundTable::default()
        }
    }

    pub(super) fn send(&self, event: &Event) -> Record {
        let text_of = |part: &Part| match (part.value)(event) {
            Value::Null => None,
            Value::String(text) => Some(bytes::Bytes::from(text)),
            number => Some(number.to_string().into()),
        };
        let members = self.members.iter().map(|part| (part.name, (part.value)(event)));
        let members = members.filter(|(_, value)| self.writes_nulls || !value.is_null());
        let value = match self.members[..] {
            [] => event.payload.clone(),
            _ => members.chain([("data", event.payload.clone())]).collect(),
        };
        let key = text_of(&self.key);
        let header = |part: &Part| {
            Some(Header {
                name: part.name.into(),
                value: Some(text_of(part)?),
            })
        };
        Record {
            topic: event.topic.into(),
            partition: key
                .as_ref()
                .map_or(Some(0), |key| partition_for_key(self.hash, key, PARTITIONS)),
            key: key.filter(|_| !self.hides_key),
            value: Some(
                if self.writes_spaces {
                    with_spaces(&value)
                } else {
                    value.to_string()
                }
                .into(),
            ),
            headers: self.headers.iter().filter_map(header).collect(),
            timestamp_ms: event.time(3).as_millisecond(),
            metadata: None,
            encoded_from: None,
        }
    }
}
