//! Finds the outboxes that have documents at a first start.

use std::sync::Arc;

use bson::{DateTime, doc};
use jiff::Timestamp;
use tailpost_config::MongodbSourceConfig;
use tailpost_core::report::plural::count_of;
use tailpost_core::row::Table;
use tailpost_source::SourceError;
use tailpost_source::ownership::waiting_rows::{OutboxWithRows, RowAge};

use crate::collections::{ReadTime, run_side_by_side};
use crate::{Collection, DocumentDecoder, MongodbServer};

/// A poller may add its mark as a new field, so the fields come from this many of the oldest and the newest documents.
const SAMPLES: u32 = 20;

pub(super) async fn survey_outboxes(
    config: &MongodbSourceConfig,
    since: Timestamp,
) -> Result<Vec<OutboxWithRows>, SourceError> {
    let server = MongodbServer::connect(&config.dsn).await?;
    let collections = server.list_outboxes(&config.outbox).await?;
    let queries = Vec::from_iter(
        collections
            .iter()
            .map(|found| survey_outbox(&server, config, found, since)),
    );
    let outboxes = run_side_by_side("looking for waiting documents", queries).await?;
    Ok(outboxes.into_iter().flatten().collect())
}

async fn survey_outbox(
    server: &MongodbServer,
    config: &MongodbSourceConfig,
    collection: &Collection,
    since: Timestamp,
) -> Result<Option<OutboxWithRows>, SourceError> {
    let mut documents = server.read_last_documents(collection, SAMPLES).await?;
    if documents.is_empty() {
        return Ok(None);
    }
    let oldest = vec![doc! {"$sort": {"_id": 1}}, doc! {"$limit": SAMPLES}];
    let oldest = server.aggregate(collection, oldest, ReadTime::Now).await?;
    documents.extend(oldest.collect().await?);
    let (database, name) = (&collection.database, &collection.name);
    let mut table = Table::clone(&DocumentDecoder::table_without_fields(database, name));
    let mut decoder = DocumentDecoder::new(config);
    for document in &documents {
        let change = decoder.decode(database, name, document);
        for field in change.inserted_row().iter().flat_map(|(shape, _)| &shape.columns) {
            if table.column_index(&field.name).is_none() {
                table.columns.push(field.clone());
            }
        }
    }
    // An ObjectId has the time of its creation. A value that is no time gives null, which is before every time.
    let field = format!("${}", config.outbox_fields.fields_for_table(&table).time_column);
    let time = doc! {"$convert": {"input": {"$ifNull": [field, "$_id"]}, "to": "date", "onError": null}};
    let is_older = doc! {"$lt": [time, DateTime::from_millis(since.as_millisecond())]};
    let older = vec![doc! {"$match": {"$expr": is_older}}, doc! {"$limit": 1}];
    let number = server.query_size(collection).await?.rows;
    Ok(Some(OutboxWithRows {
        name: collection.full_name(),
        table: Some(Arc::new(table)),
        count: count_of(number, "documents"),
        number,
        age: match server.count(collection, older).await? {
            0 => RowAge::AllNewer,
            _ => RowAge::Unknown,
        },
        obstacle: None,
    }))
}
