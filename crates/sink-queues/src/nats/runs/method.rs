//! Decides how a stream can keep the order of a run, if at all.

use async_nats::ServerInfo;
use tailpost_clients::nats::StreamSettings;
use tailpost_config::NatsConfig;

/// Older servers have two faults. A mirror checks the stored header of a chain again, and stops for good if it lacks the
/// previous message. A message that the account's limit refuses still counts as the last one, so the next overtakes it.
const FIRST_SOUND_VERSION: [u32; 3] = [2, 12, 4];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::nats) enum OrderedBatchMethod {
    /// Each message names the id of the previous one, and is refused unless that id is the stream's last.
    ///
    /// Never use it in a cluster, where any stream can gain replicas. A broken chain stops a replicated stream of
    /// version 2.14, and version 2.10 blocks the refused ids for the `duplicate_window`.
    Chain,
    /// The stream stores all messages or none. Only a replicated stream can tell which of them it already has.
    AtomicBatch,
}

/// The error says why the stream gets no runs.
pub(in crate::nats) fn choose_ordered_batch_method(
    config: &NatsConfig,
    server: &ServerInfo,
    stream: &StreamSettings,
) -> Result<OrderedBatchMethod, &'static str> {
    if config.max_in_flight_per_key == 1 {
        Err("`max_in_flight_per_key` is 1")
    } else if stream.republish.is_some() {
        // It would pass on the headers of a run, which other streams refuse.
        Err("`republish` rules out runs")
    } else if server.cluster.is_some() || stream.is_in_cluster || stream.num_replicas > 1 {
        (stream.allow_atomic && stream.num_replicas > 1 && !is_too_old_for_ordered_batches(server))
            .then_some(OrderedBatchMethod::AtomicBatch)
            .ok_or("a cluster's runs need NATS 2.12.4, replicas and `allow_atomic`")
    } else if is_too_old_for_ordered_batches(server) && !config.runs_on_old_server {
        Err("runs need NATS 2.12.4, or `runs_on_old_server`")
    } else {
        Ok(OrderedBatchMethod::Chain)
    }
}

pub(in crate::nats) fn is_too_old_for_ordered_batches(server: &ServerInfo) -> bool {
    let numbers = server
        .version
        .split(['.', '-'])
        .map(|number| number.parse::<u32>().unwrap_or(0));
    numbers.lt(FIRST_SOUND_VERSION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_version_below_2_12_4_or_an_unknown_version_counts_as_old() {
        let is_old = |version: &str| {
            is_too_old_for_ordered_batches(&ServerInfo {
                version: version.to_owned(),
                ..ServerInfo::default()
            })
        };
        assert_eq!(["", "2.9.25", "2.12.3"].map(is_old), [true; 3]);
        assert_eq!(["2.12.4", "2.12.10", "3.0.0-RC.1"].map(is_old), [false; 3]);
    }
}
