//! Notes how far each outbox's rows reach before a backfill. The stream beside a backfill is not compared, so without these
//! baselines the next stream could not tell a migration's copies from missed rows.

use std::sync::Arc;

use tailpost_config::OutboxFields;
use tailpost_core::position::ComparedOutboxes;
use tailpost_source::SourceError;
use tailpost_source::channel::read_rows::ReadRows;

use super::outboxes::Outboxes;
use super::queries::{Answer, Question, answer};
use crate::SqlDatabase;
use crate::refill::kept_rows::{COMMIT_TIMEOUT, has_each_number};

/// Gives a baseline to each outbox that lacks one, and that no evidence or gap is about. A locked table gets none.
pub(crate) async fn take_baselines(
    database: &dyn SqlDatabase,
    fields: &OutboxFields,
    compared: &mut Arc<ComparedOutboxes>,
) -> Result<(), SourceError> {
    let (reader, mut connection) = ((fields.clone(), ReadRows::default()), None);
    let Answer::Listing(mut listing) = answer(database, &mut connection, &reader, Question::Listing).await? else {
        return Ok(());
    };
    listing.retain(|name, listed| {
        let stored = compared.tables.get(name);
        listed.is_logged
            && stored.is_none_or(|facts| facts.needs_baseline() && facts.id.is_none_or(|id| Some(id) == listed.id))
    });
    let names = Vec::from_iter(listing.keys().cloned());
    let mut outboxes = Outboxes::from_stored(ComparedOutboxes::clone(compared));
    outboxes.apply_listing(Some(listing), 0);
    let mut wait_left = COMMIT_TIMEOUT;
    for name in names {
        let outbox = outboxes.change(&name, 0);
        let Some(table) = outbox.comparable().cloned() else {
            continue;
        };
        let question = Question::Rows(outbox.ask(Arc::clone(&table), 0, false, false));
        match answer(database, &mut connection, &reader, question).await {
            Ok(Answer::Rows(found)) => {
                // The baseline would hide the deleted rows between a refill's decision and the log's new position.
                let later = outbox
                    .facts
                    .refilled_until
                    .zip(found.highest)
                    .filter(|(last, highest)| last < highest);
                if let Some(((last, highest), connection)) = later.zip(connection.as_mut()) {
                    outbox.facts.refilled_until = Some(highest);
                    if !has_each_number(
                        connection,
                        &table.table,
                        table.quoted_column(),
                        last..highest,
                        &mut wait_left,
                    )
                    .await?
                    {
                        outbox.facts.note_unproven_refill();
                    }
                }
                outbox.apply_answer(found);
            }
            Err(error) if !error.is_lock_timeout() => return Err(error),
            _ => {}
        }
    }
    *compared = Arc::clone(outboxes.store());
    if let Some(connection) = connection {
        connection.close().await;
    }
    Ok(())
}
