//! Checks the order of processors. An outbox processor consumes its events, so later processors never see them.

use crate::pipeline::SourceConfig;
use crate::reader::{ConfigReader, KeyLocation};
use crate::syntax::pattern::OutboxPattern;

/// A `filter`, `mask` or `validate` processor, which must see outbox events before an outbox processor consumes them.
pub(crate) struct InspectingProcessor {
    pub(crate) at: KeyLocation,
    /// The processor's `type` in the pipeline file.
    pub(crate) kind: &'static str,
    pub(crate) tables: Vec<OutboxPattern>,
    /// The outbox processors that come earlier, each with its index in the list and its `tables`.
    pub(crate) earlier: Vec<(usize, Vec<OutboxPattern>)>,
}

/// An outbox pattern that the source selects.
struct SelectedOutbox {
    pattern: OutboxPattern,
    /// Whether the pattern selects message prefixes. If not, it selects tables.
    is_prefix: bool,
}

/// Rejects a `mask` or `validate` processor if an earlier outbox processor consumes an outbox that it applies to.
pub(crate) fn check_processor_order(
    reader: &mut ConfigReader<'_>,
    source: &SourceConfig,
    inspectors: &[InspectingProcessor],
) {
    let outboxes = selected_outboxes(source);
    for inspector in inspectors.iter().filter(|inspector| inspector.kind != "filter") {
        let is_for = |outbox: &&SelectedOutbox| {
            inspector.tables.is_empty() || inspector.tables.iter().any(|pattern| patterns_overlap(pattern, outbox))
        };
        let taken = outboxes.iter().filter(is_for).find_map(|outbox| {
            let (index, _) = inspector
                .earlier
                .iter()
                .find(|(_, tables)| patterns_cover_outbox(tables, outbox))?;
            Some((index, outbox.pattern.as_str()))
        });
        if let Some((index, outbox)) = taken {
            let message = format!(
                "processors[{index}] takes the events of `{outbox}` before this processor can see them: put processors \
                 of type `{}` before those of type `outbox`, or name only the other tables in `tables`",
                inspector.kind
            );
            reader.refuse_value(&inspector.at, message);
        }
    }
}

/// Rejects a processor that names a table or prefix which the source certainly does not select.
pub(crate) fn refuse_unselected_tables(
    reader: &mut ConfigReader<'_>,
    source: &SourceConfig,
    inspectors: &[InspectingProcessor],
) {
    // Only the server knows whether MySQL's names ignore the case.
    let is_mysql = matches!(source, SourceConfig::Mysql(_));
    let parse = |text: &str| OutboxPattern::parse(&if is_mysql { text.to_lowercase() } else { text.to_owned() }).ok();
    let scope = source.selection_patterns();
    let tables = scope.outboxes.iter().chain(&scope.tables).map(|text| (text, false));
    let all = tables.chain(scope.prefixes.iter().map(|text| (text, true)));
    let selected = Vec::from_iter(all.filter_map(|(text, is_prefix)| {
        Some(SelectedOutbox {
            pattern: parse(text)?,
            is_prefix,
        })
    }));
    for inspector in inspectors {
        let is_unselected =
            |pattern: &&OutboxPattern| parse(pattern.as_str()).is_some_and(|pattern| matches_none(&pattern, &selected));
        if let Some(pattern) = inspector.tables.iter().find(is_unselected) {
            let message = format!(
                "`{}` in `tables` matches nothing that the source selects, which is {}: correct or remove it",
                pattern.as_str(),
                list_patterns(&selected)
            );
            reader.refuse_value(&inspector.at, message);
        }
    }
}

fn matches_none(pattern: &OutboxPattern, selected: &[SelectedOutbox]) -> bool {
    let is_other =
        |outbox: &SelectedOutbox| is_overlap_check_exact(pattern, outbox) && !patterns_overlap(pattern, outbox);
    !selected.is_empty() && selected.iter().all(is_other)
}

fn list_patterns(selected: &[SelectedOutbox]) -> String {
    Vec::from_iter(selected.iter().map(|outbox| format!("`{}`", outbox.pattern.as_str()))).join(", ")
}

/// Adds a note for each processor's `tables` pattern that certainly matches no outbox of the source.
pub(crate) fn warn_of_unmatched_patterns(
    reader: &mut ConfigReader<'_>,
    source: &SourceConfig,
    named: &[(KeyLocation, OutboxPattern)],
) {
    let outboxes = selected_outboxes(source);
    for (field, pattern) in named {
        if matches_none(pattern, &outboxes) {
            let message = format!(
                "matches no outbox of the source, which has {}: events that no processor takes are unroutable",
                list_patterns(&outboxes)
            );
            reader.add_warning(field, message);
        }
    }
}

/// Whether the result of [`patterns_overlap`] is certain. It is certain for two plain names, and for a name and a wildcard
/// pattern that both have or both lack a schema.
fn is_overlap_check_exact(pattern: &OutboxPattern, outbox: &SelectedOutbox) -> bool {
    let has_dot = |pattern: &OutboxPattern| pattern.as_str().contains('.');
    match (pattern.is_literal(), outbox.pattern.is_literal()) {
        (true, true) => true,
        (false, false) => false,
        _ => outbox.is_prefix || has_dot(pattern) == has_dot(&outbox.pattern),
    }
}

fn selected_outboxes(source: &SourceConfig) -> Vec<SelectedOutbox> {
    let pattern = |text: &str, is_prefix| {
        // Every prefix pattern and every table pattern is also a valid outbox pattern.
        let pattern = OutboxPattern::parse(text).ok()?;
        Some(SelectedOutbox { pattern, is_prefix })
    };
    let (prefixes, tables) = match source {
        SourceConfig::Postgres(postgres) => (&postgres.outbox.prefixes[..], &postgres.outbox.tables),
        SourceConfig::Mysql(mysql) => (&[][..], &mysql.outbox),
        SourceConfig::Mongodb(mongodb) => (&[][..], &mongodb.outbox),
    };
    let prefixes = prefixes.iter().filter_map(|prefix| pattern(prefix.as_str(), true));
    prefixes
        .chain(tables.iter().filter_map(|table| pattern(table.as_str(), false)))
        .collect()
}

/// Estimates whether two patterns select a common outbox, by testing whether either pattern matches the other's text.
fn patterns_overlap(pattern: &OutboxPattern, outbox: &SelectedOutbox) -> bool {
    matches_outbox_name(pattern, outbox.pattern.as_str(), outbox.is_prefix)
        || matches_outbox_name(&outbox.pattern, pattern.as_str(), outbox.is_prefix)
}

/// Whether an outbox processor with these `tables` consumes every event that the source's outbox pattern selects.
fn patterns_cover_outbox(tables: &[OutboxPattern], outbox: &SelectedOutbox) -> bool {
    let covers = |pattern: &OutboxPattern| {
        // A `?` would match the character `*` in the other pattern, but not all the names that the `*` stands for.
        let can_tell = outbox.pattern.is_literal() || !pattern.as_str().contains('?');
        pattern.as_str() == outbox.pattern.as_str()
            || can_tell && matches_outbox_name(pattern, outbox.pattern.as_str(), outbox.is_prefix)
    };
    tables.is_empty() || tables.iter().any(covers)
}

fn matches_outbox_name(pattern: &OutboxPattern, name: &str, is_prefix: bool) -> bool {
    match name.split_once('.') {
        _ if is_prefix => pattern.matches_prefix(name),
        Some((schema, table)) => pattern.matches_table(schema, table),
        // A table without a schema means that table in any schema, so only a pattern without a schema covers it.
        None => !pattern.as_str().contains('.') && pattern.matches_table("", name),
    }
}
