//! Looks at the documents that the outboxes already have: for `tailpost check` and for a first start.

use jiff::Timestamp;
use tailpost_base::config::MongodbSourceConfig;
use tailpost_base::model::event::{Operation, SelectedAs};
use tailpost_base::model::position::{BackfillScope, TableCursor};
use tailpost_base::model::report::finding::Finding;
use tailpost_base::model::row::NameCase;

use super::document_to_event;
use crate::SourceError;
use crate::backfill::preflight::{BACKFILL, EXISTING, describe_unsent_rows};
use crate::backfill::sample::{RowChoice, SAMPLED_ROWS, SampledRows, TableSample, UnreadRows};
use crate::backfill::{BackfillPlan, ExistingRowsDecision};
use crate::mongodb::{Collection, DocumentDecoder, MongodbServer};

/// Says what the next start does with the documents of each new outbox.
pub(crate) async fn check_existing_documents(
    plan: &BackfillPlan,
    config: &MongodbSourceConfig,
    backfills: &[(Option<&BackfillScope>, Option<&TableCursor>)],
    old_rows: &ExistingRowsDecision,
    findings: &mut Vec<Finding>,
) -> Result<(), SourceError> {
    let server = MongodbServer::connect(&config.dsn).await?;
    let mut others = server.list_outboxes(&config.outbox).await?;
    for &(scope, cursor) in backfills {
        for planned in plan.plan_collections(&server, config, scope, cursor).await? {
            let (name, order) = (planned.collection.full_name(), planned.order.paths.join(", "));
            let count = server.count(&planned.collection, planned.wanted.clone(), None).await?;
            let text = format!("the backfill publishes {count} documents of `{name}`");
            findings.push(
                if count == 0 && cursor.is_none() && server.query_size(&planned.collection).await?.rows > 0 {
                    Finding::warning(
                        EXISTING,
                        format!("{text}, because none matches `where`. Remedy: check its fields' names"),
                    )
                } else {
                    Finding::good(EXISTING, text)
                },
            );
            findings.push(match planned.find_doubt(&server, config).await? {
                Some(doubt) => Finding::warning(BACKFILL, doubt),
                None => Finding::good(BACKFILL, format!("`{name}` is read in the order of {order}")),
            });
            others.retain(|other| other.full_name() != name);
        }
    }
    for new in others
        .iter()
        .filter(|other| old_rows.is_new_table(NameCase::Sensitive, &other.database, &other.name))
    {
        let size = server.query_size(new).await?;
        let documents = format!("{} documents", size.rows);
        findings.extend(
            (size.rows > 0)
                .then(|| describe_unsent_rows(&size.table, &documents, old_rows.lacks_existing_rows_setting())),
        );
    }
    Ok(())
}

pub(crate) async fn sample_collection(
    server: &MongodbServer,
    config: &MongodbSourceConfig,
    collection: &Collection,
) -> TableSample {
    let (database, name, now_us) = (
        &collection.database,
        &collection.name,
        Timestamp::now().as_microsecond(),
    );
    let mut decoder = DocumentDecoder::new(config);
    let rows = server
        .read_last_documents(collection, SAMPLED_ROWS as u32)
        .await
        .map(|documents| SampledRows {
            count: documents.len(),
            choice: RowChoice::HighestKeys,
            events: Vec::from_iter(
                documents
                    .iter()
                    .map(|document| document_to_event(decoder.decode(database, name, document), 1, None, now_us)),
            ),
            future_columns: Vec::new(),
        });
    TableSample {
        table: DocumentDecoder::table_without_fields(database, name),
        selection: SelectedAs::Outbox,
        blank_event: document_to_event(
            DocumentDecoder::change_without_fields(database, name, Operation::Insert),
            1,
            None,
            now_us,
        ),
        first_counted_event: None,
        rows: rows.map_err(|error| UnreadRows::Failed(Box::new(error.into()))),
    }
}
