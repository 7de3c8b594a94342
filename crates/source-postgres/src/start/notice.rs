//! Says what a start without a checkpoint cannot vouch for. The log and `tailpost check` use the same words.

use tailpost_config as config;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::ownership::SlotAdmission;
use crate::connection::control::SlotFacts;
use crate::publication::PublicationCoverage;

/// `None` for a first start that an earlier one would have prevented.
pub(crate) fn no_checkpoint_notice(
    config: &config::PostgresSourceConfig,
    coverage: &PublicationCoverage<'_>,
    admission: &SlotAdmission,
    slot: Option<&SlotFacts>,
) -> Option<Diagnosis> {
    let name = &config.slot;
    let publication = &config.publication;
    let Some(confirmed) = slot.and_then(|slot| slot.confirmed) else {
        return (!coverage.can_record_slot_reader()).then(|| {
            diagnosis!(
                "this is a first start, because there is no checkpoint and no slot `{name}`: the pipeline reads the \
                 log from now on. tailpost can leave no mark on publication `{publication}`, so only a \
                 checkpoint that lasts can show that the slot was lost"
            )
        });
    };
    Some(match &admission.has_run {
        Some(place) => {
            let unknown = admission.reached.filter(|reached| *reached < confirmed).map(|reached| {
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
