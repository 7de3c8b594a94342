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
    for name in names {
        let outbox = outboxes.change(&name, 0);
        let Some(table) = outbox.comparable().cloned() else {
            continue;
        };
        let question = Question::Rows(outbox.ask(table, 0, false, false));
        match answer(database, &mut connection, &reader, question).await {
            Ok(Answer::Rows(found)) => _ = outbox.apply_answer(found),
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
