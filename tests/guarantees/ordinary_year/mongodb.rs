//! The scenarios on MongoDB.

use super::{Outbox, scenario};

const INSERT: &str = "{insert: outbox, documents: [{<values>}]}";
/// `init` needs a document to find the fields. The first start sends it.
const COLLECTION: Outbox = Outbox::new(INSERT).written_by(INSERT);
const DELETE_ALL: &str = "{delete: outbox, deletes: [{q: {}, limit: 0}]}";

scenario!(insert_and_delete_in_one_transaction: mongodb; COLLECTION; [
    Deploy("BEGIN; {insert: outbox, documents: [{<values>}]}; {delete: outbox, deletes: [{q: {}, limit: 0}]}; COMMIT"),
    Stop,
    Start,
]);

scenario!(a_ttl_index_updates_and_compact: mongodb; COLLECTION; [
    Sql("{createIndexes: outbox, indexes: [{name: ttl, key: {created_at: 1}, expireAfterSeconds: 604800}]}"),
    Admin("{collMod: outbox, index: {name: ttl, expireAfterSeconds: 86400}}"),
    Sql("{update: outbox, updates: [{q: {}, u: {$set: {seen: true}}, multi: true}]}"),
    Admin("{compact: outbox, force: true}"),
]);

scenario!(the_collection_and_then_the_database_are_dropped: #[ignore] mongodb; COLLECTION; [
    Sql("{drop: outbox}"),
    Admin("{dropDatabase: 1}"),
] => UnreadyMeanwhile);

scenario!(a_purge_by_out: mongodb; COLLECTION; [
    Sql("{aggregate: outbox, pipeline: [{$match: {payload.n: {$gt: 2}}}, {$out: outbox}], cursor: {}}"),
    Stop,
    Start,
]);

scenario!(renamed_to_an_archive_that_the_purge_fills: mongodb; COLLECTION; [
    Admin("{renameCollection: <name>.outbox, to: <name>.outbox_archive}; {create: outbox}"),
    Sql("{aggregate: outbox, pipeline: [{$merge: outbox_archive}], cursor: {}}"),
    Sql(DELETE_ALL),
] => UnreadyMeanwhile);

scenario!(migrate_mongo_copies_and_swaps: mongodb; COLLECTION; [
    Admin("{aggregate: outbox, pipeline: [{$set: {version: 2}}, {$out: outbox_v2}], cursor: {}};
           {createIndexes: outbox_v2, indexes: [{name: by_time, key: {created_at: 1}}]};
           {renameCollection: <name>.outbox_v2, to: <name>.outbox, dropTarget: true}"),
    Stop,
    Start,
]);

scenario!(spring_data_saves_and_a_purge_merges_into_an_archive: #[ignore] mongodb; COLLECTION; [
    Deploy("{update: outbox, updates: [{q: {_id: event-<n>}, u: {<values>}, upsert: true}]}"),
    Sql("{update: outbox, updates: [{q: {payload.n: 2}, u: {aggregate_id: even, payload: {n: 2}, status: SENT}}]}"),
    Sql("{aggregate: outbox, pipeline: [{$merge: archive}], cursor: {}}"),
    Sql(DELETE_ALL),
]);

scenario!(converted_to_a_capped_collection: mongodb; COLLECTION; [
    Admin("{convertToCapped: outbox, size: 1000000}"),
    Stop,
    Start,
]);
