//! Looks at MongoDB for `tailpost init`. A collection has no catalog of fields, so a few documents stand for it.

use async_trait::async_trait;
use bson::{RawDocumentBuf, doc};
use tailpost_config::dsn::LegacyUuids;
use tailpost_config::{DocumentFormat, MongodbDsn, NamePattern, SourceConfig};
use tailpost_core::event::Change;
use tailpost_core::report::diagnosis;
use tailpost_core::row::{DeclaredType, SqlScalar};
use tailpost_source::contract::DatabaseDiscovery;
use tailpost_source::discovery::{
    DiscoveredSourceSettings, FirstStart, FoundColumn, FoundTable, NEW_OUTBOX, OutboxPlan, RowGroup, ServerSetup,
    StoredType,
};
use tailpost_source::{SourceError, SqlDialect};

use super::collections::ReadTime;
use super::json::ValueStyle;
use super::oplog::HiddenOplog;
use super::{Collection, DocumentDecoder, MongodbError, MongodbServer};

const SAMPLES: u32 = 20;
/// Further collections are known only by their names, unless one is chosen.
const MAX_SAMPLED: usize = 200;

pub struct MongodbDiscovery {
    server: MongodbServer,
    legacy_uuids: Option<LegacyUuids>,
    pub(crate) database: Option<String>,
}

impl MongodbDiscovery {
    pub async fn connect(dsn: &MongodbDsn) -> Result<Self, MongodbError> {
        Ok(Self {
            server: MongodbServer::connect(dsn).await?,
            legacy_uuids: dsn.legacy_uuids,
            database: dsn.database.clone().filter(|name| name != "admin"),
        })
    }
}

fn add_samples(table: &mut FoundTable, documents: &[RawDocumentBuf], legacy_uuids: Option<LegacyUuids>) {
    let mut decoder = DocumentDecoder::with_style(ValueStyle::new(DocumentFormat::Plain, legacy_uuids), u64::MAX);
    for (earlier, document) in documents.iter().enumerate() {
        let change = decoder.decode(&table.schema, &table.name, document);
        if let Change::Unreadable(unreadable) = &change {
            table.warning = unreadable.reasons.first().map(|first| first.reason.clone());
        }
        let fields = change
            .inserted_row()
            .into_iter()
            .flat_map(|(shape, row)| shape.columns.iter().zip(&row.values));
        for (field, value) in fields {
            let at = table
                .columns
                .iter()
                .position(|known| known.name == field.name)
                .unwrap_or_else(|| {
                    table.columns.push(FoundColumn {
                        name: field.name.clone(),
                        stored_as: StoredType::ShortText,
                        is_nullable: false,
                        is_unique: field.key,
                        is_counter: false,
                        default: None,
                        labels: Vec::new(),
                        samples: vec![None; earlier],
                    });
                    table.columns.len() - 1
                });
            let Some(bytes) = value.bytes() else { continue };
            let column = &mut table.columns[at];
            column.stored_as = stored_type(field.declared, bytes);
            column
                .samples
                .push(Some(bytes.slice(..bytes.len().min(FoundColumn::SAMPLE_LENGTH))));
        }
        for column in &mut table.columns {
            column.samples.resize(earlier + 1, None);
            column.is_nullable = column.samples.contains(&None);
        }
    }
}

fn stored_type(declared: DeclaredType, sample: &[u8]) -> StoredType {
    let DeclaredType::Scalar(scalar) = declared else {
        return StoredType::Other;
    };
    match scalar {
        SqlScalar::Text if sample.len() > 255 || sample.starts_with(b"{") => StoredType::LongText,
        SqlScalar::Text => StoredType::ShortText,
        SqlScalar::Json => StoredType::Json,
        SqlScalar::Binary => StoredType::Binary,
        SqlScalar::Uuid => StoredType::Uuid,
        SqlScalar::Int32 | SqlScalar::Int64 => StoredType::Integer,
        SqlScalar::Boolean => StoredType::Boolean,
        SqlScalar::Instant { .. } => StoredType::Instant,
        _ => StoredType::Other,
    }
}

#[async_trait]
impl DatabaseDiscovery for MongodbDiscovery {
    fn database_name(&self) -> Option<&str> {
        self.database.as_deref()
    }

    fn dialect(&self) -> Option<SqlDialect> {
        None
    }

    async fn list_tables(&mut self) -> Result<Vec<FoundTable>, SourceError> {
        let all = NamePattern::parse(&format!("{}.*", self.database.as_deref().unwrap_or("*")));
        let mut tables = Vec::new();
        for collection in self.server.list_outboxes(&Vec::from_iter(all)).await? {
            let mut table = FoundTable {
                schema: collection.database.clone(),
                name: collection.name.clone(),
                allows_backfill: true,
                has_documents: true,
                ..FoundTable::default()
            };
            if tables.len() < MAX_SAMPLED {
                add_samples(
                    &mut table,
                    &self.server.read_last_documents(&collection, SAMPLES).await?,
                    self.legacy_uuids,
                );
            }
            tables.push(table);
        }
        Ok(tables)
    }

    /// An outbox stays empty if the application deletes each document at once. The oplog still has its inserts.
    async fn read_sample_rows(&mut self, table: &mut FoundTable) -> Result<(), SourceError> {
        let pattern = NamePattern::parse_with_dots(&table.full_name());
        if let (Ok(pattern), false) = (pattern, table.has_samples()) {
            match self.server.read_inserts_from_oplog(&pattern, SAMPLES).await {
                Err(MongodbError::Server { .. } | MongodbError::Refused { .. }) => {}
                inserted => add_samples(table, &inserted?, self.legacy_uuids),
            }
        }
        Ok(())
    }

    async fn query_source_settings(&mut self, outbox: &OutboxPlan) -> Result<DiscoveredSourceSettings, SourceError> {
        let start = FirstStart::AtClusterTime(self.server.query_topology().await?.end);
        Ok(DiscoveredSourceSettings::for_table(outbox, self.database_name(), start))
    }

    async fn count_row_groups(
        &mut self,
        table: &FoundTable,
        status: Option<&str>,
        time: Option<&str>,
        condition: &str,
    ) -> Result<Vec<RowGroup>, SourceError> {
        let [status, time] = [status, time].map(|name| name.map(|name| format!("${name}")));
        let text = doc! {"$convert": {"input": status, "to": "string", "onError": null}};
        let Ok(filter) = super::backfill::parse_filter(condition) else {
            return Ok(Vec::new());
        };
        let stages = vec![
            doc! {"$match": filter},
            doc! {"$limit": RowGroup::MAX_ROWS as i64},
            doc! {"$group": {"_id": {"status": text, "has_time": {"$gt": [time, null]}}, "rows": {"$sum": 1}}},
            doc! {"$sort": {"rows": -1}},
            doc! {"$limit": 40},
        ];
        let collection = Collection {
            database: table.schema.clone(),
            name: table.name.clone(),
            ..Collection::default()
        };
        let counting = async {
            self.server
                .aggregate(&collection, stages, ReadTime::Now)
                .await?
                .collect()
                .await
        };
        let groups = counting.await.unwrap_or_default();
        Ok(Vec::from_iter(groups.iter().filter_map(|group| {
            let marks = group.get_document("_id").ok()?;
            Some(RowGroup {
                status: marks.get_str("status").ok().map(str::to_owned),
                has_time: marks.get_bool("has_time").ok()?,
                rows: group.get_i32("rows").ok()?.try_into().ok()?,
            })
        })))
    }

    async fn plan_setup(
        &mut self,
        source: &SourceConfig,
        outbox: &OutboxPlan,
        _has_backfill: bool,
        _marked_columns: &[String],
    ) -> Result<ServerSetup, SourceError> {
        let SourceConfig::Mongodb(config) = source else {
            unreachable!("the source has the DSN's type")
        };
        let mut setup = ServerSetup::default();
        let topology = self.server.query_topology().await?;
        self.server
            .open_stream(&config.outbox, topology.end, Vec::new(), false)
            .await?;
        if let OutboxPlan::New(_) = outbox {
            setup.other_steps.push(diagnosis!(
                "run db.createCollection(\"{NEW_OUTBOX}\"). In each transaction, insert a document with the fields aggregate_type, \
                 aggregate_id, event_type and payload. docs/connect/mongodb.md shows how the collection stays small."
            ));
        }
        if let Err(HiddenOplog::Denied) = self.server.query_oplog(&topology).await? {
            let status = self
                .server
                .run_command("read the user's name", "admin", doc! {"connectionStatus": 1})
                .await?;
            for user in status
                .get_document("authInfo")
                .map_err(MongodbError::from)?
                .get_array("authenticatedUsers")
                .map_err(MongodbError::from)?
                .iter()
                .filter_map(|user| user.as_document())
            {
                setup.other_steps.push(diagnosis!(
                    "for the alert on the oplog, run db.getSiblingDB({:?}).grantRolesToUser({:?}, [{{role: \"clusterMonitor\", \
                     db: \"admin\"}}])",
                    user.get_str("db").map_err(MongodbError::from)?,
                    user.get_str("user").map_err(MongodbError::from)?
                ));
            }
        }
        Ok(setup)
    }
}
