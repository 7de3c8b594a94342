//! The settings of a sink of type `redis`.

use std::time::Duration;

use secrecy::SecretString;

use super::encoding::EncodableParts;
use super::queue::{self, RequestSizes, ServerUrlSyntax};
use crate::key::{
    DAY, SECOND, Section, boolean, duration, integer, keys, keyword_enum, mapping, non_empty_text, secret, text,
};
use crate::pipeline::{QueueServers, QueueTarget, SinkConfig};
use crate::reader::{ConfigField, ConfigReader};

/// Says whether [`RedisConfig::servers`] lists one server, sentinels, or nodes of a cluster.
#[derive(Debug, Clone)]
pub enum RedisTopology {
    /// The primary itself.
    Single,
    /// Any nodes of a cluster.
    Cluster,
    /// Sentinels, which know the primary.
    Sentinel(RedisSentinel),
}

/// The fields of a stream entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisEntry {
    /// `key`, `value`, and a field for each header.
    Fields,
    /// One field, whose name is the record's key.
    Compact,
}

/// Which old entries each `XADD` removes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RedisTrim {
    MaxLength(u64),
    MaxAge(Duration),
}

/// The part of a key by which Redis Cluster chooses its slot, if the key has such a hash tag.
pub fn cluster_hash_tag(key: &str) -> Option<&str> {
    let (_, rest) = key.split_once('{')?;
    rest.split_once('}').map(|(tag, _)| tag).filter(|tag| !tag.is_empty())
}

const URLS: ServerUrlSyntax = ServerUrlSyntax {
    plain: ("redis", 6379),
    secure: ("rediss", 6379),
    allows_path: |database| database.is_empty() || database.parse::<u16>().is_ok(),
    expected: "`redis://host:6379/0` or `rediss://host:6379/0`, comma separated",
    meaning: "The server, as `redis://host:6379/0` or `rediss://host:6379/0`. For a cluster or sentinels, list several \
              with commas.",
};

const SIZES: RequestSizes = RequestSizes {
    batch: 1000,
    largest_batch: 100_000,
    concurrency: 4,
};

keys! {
    #[derive(Debug, Clone)]
    pub struct RedisConfig from RedisKeys {
        servers: QueueServers = queue::servers_section(URLS),
        topology: RedisTopology = topology_section(),
        /// A text before the name of each stream, and of tailpost's own keys.
        prefix: String = text().or_empty(),
        /// `fields` writes `key`, `value` and a field for each header. `compact` writes one field, named by the
        /// record's key, as Debezium Server does.
        entry: RedisEntry = keyword_enum([("fields", RedisEntry::Fields), ("compact", RedisEntry::Compact)]).with_default("fields"),
        trim: Option<RedisTrim> = stream_trimming_section(),
        wait: RedisDurability = WaitKeys::section().map_to_settings(),
        /// Writes records and checkpoint in [one `MULTI`](../connect/queues.md#exactly-once-with-redis).
        exactly_once: bool = boolean().with_default(false),
    }
}

keys! {
    struct TopologyKeys {
        /// Whether the servers are nodes of a Redis Cluster.
        cluster: bool = boolean().with_default(false),
        /// Asks the sentinels in `url` for the primary.
        sentinel: Option<RedisSentinel> = mapping(SentinelKeys::section().map_to_settings()).optional(),
    }
}

keys! {
    #[derive(Debug, Clone)]
    pub struct RedisSentinel from SentinelKeys {
        /// The primary's name at the sentinels.
        master: String = non_empty_text().with_missing_key_hint("the primary's name in the sentinels").required(),
        /// The user name for the sentinels.
        username: Option<String> = non_empty_text().optional(),
        /// The password for the sentinels.
        password: Option<SecretString> = secret("text").map(SecretString::from).optional(),
    }
}

keys! {
    struct TrimKeys {
        /// Trims each stream to about this many entries, even unread ones.
        max_length: Option<u64> = integer(1..=1_000_000_000_000).optional().with_documented_default("no limit"),
        /// Trims entries older than about this, even unread ones.
        max_age: Option<Duration> = duration(SECOND..=3650 * DAY).optional().with_documented_default("no limit"),
    }
}

keys! {
    /// Where a write must have arrived before it counts as acknowledged.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub struct RedisDurability from WaitKeys {
        /// The replicas that must have a record before it counts as acknowledged.
        replicas: u32 = integer(0..=100).with_default(0).named("wait_for_replicas"),
        /// Also waits until the primary and these replicas have synced the record to disk. Needs Redis 7.2 or Valkey.
        fsync: bool = boolean().with_default(false).named("wait_for_fsync"),
    }
}

pub(super) fn redis_section() -> Section<SinkConfig> {
    let redis = RedisKeys::section()
        .with_cross_key_check(check_urls_match_topology)
        .with_cross_key_check(check_exactly_once_is_possible);
    queue::queue_sink_section(
        redis.map_to_settings().map(QueueTarget::Redis),
        "stream",
        SIZES,
        EncodableParts::KeyAndValue,
    )
}

fn topology_section() -> Section<RedisTopology> {
    TopologyKeys::section().and_then(|reader, _, mut keys| {
        let is_cluster = keys.cluster.value?;
        let message = "clashes with `cluster: true`: a cluster has no sentinels";
        keys.sentinel
            .reject_if_set_but_not_allowed(!is_cluster, reader, message);
        Ok(match (keys.sentinel.value?, is_cluster) {
            (Some(sentinel), _) => RedisTopology::Sentinel(sentinel),
            (None, true) => RedisTopology::Cluster,
            (None, false) => RedisTopology::Single,
        })
    })
}

fn stream_trimming_section() -> Section<Option<RedisTrim>> {
    TrimKeys::section().and_then(|reader, _, mut keys| {
        let message = "clashes with `max_length`: Redis trims by only one of the two";
        keys.max_age
            .reject_if_set_but_not_allowed(!keys.max_length.is_set(), reader, message);
        let (length, age) = (keys.max_length.value?, keys.max_age.value?);
        Ok(length.map(RedisTrim::MaxLength).or(age.map(RedisTrim::MaxAge)))
    })
}

fn check_urls_match_topology(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: &mut RedisKeys) {
    let (Ok(servers), Ok(topology), Some(url)) = (&keys.servers.value, &keys.topology.value, whole.child("url")) else {
        return;
    };
    let message = match topology {
        RedisTopology::Single if servers.addresses.len() > 1 => {
            "lists several servers: set `cluster: true` or `sentinel`, or name only the primary"
        }
        RedisTopology::Cluster if !["", "0"].contains(&servers.path.as_str()) => {
            "names a database, and a cluster has only database 0: remove the path"
        }
        _ => return,
    };
    keys.servers.value = Err(reader.refuse_value(&url, message));
}

/// Rejects `exactly_once` where the promise cannot be kept.
fn check_exactly_once_is_possible(reader: &mut ConfigReader<'_>, whole: &ConfigField<'_>, keys: &mut RedisKeys) {
    reader.facts.sink.exactly_once = keys.exactly_once.value;
    let (Ok(true), Some(at)) = (keys.exactly_once.value, keys.exactly_once.location()) else {
        return;
    };
    let (Ok(topology), Ok(prefix), Ok(wait)) = (&keys.topology.value, &keys.prefix.value, keys.wait.value) else {
        return;
    };
    let message = match topology {
        RedisTopology::Cluster if cluster_hash_tag(prefix).is_none() => {
            "a `MULTI` in a cluster needs all its keys in one slot: set `prefix` to a text with a hash tag, such as \
             \"{orders}:\""
        }
        RedisTopology::Cluster if whole.child("wait_for_replicas").is_none() => {
            "a failover loses the records that no replica has yet: set `wait_for_replicas` to the number of replicas \
             of a primary, or to 0 if the cluster has none"
        }
        RedisTopology::Sentinel(_) if wait.replicas == 0 => {
            "a failover loses the records that no replica has yet: set `wait_for_replicas` to the number of replicas"
        }
        _ => return,
    };
    keys.prefix.value = Err(reader.refuse_value(at, message));
}
