//! Finds the outbox among a database's tables: by a library's layout, by its name, or by its columns.

use std::cmp::Reverse;

use regex::{Captures, Regex};
use tailpost_config::TableLayout;
use tailpost_config::pipeline::column_names_match_loosely;
use tailpost_learn::field::{EventField, name_contains_any_part};
use tailpost_learn::mapping::Dialogue;
use tailpost_learn::remarks::quoted_list;
use tailpost_source::discovery::{FoundTable, StoredType};

use super::dialogue::UserDialogue;
use super::error::InitError;

/// Parts of the names of tables that resemble an outbox, and have another purpose.
const OTHER_PURPOSES: &str = "inbox incoming inbound received consumed consumer processed dead dlq failed \
    poison archive history backup audit snapshot webhook mail sms tailpost";
/// Parts of the names of the tables in which an outbox's poller keeps its own data.
const SIDE_TABLES: &str = "lock lease offset cursor checkpoint header error attempt config setting subscri migration";
const COPY_SUFFIXES: [&str; 5] = ["_old", "_bak", "_tmp", "_copy", "_gho"];

pub(super) enum TableChoice<'t> {
    Table(&'t FoundTable),
    NewOutbox,
    NothingFound,
}

/// The evidence that a table is an outbox, from weak to strong.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OutboxEvidence {
    /// The user must confirm the table.
    Resemblance,
    /// The table has a payload, and its name speaks of events or of an outbox for another purpose.
    VagueName,
    Columns,
    NameWithoutPayload,
    NameOrLayout,
}

/// The tables between which their rows may decide.
pub(super) fn likeliest_outbox_tables(tables: &mut [FoundTable]) -> impl Iterator<Item = &mut FoundTable> {
    const MAX_TABLES: usize = 20;
    let highest = tables
        .iter()
        .filter_map(score_as_outbox)
        .fold(OutboxEvidence::VagueName, OutboxEvidence::max);
    tables
        .iter_mut()
        .filter(move |table| score_as_outbox(table) == Some(highest))
        .take(MAX_TABLES)
}

pub(super) fn choose_outbox_table<'t>(
    tables: &'t [FoundTable],
    wanted: Option<&str>,
    preferred_schema: Option<&str>,
    dialogue: &mut UserDialogue,
) -> Result<TableChoice<'t>, InitError> {
    let candidates: Vec<(OutboxEvidence, &FoundTable)> = match wanted {
        Some(name) => tables_named(tables, name)
            .into_iter()
            .map(|table| (OutboxEvidence::NameOrLayout, table))
            .collect(),
        None => tables
            .iter()
            .filter_map(|table| Some((score_as_outbox(table)?, table)))
            .collect(),
    };
    let weight = |(evidence, table): &(OutboxEvidence, &FoundTable)| {
        (
            *evidence,
            Some(table.schema.as_str()) == preferred_schema,
            !table.is_child,
        )
    };
    let Some(highest) = candidates.iter().map(weight).max() else {
        return Ok(TableChoice::NothingFound);
    };
    let (mut best, mut others): (Vec<_>, Vec<_>) = candidates
        .into_iter()
        .partition(|candidate| weight(candidate) == highest);
    others.retain(|(_, table)| !table.is_child);
    best.sort_by_key(|(_, table)| {
        let fields = EventField::ALL
            .into_iter()
            .filter(|field| field.columns_with_matching_names(table).next().is_some());
        (Reverse((table.has_samples(), fields.count())), table.name.len())
    });
    if !others.is_empty() {
        let names = quoted_list(others.iter().map(|(_, table)| table.full_name()));
        dialogue.add_note(format!(
            "These similar tables are not read: {names}. --table chooses another table."
        ));
    }
    let problem = match best[..] {
        [(OutboxEvidence::NameOrLayout | OutboxEvidence::NameWithoutPayload, table)] => {
            return Ok(TableChoice::Table(table));
        }
        [(OutboxEvidence::Columns, table)] => {
            dialogue.add_warning(format!(
                "Only its columns show that `{}` is the outbox. Confirm it with --table.",
                table.full_name()
            ));
            return Ok(TableChoice::Table(table));
        }
        [(OutboxEvidence::Resemblance | OutboxEvidence::VagueName, _), ..] => "no table is clearly an outbox",
        _ => "several tables look like an outbox",
    };
    let mut flags: Vec<String> = best
        .iter()
        .map(|(_, table)| format!("--table {}", table.full_name()))
        .collect();
    flags.extend((highest.0 != OutboxEvidence::NameOrLayout).then(|| "--new-outbox".to_owned()));
    let chosen = best.get(if wanted.is_some() || highest.0 == OutboxEvidence::Resemblance {
        dialogue.ask_user_to_choose(problem, &flags)?
    } else {
        dialogue.ask_user_or_choose_first(problem, &best[0].1.full_name(), &flags)
    });
    Ok(chosen.map_or(TableChoice::NewOutbox, |(_, table)| TableChoice::Table(table)))
}

/// Removes SQL's quotes around the schema and the table. Any other quote belongs to the name.
pub(super) fn unquote_name(name: &str) -> String {
    let part = Regex::new(r#"(?s)("(?:[^"]|"")+"|`(?:[^`]|``)+`|[^.]*)(\.|$)"#).expect("a valid expression");
    let unquote = |found: &Captures<'_>| {
        let inner = ["\"", "`"].into_iter().find_map(|quote| {
            let inner = found[1].strip_prefix(quote)?.strip_suffix(quote)?;
            Some(inner.replace(&quote.repeat(2), quote))
        });
        inner.unwrap_or_else(|| found[1].to_owned()) + &found[2]
    };
    part.replace_all(name, unquote).into_owned()
}

/// The tables with exactly this name, or else with this name in another case.
fn tables_named<'t>(tables: &'t [FoundTable], name: &str) -> Vec<&'t FoundTable> {
    let matching = |is_equal: fn(&str, &str) -> bool| -> Vec<_> {
        tables
            .iter()
            .filter(|table| is_equal(&table.name, name) || is_equal(&table.full_name(), name))
            .collect()
    };
    let exact = matching(str::eq);
    if exact.is_empty() {
        matching(str::eq_ignore_ascii_case)
    } else {
        exact
    }
}

fn score_as_outbox(table: &FoundTable) -> Option<OutboxEvidence> {
    let rank = |field: EventField| field.columns_with_matching_names(table).map(|(rank, _)| rank).min();
    let has_column = |parts| {
        table
            .columns
            .iter()
            .any(|column| name_contains_any_part(&column.name, parts))
    };
    let has_payload =
        rank(EventField::Payload).is_some() || table.columns.iter().any(|column| column.stored_as == StoredType::Json);
    // In `job_outbox`, the first word names a part of the application. In `outbox_archive`, the last word is the purpose.
    // Watermill names each outbox after its topic.
    let name = table.name.to_lowercase().replace("watermill", "outbox");
    let purpose = name.rsplit("outbox").next().unwrap_or(&name);
    let has_other_purpose = name_contains_any_part(purpose, OTHER_PURPOSES)
        || COPY_SUFFIXES.iter().any(|suffix| name.ends_with(suffix))
        || (has_column("recipient toaddress toemail phone destinationnumber") && rank(EventField::Payload) != Some(0));
    let has_layout = recognize_library_layout(table).is_some();
    if has_layout || name_contains_any_part(&name, "outbox") {
        let is_main_table = !has_other_purpose && !name_contains_any_part(purpose, SIDE_TABLES);
        let has_plain_name = purpose.is_empty() || name_contains_any_part(purpose, "event message");
        return Some(match (is_main_table, has_layout || has_payload) {
            (true, true) => OutboxEvidence::NameOrLayout,
            (true, false) if has_plain_name => OutboxEvidence::NameWithoutPayload,
            (false, true) => OutboxEvidence::VagueName,
            _ => OutboxEvidence::Resemblance,
        });
    }
    if !has_payload || has_other_purpose || name_contains_any_part(&name, "job task") {
        return None;
    }
    let has_route = rank(EventField::AggregateId) == Some(0) || rank(EventField::Topic).is_some_and(|rank| rank <= 2);
    let is_sent = has_column("publish sent dispatch relayed")
        || name_contains_any_part(
            &table.full_name(),
            "outbox outgoing outbound domainevent integrationevent",
        );
    let has_events = name_contains_any_part(&name, "event") || rank(EventField::Payload) == Some(0);
    let has_type = rank(EventField::EventType).is_some_and(|rank| rank <= 2);
    let is_polled = has_column("publish dispatch relayed processed retr attempt locked");
    let has_messages = name_contains_any_part(&name, "event message msg");
    let is_relayed = (has_route && (is_sent || is_polled)) || (has_messages && is_polled && has_type);
    if is_relayed || (has_events && (has_route || (is_sent && has_type))) {
        return Some(OutboxEvidence::Columns);
    }
    if (has_events && (is_sent || is_polled || has_type))
        || (has_messages && (is_polled || has_route))
        || table.schema == "outbox"
    {
        return Some(OutboxEvidence::VagueName);
    }
    (has_events || has_route || name_contains_any_part(&name, "message queue outgoing outbound"))
        .then_some(OutboxEvidence::Resemblance)
}

/// The library that made the table. The columns that a layout needs are too common to show that alone.
pub(super) fn recognize_library_layout(table: &FoundTable) -> Option<TableLayout> {
    TableLayout::NAMED.map(|(_, layout)| layout).into_iter().find(|layout| {
        let typical: &[&str] = match layout {
            TableLayout::MassTransit => &["SequenceNumber", "SentTime"],
            TableLayout::NServiceBus => &["MessageId", "Dispatched"],
            TableLayout::Cap => &["Added", "StatusName"],
            TableLayout::Wolverine => &["owner_id", "deliver_by"],
            TableLayout::Eventuate => &["published", "creation_time"],
            TableLayout::SpringModulith => &["publication_date"],
            TableLayout::Namastack => &[],
        };
        has_columns(table, layout.required_columns()) && has_columns(table, typical)
    })
}

pub(super) fn has_columns(table: &FoundTable, names: &[&str]) -> bool {
    names.iter().all(|name| {
        table
            .columns
            .iter()
            .any(|column| column_names_match_loosely(&column.name, name))
    })
}
