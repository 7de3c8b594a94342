//! The checks of `tailpost check` for Redis.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use tailpost_clients::redis::{RedisConnection, RedisNodes, hash_slot, reply_text};
use tailpost_config::{RedisConfig, RedisTopology};
use tailpost_core::delivery::DeliveryError;
use tailpost_core::report::finding::Finding;
use tailpost_core::report::plural::count_of;
use tailpost_core::report::{Diagnosis, diagnosis};

use super::{entry, trim};

const SAMPLE_NAMES: u32 = 1000;

pub(crate) async fn check_redis_sink(
    config: &RedisConfig,
    topics: &BTreeSet<String>,
) -> Result<Vec<Finding>, DeliveryError> {
    let nodes = RedisNodes::new(config.clone());
    let mut findings = Vec::new();
    let mut seen = Vec::<RangeInclusive<u16>>::new();
    // An event can name any stream, so made-up names lead to the other primaries of a cluster.
    for topic in topics
        .iter()
        .cloned()
        .chain((0..SAMPLE_NAMES).map(|number| number.to_string()))
    {
        let stream = entry::stream_key(config, &topic);
        if !seen.iter().any(|slots| slots.contains(&hash_slot(&stream))) {
            let (mut connection, slots) = nodes.connect_to_primary_of_key(&stream).await?;
            findings.extend(check_server_setup(&mut connection, config).await?);
            seen.extend(slots);
        }
    }
    for topic in topics {
        let stream = entry::stream_key(config, topic);
        let (mut connection, _) = nodes.connect_to_primary_of_key(&stream).await?;
        let Some(answer) = connection
            .run_command_if_allowed(redis::cmd("TYPE").arg(&stream))
            .await?
        else {
            continue;
        };
        let metadata = format!("stream {stream}");
        findings.push(
            match (
                entry::require_stream_or_missing_key(&stream, &answer),
                reply_text(&answer).as_deref(),
            ) {
                (Err(error), _) => Finding::bad(metadata, error.text),
                (Ok(()), Some("none")) => {
                    Finding::good(metadata, "does not exist; it is created when the first event comes")
                }
                (Ok(()), _) => Finding::good(metadata, "exists"),
            },
        );
    }
    Ok(findings)
}

async fn check_server_setup(
    connection: &mut RedisConnection,
    config: &RedisConfig,
) -> Result<Vec<Finding>, DeliveryError> {
    let name = format!("Redis {}", connection.address);
    let mut findings = vec![Finding::good(&name, "accepts the credentials")];
    trim::check_server_supports_max_age(connection, config).await?;
    let info = connection.fetch_info("default").await?;
    let replicas = info.numeric_field::<u32>("connected_slaves");
    let mut bad = |text: Diagnosis| findings.push(Finding::bad(&name, text));
    if info.text_field("role") == Some("slave") {
        bad(diagnosis!("is a replica, expected the primary").with_remedy("correct `url` of the sink"));
    }
    if info.text_field("cluster_enabled") == Some("1") && !matches!(config.topology, RedisTopology::Cluster) {
        bad(diagnosis!("is a node of a cluster").with_remedy("set `cluster: true` in the sink"));
    }
    if let Some(replicas) = replicas.filter(|replicas| *replicas < config.wait.replicas) {
        let wanted = config.wait.replicas;
        bad(diagnosis!(
            "has {replicas}, expected {wanted}",
            replicas = count_of(replicas, "replicas")
        )
        .with_remedy("start them, or lower `wait_for_replicas`"));
    }
    let has_no_file = info.text_field("aof_enabled") == Some("0");
    if has_no_file && config.wait.fsync {
        bad(diagnosis!("has no append-only file, which `wait_for_fsync` needs").with_remedy("set `appendonly yes`"));
    }
    let mut warn = |text: Diagnosis| findings.push(Finding::warning(&name, text));
    let syncs = config.wait.fsync
        || connection
            .fetch_setting("appendfsync")
            .await?
            .is_none_or(|when| when == "always");
    // A primary that restarts without its data also empties its replicas.
    if has_no_file || (config.wait.replicas == 0 && !syncs) {
        warn(
            diagnosis!("acknowledges records before they are on disk")
                .with_remedy("set `appendonly yes`, and `appendfsync always` or `wait_for_fsync`"),
        );
    }
    let with_stopped = connection.count_replicas_known_to_sentinels().await;
    if with_stopped.max(replicas.map(u64::from)) > Some(config.wait.replicas.into()) {
        warn(
            diagnosis!(
                "has more replicas than `wait_for_replicas`, so a failover after a crash, or to a replica that has \
                 not caught up, can lose acknowledged records"
            )
            .with_remedy("raise `wait_for_replicas`"),
        );
    }
    if matches!(config.topology, RedisTopology::Sentinel(_))
        && (info.was_info_command_denied()
            || connection
                .run_command_if_allowed(redis::cmd("WAIT").arg(0).arg(1))
                .await?
                .is_none())
    {
        warn(
            diagnosis!("refuses INFO or WAIT, so a planned failover can lose records")
                .with_remedy("allow the user `+info +wait` on every server"),
        );
    }
    if config.trim.is_some() {
        warn(
            diagnosis!("trims entries by the sink's `max_length` or `max_age`, read or not")
                .with_remedy("keep that limit above any backlog of a consumer"),
        );
    }
    if info
        .text_field("maxmemory_policy")
        .is_some_and(|policy| policy.starts_with("allkeys"))
        && info.text_field("maxmemory") != Some("0")
    {
        warn(
            diagnosis!("may evict whole streams when its memory is full")
                .with_remedy("set `maxmemory-policy noeviction`"),
        );
    }
    Ok(findings)
}
