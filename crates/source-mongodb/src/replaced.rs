//! Examines a collection that has replaced an outbox, as `$out` does. The change stream has none of its first documents.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use bson::{RawDocument, doc};
use tailpost_config::{MongodbSourceConfig, NamePattern};

use super::MongodbError;
use super::assemble::StreamAssembler;
use super::collections::{Collection, ReadTime, documents_of};
use super::server::MongodbServer;

/// Whether each document of the outbox is a copy of a delivered one, or has been inserted since the assembler's position.
pub(crate) async fn has_no_unread_document(
    server: &MongodbServer,
    patterns: &[NamePattern],
    assembler: &mut StreamAssembler,
    outbox: &str,
    replaced_us: i64,
) -> Result<bool, MongodbError> {
    let (database, name) = outbox.split_once('.').unwrap_or_default();
    let collection = Collection {
        database: database.to_owned(),
        name: name.to_owned(),
        ..Collection::default()
    };
    let (replaced, hasher) = (assembler.position.time, RandomState::new());
    let key_of = |document: &RawDocument| {
        let key = document.get(MongodbSourceConfig::KEY).ok().flatten();
        hasher.hash_one(format!("{key:?}"))
    };
    let mut unread = HashSet::new();
    let mut documents = match server
        .aggregate(&collection, Vec::new(), ReadTime::Since(replaced))
        .await
    {
        Err(MongodbError::Denied { .. }) => return Ok(false),
        documents => documents?,
    };
    while let Some(reply) = documents.next_reply().await? {
        let others =
            (documents_of(&reply)?.into_iter()).filter(|document| !assembler.is_copy(outbox, document, replaced_us));
        unread.extend(others.map(key_of));
    }
    let until = server.query_topology().await?.end;
    let stages = vec![
        doc! {"$match": {"operationType": "insert", "ns.db": database, "ns.coll": name}},
        doc! {"$project": {"documentKey": 1}},
    ];
    let mut inserts = server.open_stream(patterns, replaced, stages, false).await?;
    while !unread.is_empty() {
        let reply = inserts.next_reply().await?;
        for event in reply.events()? {
            unread.remove(&key_of(event.get_document("documentKey")?));
        }
        let (_, time) = reply.end()?;
        if time > until || reply.searched_in_vain_up_to() >= Some(until) && time > replaced {
            break;
        }
    }
    Ok(unread.is_empty())
}
