//! Turns `--id` and `--where` into an SQL condition, so that the server sends only the rows that may be wanted.
//!
//! The processors still judge each row, so the condition may select too many, but never too few. Where that is in doubt,
//! there is no condition. The user's text reaches the server only as a parsed number, or as hexadecimal digits.

use tailpost_config::pipeline::{EventIdField, find_masked_column};
use tailpost_config::{OutboxConfig, ProcessorConfig};
use tailpost_core::position::RowIdentity;
use tailpost_core::row::{ColumnKind, Table};
use tailpost_json::write_hex;
use tailpost_source::SqlDialect;
use tailpost_source::replay::rows::RowChoice;

use crate::{TableDescription, join_with_and};

/// With more values, MySQL runs out of memory for its ranges.
const MAX_VALUES: usize = 2048;

/// `None` if all rows must be read.
pub(super) fn chosen_rows_sql(choice: &RowChoice, table: &TableDescription) -> Option<String> {
    let Table {
        name_case,
        schema,
        name,
        ..
    } = &*table.table;
    let mut outboxes = choice.processors.iter().filter_map(ProcessorConfig::as_outbox);
    let outbox = outboxes.find(|outbox| {
        let mut patterns = outbox.tables.iter();
        outbox.tables.is_empty() || patterns.any(|pattern| pattern.matches_table_with_case(*name_case, schema, name))
    });
    let outbox = outbox.filter(|outbox| outbox.layout.is_none())?;
    let column_sql = |name: &str, texts: &[&str]| {
        let at = table.table.column_index(name)?;
        let is_masked = find_masked_column(&choice.processors, &table.table, [&name.to_owned()].into_iter()).is_some();
        let is_in_list = outbox.name_lists().any(|list| list.starting_with(name).is_some());
        (!is_masked && !is_in_list && !name.contains('.') && name != "op").then(|| one_of_sql(table, at, texts))?
    };
    let id_sql = |ids: &[String]| column_sql(plain_id_column(outbox)?, &possible_id_values(ids)?);
    let of_conditions = choice.conditions.iter().map(|(field, text)| match field.as_str() {
        "event_id" => id_sql(std::slice::from_ref(text)),
        "event_type" => column_sql(&outbox.columns.event_type, &[text]),
        "aggregate_type" => column_sql(&outbox.columns.aggregate_type, &[text]),
        "aggregate_id" => column_sql(&outbox.columns.aggregate_id, &[text]),
        field => column_sql(field, &[text]),
    });
    let parts = Vec::from_iter(of_conditions.chain([choice.ids.as_deref().and_then(id_sql)]).flatten());
    (!parts.is_empty()).then(|| join_with_and(parts.into_iter().map(Some)))
}

/// The column whose text ends each event's id.
fn plain_id_column(outbox: &OutboxConfig) -> Option<&str> {
    let id: &EventIdField = &outbox.columns.event_id;
    id.name()
        .filter(|_| id.written_names().is_none_or(|names| !names.is_list()))
}

/// An outbox's name or other fields may stand before the id column's text, and a generation after it. `None` if an id is a row's position.
fn possible_id_values(ids: &[String]) -> Option<Vec<&str>> {
    let mut values = Vec::new();
    for id in ids {
        values.push(id.as_str());
        values.extend(id.match_indices(':').map(|(at, _)| &id[at + 1..]));
    }
    let numbers = values.iter().filter_map(|value| Some(value.rsplit_once('-')?.0));
    values.extend(Vec::from_iter(numbers.filter(|number| number.parse::<i64>().is_ok())));
    (values.len() <= MAX_VALUES && values.iter().all(|value| RowIdentity::parse(value).is_none())).then_some(values)
}

/// A text that no value of the column can have is left out.
fn one_of_sql(table: &TableDescription, at: usize, texts: &[&str]) -> Option<String> {
    let to_hex = |bytes: &[u8]| {
        let mut digits = Vec::new();
        write_hex(&mut digits, bytes);
        String::from_utf8_lossy(&digits).into_owned()
    };
    let bytes_of = |text: &&str| hex::decode(text.replace('-', "").as_bytes()).ok();
    let literals: Vec<String> = match table.column_kind(at) {
        ColumnKind::Integer => {
            let numbers = texts.iter().filter_map(|text| text.parse::<i128>().ok());
            numbers.map(|number| number.to_string()).collect()
        }
        ColumnKind::Uuid => {
            let uuids = texts.iter().filter_map(bytes_of).filter(|bytes| bytes.len() == 16);
            uuids.map(|bytes| format!("'{}'", to_hex(&bytes))).collect()
        }
        ColumnKind::Binary if table.columns[at].usable_as == crate::ColumnUse::Order => {
            let values = texts.iter().filter_map(bytes_of);
            values.map(|bytes| table.sql_literal(at, &to_hex(&bytes))).collect()
        }
        // The column's character set may lack other characters, and the server would then refuse the query.
        ColumnKind::Text
            if table.columns[at].is_string && texts.iter().all(|text| text.is_ascii() && !text.contains('\0')) =>
        {
            let literal = |text: &&str| match table.dialect {
                SqlDialect::Postgres => format!("convert_from(decode('{}', 'hex'), 'UTF8')", to_hex(text.as_bytes())),
                SqlDialect::Mysql => format!("_ascii X'{}'", to_hex(text.as_bytes())),
            };
            texts.iter().map(literal).collect()
        }
        _ => return None,
    };
    Some(match literals.join(", ") {
        list if list.is_empty() => "FALSE".to_owned(),
        list => format!("{} IN ({list})", table.columns[at].quoted),
    })
}
