//! The checks of `tailpost check` for NATS.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::ServerInfo;
use tailpost_clients::nats::{NatsConnection, StreamSettings};
use tailpost_config::{NatsConfig, Pipeline};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::diagnosis;
use tailpost_core::report::finding::Finding;

use super::no_stream_error_text;
use super::runs::{choose_ordered_batch_method, is_too_old_for_ordered_batches};

/// The most streams that are checked for one template.
const MAX_STREAMS: usize = 100;

pub(crate) async fn check_nats_sink(
    config: &NatsConfig,
    pipeline: &Pipeline,
    topics: &BTreeSet<String>,
) -> Result<Vec<Finding>, DeliveryError> {
    let mut connection = NatsConnection::connect(config).await?;
    let name = format!("NATS {}", config.servers);
    let server = connection.client.server_info();
    let text = format!(
        "version {}; a message may have {} bytes",
        server.version, server.max_payload
    );
    let mut findings = vec![Finding::good(&name, text)];
    if !config.jetstream {
        let text = diagnosis!("`jetstream: false`: a message is lost if no subscriber is connected")
            .with_remedy("use a stream");
        findings.push(Finding::warning(name, text));
        return Ok(findings);
    }
    if !server.jetstream && server.cluster.is_none() {
        findings.push(Finding::bad(
            name,
            diagnosis!("JetStream is off").with_remedy("start the server with `-js`, or set `jetstream: false`"),
        ));
        return Ok(findings);
    }
    let mut streams: BTreeSet<String> = config.stream.iter().cloned().collect();
    for subject in topics {
        let metadata = format!("subject {subject}");
        findings.push(
            match connection
                .find_streams_for_subject(subject)
                .await
                .map(|mut streams| streams.pop())
            {
                Ok(Some(stream)) if config.stream.as_ref().is_some_and(|expected| *expected != stream) => Finding::bad(
                    metadata,
                    diagnosis!("belongs to stream `{stream}`")
                        .with_remedy("correct `stream` of the sink, or the subject"),
                ),
                Ok(Some(stream)) => {
                    let text = format!("belongs to stream `{stream}`");
                    streams.insert(stream);
                    Finding::good(metadata, text)
                }
                Ok(None) => Finding::bad(metadata, no_stream_error_text(&name, subject)),
                Err(error) => Finding::warning(metadata, diagnosis!("cannot ask for its stream: {error}")),
            },
        );
    }
    if config.stream.is_none() {
        for pattern in pipeline.dynamic_topic_patterns("*") {
            match connection
                .find_streams_for_subject(&to_wildcard_subject(&pattern))
                .await
            {
                Ok(found) => streams.extend(
                    found
                        .into_iter()
                        .filter(|stream| !is_kv_or_object_store_stream(stream))
                        .take(MAX_STREAMS),
                ),
                Err(error) => findings.push(Finding::warning(
                    format!("subject {pattern}"),
                    diagnosis!("cannot ask for its streams: {error}"),
                )),
            }
        }
    }
    for stream in streams {
        if !connection.is_open() {
            connection = NatsConnection::connect(config).await?;
        }
        let metadata = format!("stream {stream}");
        match connection.fetch_stream_settings(&stream).await {
            Ok(Some(settings)) => {
                findings.extend(check_stream_settings(&metadata, &settings));
                findings.push(check_ordered_batch_support(&metadata, config, &server, &settings));
            }
            Ok(None) => findings.push(Finding::bad(
                metadata,
                diagnosis!("does not exist").with_remedy("create the stream"),
            )),
            Err(error) => findings.push(Finding::warning(
                metadata,
                diagnosis!("cannot read its settings: {error}"),
            )),
        }
    }
    Ok(findings)
}

fn check_ordered_batch_support(
    metadata: &str,
    config: &NatsConfig,
    server: &ServerInfo,
    stream: &StreamSettings,
) -> Finding {
    match choose_ordered_batch_method(config, server, stream) {
        Ok(_) if is_too_old_for_ordered_batches(server) => Finding::warning(
            metadata,
            diagnosis!(
                "`runs_on_old_server`: a mirror of this stream can stop for good, and an event can overtake one that \
                 the account's storage limit refuses"
            )
            .with_remedy("upgrade to NATS 2.12.4 or later"),
        ),
        Ok(_) => Finding::good(metadata, "a busy key is sent in runs"),
        Err(why) => Finding::good(metadata, format!("one event per round trip and key: {why}")),
    }
}

fn is_kv_or_object_store_stream(stream: &str) -> bool {
    stream.starts_with("KV_") || stream.starts_with("OBJ_")
}

/// The subjects that a pattern can give. A field's value may have dots, so only the words before the first field count.
fn to_wildcard_subject(pattern: &str) -> String {
    let fixed = pattern.split('.').take_while(|word| !word.contains('*'));
    Vec::from_iter(fixed.chain([">"])).join(".")
}

fn check_stream_settings(metadata: &str, stream: &StreamSettings) -> Vec<Finding> {
    if stream.no_ack {
        return vec![Finding::bad(
            metadata,
            diagnosis!("acknowledges nothing").with_remedy("switch its `no_ack` off"),
        )];
    }
    if stream.sealed {
        return vec![Finding::bad(
            metadata,
            diagnosis!("is sealed").with_remedy("replace it by a new stream"),
        )];
    }
    let age = Duration::from_nanos(stream.max_age);
    let window = Duration::from_nanos(stream.duplicate_window);
    let expiry = diagnosis!("deletes a message after {age:?}, read or not")
        .with_remedy("keep `max_age` above any outage of a consumer");
    let risks = [
        (
            stream.storage == "memory",
            diagnosis!("is kept in memory only, so a restart of its servers loses it").with_remedy("use file storage"),
        ),
        (
            stream.drops_every_message(),
            diagnosis!("has `retention: interest` and no consumer, so it would drop each message")
                .with_remedy("create durable consumers for all subjects, or use `retention: limits`"),
        ),
        (
            stream.discard == "old" && (stream.max_msgs > 0 || stream.max_bytes > 0),
            diagnosis!("deletes its oldest messages at its limit, read or not")
                .with_remedy("set `discard: new`, so that tailpost waits"),
        ),
        (
            stream.max_msgs_per_subject > 0 && !stream.discard_new_per_subject,
            diagnosis!("deletes a subject's oldest messages at `max_msgs_per_subject`")
                .with_remedy("set `discard_new_per_subject`"),
        ),
        (stream.max_age > 0, expiry),
        (
            stream.persist_mode == "async",
            diagnosis!("acknowledges a message before it is written").with_remedy("remove `persist_mode: async`"),
        ),
    ];
    let summary = format!(
        "has {} storage, with replicas: {}; deduplicates within {window:?}",
        stream.storage, stream.num_replicas
    );
    let warnings = risks
        .into_iter()
        .filter(|(applies, _)| *applies)
        .map(|(_, text)| Finding::warning(metadata, text));
    [Finding::good(metadata, summary)].into_iter().chain(warnings).collect()
}
