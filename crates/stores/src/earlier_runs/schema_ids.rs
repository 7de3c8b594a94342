//! Remembers the ids of a pipeline's schemas, and warns if a later run gets other ids.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hashlink::LinkedHashMap;
use serde::{Deserialize, Serialize};
use tailpost_config::{Pipeline, SchemaRegistry};
use tailpost_core::report::error_text::one_line_excerpt;
use tailpost_core::report::{diagnosis, log_failure};
use tailpost_schema_registry::{FixedSchema, schema_ids_in_use};
use tailpost_state::{OneLineStateFile, StateFileKind};

const COMPARE_EVERY: Duration = Duration::from_secs(1);
/// Events can choose their subjects, so the file needs a limit.
const MAX_IDS: usize = 20_000;

/// Each encoding can have its own registry, and each registry has its own ids.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct SchemaOfEncoding {
    /// The first encoding that uses the registry, as `SINK.KEY`. The registry's URL would change when the registry moves.
    encoding: String,
    schema: FixedSchema,
}

/// Compares and saves once more when it is dropped.
pub struct SchemaIdNote {
    file: OneLineStateFile,
    registries: Vec<(String, Arc<SchemaRegistry>)>,
    /// The id that was used last comes last.
    ids: LinkedHashMap<SchemaOfEncoding, u32>,
    /// The saved schemas that this run has not used yet. The registry's client reports changes within a run.
    not_compared: HashSet<SchemaOfEncoding>,
    /// Whether the last write failed. It is then repeated, without another warning.
    is_unsaved: bool,
}

impl SchemaIdNote {
    /// `None` if the pipeline has no encoding.
    pub fn restore(pipeline: &Pipeline, state_dir: &Path) -> Option<Self> {
        let mut registries: Vec<(String, Arc<SchemaRegistry>)> = Vec::new();
        for sink in pipeline.sinks() {
            for (part, config) in sink.encoding().encodings_by_part() {
                if !registries.iter().any(|(_, known)| Arc::ptr_eq(known, &config.registry)) {
                    registries.push((
                        format!("{}.{}", sink.id(), part.config_key()),
                        Arc::clone(&config.registry),
                    ));
                }
            }
        }
        if registries.is_empty() {
            return None;
        }
        let file = OneLineStateFile::new(state_dir, &pipeline.name, StateFileKind::SchemaIds);
        let saved: Vec<(SchemaOfEncoding, u32)> = file.read_json_or_default().unwrap_or_else(|error| {
            log_failure!(
                warn,
                diagnosis!("cannot read the schema ids of earlier runs, so a changed id gives no warning")
                .with_remedy(
                    "if the registry was restored or replaced, check the published records with `tailpost verify`"
                ),
                %error,
                file = %file.path.display()
            );
            Vec::new()
        });
        Some(Self {
            file,
            registries,
            not_compared: saved.iter().map(|(used, _)| used.clone()).collect(),
            ids: saved.into_iter().collect(),
            is_unsaved: false,
        })
    }

    /// Never returns.
    pub fn compare_and_save_periodically(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                tokio::time::sleep(COMPARE_EVERY).await;
                self.compare_and_save();
            }
        })
    }

    fn compare_and_save(&mut self) {
        let mut has_changed = false;
        for (encoding, registry) in &self.registries {
            for (schema, new_id) in schema_ids_in_use(registry) {
                let used = SchemaOfEncoding {
                    encoding: encoding.clone(),
                    schema,
                };
                let is_first_use = self.not_compared.remove(&used);
                if let Some(old_id) = self.ids.get(&used).filter(|old_id| is_first_use && **old_id != new_id) {
                    log_failure!(
                        warn,
                        diagnosis!(
                            "a schema has another id than in an earlier run, so keys that it encodes move to other \
                             partitions, and earlier records may be unreadable"
                        )
                        .with_remedy(
                            "restore the registry with its old ids; `tailpost verify` checks the published records"
                        ),
                        subject = one_line_excerpt(used.schema.subject.as_bytes()),
                        old_id,
                        new_id
                    );
                }
                has_changed |= self.ids.insert(used, new_id) != Some(new_id);
            }
        }
        while self.ids.len() > MAX_IDS {
            self.ids.pop_front();
        }
        if has_changed || self.is_unsaved {
            self.save();
        }
    }

    fn save(&mut self) {
        let failure = self.file.write_json(&Vec::from_iter(&self.ids)).err();
        if let (false, Some(error)) = (self.is_unsaved, &failure) {
            log_failure!(
                warn,
                diagnosis!("cannot save the schema ids in use, so the next run cannot warn of a changed id")
                .with_remedy("make the state directory writable"),
                %error,
                file = %self.file.path.display()
            );
        }
        self.is_unsaved = failure.is_some();
    }
}

impl Drop for SchemaIdNote {
    fn drop(&mut self) {
        self.compare_and_save();
    }
}
