//! The source that reads the inserts into outbox collections from the change stream of MongoDB.
//!
//! The server keeps nothing for a reader and locks nothing. So the checkpoint carries the facts that recognise the server,
//! and the lock is in the checkpoint's store.
//!
//! Begin with [`MongodbSource`]. `session` has the steps of a connection, `start` finds its position, `stream` reads, and
//! `assemble` makes the events.

mod adapter;
mod assemble;
mod backfill;
mod change_stream;
mod collections;
pub mod discovery;
mod error;
mod json;
mod oplog;
mod preflight;
mod replaced;
mod rows;
mod server;
mod session;
mod start;
mod stream;
mod test_events;

pub use adapter::MongodbSource;
use bson::{Bson, Document};
use collections::{Collection, documents_of};
use error::MongodbError;
use rows::DocumentDecoder;
use server::MongodbServer;

/// The error is a text for the user.
pub(crate) fn parse_extended_json(text: &str) -> Result<Document, String> {
    // A `serde_json::Value` would sort the members.
    match serde_json::from_str(text).map_err(|error| error.to_string())? {
        Bson::Document(document) => Ok(document),
        _ => Err("expected an object".to_owned()),
    }
}
