//! Finds the store of a pipeline that has a Kafka sink, and whose file names no store. Each command does that before it uses
//! the checkpoint. This module gathers the facts, and `decision.rs` has the rules.

mod decision;
mod move_at_stop;

use std::path::Path;
use std::time::Duration;

pub(crate) use decision::NoChoice;
pub use decision::StoreChoice;
use decision::{StoreFacts, TopicState};
use futures_util::future::BoxFuture;
pub(crate) use move_at_stop::StoreThatMovesAtStop;
use tailpost_backfill::cursor_cipher::CursorCipher;
use tailpost_backfill::sample::WantedRows;
use tailpost_config::pipeline::find_masked_column;
use tailpost_config::{CheckpointConfig, CheckpointTopic, KafkaConfig, Pipeline, ProcessorConfig};
use tailpost_core::position::{Checkpoint, ReaderIdentity};
use tailpost_core::report::{Diagnosis, Failure, RecoveryAction, diagnosis};
use tailpost_facts::{PassingAnswer, PassingAnswers};
use tailpost_sink_kafka::{ClusterState, look_at_cluster, make_checkpoint_writer};
use tailpost_source::{PipelineIdentity, SourceError};
use tailpost_state::StateFileKind;
use tailpost_state::earlier_runs::{TraceReader, why_folder_is_temporary};
use tailpost_stores::checkpoints::KafkaStoreError;
use tailpost_stores::checkpoints::kafka::default_topic::{Namesakes, find_namesakes, try_to_save};
use tailpost_stores::checkpoints::kafka::{in_turn, suffix_for};
use tailpost_stores::earlier_runs::StoredTraces;
use tokio::time::timeout;

use crate::sources::{self, StoreLock};

/// A pipeline with a checkpoint file waits no longer than this for the topic.
const TOPIC_TIMEOUT_BESIDE_FILE: Duration = Duration::from_secs(3);

/// Sets the pipeline's store for a command, which neither waits nor changes anything. Returns `None` if the file names the store.
///
/// # Errors
/// Nothing shows where the checkpoint is.
pub fn find_checkpoint_store<'a>(
    pipeline: &'a mut Pipeline,
    state_dir: &'a Path,
) -> BoxFuture<'a, Result<Option<StoreChoice>, Diagnosis>> {
    Box::pin(async move {
        if !pipeline.is_checkpoint_default {
            return Ok(None);
        }
        let choice = choose_store(pipeline, state_dir, &PassingAnswers::default(), true).await;
        choice
            .map(Some)
            .map_err(|none| diagnosis!("cannot find the checkpoint: {}", none.into_reason()))
    })
}

/// Looks once, and sets the pipeline's store. Only a real run, and no dry run, creates the topic and writes to it.
///
/// # Errors
/// Nothing shows yet which store is right.
pub(crate) async fn choose_store(
    pipeline: &mut Pipeline,
    state_dir: &Path,
    answers: &PassingAnswers,
    is_dry_run: bool,
) -> Result<StoreChoice, NoChoice> {
    let kafka = pipeline
        .sink
        .as_kafka()
        .expect("only a Kafka sink has this default")
        .clone();
    pipeline.checkpoint = CheckpointConfig::Kafka(CheckpointTopic::default());
    let name = pipeline.name.clone();
    let read = |kind: StateFileKind| StoredTraces::OnDisk.read_checkpoint_file(&kind.path(state_dir, &name));
    let has_file = StateFileKind::Checkpoint.path(state_dir, &name).exists();
    let topic = if has_file {
        let later = Box::pin(find_later_checkpoint(&kafka, pipeline, read(StateFileKind::Checkpoint)));
        let later = in_turn(&kafka.brokers, later).await;
        pipeline.checkpoint_suffix = later.clone().unwrap_or_default();
        later.map_or(TopicState::Usable, |_| TopicState::HasCheckpoint)
    } else {
        Box::pin(look_at_topic(&kafka, pipeline, is_dry_run)).await
    };
    let has_used_kafka = match topic {
        TopicState::Unfit(_) | TopicState::Refuses(_) | TopicState::Fails(_) => {
            Box::pin(has_used_kafka(pipeline, read(StateFileKind::CheckpointCopy)))
                .await
                .map_err(NoChoice::Passing)?
        }
        _ => false,
    };
    let facts = StoreFacts {
        has_current_file: has_file && !matches!(topic, TopicState::HasCheckpoint),
        has_used_kafka,
        has_lasted: match topic {
            TopicState::RefusesClient(_) | TopicState::Refuses(_) => answers.has_refused_login_lasted(),
            // A command cannot wait to see whether the failure passes.
            TopicState::Fails(_) => !is_dry_run && answers.has_lasted(PassingAnswer::RefusedWrite),
            _ => {
                answers.forget(&PassingAnswer::Denied);
                answers.forget(&PassingAnswer::RefusedWrite);
                false
            }
        },
        topic,
    };
    let choice = facts.decide()?;
    if let StoreChoice::ExistingFile | StoreChoice::NewFile(_) = choice {
        pipeline.checkpoint = CheckpointConfig::File;
    }
    Ok(choice)
}

/// A reader that only asks the server, and locks nothing.
fn asking_identity(pipeline: &Pipeline) -> PipelineIdentity {
    PipelineIdentity::for_temporary_reader(pipeline.name.clone(), pipeline)
}

async fn is_of_other_database(pipeline: &Pipeline, saved: &Checkpoint) -> Result<bool, SourceError> {
    let (identity, source) = (asking_identity(pipeline), sources::of(&pipeline.source));
    source.is_of_other_database(&identity, saved).await
}

/// Returns whether the pipeline has a checkpoint, and gives the pipeline the suffix of its key. A checkpoint is another pipeline's
/// only if both its topics and its database differ.
async fn pick_own_checkpoint(pipeline: &mut Pipeline, mut namesakes: Namesakes) -> Result<bool, SourceError> {
    namesakes.candidates.sort_by_key(|found| !found.shares_topics);
    for found in namesakes.candidates {
        match found.position.as_ref().filter(|_| !found.shares_topics) {
            Some(saved) if is_of_other_database(pipeline, saved).await? => {}
            _ => {
                pipeline.checkpoint_suffix = found.suffix;
                return Ok(true);
            }
        }
    }
    pipeline.checkpoint_suffix = if namesakes.is_plain_name_taken {
        suffix_for(pipeline)
    } else {
        String::new()
    };
    Ok(false)
}

/// The suffix of a checkpoint in the topic that has overtaken the file's. A pipeline with a file does not wait for Kafka.
async fn find_later_checkpoint(
    kafka: &KafkaConfig,
    pipeline: &Pipeline,
    in_file: Option<Checkpoint>,
) -> Option<String> {
    let in_file = in_file?;
    let namesakes = timeout(TOPIC_TIMEOUT_BESIDE_FILE, find_namesakes(kafka, pipeline))
        .await
        .ok()?
        .ok()?;
    let own = namesakes.candidates.into_iter().find(|found| found.shares_topics)?;
    own.position?.has_overtaken(&in_file).then_some(own.suffix)
}

async fn look_at_topic(kafka: &KafkaConfig, pipeline: &mut Pipeline, is_dry_run: bool) -> TopicState {
    let is_whole = match look_at_cluster(kafka).await {
        ClusterState::Unreachable(reason) => return TopicState::Unknown(reason),
        ClusterState::RefusesClient(reason) => return TopicState::RefusesClient(reason),
        ClusterState::LoneBrokerWithoutTransactions => {
            let text = diagnosis!("the only broker has no transactions")
                .with_remedy("set its transaction.state.log.replication.factor and transaction.state.log.min.isr to 1");
            return TopicState::Unfit(text);
        }
        ClusterState::Answers { is_whole } => is_whole,
    };
    in_turn(
        &kafka.brokers,
        Box::pin(read_and_try_topic(kafka, pipeline, is_whole, is_dry_run)),
    )
    .await
}

async fn read_and_try_topic(
    kafka: &KafkaConfig,
    pipeline: &mut Pipeline,
    is_whole: bool,
    is_dry_run: bool,
) -> TopicState {
    let namesakes = match find_namesakes(kafka, pipeline).await {
        Ok(namesakes) => namesakes,
        // A topic that only fails may have a checkpoint.
        Err(error) => return describe_failure(&error, false),
    };
    match pick_own_checkpoint(pipeline, namesakes).await {
        Ok(true) => return TopicState::HasCheckpoint,
        Ok(false) => {}
        Err(error) if error.recovery_action() == RecoveryAction::Halt => {
            return TopicState::RefusesClient(error.diagnosis());
        }
        Err(error) => return TopicState::Unknown(error.diagnosis()),
    }
    match find_exposed_column(pipeline).await {
        Ok(Some(reason)) => return TopicState::Unfit(reason),
        Err(error) if error.recovery_action() != RecoveryAction::Halt => return TopicState::Unknown(error.diagnosis()),
        // The start reports a fault of the database itself.
        Ok(None) | Err(_) => {}
    }
    match try_to_save(kafka, pipeline, make_checkpoint_writer, is_dry_run).await {
        // Another instance has made its trial at the same moment.
        Ok(()) | Err(KafkaStoreError::Fenced { .. }) => {}
        Err(error) => return describe_failure(&error, is_whole),
    }
    // The request for the lock would create the topic.
    if is_dry_run {
        return TopicState::Usable;
    }
    match StoreLock::is_held(pipeline).await {
        Ok(_) => TopicState::Usable,
        Err(error) if error.recovery_action() == RecoveryAction::Halt => TopicState::Refuses(error.diagnosis()),
        Err(error) => TopicState::Unknown(error.diagnosis()),
    }
}

/// With `may_count`, a temporary failure that lasts is a reason to use a file. Otherwise the pipeline waits.
fn describe_failure(error: &KafkaStoreError, may_count: bool) -> TopicState {
    match error.recovery_action() {
        RecoveryAction::Halt => TopicState::Refuses(error.diagnosis()),
        _ if may_count => TopicState::Fails(error.diagnosis()),
        _ => TopicState::Unknown(
            error
                .diagnosis()
                .with_remedy("to do without that topic, set `checkpoint: {type: file}`"),
        ),
    }
}

/// `copy` is the checkpoint's copy in the state directory.
async fn has_used_kafka(pipeline: &Pipeline, copy: Option<Checkpoint>) -> Result<bool, Diagnosis> {
    let says_so = |reader: &ReaderIdentity| reader.file.has_checkpoint_in_kafka;
    if let Some(reader) = copy.as_ref().and_then(Checkpoint::reader_identity) {
        return Ok(says_so(reader));
    }
    if !pipeline.source.server_keeps_position() {
        return Ok(false);
    }
    let (identity, source) = (asking_identity(pipeline), sources::of(&pipeline.source));
    match source.list_traces(&identity).await {
        Ok(traces) => Ok((traces.iter().filter(|trace| trace.pipeline == pipeline.name))
            .any(|trace| trace.read_by.as_deref().is_some_and(says_so))),
        Err(error) if error.recovery_action() == RecoveryAction::Halt => Ok(false),
        Err(error) => Err(error.diagnosis()),
    }
}

/// Says which masked column the delivery records or a backfill's cursor would bring to Kafka in clear text.
async fn find_exposed_column(pipeline: &Pipeline) -> Result<Option<Diagnosis>, SourceError> {
    let processors = &pipeline.processors;
    let is_cursor_encrypted = CursorCipher::new(processors).is_some();
    let has_mask = processors
        .iter()
        .any(|processor| matches!(processor, ProcessorConfig::Mask(_)));
    let has_tables = pipeline.source.selects_outbox_tables() || pipeline.source.selects_non_outbox_tables();
    if !has_mask || !has_tables || is_cursor_encrypted && !pipeline.tracks_delivered_rows() {
        return Ok(None);
    }
    let order = pipeline.backfill.iter().flat_map(|backfill| &backfill.order_by);
    let order = Vec::from_iter(order.filter(|_| !is_cursor_encrypted).cloned());
    let (mut sampler, mut exposed) = (sources::open_row_sampler(&pipeline.source).await?, None);
    let wanted = WantedRows {
        max: 1,
        max_bytes: 0,
        condition: None,
    };
    while exposed.is_none()
        && let Some(sample) = sampler.sample_next_table(wanted).await
    {
        let table = &sample.table;
        let key = table.columns.iter().filter(|column| table.keyed && column.key);
        exposed = find_masked_column(processors, table, key.map(|column| &column.name).chain(&order)).map(|column| {
            diagnosis!(
                "a mask hides `{column}` of `{}.{}`, whose values would be stored there",
                table.schema,
                table.name
            )
        });
    }
    sampler.close().await;
    Ok(exposed)
}

impl StoreChoice {
    /// The text of the alert for a checkpoint file that ends with its container.
    pub(crate) fn describe_risk_of_temporary_file(&self, state_dir: &Path) -> Option<Diagnosis> {
        let refusal = match self {
            Self::ExistingTopic | Self::NewTopic => return None,
            Self::ExistingFile => Diagnosis::default(),
            Self::NewFile(reason) => diagnosis!(". At the start, Kafka did not take the checkpoint: {reason}"),
        };
        let (folder, why) = (state_dir.display(), why_folder_is_temporary(state_dir)?);
        let risk = diagnosis!(
            "the checkpoint is a file in `{folder}`, which {why}. The next container starts without it, and cannot know \
             whether events are missing{refusal}"
        );
        Some(risk.with_remedy("if Kafka takes the checkpoint when the pipeline stops, it moves there, and this alert ends. Otherwise mount a volume at that directory"))
    }

    /// Names the store and the reason for it, for the log and for `tailpost check`.
    pub fn describe(&self, pipeline: &Pipeline) -> Diagnosis {
        let mut topic = format!("Kafka topic `{}`", CheckpointTopic::default().name);
        if !pipeline.checkpoint_suffix.is_empty() {
            topic += ", under a key of its own, because another pipeline has the same name";
        }
        match self {
            Self::ExistingFile => "the checkpoint stays in its file in the state directory".into(),
            Self::ExistingTopic => diagnosis!("the checkpoint is in {topic}"),
            Self::NewTopic => diagnosis!("the checkpoint goes to {topic}"),
            Self::NewFile(reason) => {
                diagnosis!("the checkpoint goes to a file instead of Kafka, so the state directory must last: {reason}")
                    .with_remedy("to choose the file yourself, set `checkpoint: {type: file}`")
            }
        }
    }
}
