//! Keeps the ids of different events apart, for a target that drops a message whose id it has seen.
//!
//! Two outboxes can both number their events from 1, so such an id gets its outbox's name as its scope. The ids of the
//! pipeline's first outbox have no name: a pipeline with one outbox needs none, and an outbox that is added later must not
//! change its ids. An id that comes from a counter also gets a [tag](tailpost_core::record::event_id).

use std::sync::{Arc, OnceLock};

use sha2::{Digest, Sha256};
use tailpost_config::{NamePattern, Pipeline};
use tailpost_core::event::{Change, ChangeEvent};
use tailpost_core::position::UnprefixedIdOutbox;
use tailpost_core::record::EventMetadata;
use tailpost_core::record::event_id::{has_counter, is_globally_unique_id};
use tailpost_core::row::{NameCase, Table};

use super::OutboxChange;

/// Finds the scope of an event's own id.
#[derive(Debug, Clone)]
pub(crate) struct EventIdNamespaces {
    /// The names of the pipeline and of its database.
    origin: String,
    /// The choice of a pipeline that has no checkpoint.
    of_file: UnprefixedIdOutbox,
    /// The checkpoint's choice. The source sets it before its first event.
    of_checkpoint: Arc<OnceLock<UnprefixedIdOutbox>>,
    /// The table of the previous row, with its scope.
    last: Option<(Arc<Table>, Option<Arc<str>>)>,
}

impl EventIdNamespaces {
    pub(crate) fn new(pipeline: &Pipeline, of_checkpoint: Arc<OnceLock<UnprefixedIdOutbox>>) -> Self {
        let database = pipeline.source.database_of_messages().unwrap_or_default();
        Self {
            origin: format!("{}/{database}", pipeline.name),
            of_file: pipeline.source.default_outbox_with_unprefixed_ids(),
            of_checkpoint,
            last: None,
        }
    }

    /// `owner` is the change that has brought the id; `None` if the id is derived from the event's position.
    pub(super) fn set_scope(
        &mut self,
        metadata: &mut EventMetadata,
        event: &ChangeEvent,
        owner: Option<OutboxChange<'_>>,
    ) {
        let Some(change) = owner else {
            return self.tag_derived_id(metadata, event);
        };
        if !is_globally_unique_id(&metadata.event_id) {
            metadata.id_scope = self.outbox_name(change);
            if has_counter(&metadata.event_id) {
                metadata.add_id_tag(match change {
                    // The content includes the id. An application may write the same message again on purpose.
                    OutboxChange::Message(message) => {
                        first_bits(Sha256::new_with_prefix(&self.origin).chain_update(&message.content))
                    }
                    OutboxChange::Insert(_) => self.tag(event),
                });
            }
        }
    }

    /// A position is a counter too, unless it has the server's UUID.
    pub(crate) fn tag_derived_id(&self, metadata: &mut EventMetadata, event: &ChangeEvent) {
        if !is_globally_unique_id(&metadata.event_id) {
            metadata.add_id_tag(self.tag(event));
        }
    }

    /// Targets remember the tags, so a change of this function causes duplicates.
    fn tag(&self, event: &ChangeEvent) -> u64 {
        let mut hash = Sha256::new_with_prefix(format!("{} {} ", self.origin, event.position));
        // A stored row and a message outside a transaction get a new time with each delivery.
        let has_commit_time = !event.position.is_backfilled() && !event.position.is_outside_transaction();
        match event.change.underlying_change() {
            Change::Message(message) if !has_commit_time => hash.update(&message.content),
            Change::Row(row) if !has_commit_time => {
                for cell in row.after.iter().flat_map(|row| &row.values) {
                    hash.update(cell.bytes().map_or(&[][..], |bytes| bytes));
                    hash.update([0]);
                }
            }
            _ => hash.update(event.commit_time_us.to_be_bytes()),
        }
        first_bits(hash)
    }

    /// `None` for the outbox whose ids have no name.
    fn outbox_name(&mut self, change: OutboxChange<'_>) -> Option<Arc<str>> {
        let bare = self.of_checkpoint.get().unwrap_or(&self.of_file);
        let scope = match change {
            OutboxChange::Message(message) => Some(&message.prefix)
                .filter(|prefix| !matches!(bare, UnprefixedIdOutbox::Prefix(bare) if **bare == ***prefix)),
            OutboxChange::Insert(row) => {
                self.last.take_if(|(last, _)| !Arc::ptr_eq(last, &row.table));
                let described = || (Arc::clone(&row.table), id_namespace_for_table(&row.table, bare));
                self.last.get_or_insert_with(described).1.as_ref()
            }
        };
        scope.cloned()
    }
}

fn first_bits(hash: Sha256) -> u64 {
    let hash: [u8; 32] = hash.finalize().into();
    u64::from_be_bytes(std::array::from_fn(|at| hash[at]))
}

fn id_namespace_for_table(table: &Table, bare: &UnprefixedIdOutbox) -> Option<Arc<str>> {
    let is_table = |name: NamePattern| name.matches_with_case(table.name_case, &table.schema, &table.name);
    let is_bare =
        matches!(bare, UnprefixedIdOutbox::Table(name) if NamePattern::parse_with_dots(name).is_ok_and(is_table));
    let name = format!("{}.{}", table.schema, table.name);
    (!is_bare).then(|| match table.name_case {
        NameCase::Sensitive => name.into(),
        NameCase::Insensitive => name.to_lowercase().into(),
    })
}
