//! Decides which documents of which collections are read.

use std::sync::Arc;

use bson::{Document, doc};
use tailpost_backfill::OrderRisk;
use tailpost_config::{BackfillConfig, MongodbSourceConfig, Pipeline};
use tailpost_core::position::{BackfillScope, TableCursor};
use tailpost_core::row::{NameCase, Table};
use tailpost_source::backfill_plan::{BackfillPlan, BackfillPurpose, named_order};
use tailpost_source::{SourceError, TableError};

use super::order::{DocumentOrder, value_at_path};
use crate::collections::run_side_by_side;
use crate::{Collection, DocumentDecoder, MongodbError, MongodbServer, parse_extended_json};

pub(crate) struct CollectionToRead {
    pub(crate) collection: Collection,
    /// The collection as a table without columns.
    pub(crate) table: Arc<Table>,
    /// Whether the collection had no document when it was planned.
    pub(crate) is_empty: bool,
    pub(crate) order: DocumentOrder,
    /// The stages that leave the wanted documents after the cursor.
    pub(crate) wanted: Vec<Document>,
}

impl CollectionToRead {
    pub(crate) async fn find_risk(
        &self,
        server: &MongodbServer,
        config: &MongodbSourceConfig,
    ) -> Result<Option<OrderRisk>, MongodbError> {
        let aggregate = config.outbox_fields.fields_for_table(&self.table).aggregate;
        self.order
            .find_risk(server, &self.collection, self.wanted.clone(), aggregate)
            .await
    }
}

impl Collection {
    pub(crate) fn named_order<'p>(&self, pipeline: &'p Pipeline) -> &'p [String] {
        named_order(pipeline, |pattern| pattern.matches(&self.database, &self.name))
    }
}

/// The value of `start.backfill.where`.
pub(crate) fn parse_filter(condition: &str) -> Result<Document, MongodbError> {
    match condition {
        BackfillConfig::EVERY_ROW => Ok(Document::new()),
        _ => parse_extended_json(condition).map_err(MongodbError::Filter),
    }
}

/// Chooses among the selected collections, and leaves out what is before the cursor.
pub(crate) async fn plan_collections(
    plan: &BackfillPlan,
    server: &MongodbServer,
    config: &MongodbSourceConfig,
    scope: Option<&BackfillScope>,
    cursor: Option<&TableCursor>,
) -> Result<Vec<CollectionToRead>, SourceError> {
    let mut collections = server.list_outboxes(&config.outbox).await?;
    let only = plan.table_patterns(scope);
    if let Some(pattern) = only.iter().find(|pattern| {
        !collections
            .iter()
            .any(|found| pattern.matches(&found.database, &found.name))
    }) {
        let pattern = pattern.to_string();
        return Err(TableError::NoTable { pattern }.into());
    }
    collections.retain(|found| {
        (only.is_empty() || only.iter().any(|pattern| pattern.matches(&found.database, &found.name)))
            && scope.is_none_or(|scope| scope.includes_table(NameCase::Sensitive, &found.database, &found.name))
            && cursor.is_none_or(|cursor| *found.full_name() >= *cursor.table)
    });
    let mut planned = Vec::new();
    for collection in collections {
        let cursor = cursor.filter(|cursor| *cursor.table == *collection.full_name());
        planned.push(plan_collection(plan, server, config, collection, cursor));
    }
    run_side_by_side("choosing the documents", planned).await
}

async fn plan_collection(
    plan: &BackfillPlan,
    server: &MongodbServer,
    config: &MongodbSourceConfig,
    collection: Collection,
    cursor: Option<&TableCursor>,
) -> Result<CollectionToRead, SourceError> {
    let table = DocumentDecoder::table_without_fields(&collection.database, &collection.name);
    let named = match &plan.purpose {
        BackfillPurpose::Refill(pipeline, _) => collection.named_order(pipeline),
        BackfillPurpose::Pipeline(pipeline) => pipeline
            .backfill
            .as_ref()
            .map_or(&[][..], |backfill| &backfill.order_by),
        BackfillPurpose::Replay(replay) => &replay.order_by[..],
        BackfillPurpose::None => &[],
    };
    let last = server.read_last_documents(&collection, 1).await?;
    let paths = match (named, cursor) {
        ([], Some(cursor)) => cursor.columns.to_vec(),
        ([], None) => {
            let time = config.outbox_fields.fields_for_table(&table).time_column;
            Vec::from_iter(
                last.first()
                    .and_then(|document| value_at_path(document, time))
                    .map(|_| time.to_owned()),
            )
        }
        (named, _) => named.to_vec(),
    };
    let order = DocumentOrder::new(&table, paths, &plan.purpose)?;
    let condition = plan
        .backfill_settings()
        .and_then(|backfill| backfill.condition.as_deref());
    let mut wanted = Vec::from_iter(
        condition
            .map(parse_filter)
            .transpose()?
            .map(|filter| doc! {"$match": filter}),
    );
    if let Some(cursor) = cursor {
        if cursor.columns != order.paths {
            return Err(SourceError::Table(TableError::OtherOrder {
                table: collection.full_name(),
                before: cursor.columns.join(", "),
                now: order.paths.join(", "),
            }));
        }
        wanted.push(order.stage_after(cursor)?);
    }
    Ok(CollectionToRead {
        collection,
        table,
        is_empty: last.is_empty(),
        order,
        wanted,
    })
}
