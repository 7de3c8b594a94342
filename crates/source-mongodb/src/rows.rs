//! Turns a document into a row, with one column for each field at its top. Nested documents and arrays become JSON.
//!
//! Documents with the same fields and types share one [`Table`], because the processors look their fields up once for each.

use std::collections::HashMap;
use std::sync::Arc;

use bson::spec::ElementType;
use bson::{RawBsonRef, RawDocument};
use bytes::Bytes;
use tailpost_config::{DocumentFormat, MongodbSourceConfig};
use tailpost_core::event::{Change, ChangeOrigin, Operation, OversizedChange, RowChange, UnreadableReason};
use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_core::row::{CellValue, Column, ColumnKind, DeclaredType, NameCase, Row, SqlScalar, Table};
use tailpost_json as json;

use super::json::{UnreadableBson, ValueStyle, write_date, write_json};

/// An application can make up the fields of each document.
const MAX_TABLES: usize = 256;
const MAX_SHAPE_BYTES: usize = 4096;

#[derive(Debug)]
pub(crate) struct DocumentDecoder {
    style: ValueStyle,
    max_bytes: u64,
    /// By the collection's name, followed by each field's name and type.
    tables: HashMap<Vec<u8>, Arc<Table>>,
    shape: Vec<u8>,
    text: Vec<u8>,
}

/// A field whose value is in the decoder's text, up to `end`.
struct DecodedField<'d> {
    name: &'d str,
    kind: ColumnKind,
    /// `None` for null.
    scalar: Option<SqlScalar>,
    end: usize,
}

impl DocumentDecoder {
    pub(crate) fn new(config: &MongodbSourceConfig) -> Self {
        Self::with_style(
            ValueStyle::new(config.documents_as, config.dsn.legacy_uuids),
            config.max_message_bytes,
        )
    }

    pub(crate) fn with_style(style: ValueStyle, max_bytes: u64) -> Self {
        Self {
            style,
            max_bytes,
            tables: HashMap::new(),
            shape: Vec::new(),
            text: Vec::new(),
        }
    }

    /// The insert of this document.
    pub(crate) fn decode(&mut self, database: &str, collection: &str, document: &RawDocument) -> Change {
        self.text.clear();
        self.shape.clear();
        self.shape
            .extend([database, "\0", collection].into_iter().flat_map(str::bytes));
        let (mut fields, mut unreadable, mut legacy_uuids) = (Vec::new(), Vec::new(), Vec::new());
        let mut is_damaged = false;
        for element in document.iter_elements() {
            let Ok(element) = element else {
                is_damaged = true;
                break;
            };
            let (name, start) = (element.key().as_str(), self.text.len());
            let written = element.value().map_err(UnreadableBson::from).and_then(|value| {
                if self.style.is_uuid_of_unknown_order(value) {
                    legacy_uuids.push(name.to_owned());
                }
                self.write_cell(value)
            });
            let (kind, scalar) = written.unwrap_or_else(|UnreadableBson| {
                self.text.truncate(start);
                unreadable.push(name.to_owned());
                (ColumnKind::Text, None)
            });
            let is_null = scalar.is_none();
            let bson_type = if is_null {
                ElementType::Null
            } else {
                element.element_type()
            };
            self.shape
                .extend([0, bson_type as u8, kind as u8].into_iter().chain(name.bytes()));
            let end = self.text.len();
            fields.push(DecodedField {
                name,
                kind,
                scalar,
                end,
            });
        }
        let table = self.find_or_add_table(database, collection, &fields);
        let values = split_into_cells(&Bytes::copy_from_slice(&self.text), &fields);
        let bytes = document.as_bytes().len() as u64;
        if bytes > self.max_bytes {
            return Change::Oversized(OversizedChange {
                origin: ChangeOrigin::Table(format!("{database}.{collection}")),
                bytes,
                limit: self.max_bytes,
                outline: Some(OversizedChange::partial_insert_from_first_cells(&table, values)),
            });
        }
        let mut change = Change::Row(RowChange {
            operation: Operation::Insert,
            table,
            before: None,
            after: Some(Row { values }),
        });
        for name in legacy_uuids {
            change = change.with_unreadable_reason(UnreadableReason {
                reason: describe_legacy_uuid(&name),
                columns: Some(vec![name]),
                is_layout_mismatch: false,
            });
        }
        if !is_damaged && unreadable.is_empty() {
            return change;
        }
        change.with_unreadable_reason(UnreadableReason {
            reason: diagnosis!("the document has text that is not UTF-8")
                .with_remedy("fix the application that writes it"),
            columns: (!is_damaged).then_some(unreadable),
            is_layout_mismatch: false,
        })
    }

    pub(crate) fn table_without_fields(database: &str, collection: &str) -> Arc<Table> {
        describe_table(database, collection, &[])
    }

    /// A change that is only reported, and has no fields.
    pub(crate) fn change_without_fields(database: &str, collection: &str, operation: Operation) -> Change {
        Change::Row(RowChange {
            operation,
            table: describe_table(database, collection, &[]),
            before: None,
            after: None,
        })
    }

    fn write_cell(&mut self, value: RawBsonRef<'_>) -> Result<(ColumnKind, Option<SqlScalar>), UnreadableBson> {
        let out = &mut self.text;
        let mut write = |bytes: &[u8], kind, scalar| {
            out.extend_from_slice(bytes);
            Ok((kind, Some(scalar)))
        };
        let mut digits = itoa::Buffer::new();
        match value {
            RawBsonRef::Null | RawBsonRef::Undefined => Ok((ColumnKind::Text, None)),
            RawBsonRef::String(text) | RawBsonRef::Symbol(text) => {
                write(text.as_bytes(), ColumnKind::Text, SqlScalar::Text)
            }
            RawBsonRef::Int32(number) => write(digits.format(number).as_bytes(), ColumnKind::Integer, SqlScalar::Int32),
            RawBsonRef::Int64(number) => write(digits.format(number).as_bytes(), ColumnKind::Integer, SqlScalar::Int64),
            RawBsonRef::Double(number) => write(
                self.style.double_text(number).as_bytes(),
                ColumnKind::Float,
                SqlScalar::Float64,
            ),
            RawBsonRef::Decimal128(number) => write(number.to_string().as_bytes(), ColumnKind::Text, SqlScalar::Text),
            RawBsonRef::Boolean(truth) => {
                write(if truth { b"t" } else { b"f" }, ColumnKind::Boolean, SqlScalar::Boolean)
            }
            RawBsonRef::Binary(binary) => match self.style.uuid_text(binary) {
                Some(uuid) => write(uuid.as_bytes(), ColumnKind::Uuid, SqlScalar::Uuid),
                None => write(binary.bytes, ColumnKind::Binary, SqlScalar::Binary),
            },
            RawBsonRef::ObjectId(id) => {
                json::write_hex(out, &id.bytes());
                Ok((ColumnKind::Text, Some(SqlScalar::Text)))
            }
            RawBsonRef::DateTime(date) => {
                let millis = date.timestamp_millis();
                if self.style.format == DocumentFormat::Plain {
                    write_date(out, millis);
                    return Ok((ColumnKind::Text, Some(SqlScalar::Instant { digits: 3 })));
                }
                out.extend_from_slice(digits.format(millis).as_bytes());
                Ok((ColumnKind::Integer, Some(SqlScalar::Int64)))
            }
            nested => write_json(out, nested, self.style).map(|()| (ColumnKind::Json, Some(SqlScalar::Json))),
        }
    }

    fn find_or_add_table(&mut self, database: &str, collection: &str, fields: &[DecodedField<'_>]) -> Arc<Table> {
        if let Some(table) = self.tables.get(&self.shape) {
            return Arc::clone(table);
        }
        let table = describe_table(database, collection, fields);
        if self.tables.len() == MAX_TABLES {
            self.tables.clear();
        }
        if self.shape.len() <= MAX_SHAPE_BYTES {
            self.tables.insert(self.shape.clone(), Arc::clone(&table));
        }
        table
    }
}

fn describe_legacy_uuid(field: &str) -> Diagnosis {
    diagnosis!("`{field}` is a legacy UUID (binary subtype 3), and the DSN does not name the order of its bytes")
        .with_remedy(
            "add `uuidRepresentation=javaLegacy` to the DSN, or `csharpLegacy` or `pythonLegacy`, as the application's \
         driver stores them",
        )
}

fn split_into_cells(text: &Bytes, fields: &[DecodedField<'_>]) -> Vec<CellValue> {
    let mut start = 0;
    let cells = fields.iter().map(|field| {
        let bytes = text.slice(std::mem::replace(&mut start, field.end)..field.end);
        match field.scalar {
            None => CellValue::Null,
            Some(SqlScalar::Binary) => CellValue::Bytes(bytes),
            Some(_) => CellValue::Text(bytes),
        }
    });
    cells.collect()
}

fn describe_table(database: &str, collection: &str, fields: &[DecodedField<'_>]) -> Arc<Table> {
    let columns = fields.iter().map(|field| Column {
        name: field.name.to_owned(),
        kind: field.kind,
        declared: DeclaredType::Scalar(field.scalar.unwrap_or(SqlScalar::Text)),
        key: field.name == MongodbSourceConfig::KEY,
    });
    Arc::new(Table {
        database: database.to_owned(),
        schema: database.to_owned(),
        name: collection.to_owned(),
        columns: columns.collect(),
        keyed: true,
        name_case: NameCase::Sensitive,
        id_restarts: false,
        id_generation: None,
    })
}
