//! The keys `spec.sinks` and `spec.commit_policy`. Chooses the leading sink, and the sinks that must acknowledge before
//! the position advances.

use super::sink::{ParsedSink, SinkKind, sink_parser};
use crate::document::NodeValue;
use crate::key::{ConfigValueParser, Section, integer, keys, keyword_enum, list, mapping};
use crate::pipeline::{QueueTarget, SinkConfig};
use crate::reader::{ConfigField, ConfigReader, ReadResult};

/// A sink other than the leading sink, [`Pipeline::sink`](crate::Pipeline::sink).
#[derive(Debug, Clone)]
pub struct AdditionalSink {
    pub sink: SinkConfig,
    /// Whether the position waits for this sink to acknowledge. Always true with [`CommitPolicy::Quorum`], where every
    /// sink counts toward the quorum.
    pub required: bool,
}

/// Which sinks must acknowledge an event before the position moves past the event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitPolicy {
    /// Every required sink must acknowledge the event.
    Required,
    /// At least this number of sinks must acknowledge the event. The number is between 1 and the number of sinks.
    Quorum(usize),
}

/// Maximum number of sinks. Each sink needs its own producer or client, and a share of the memory.
const MAX_SINKS: u8 = 16;

keys! {
    struct SinksKeys {
        /// The [targets](sinks.md) of the records.
        sinks: Vec<ParsedSink> = sink_list_parser().required(),
        /// [Which sinks](sinks.md#several-sinks) must acknowledge an event.
        commit_policy: CommitPolicyMode = commit_policy_parser().with_computed_default(|_| CommitPolicyMode::Required).with_documented_default("all required sinks"),
    }
}

keys! {
    struct CommitPolicyKeys {
        /// Every sink, those without `required: false`, or any `quorum` of them.
        mode: CommitPolicyMode = keyword_enum([("all", CommitPolicyMode::All), ("required", CommitPolicyMode::Required), ("quorum", CommitPolicyMode::Quorum(0))]).required(),
        /// The number of sinks, for `mode: quorum`.
        quorum: Option<usize> = integer(1..=MAX_SINKS.into()).optional(),
    }
}

/// All sinks of a pipeline file, including sinks with invalid settings.
pub(super) struct ParsedSinks {
    pub(super) leading: ParsedSink,
    pub(super) further: Vec<ParsedSink>,
    pub(super) policy: ReadResult<CommitPolicy>,
}

impl ParsedSinks {
    pub(super) fn all_sinks(&self) -> impl Iterator<Item = &ParsedSink> {
        std::iter::once(&self.leading).chain(&self.further)
    }

    /// Whether all sinks are Kafka sinks with the same brokers. The brokers of a sink with invalid settings are assumed
    /// to match.
    pub(super) fn share_one_kafka_cluster(&self) -> bool {
        let brokers = |sink: &ParsedSink| match &sink.sink {
            Ok(SinkConfig::Kafka(kafka)) => Some(kafka.brokers.clone()),
            _ => None,
        };
        let leading = brokers(&self.leading);
        self.all_sinks().all(|sink| {
            let own = brokers(sink);
            sink.kind == SinkKind::Kafka && (own.is_none() || leading.is_none() || own == leading)
        })
    }
}

/// The mode set in `commit_policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CommitPolicyMode {
    All,
    Required,
    Quorum(usize),
}

pub(super) fn sinks_section() -> Section<ParsedSinks> {
    SinksKeys::section().and_then(check_sinks_and_choose_primary)
}

fn sink_list_parser() -> ConfigValueParser<Vec<ParsedSink>> {
    list("list of mappings", sink_parser())
        .with_documented_length(1..=MAX_SINKS.into())
        .with_missing_key_hint("a list of sinks")
        .wrap_read_function(|reader, field, sinks| {
            if let NodeValue::List(items) = &field.node.value {
                reader.facts.sink_count = Some(items.len());
            }
            sinks.read(reader, field)
        })
}

fn check_sinks_and_choose_primary(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: SinksKeys,
) -> ReadResult<ParsedSinks> {
    let at = keys.sinks.location().unwrap_or(whole).clone();
    let mut sinks = keys.sinks.value?;
    check_sink_ids_and_outputs_unique(reader, &sinks);
    let policy = keys
        .commit_policy
        .value
        .and_then(|mode| resolve_commit_policy(reader, mode, &sinks));
    if !(1..=MAX_SINKS.into()).contains(&sinks.len()) {
        let found = match sinks.len() {
            0 => "an empty list".to_owned(),
            many => format!("{many} sinks"),
        };
        return Err(reader.report_unexpected_value(&at, format!("1 to {MAX_SINKS} sinks"), found));
    }
    let waited_for = |sink: &ParsedSink| !matches!(policy, Ok(CommitPolicy::Required)) || sink.is_required();
    let commits = |sink: &ParsedSink| matches!(sink.facts.exactly_once, Ok(true));
    let leading = sinks
        .iter()
        .position(|sink| waited_for(sink) && (sink.kind == SinkKind::Kafka || commits(sink)));
    let leading = leading.or_else(|| sinks.iter().position(waited_for)).unwrap_or(0);
    let reading = ParsedSinks {
        leading: sinks.remove(leading),
        further: sinks,
        policy,
    };
    check_exactly_once_across_sinks(reader, &reading);
    Ok(reading)
}

/// The commit policy. Its keys are read only if there are several sinks.
fn commit_policy_parser() -> ConfigValueParser<CommitPolicyMode> {
    mapping(CommitPolicyKeys::section()).wrap_read_function(|reader, field, policy| {
        match reader.facts.sink_count {
            None => {}
            Some(0 | 1) if reader.is_deltaforge_file() => {
                reader.add_warning(field, "accepted, but has no effect with only one sink");
            }
            Some(0 | 1) => {
                reader.refuse_key(field, "has no effect with one sink: remove it");
            }
            Some(sinks) => {
                let keys = policy.read(reader, field)?;
                return resolve_quorum(reader, field, &keys, sinks);
            }
        }
        Ok(CommitPolicyMode::Required)
    })
}

/// Checks `quorum` against `mode` and the number of sinks.
fn resolve_quorum(
    reader: &mut ConfigReader<'_>,
    whole: &ConfigField<'_>,
    keys: &CommitPolicyKeys,
    sinks: usize,
) -> ReadResult<CommitPolicyMode> {
    match (keys.mode.value?, keys.quorum.value?.zip(keys.quorum.location())) {
        (CommitPolicyMode::Quorum(_), Some((size, _))) if size <= sinks => Ok(CommitPolicyMode::Quorum(size)),
        (CommitPolicyMode::Quorum(_), Some((size, at))) => {
            let expected = format!("at most {sinks}, the number of sinks");
            Err(reader.report_unexpected_value(at, expected, size.to_string()))
        }
        (CommitPolicyMode::Quorum(_), None) => {
            let message =
                format!("`mode: quorum` needs `quorum: N`: how many of the {sinks} sinks must acknowledge an event");
            Err(reader.refuse_value(whole, message))
        }
        (_, Some((_, at))) => Err(reader.refuse_key(at, "has no effect without `mode: quorum`: remove it")),
        (mode, None) => Ok(mode),
    }
}

fn check_sink_ids_and_outputs_unique(reader: &mut ConfigReader<'_>, sinks: &[ParsedSink]) {
    let id = |sink: &ParsedSink| sink.sink.as_ref().ok().map(|sink| sink.id().to_owned());
    for (index, second) in sinks.iter().enumerate() {
        let Some(second_id) = id(second) else { continue };
        let before = &sinks[..index];
        if before.iter().any(|first| id(first).as_ref() == Some(&second_id)) {
            let message = format!("an earlier sink also has the id `{second_id}`: give each sink its own id");
            reader.refuse_value(&second.at, message);
        }
        if let Some(place) = before.iter().find_map(|first| describe_output_collision(first, second)) {
            let message = format!("an earlier sink also writes to {place}: only one sink may write there");
            reader.refuse_value(&second.at, message);
        }
        if before.iter().any(|first| may_send_same_jetstream_ids(first, second)) {
            let message = "an earlier sink sends the same message ids to the same servers, and a stream drops a message \
                           whose id it has seen: give each sink its own `id_prefix` or `stream`";
            reader.refuse_value(&second.at, message);
        }
    }
}

/// Whether two sinks may send messages with the same id to one JetStream stream.
fn may_send_same_jetstream_ids(first: &ParsedSink, second: &ParsedSink) -> bool {
    let targets = [first, second].map(|sink| sink.sink.as_ref().ok().and_then(SinkConfig::queue_target));
    let [Some(QueueTarget::Nats(first)), Some(QueueTarget::Nats(second))] = targets else {
        return false;
    };
    let are_apart = matches!((&first.stream, &second.stream), (Some(first), Some(second)) if first != second);
    first.jetstream
        && second.jetstream
        && first.servers.addresses == second.servers.addresses
        && first.id_prefix == second.id_prefix
        && !are_apart
}

/// If two sinks write to the same file or both to standard output, describes that destination.
fn describe_output_collision(first: &ParsedSink, second: &ParsedSink) -> Option<String> {
    match (&first.sink, &second.sink) {
        (Ok(SinkConfig::File(first)), Ok(SinkConfig::File(second))) if first.path == second.path => {
            Some(format!("file `{}`", second.path.display()))
        }
        (Ok(SinkConfig::Stdout(_)), Ok(SinkConfig::Stdout(_))) => Some("standard output".to_owned()),
        _ => None,
    }
}

/// Checks each sink's `required` key against the commit policy, and returns the policy if they agree.
fn resolve_commit_policy(
    reader: &mut ConfigReader<'_>,
    mode: CommitPolicyMode,
    sinks: &[ParsedSink],
) -> ReadResult<CommitPolicy> {
    let mut reported = None;
    for sink in sinks {
        let (Some(at), Ok(required)) = (sink.required.location(), sink.required.value) else {
            continue;
        };
        let message = match mode {
            CommitPolicyMode::All if !required => {
                "clashes with `commit_policy: {mode: all}`, which makes every sink required"
            }
            CommitPolicyMode::Quorum(_) => {
                "has no effect with `commit_policy: {mode: quorum}`, where every sink counts toward the quorum: \
                 remove it"
            }
            _ => continue,
        };
        reported = Some(reader.refuse_key(at, message));
    }
    if mode == CommitPolicyMode::Required
        && sinks.iter().all(|sink| !sink.is_required())
        && let Some(at) = sinks.iter().find_map(|sink| sink.required.location())
    {
        let message = "no sink is required, so any event could be lost: remove `required: false` from at least one \
                       sink, or set `commit_policy: {mode: quorum, quorum: 1}`";
        reported = Some(reader.refuse_key(at, message));
    }
    match (reported, mode) {
        (Some(reported), _) => Err(reported),
        (None, CommitPolicyMode::All | CommitPolicyMode::Required) => Ok(CommitPolicy::Required),
        (None, CommitPolicyMode::Quorum(size)) => Ok(CommitPolicy::Quorum(size)),
    }
}

/// Checks the transaction settings of all sinks. With `exactly_once`, the checkpoint is part of the leading sink's
/// transactions, so it cannot wait for another sink.
fn check_exactly_once_across_sinks(reader: &mut ConfigReader<'_>, sinks: &ParsedSinks) {
    for sink in &sinks.further {
        if matches!(sink.facts.exactly_once, Ok(true)) {
            let message = "only the first required sink of type `kafka` or `redis` can have `exactly_once: true`, \
                           because the checkpoint is stored in that sink's transactions";
            reader.refuse_value(&sink.at, message);
        } else {
            for at in &sink.facts.transaction_keys {
                let message = "has no effect: this sink uses no transactions, and only the first required sink of \
                               type `kafka` can store the checkpoint; remove it";
                reader.refuse_key(at, message);
            }
        }
    }
    if !matches!(sinks.leading.facts.exactly_once, Ok(true)) {
        return;
    }
    if let Ok(CommitPolicy::Quorum(_)) = sinks.policy {
        let message = "`exactly_once: true` clashes with `commit_policy: {mode: quorum}`: this sink's transactions \
                       move the checkpoint without waiting for other sinks";
        reader.refuse_value(&sinks.leading.at, message);
        return;
    }
    for sink in sinks.further.iter().filter(|sink| sink.is_required()) {
        let message = "this sink cannot be required, because another sink has `exactly_once: true` and moves the \
                       checkpoint without waiting: write `required: false`, or move this sink to its own pipeline";
        reader.refuse_value(&sink.at, message);
    }
}
