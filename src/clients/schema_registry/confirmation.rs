//! Confirms the schema ids of published records, before the clean-up deletes their rows.
//!
//! An event gets its id from the cache. The registry may have lost that id since the last refresh, and the row is then
//! the only readable copy of the event.

use std::collections::HashSet;
use std::sync::Arc;

use super::id_changes::report_id_changes;
use super::{RegistryAnswerCache, RegistryClient, RegistryError, SchemaQuery};
use crate::config::{Pipeline, SchemaFormat, SchemaRegistry};
use crate::status::PipelineStatus;

/// Does nothing for a pipeline without an encoding.
pub(crate) struct SchemaIdConfirmer {
    encodings: Vec<WatchedEncoding>,
}

struct WatchedEncoding {
    sink_id: String,
    registry: Arc<SchemaRegistry>,
    format: SchemaFormat,
    /// `None` before the first request, and after a failure.
    client: Option<RegistryClient>,
    unconfirmed: HashSet<SchemaQuery>,
}

impl SchemaIdConfirmer {
    /// Leaves optional sinks out, because the clean-up does not wait for them.
    pub(crate) fn new(pipeline: &Pipeline, status: &PipelineStatus) -> Self {
        let is_required = |id: &str| {
            status
                .sink_statuses()
                .any(|status| status.required && status.sink == id)
        };
        let encodings = pipeline.sinks().filter(|sink| is_required(sink.id())).flat_map(|sink| {
            sink.encoding()
                .encodings_by_part()
                .map(|(_, encoding)| WatchedEncoding {
                    sink_id: sink.id().to_owned(),
                    registry: Arc::clone(&encoding.registry),
                    format: encoding.format,
                    client: None,
                    unconfirmed: HashSet::new(),
                })
        });
        Self {
            encodings: encodings.collect(),
        }
    }

    /// Asks for each schema that was used since the last call. If an id has changed, the pipeline is not ready afterwards.
    pub(crate) async fn confirm_used_ids(&mut self, status: &PipelineStatus) -> Result<(), RegistryError> {
        for encoding in &mut self.encodings {
            encoding.refresh_used_schemas().await?;
            for sink in status.sink_statuses().filter(|status| status.sink == encoding.sink_id) {
                report_id_changes(&encoding.registry, encoding.format, sink);
            }
        }
        Ok(())
    }
}

impl WatchedEncoding {
    async fn refresh_used_schemas(&mut self) -> Result<(), RegistryError> {
        self.unconfirmed
            .extend(RegistryAnswerCache::shared_for_registry(&self.registry).take_used_encoding_queries(self.format));
        for query in self.unconfirmed.clone() {
            let client = self
                .client
                .take()
                .map_or_else(|| RegistryClient::new(&self.registry), Ok)?;
            client.refresh_answer(&query).await?;
            self.client = Some(client);
            self.unconfirmed.remove(&query);
        }
        Ok(())
    }
}
