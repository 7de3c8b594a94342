//! Gathers the facts about a refill from MongoDB. No field of a document proves that it was read, so a refill sends all.

use bson::oid::ObjectId;
use bson::{Bson, DateTime, Document, doc};
use tailpost_backfill::refill::bounds::{OutboxPast, RowBound};
use tailpost_backfill::refill::risks::{OutboxOutlook, OutboxTraits, OutboxWords, RowsToRefill};
use tailpost_backfill::refill::survey::{PipelinePast, RefillOutlook, RefillSurvey};
use tailpost_config::{MongodbSourceConfig, MongodbStart, NamePattern};
use tailpost_core::position::RowsBeforeGap;
use tailpost_core::report::diagnosis;
use tailpost_source::{SourceError, TableError};

use super::order::KEY;
use super::plan::CollectionToRead;
use crate::MongodbServer;
use crate::backfill::plan::plan_collections;
use crate::collections::run_side_by_side;

const WORDS: OutboxWords = OutboxWords {
    rows: "documents",
    how_to_order: "after the first start, name a field that counts each key's events in `start.backfill.order_by`",
};

/// One outbox of a pipeline.
struct SurveyedCollection<'a> {
    past: PipelinePast<'a>,
    config: &'a MongodbSourceConfig,
    server: &'a MongodbServer,
    planned: CollectionToRead,
}

async fn list_outboxes<'a>(
    past: PipelinePast<'a>,
    config: &'a MongodbSourceConfig,
    server: &'a MongodbServer,
) -> Result<Vec<SurveyedCollection<'a>>, SourceError> {
    let plan = past.refill_plan(RowsBeforeGap::default());
    let collections = plan_collections(&plan, server, config, None, None).await?;
    Ok(Vec::from_iter(collections.into_iter().map(|planned| {
        SurveyedCollection {
            past,
            config,
            server,
            planned,
        }
    })))
}

fn no_documents() -> SourceError {
    let events = "the events, because no outbox has a document".to_owned();
    TableError::NoRows { events }.into()
}

pub(crate) async fn survey_gap(
    past: PipelinePast<'_>,
    config: &MongodbSourceConfig,
) -> Result<RefillSurvey, SourceError> {
    let server = MongodbServer::connect(&config.dsn).await?;
    let mut queries = Vec::new();
    for outbox in list_outboxes(past, config, &server).await? {
        queries.push(async move {
            let traits = outbox.describe().await?;
            Ok::<_, SourceError>(RowsToRefill {
                order: outbox.planned.order.paths.join(", "),
                count: outbox.count(Vec::new()).await?,
                are_all: true,
                maybe_left_out: outbox.count_maybe_left_out().await?,
                maybe_outdated: 0,
                marked_sent: 0,
                keys_with_several: if traits.has_known_order {
                    0
                } else {
                    outbox.count_keys_with_several().await?
                },
                traits,
            })
        });
    }
    let outboxes = run_side_by_side("surveying the gap", queries).await?;
    if outboxes.iter().all(|rows| rows.count == 0) {
        return Err(no_documents());
    }
    Ok(RefillSurvey {
        outboxes,
        is_same_history: true,
        // Applications often delete each document in the transaction that inserts it.
        hides_deleted_rows: true,
        may_have_events_without_rows: lacks_inserted_documents(&server, config).await?,
        ..RefillSurvey::default()
    })
}

/// Whether one of the oplog's oldest inserts is no longer in its outbox.
async fn lacks_inserted_documents(server: &MongodbServer, config: &MongodbSourceConfig) -> Result<bool, SourceError> {
    const SAMPLES: u32 = 20;
    let collections = server.list_outboxes(&config.outbox).await?;
    let queries = collections.iter().map(|collection| async move {
        let Ok(pattern) = NamePattern::parse_with_dots(&collection.full_name()) else {
            return Ok(false);
        };
        let inserted = server.read_inserts_from_oplog(&pattern, SAMPLES).await?;
        let keys = inserted
            .iter()
            .filter_map(|document| Bson::try_from(document.get(KEY).ok()??).ok());
        let keys = Vec::from_iter(keys);
        let kept = vec![doc! {"$match": {KEY: {"$in": &keys}}}];
        Ok::<_, SourceError>(server.count(collection, kept).await? < keys.len() as u64)
    });
    let answers = run_side_by_side("looking for deleted documents", Vec::from_iter(queries)).await?;
    Ok(answers.contains(&true))
}

pub(crate) async fn look_ahead(
    past: PipelinePast<'_>,
    config: &MongodbSourceConfig,
) -> Result<RefillOutlook, SourceError> {
    let server = MongodbServer::connect(&config.dsn).await?;
    let outboxes = list_outboxes(past, config, &server).await?;
    let has_had_events = outboxes.iter().any(|outbox| outbox.known().history.is_some());
    if has_had_events && outboxes.iter().all(|outbox| outbox.planned.is_empty) {
        return Err(no_documents());
    }
    let mut queries = Vec::new();
    for outbox in outboxes {
        queries.push(async move {
            let traits = outbox.describe().await?;
            // A backfill that is still due needs some of the old documents.
            let has_old = traits.has_known_order
                && past.pipeline.refill == Some(true)
                && !past.owes_limited_backfill()
                && outbox.count_maybe_left_out().await? > 0;
            let old = has_old.then(|| {
                diagnosis!("has documents that the pipeline may have left out, and a refill sends all documents")
                    .with_remedy("delete the documents from before the first start, if none of them needs to be sent")
            });
            Ok::<_, SourceError>(OutboxOutlook {
                traits,
                risks: Vec::from_iter(old),
            })
        });
    }
    Ok(RefillOutlook {
        outboxes: run_side_by_side("checking the refill", queries).await?,
        ..RefillOutlook::default()
    })
}

impl SurveyedCollection<'_> {
    fn known(&self) -> OutboxPast {
        let name = self.planned.collection.full_name();
        self.past
            .of_outbox(&RowsBeforeGap::default(), &self.planned.table, |logged| *logged == name)
    }

    async fn count(&self, stages: Vec<Document>) -> Result<u64, SourceError> {
        Ok(self.server.count(&self.planned.collection, stages).await?)
    }

    async fn describe(&self) -> Result<OutboxTraits, SourceError> {
        let collection = &self.planned.collection;
        let fields = self.config.outbox_fields.fields_for_table(&self.planned.table);
        let is_named = !collection.named_order(self.past.pipeline).is_empty();
        let ambiguity = if is_named {
            self.planned.find_risk(self.server, self.config).await?
        } else {
            None
        };
        Ok(OutboxTraits {
            name: collection.full_name(),
            words: &WORDS,
            has_event_ids: fields.id.is_none_or(|id| id.name().is_some()),
            has_known_order: is_named,
            order_ambiguity: ambiguity.map(|risk| risk.text),
            expires: collection.is_capped || self.server.has_ttl_index(collection).await?,
        })
    }

    async fn count_maybe_left_out(&self) -> Result<u64, SourceError> {
        let stages = match self.known().start_of_unbroken_delivery() {
            None => return Ok(0),
            Some(RowBound { time_us: None, .. }) => Vec::new(),
            Some(RowBound {
                time_us: Some(since_us),
                ..
            }) => {
                // An ObjectId has whole seconds. Those of the start's own second count unless the file leaves them out.
                let backfill = self.past.pipeline.backfill.as_ref();
                let wants_earlier = self.config.start == MongodbStart::Earliest
                    || backfill.is_some_and(|backfill| !backfill.has_limiting_condition());
                let rounding_us = if wants_earlier { 0 } else { 999_999 };
                let second = u32::try_from((since_us + rounding_us) / 1_000_000).unwrap_or(u32::MAX);
                let time = self
                    .config
                    .outbox_fields
                    .fields_for_table(&self.planned.table)
                    .time_column;
                let is_later = [
                    doc! {time: {"$gte": DateTime::from_millis(since_us / 1000)}},
                    doc! {"_id": {"$gte": ObjectId::from_parts(second, [0; 5], [0; 3])}},
                ];
                vec![doc! {"$match": {"$nor": &is_later[..]}}]
            }
        };
        self.count(stages).await
    }

    async fn count_keys_with_several(&self) -> Result<u64, SourceError> {
        let key = self
            .config
            .outbox_fields
            .fields_for_table(&self.planned.table)
            .ordering_key;
        self.count(vec![
            doc! {"$group": {"_id": key.map(|path| format!("${path}")), "count": {"$sum": 1}}},
            doc! {"$match": {"count": {"$gt": 1}}},
        ])
        .await
    }
}
