//! The requests of SQS, in its JSON protocol.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tailpost_clients::aws::AwsClient;

use super::BatchAnswer;
use super::entry::AwsEntry;
use super::errors::{AwsError, CallError};

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SendMessageBatch<'a> {
    queue_url: &'a str,
    entries: Vec<SqsMessage<'a>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct SqsMessage<'a> {
    id: String,
    message_body: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    message_attributes: BTreeMap<&'a str, SqsAttribute>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_group_id: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    message_deduplication_id: Option<&'a str>,
}

#[derive(Debug, Serialize)]
#[serde(tag = "DataType", rename_all_fields = "PascalCase")]
enum SqsAttribute {
    String { string_value: String },
    Binary { binary_value: String },
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SqsResults {
    successful: Option<Vec<SqsResult>>,
    failed: Option<Vec<SqsResult>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SqsResult {
    id: String,
    code: String,
    message: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct GetQueueUrl<'a> {
    queue_name: &'a str,
    #[serde(rename = "QueueOwnerAWSAccountId", skip_serializing_if = "Option::is_none")]
    account: Option<&'a str>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct FoundQueue {
    queue_url: String,
}

#[derive(Debug, Deserialize)]
struct SqsError {
    /// The code, which may follow a namespace and `#`.
    #[serde(rename = "__type")]
    kind: String,
    #[serde(default, alias = "Message")]
    message: String,
}

pub(super) fn queue_url_in_account(client: &AwsClient, account: &str, queue: &str) -> String {
    format!("{}/{account}/{queue}", client.endpoint.as_str().trim_end_matches('/'))
}

pub(super) async fn look_up_queue_url(
    client: &AwsClient,
    queue_name: &str,
    account: Option<&str>,
) -> Result<String, CallError> {
    let found: FoundQueue = call_api(client, "AmazonSQS.GetQueueUrl", &GetQueueUrl { queue_name, account }).await?;
    Ok(found.queue_url)
}

pub(super) async fn send_batch(
    client: &AwsClient,
    queue_url: &str,
    entries: &[AwsEntry<'_>],
) -> Result<BatchAnswer, CallError> {
    let entries = entries.iter().enumerate().map(|(id, entry)| {
        let attributes = entry.attributes.all.iter().map(|attribute| {
            let value = match attribute.type_and_text() {
                ("String", string_value) => SqsAttribute::String { string_value },
                (_, binary_value) => SqsAttribute::Binary { binary_value },
            };
            (&*attribute.name, value)
        });
        SqsMessage {
            id: id.to_string(),
            message_body: &entry.body,
            message_attributes: attributes.collect(),
            message_group_id: entry.fifo.as_ref().map(|ids| ids.group.as_str()),
            message_deduplication_id: entry.fifo.as_ref().map(|ids| ids.deduplication.as_str()),
        }
    });
    let entries = entries.collect();
    let results: SqsResults = call_api(
        client,
        "AmazonSQS.SendMessageBatch",
        &SendMessageBatch { queue_url, entries },
    )
    .await?;
    let failed = results.failed.into_iter().flatten().map(|result| {
        let error = AwsError {
            code: result.code,
            message: result.message.unwrap_or_default(),
            status: None,
        };
        (result.id, error)
    });
    Ok(BatchAnswer {
        accepted: results
            .successful
            .into_iter()
            .flatten()
            .map(|result| result.id)
            .collect(),
        failed: failed.collect(),
    })
}

async fn call_api<T: DeserializeOwned>(
    client: &AwsClient,
    action: &str,
    request: &impl Serialize,
) -> Result<T, CallError> {
    let headers = [("content-type", "application/x-amz-json-1.0"), ("x-amz-target", action)];
    // Texts can always be written as JSON.
    let (status, body) = client
        .post(&headers, serde_json::to_vec(request).unwrap_or_default())
        .await?;
    if status == 200 {
        return serde_json::from_slice(&body).map_err(|_| CallError::unreadable_response(status));
    }
    let error: SqsError = serde_json::from_slice(&body).map_err(|_| CallError::unreadable_response(status))?;
    Err(CallError::Service(AwsError {
        code: error.kind.rsplit('#').next().unwrap_or_default().to_owned(),
        message: error.message,
        status: Some(status),
    }))
}
