//! Tells where tailpost's records may differ from those that the application's own relay makes of a table.

use tailpost_sources::discovery::{FirstStart, FoundColumn, ServerSetup, StoredType};

use super::dialogue::{UserDialogue, quoted_list};
use super::field::{EventField, matches_any_ignoring_affixes, name_contains_any_part};
use super::file::PipelineFileDraft;
use super::mapping::{ColumnMapping, has_structured_content};

/// Parts of the names of the columns in which a poller keeps its progress.
const PROGRESS: &str = "status state publish process sent dispatch deliver attempt retr lock error";
/// Parts of the names of the columns that hold an event back.
const DELAYS: &str = "schedul availableat delay notbefore visibleat deliverat deliverafter publishat \
    publishafter processafter sendat sendafter runat";
/// Parts of the names of the columns that say how a poller must decode the payload.
const ENCODINGS: &str = "compress encrypt encod base64 gzip";

/// Adds the doubts about the target and the first start.
pub(super) fn add_target_and_start_warnings(
    draft: &PipelineFileDraft,
    setup: &ServerSetup,
    dialogue: &mut UserDialogue,
) {
    const LATE_BACKFILL: &str = "--backfill sends nothing if this pipeline has run before. Then send the old rows with \
        `tailpost replay --from rows --before-start`.";
    if let Some(doubt) = draft.target.doubt {
        dialogue.add_warning(doubt);
    }
    if let Some(slot) = &setup.existing_slot {
        dialogue.add_warning(format!(
            "The slot `{slot}` exists, so this file continues an earlier pipeline and takes its events. A further \
             pipeline needs another --name."
        ));
    }
    match (&draft.backfill, &draft.source.start) {
        (Some(_), FirstStart::NewSlot) if setup.existing_slot.is_some() => dialogue.add_warning(LATE_BACKFILL),
        (_, FirstStart::NewSlot) => {}
        (Some(_), _) => {
            dialogue.add_note(LATE_BACKFILL);
            dialogue.add_warning(
                "Keep the state folder. Without it, a start backfills again, and misses the rows deleted by then.",
            );
        }
        (None, FirstStart::WholeLog) => dialogue.add_warning(
            "The log's end cannot be read yet, so the first start also sends the log's older events. Run the SQL, and \
             then this command again.",
        ),
        (None, _) => {}
    }
}

/// Looks in the usual state folder for a pipeline that `init` has written for this outbox and another target.
pub(super) fn warn_of_pipelines_on_same_outbox(outbox_name: &str, name: &str, dialogue: &mut UserDialogue) {
    let folder = std::env::var_os("TAILPOST_STATE_DIR").unwrap_or_else(|| "data".into());
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let file_name = entry.file_name();
        if let Some(earlier) = file_name.to_str().and_then(|file_name| file_name.strip_suffix(".json"))
            && earlier != name
            && earlier
                .rsplit_once('-')
                .is_some_and(|(outbox, _)| outbox == outbox_name)
        {
            dialogue.add_warning(format!(
                "This is a new pipeline, which skips the events that wait for `{earlier}`. To replace that one, add \
                 --name {earlier}."
            ));
        }
    }
}

/// `unsent` are the columns that no part of a record comes from.
pub(super) fn add_column_mapping_warnings(
    mapping: &ColumnMapping<'_>,
    unsent: &[&FoundColumn],
    dialogue: &mut UserDialogue,
) {
    warn_of_unreadable_data(mapping, dialogue);
    add_record_key_warnings(mapping, dialogue);
    let payload = mapping.column(EventField::Payload);
    if let Some(column) =
        payload.filter(|column| !has_structured_content(column) && column.non_null_samples().next().is_some())
    {
        let found = if column.all_samples_match(|value| value.iter().all(u8::is_ascii_digit)) {
            "only numbers, as Hibernate's @Lob writes for large objects"
        } else {
            "text that is no JSON or XML document"
        };
        dialogue.add_warning(format!(
            "`{}` has {found}. tailpost sends the column as it is.",
            column.name
        ));
    }
    if let Some(column) =
        payload.filter(|column| !column.samples.is_empty() && column.non_null_samples().next().is_none())
    {
        dialogue.add_warning(format!(
            "`{}` is NULL in the rows that were read, so their records have no value. See --column.",
            column.name
        ));
    }
    if let Some(column) = payload.filter(|column| name_contains_any_part(&column.name, ENCODINGS)) {
        dialogue.add_warning(format!("tailpost does not decode `{}`.", column.name));
    }
    let list = |is_meant: &dyn Fn(&FoundColumn) -> bool| {
        let names = unsent
            .iter()
            .filter(|column| is_meant(column))
            .map(|column| &column.name);
        Some(quoted_list(names)).filter(|names| !names.is_empty())
    };
    if let Some(names) = list(&|_| true) {
        dialogue.add_note(format!("These columns are not sent: {names}."));
    }
    if let Some(names) = list(&|column| name_contains_any_part(&column.name, PROGRESS)) {
        dialogue.add_note(format!(
            "tailpost sends each INSERT, and neither reads nor updates {names}. Stop your poller once tailpost runs."
        ));
    }
    if let Some(names) = list(&|column| name_contains_any_part(&column.name, DELAYS)) {
        dialogue.add_warning(format!(
            "tailpost sends each event at its commit, and does not wait for {names}."
        ));
    }
    if let Some(names) = list(&|column| name_contains_any_part(&column.name, ENCODINGS)) {
        dialogue.add_warning(format!(
            "tailpost sends the payload as it is stored, and does not decode it by {names}."
        ));
    }
    let has_unusable_headers = |column: &FoundColumn| {
        name_contains_any_part(&column.name, "header")
            && (column.stored_as == StoredType::Other || EventField::Headers.name_match_rank(&column.name).is_none())
    };
    if let Some(names) = list(&has_unusable_headers) {
        dialogue.add_warning(format!(
            "No header comes from {names}. --column headers=COLUMN takes one column of JSON objects."
        ));
    }
    if let Some(names) = list(&|column| column.stored_as == StoredType::Binary) {
        dialogue.add_warning(format!(
            "No header or topic comes from {names}, because bytes would arrive as hexadecimal digits. Text needs a \
             column of a text type."
        ));
    }
    let may_be_event_field = |column: &FoundColumn| {
        let has_fitting_name = name_contains_any_part(&column.name, "type key aggregate topic payload uuid")
            || EventField::EventType.name_match_rank(&column.name).is_some();
        let may_be_id = column.is_unique && !column.is_counter;
        let is_mentioned = dialogue
            .doubts
            .iter()
            .any(|doubt| doubt.contains(&format!("`{}`", column.name)));
        (has_fitting_name || may_be_id || has_structured_content(column))
            && !is_mentioned
            && !name_contains_any_part(&column.name, PROGRESS)
    };
    if let Some(names) = list(&may_be_event_field) {
        dialogue.add_warning(format!("No part of a record comes from {names}. See --column."));
    }
    let may_route = |column: &FoundColumn| {
        EventField::Topic.name_match_rank(&column.name).is_some()
            || matches_any_ignoring_affixes(
                &column.name,
                "topics topicid stream streamname target route url endpoint partition",
            )
    };
    if let Some(names) = list(&may_route) {
        dialogue.add_warning(format!(
            "The destination of a record does not depend on {names}. See --topic and --column topic=COLUMN."
        ));
    }
}

fn warn_of_unreadable_data(mapping: &ColumnMapping<'_>, dialogue: &mut UserDialogue) {
    let table = mapping.table;
    if table.is_read_denied {
        dialogue.add_warning("The role may not read the rows yet, and they can change this file. Run the SQL, and then this command again.");
    } else if !table.has_samples() {
        dialogue.add_note(
            "The table shows no rows, so only names and types were compared. Run `tailpost check` once it has some.",
        );
    }
    if !table.unlogged_columns.is_empty() {
        dialogue.add_warning(format!(
            "The log lacks the generated columns {}. --column can take a path into a JSON column instead.",
            quoted_list(&table.unlogged_columns)
        ));
    }
}

fn add_record_key_warnings(mapping: &ColumnMapping<'_>, dialogue: &mut UserDialogue) {
    if mapping
        .column_path(EventField::Key)
        .or(mapping.column_path(EventField::AggregateId))
        .is_none()
    {
        let payload = mapping.column_path(EventField::Payload).unwrap_or_default();
        dialogue.add_warning(format!(
            "Records have no key, so they may arrive in any order. --column aggregate_id=COLUMN sets one, also \
             from JSON, as in `{payload}.order_id`."
        ));
    }
    let ids = [EventField::Key, EventField::AggregateId, EventField::EventId];
    for column in ids.into_iter().filter_map(|field| mapping.column(field)) {
        if column.stored_as == StoredType::Binary {
            dialogue.add_warning(format!(
                "`{}` is binary. It is sent as a UUID if it has 16 bytes, and otherwise in hexadecimal digits.",
                column.name
            ));
        }
    }
}
