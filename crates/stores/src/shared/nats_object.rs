//! Writes one object of a NATS object store.
//!
//! The library leaves the chunks of a failed write behind. In a full store, they would take the last free room for ever.

use std::error::Error;

use async_nats::HeaderMap;
use async_nats::jetstream::context::PublishError;
use async_nats::jetstream::{self, Context};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE;
use bytes::Bytes;
use serde_json::json;
use sha2::{Digest, Sha256};

/// The subject of an object's description.
pub(super) fn metadata_subject(bucket: &str, name: &str) -> String {
    format!("$O.{bucket}.M.{}", URL_SAFE.encode(name))
}

/// The subject of the chunks of one write.
pub(super) fn chunk_subject(bucket: &str, write_id: &str) -> String {
    format!("$O.{bucket}.C.{write_id}")
}

pub(super) struct NewObject<'a> {
    pub(super) bucket: &'a str,
    pub(super) name: &'a str,
    pub(super) content: &'a [u8],
    pub(super) chunk_bytes: usize,
}

pub(super) struct FailedWrite {
    pub(super) error: PublishError,
    /// The subject of the chunks that belong to no object; `None` if the object may have been stored after all.
    pub(super) stray_chunks: Option<String>,
}

impl NewObject<'_> {
    /// Sends the chunks, and then the description that makes them an object.
    pub(super) async fn write(&self, jetstream: &Context) -> Result<(), FailedWrite> {
        let write_id = format!("{:032x}", rand::random::<u128>());
        let chunks = chunk_subject(self.bucket, &write_id);
        for chunk in self.content.chunks(self.chunk_bytes) {
            let stored = async {
                jetstream
                    .publish(chunks.clone(), Bytes::copy_from_slice(chunk))
                    .await?
                    .await
            };
            stored.await.map_err(|error| FailedWrite {
                error,
                stray_chunks: Some(chunks.clone()),
            })?;
        }
        // This header removes the object's earlier description.
        let mut headers = HeaderMap::new();
        headers.insert("Nats-Rollup", "sub");
        let (subject, description) = (metadata_subject(self.bucket, self.name), self.metadata_json(&write_id));
        let stored = async {
            jetstream
                .publish_with_headers(subject, headers, description)
                .await?
                .await
        };
        stored.await.map(drop).map_err(|error| {
            let is_refusal = error.source().is_some_and(|cause| cause.is::<jetstream::Error>());
            FailedWrite {
                error,
                stray_chunks: is_refusal.then_some(chunks),
            }
        })
    }

    fn metadata_json(&self, write_id: &str) -> Bytes {
        let description = json!({
            "name": self.name,
            "bucket": self.bucket,
            "nuid": write_id,
            "size": self.content.len(),
            "chunks": self.content.len().div_ceil(self.chunk_bytes),
            "digest": format!("SHA-256={}", URL_SAFE.encode(Sha256::digest(self.content))),
            "mtime": jiff::Timestamp::now().to_string(),
            "options": {"max_chunk_size": self.chunk_bytes},
        });
        description.to_string().into()
    }
}
