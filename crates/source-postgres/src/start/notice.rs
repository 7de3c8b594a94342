//! Says what a start without a checkpoint cannot vouch for. The log and `tailpost check` use the same words.

use tailpost_core::report::{Diagnosis, diagnosis};
use tailpost_source::ownership::EarlierRuns;

use super::decision::last_known_position;
use crate::connection::server_choice::ConnectedServer;
use crate::publication::PublicationCoverage;

/// `None` for a first start that an earlier one would have prevented.
pub(crate) fn no_checkpoint_notice(
    reached: &ConnectedServer,
    coverage: &PublicationCoverage<'_>,
    runs: &EarlierRuns,
) -> Option<Diagnosis> {
    let (name, publication) = (&reached.starter.config.slot, &reached.starter.config.publication);
    let Some(confirmed) = reached.slot.as_ref().and_then(|slot| slot.confirmed) else {
        return (!coverage.can_record_slot_reader()).then(|| {
            diagnosis!(
                "this is a first start, because there is no checkpoint and no slot `{name}`: the pipeline reads the \
                 log from now on. tailpost can leave no mark on publication `{publication}`, so only a \
                 checkpoint that lasts can show that the slot was lost"
            )
        });
    };
    Some(match runs.own.first().map(|trace| &trace.place) {
        Some(place) => {
            let last = last_known_position(runs, &reached.starter.server).map(|last| last.position);
            let unknown = last.filter(|reached| *reached < confirmed).map(|reached| {
                format!(". If somebody else has moved the slot, the events from {reached} to {confirmed} are missing")
            });
            diagnosis!(
                "the pipeline has no checkpoint, but {place} shows that it has run before: it continues at its slot's \
                 position, so the last events can be redelivered{}",
                unknown.unwrap_or_default()
            )
        }
        None => diagnosis!(
            "the pipeline has no checkpoint, and takes over slot `{name}` at {confirmed}. Nothing shows whose slot \
             that is"
        )
        .with_remedy(format!(
            "if another pipeline or program still needs it, give this pipeline its own `slot`{}",
            describe_possible_outboxes(coverage)
        )),
    })
}

/// A lost checkpoint may have known one of these tables as a renamed outbox.
fn describe_possible_outboxes(coverage: &PublicationCoverage<'_>) -> String {
    const MAX_NAMED: usize = 10;
    let names = Vec::from_iter(
        coverage
            .unselected_tables_with_outbox_columns()
            .into_iter()
            .take(MAX_NAMED),
    );
    if names.is_empty() {
        return String::new();
    }
    format!(
        ". These tables look like an outbox, but their rows are skipped unless you add them to `outbox.tables`: `{}`",
        names.join("`, `")
    )
}
