//! The requests of SNS, which takes forms and answers in XML.

use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tailpost_clients::aws::AwsClient;
use tailpost_clients::http::RESERVED;

use super::BatchAnswer;
use super::entry::AwsEntry;
use super::errors::{AwsError, AwsErrorCause, CallError};
use crate::reader_guard::TopicReaders;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PublishBatchResponse {
    publish_batch_result: SnsResults,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SubscriptionsResponse {
    list_subscriptions_by_topic_result: SnsResults,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SnsResults {
    successful: SnsResultList,
    failed: SnsResultList,
    subscriptions: SnsResultList,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct SnsResultList {
    member: Vec<SnsResult>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SnsResult {
    id: String,
    code: String,
    message: String,
    subscription_arn: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorResponse {
    error: SnsResult,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AttributesResponse {
    get_topic_attributes_result: AttributesResult,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct AttributesResult {
    attributes: AttributeList,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct AttributeList {
    entry: Vec<TopicAttribute>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct TopicAttribute {
    key: String,
    value: String,
}

/// The body of a request.
struct SnsForm(String);

impl SnsForm {
    fn new(action: &str, arn: &str) -> Self {
        let mut form = Self(format!("Action={action}&Version=2010-03-31"));
        form.add_field("TopicArn", arn);
        form
    }

    fn add_field(&mut self, name: &str, value: &str) {
        self.0.extend(["&", name, "="]);
        self.0.extend(utf8_percent_encode(value, RESERVED));
    }
}

pub(super) fn topic_arn(client: &AwsClient, account: &str, topic: &str) -> String {
    format!("arn:{}:sns:{}:{account}:{topic}", client.arn_partition(), client.region)
}

/// Returns false if the topic says that it has no subscription.
pub(super) async fn has_subscribers(client: &AwsClient, arn: &str) -> Result<bool, CallError> {
    let answer: AttributesResponse = call_api(client, SnsForm::new("GetTopicAttributes", arn)).await?;
    let attributes = answer.get_topic_attributes_result.attributes.entry;
    Ok(!attributes
        .iter()
        .any(|entry| entry.key == "SubscriptionsConfirmed" && entry.value == "0"))
}

/// Asks for the subscriptions themselves, because the count in [`has_subscribers`] can be wrong.
pub(super) async fn list_readers(client: &AwsClient, arn: &str) -> Result<TopicReaders, CallError> {
    let listed = match call_api::<SubscriptionsResponse>(client, SnsForm::new("ListSubscriptionsByTopic", arn)).await {
        Err(error) if error.cause() == Some(AwsErrorCause::NoPermission) => return Ok(TopicReaders::Hidden),
        Err(error) if error.cause() == Some(AwsErrorCause::Missing) => return Ok(TopicReaders::NoTopic),
        answer => answer?.list_subscriptions_by_topic_result.subscriptions.member,
    };
    // A subscription has no ARN until it is confirmed.
    let is_confirmed = |subscription: &SnsResult| subscription.subscription_arn.starts_with("arn:");
    Ok(if listed.iter().any(is_confirmed) {
        TopicReaders::Present
    } else {
        TopicReaders::Nobody
    })
}

pub(super) async fn publish_batch(
    client: &AwsClient,
    arn: &str,
    entries: &[AwsEntry<'_>],
) -> Result<BatchAnswer, CallError> {
    let mut form = SnsForm::new("PublishBatch", arn);
    for (id, entry) in entries.iter().enumerate() {
        let mut add = |name: &str, value: &str| {
            form.add_field(&format!("PublishBatchRequestEntries.member.{}.{name}", id + 1), value);
        };
        add("Id", &id.to_string());
        add("Message", &entry.body);
        if let Some(ids) = &entry.fifo {
            add("MessageGroupId", &ids.group);
            add("MessageDeduplicationId", &ids.deduplication);
        }
        for (number, attribute) in (1..).zip(&entry.attributes.all) {
            let (data_type, text) = attribute.type_and_text();
            add(&format!("MessageAttributes.entry.{number}.Name"), &attribute.name);
            add(&format!("MessageAttributes.entry.{number}.Value.DataType"), data_type);
            add(
                &format!("MessageAttributes.entry.{number}.Value.{data_type}Value"),
                &text,
            );
        }
    }
    let results = call_api::<PublishBatchResponse>(client, form)
        .await?
        .publish_batch_result;
    let failed = results.failed.member.into_iter().map(|result| {
        let error = AwsError {
            code: result.code,
            message: result.message,
            status: None,
        };
        (result.id, error)
    });
    Ok(BatchAnswer {
        accepted: results.successful.member.into_iter().map(|result| result.id).collect(),
        failed: failed.collect(),
    })
}

async fn call_api<T: DeserializeOwned>(client: &AwsClient, form: SnsForm) -> Result<T, CallError> {
    let headers = [("content-type", "application/x-www-form-urlencoded; charset=utf-8")];
    let (status, body) = client.post(&headers, form.0.into_bytes()).await?;
    if status == 200 {
        return quick_xml::de::from_reader(&body[..]).map_err(|_| CallError::unreadable_response(status));
    }
    let ErrorResponse { error } =
        quick_xml::de::from_reader(&body[..]).map_err(|_| CallError::unreadable_response(status))?;
    Err(CallError::Service(AwsError {
        code: error.code,
        message: error.message,
        status: Some(status),
    }))
}
