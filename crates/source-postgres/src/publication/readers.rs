//! Which pipeline reads which slot, kept as lines of the publication's comment.
//!
//! A slot has no owner and no comment. Without this mark, a second pipeline could read a stopped pipeline's slot, and a
//! pipeline that has lost both its checkpoint and its slot would look new.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tailpost_config::PostgresSourceConfig;
use tailpost_core::position::ReaderIdentity;
use tailpost_state::earlier_runs::{EarlierRunTrace, TraceOrigin};

use crate::connection::control::{ControlConnection, column_value, quote_identifier, quote_literal};
use crate::error::PostgresError;

const LINE_START: &str = "tailpost reader: ";
/// The most readers that one publication lists. The oldest line goes first.
const MAX_READERS: usize = 1000;

/// The pipeline that has read a slot last.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SlotReader {
    pub(crate) pipeline: String,
    /// A dump takes the comment along to another server.
    pub(crate) system_identifier: u64,
    /// When the line was written, in microseconds since 1970 by the server's clock.
    since_us: i64,
    pub(crate) read_by: Arc<ReaderIdentity>,
}

impl SlotReader {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line.strip_prefix(LINE_START)?).ok()
    }

    pub(crate) fn slot(&self) -> &str {
        self.read_by.file.slot.as_ref().map_or("", |slot| &slot.name)
    }

    pub(crate) fn to_earlier_run_trace(&self) -> EarlierRunTrace {
        let publication = self.read_by.file.slot.as_ref().map_or("", |slot| &slot.publication);
        EarlierRunTrace {
            pipeline: self.pipeline.clone(),
            place: TraceOrigin::Server(format!("the comment on publication `{publication}`")),
            read_by: Some(Arc::clone(&self.read_by)),
            checkpoint: None,
        }
    }
}

/// The last reader of each slot, according to all publications of the database.
pub(crate) async fn query_slot_readers(control: &ControlConnection) -> Result<Vec<SlotReader>, PostgresError> {
    const ACTION: &str = "read the comments on the publications";
    let sql = "SELECT coalesce(obj_description(oid, 'pg_publication'), '') FROM pg_publication";
    let mut readers = Vec::new();
    for row in control.query_rows(ACTION, sql, &[]).await? {
        readers.extend(
            column_value::<&str>(&row, 0, ACTION)?
                .lines()
                .filter_map(SlotReader::parse),
        );
    }
    readers.sort_by(|one, other| (one.slot(), other.since_us).cmp(&(other.slot(), one.since_us)));
    readers.dedup_by(|one, other| one.slot() == other.slot());
    Ok(readers)
}

/// Names the pipeline as the reader of its slot, unless the comment says so already. Our role must own the publication.
pub(crate) async fn record_slot_reader(
    control: &ControlConnection,
    pipeline: &str,
    system_identifier: u64,
    read_by: &Arc<ReaderIdentity>,
) -> Result<(), PostgresError> {
    let Some(slot) = &read_by.file.slot else { return Ok(()) };
    let is_current = |reader: &SlotReader| {
        (&*reader.pipeline, reader.system_identifier, &reader.read_by) == (pipeline, system_identifier, read_by)
    };
    if query_slot_readers(control).await?.iter().any(is_current) {
        return Ok(());
    }
    let add_line = |comment: &str, since_us| {
        let reader = SlotReader {
            pipeline: pipeline.to_owned(),
            system_identifier,
            since_us,
            read_by: Arc::clone(read_by),
        };
        comment_with_reader(comment, &reader)
    };
    rewrite_publication_comment(control, &slot.publication, add_line).await
}

fn first_start_line(slot: &str) -> String {
    format!("tailpost first start: {slot}")
}

pub(crate) async fn has_first_start_line(
    control: &ControlConnection,
    config: &PostgresSourceConfig,
) -> Result<bool, PostgresError> {
    const ACTION: &str = "read the comment on the publication";
    let sql = "SELECT FROM pg_publication WHERE pubname = $1 \
               AND $2 = ANY (string_to_array(obj_description(oid, 'pg_publication'), chr(10)))";
    let line = first_start_line(&config.slot);
    let rows = control.query_rows(ACTION, sql, &[&config.publication, &line]).await?;
    Ok(!rows.is_empty())
}

/// Our role must own the publication.
pub(crate) async fn set_first_start_line(
    control: &ControlConnection,
    config: &PostgresSourceConfig,
    is_set: bool,
) -> Result<(), PostgresError> {
    let own = first_start_line(&config.slot);
    rewrite_publication_comment(control, &config.publication, |comment, _| {
        let others = comment.lines().filter(|line| *line != own);
        Vec::from_iter(others.chain(is_set.then_some(&*own))).join("\n")
    })
    .await
}

/// Removes the lines of this slot. Our role must own the publication.
pub(crate) async fn forget_slot_reader(
    control: &ControlConnection,
    publication: &str,
    slot: &str,
) -> Result<(), PostgresError> {
    let stays = |line: &&str| {
        *line != first_start_line(slot) && SlotReader::parse(line).is_none_or(|reader| reader.slot() != slot)
    };
    rewrite_publication_comment(control, publication, |comment, _| {
        Vec::from_iter(comment.lines().filter(stays)).join("\n")
    })
    .await
}

/// `rewrite` gets the old comment, and the server's time in microseconds since 1970.
async fn rewrite_publication_comment(
    control: &ControlConnection,
    publication: &str,
    rewrite: impl Fn(&str, i64) -> String,
) -> Result<(), PostgresError> {
    const ACTION: &str = "name the slot's reader in the comment on the publication";
    let write = async {
        // The lock is the one under which a table is added, because that also rewrites the comment. The commit must not
        // wait for a synchronous standby.
        let begin = format!(
            "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL synchronous_commit = local; SET LOCAL lock_timeout = '3s'; \
             SELECT pg_advisory_xact_lock(tableoid::int, oid::int) FROM pg_publication WHERE pubname = {}",
            quote_literal(publication)
        );
        control.execute(ACTION, &begin).await?;
        let sql = "SELECT coalesce(obj_description(oid, 'pg_publication'), ''), \
                   (extract(epoch FROM clock_timestamp()) * 1e6)::int8 FROM pg_publication WHERE pubname = $1";
        for row in control.query_rows(ACTION, sql, &[&publication]).await? {
            let comment = quote_literal(&rewrite(column_value(&row, 0, ACTION)?, column_value(&row, 1, ACTION)?));
            let publication = quote_identifier(publication);
            let statement = format!("COMMENT ON PUBLICATION {publication} IS {comment}");
            control.execute(ACTION, &statement).await?;
        }
        control.execute(ACTION, "COMMIT").await
    };
    let written = write.await;
    if written.is_err() {
        control.execute(ACTION, "ROLLBACK").await?;
    }
    written
}

/// The comment with a new line for the reader's slot. All other lines stay.
fn comment_with_reader(comment: &str, reader: &SlotReader) -> String {
    let (mut readers, mut lines): (Vec<&str>, Vec<&str>) =
        comment.lines().partition(|line| SlotReader::parse(line).is_some());
    readers.retain(|line| SlotReader::parse(line).is_some_and(|other| other.slot() != reader.slot()));
    let own = format!("{LINE_START}{}", serde_json::json!(reader));
    lines.extend(&readers[readers.len().saturating_sub(MAX_READERS - 1)..]);
    lines.push(&own);
    lines.join("\n")
}
