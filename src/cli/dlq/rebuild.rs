//! Builds the record that a replay sends for a dead letter.
//!
//! A record that its target refused is sent again, unless the file has a newer mask. An event that never became a record goes through the processors
//! of the current pipeline file, so fixing that file is enough. `encoder` then applies the sink's encoding to both.

use std::sync::Arc;
use std::time::Duration;

use tailpost_config::{Pipeline, SinkConfig};
use tailpost_core::dead_letter::StoredDeadLetter;
use tailpost_core::record::Record;
use tailpost_core::report::{Diagnosis, Failure, diagnosis};
use tailpost_encoding::registry::{RegistryAnswer, SchemaRequest};
use tailpost_facts::{PipelineHandles, SinkHandles};
use tailpost_processors::{
    ProcessorChain, RestoredEvent, fields_of_key_conflict, find_mask_rule_missing_in_record,
    is_malformed_outbox_library_row, resolve_stored_target, restore_for_replay, schema_fields_of_dead_letter,
};
use tailpost_readers::schemas::{ProcessedEvent, process_to_end};
use tailpost_schema_registry::SchemaFetcher;
use tailpost_source::layouts;

/// The command-line options that affect how the record is built.
#[derive(Debug, Clone, Copy)]
pub(super) struct RebuildOptions<'a> {
    pub(super) to: Option<&'a str>,
    pub(super) as_is: bool,
    pub(super) is_masked: Option<bool>,
    /// How long a schema registry is waited for.
    pub(super) time_limit: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum RebuildOutcome {
    Record(Box<Record>),
    /// The pipeline file does not let the event pass, for this reason. Later events of its key must wait.
    Invalid(Diagnosis),
    /// There is nothing to send, for this reason.
    LeftOut(Diagnosis),
}

/// Builds the record to replay for a dead letter. `pipeline` must have only the sink that the dead letter was for.
///
/// # Errors
/// When the schema registry does not return the event's schema. The text says why.
pub(super) async fn rebuild_record(
    letter: &StoredDeadLetter,
    pipeline: &Pipeline,
    options: RebuildOptions<'_>,
) -> Result<RebuildOutcome, Diagnosis> {
    let Some(stored) = letter.unprocessed_event().filter(|_| !options.as_is) else {
        let mut outcome = reuse_stored_record(letter, &pipeline.sink, options.to);
        if let (RebuildOutcome::Record(record), false) = (&mut outcome, options.as_is) {
            if options.is_masked != Some(true)
                && let Some(rule) = find_mask_rule_missing_in_record(letter, &pipeline.processors)
            {
                return Ok(RebuildOutcome::Invalid(
                    diagnosis!("its record is not known to have been through the mask rule `{rule}`").with_remedy(
                        "send the event with `tailpost replay --since TIME --id EVENT_ID`, which masks it, or pass \
                         `--masked yes` if `tailpost dlq show` shows nothing to hide",
                    ),
                ));
            }
            record.encoded_from = schema_fields_of_dead_letter(letter, pipeline);
        }
        return Ok(outcome);
    };
    let RestoredEvent { event, processors } = match restore_for_replay(&stored, pipeline, options.is_masked) {
        Ok(revived) => revived,
        Err(error) => {
            return Ok(RebuildOutcome::LeftOut(error.diagnosis().with_remedy(
                "pass `--as-is --to TARGET` to send the stored value unchanged, or send the original with `tailpost \
                 replay --since TIME --id EVENT_ID`",
            )));
        }
    };
    let Some(event) = layouts::prepare_event_for_replay(
        pipeline.source.outbox_fields(),
        event,
        is_malformed_outbox_library_row(&stored),
    ) else {
        return Ok(RebuildOutcome::LeftOut(
            "its row does not hold exactly one message for tailpost".into(),
        ));
    };
    let mut pipeline = Pipeline {
        processors,
        ..pipeline.clone()
    };
    if options.to.is_some() {
        pipeline.set_dummy_destinations();
    }
    // Use a new processor chain for each event, so that no sequence numbers are compared: the running pipeline owns
    // them and has moved on.
    let mut chain = ProcessorChain::new(&pipeline).without_encoding_step();
    if let Some(fields) = fields_of_key_conflict(&stored) {
        chain.assume_key_conflict_in(&fields);
    }
    let committed_us = event.commit_time_us;
    let fetch = async |request: &SchemaRequest| {
        let mut lookups = SchemaFetcher::without_refresher();
        let handles = PipelineHandles::unobserved(&pipeline);
        fetch_schema(
            request,
            committed_us,
            &mut lookups,
            handles.leading(),
            options.time_limit,
        )
        .await
    };
    Ok(match process_to_end(&mut chain, event, fetch).await? {
        ProcessedEvent::Record(mut record) => {
            if let Some(to) = options.to {
                record.topic = Arc::from(to);
                // The partition number belongs to the event's original topic.
                record.partition = None;
            }
            RebuildOutcome::Record(Box::new(record))
        }
        ProcessedEvent::Skipped(reason) => {
            RebuildOutcome::LeftOut(diagnosis!("the pipeline file skips its event ({})", reason.label()))
        }
        ProcessedEvent::Refused(error) => {
            RebuildOutcome::Invalid(diagnosis!("{}: {error}", error.dead_letter_reason().label()))
        }
    })
}

fn reuse_stored_record(letter: &StoredDeadLetter, sink: &SinkConfig, to: Option<&str>) -> RebuildOutcome {
    match to.or(letter.target.as_deref()) {
        _ if letter.is_payload_omitted() => RebuildOutcome::LeftOut(
            "the dead letter is only a stub: the event's content was not stored. `tailpost replay` can \
                 send it while the log or the outbox has it; with `cleanup`, give --kept"
                .into(),
        ),
        Some(target) => resolve_stored_target(target, sink).map_or_else(RebuildOutcome::LeftOut, |target| {
            RebuildOutcome::Record(Box::new(letter.to_original_record(Arc::from(target))))
        }),
        None => {
            RebuildOutcome::LeftOut("the target of the dead letter is not known; pass --to with a topic or URL".into())
        }
    }
}

/// Like [`SchemaFetcher::wait_for_answer`], but gives up after `time_limit`.
pub(super) async fn fetch_schema(
    request: &SchemaRequest,
    committed_us: i64,
    lookups: &mut SchemaFetcher,
    handles: &SinkHandles,
    time_limit: Duration,
) -> Result<RegistryAnswer, Diagnosis> {
    let answer = tokio::time::timeout(
        time_limit,
        lookups.wait_for_answer(Some(request), committed_us, handles),
    )
    .await;
    let answer = answer.map_err(|_| {
        format!(
            "the schema registry gave no answer within {} s (--timeout)",
            time_limit.as_secs()
        )
    })?;
    answer.map_err(|error| error.diagnosis())
}

#[cfg(test)]
mod tests {
    use tailpost_core::dead_letter::dead_letter_headers as names;

    use super::super::replayer::tests::letter;
    use super::*;

    #[test]
    fn a_dead_letter_without_content_or_target_yields_no_record_to_replay() {
        let file = "{apiVersion: tailpost/v1, kind: Pipeline, metadata: {name: p}, spec: {sinks: [{type: stdout, config: {id: s}}], \
                    source: {type: postgres, config: {dsn: 'postgres://u@localhost/shop', tables: [public.t]}}}}";
        let loaded = tailpost_config::load_text("p.yaml".as_ref(), file, &std::collections::BTreeMap::new()).unwrap();
        let target =
            |headers: &[(&str, &str)], to| match reuse_stored_record(&letter(headers), &loaded.pipeline.sink, to) {
                RebuildOutcome::Record(record) => Ok(record.topic.to_string()),
                RebuildOutcome::LeftOut(why) | RebuildOutcome::Invalid(why) => Err(why),
            };
        let headers = [
            (names::REASON, "permanent_failure"),
            (names::TOPIC, "orders"),
            (names::STUB, "true"),
        ];
        assert_eq!(target(&headers[..2], None).unwrap(), "orders");
        assert_eq!(target(&headers[..2], Some("other")).unwrap(), "other");
        assert!(target(&headers[..1], None).unwrap_err().line().contains("not known"));
        for to in [None, Some("other")] {
            assert!(target(&headers, to).unwrap_err().line().contains("stub"));
        }
    }
}
