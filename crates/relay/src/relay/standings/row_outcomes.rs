//! Remembers which events one sink has acknowledged. A row needs the signatures of several sinks, and a sink that is behind
//! gives its own in a later session, in which the others leave the event out.

use tailpost_config::{Pipeline, ProcessorConfig, SinkConfig};
use tailpost_core::position::{Frontier, RowEvidence};
use tailpost_core::receipt::RowOutcome;

/// Further events without an acknowledgement extend a run, which only keeps more rows.
const MAX_RUNS: usize = 100;
/// The rows of further dead letters get no mark.
const MAX_DEAD_LETTERS: usize = 1000;

#[derive(Debug)]
pub(super) struct RowOutcomes {
    /// Its indexes are ordinals of the session.
    evidence: RowEvidence,
    /// Whether the sink signs rows together with another sink.
    is_needed: bool,
    filters: u32,
    /// Whether rows may have waited for a sink that the pipeline file no longer asks for.
    pub(super) completes_earlier_rows: bool,
}

impl RowOutcomes {
    /// `inherited` is the sink's frontier at the session's start.
    pub(super) fn new(pipeline: &Pipeline, sink: &SinkConfig, inherited: &Frontier) -> Self {
        let filters = pipeline.processors.iter().filter_map(|processor| match processor {
            ProcessorConfig::Filter(filter) => Some(filter.describe_choice()),
            ProcessorConfig::Outbox(_) | ProcessorConfig::Mask(_) | ProcessorConfig::Validate(_) => None,
        });
        let filters = crc32fast::hash(String::from_iter(filters).as_bytes());
        // Other filters may pass an event that this sink never got.
        let known = (inherited.rows.clone()).filter(|rows| rows.filters.is_none_or(|earlier| earlier == filters));
        let mut evidence = known.unwrap_or_else(|| RowEvidence {
            unacknowledged: Vec::from_iter(inherited.tally.events.checked_sub(1).map(|last| (0, last))),
            ..RowEvidence::default()
        });
        let signatures = pipeline.acknowledgements_per_row();
        let earlier_signatures = std::mem::replace(&mut evidence.signatures, signatures);
        let signs = pipeline
            .sinks_counted_by_cleanup()
            .any(|counted| counted.id() == sink.id());
        Self {
            is_needed: pipeline.tracks_delivered_rows() && signatures > 1 && signs,
            completes_earlier_rows: earlier_signatures > signatures && evidence.filters.is_none(),
            evidence,
            filters,
        }
    }

    pub(super) fn note_filtered_event(&mut self) {
        self.evidence.filters = Some(self.filters);
    }

    pub(super) fn add_unacknowledged(&mut self, ordinal: u64, outcome: &RowOutcome) {
        let (runs, letters) = (&mut self.evidence.unacknowledged, &mut self.evidence.dead_lettered);
        if matches!(outcome, RowOutcome::DeadLetter(_)) && letters.len() < MAX_DEAD_LETTERS {
            letters.push(ordinal);
        }
        let is_full = runs.len() >= MAX_RUNS;
        match runs.last_mut() {
            Some((first, last)) if is_full || (*first..=*last + 1).contains(&ordinal) => {
                (*first, *last) = (ordinal.min(*first), ordinal.max(*last));
            }
            _ => runs.push((ordinal, ordinal)),
        }
    }

    /// `None` if the event may have been skipped, or dropped by the target.
    pub(super) fn earlier_outcome(&self, ordinal: u64) -> Option<RowOutcome> {
        let mut runs = self.evidence.unacknowledged.iter();
        if !runs.any(|(first, last)| (*first..=*last).contains(&ordinal)) {
            return Some(RowOutcome::Acknowledged);
        }
        let dead_letter = || RowOutcome::dead_letter("`tailpost dlq list` shows the error");
        self.evidence.dead_lettered.contains(&ordinal).then(dead_letter)
    }

    pub(super) fn forget_before(&mut self, first: u64) {
        self.evidence.unacknowledged.retain(|(_, last)| *last >= first);
        self.evidence.dead_lettered.retain(|ordinal| *ordinal >= first);
    }

    /// For a frontier that begins with this event.
    pub(super) fn evidence_from(&self, first: u64) -> Option<RowEvidence> {
        let (runs, letters) = (self.evidence.unacknowledged.iter(), self.evidence.dead_lettered.iter());
        self.is_needed.then(|| RowEvidence {
            unacknowledged: Vec::from_iter(
                runs.map(|(from, to)| (from.saturating_sub(first), to.saturating_sub(first))),
            ),
            dead_lettered: Vec::from_iter(letters.filter_map(|ordinal| ordinal.checked_sub(first))),
            ..self.evidence
        })
    }
}

#[cfg(test)]
mod tests {
    use tailpost_core::position::Tally;

    use super::*;
    use crate::relay::tests::pipeline_with_sinks;

    #[test]
    fn an_event_counts_as_acknowledged_only_with_evidence_from_the_same_filters() {
        let (two, one) = (pipeline_with_sinks(&[true; 2], ""), pipeline_with_sinks(&[true], ""));
        let mut first = RowOutcomes::new(&two, &two.sink, &Frontier::default());
        first.is_needed = true;
        first.add_unacknowledged(3, &RowOutcome::Skipped);
        first.add_unacknowledged(4, &RowOutcome::dead_letter("large"));
        let evidence = first.evidence_from(2).unwrap();
        let resume = |pipeline: &Pipeline, rows| {
            let tally = Tally {
                events: 3,
                ..Tally::default()
            };
            let next = RowOutcomes::new(
                pipeline,
                &pipeline.sink,
                &Frontier {
                    tally,
                    rows,
                    ..Frontier::default()
                },
            );
            let is_acknowledged = |ordinal| Some(next.earlier_outcome(ordinal)? == RowOutcome::Acknowledged);
            ([0, 1, 2].map(is_acknowledged), next.completes_earlier_rows)
        };
        let with_filters = |filters| {
            Some(RowEvidence {
                filters,
                ..evidence.clone()
            })
        };
        let known = [Some(true), None, Some(false)];
        assert_eq!(resume(&two, with_filters(None)), (known, false));
        assert_eq!(resume(&one, with_filters(None)), (known, true));
        assert_eq!(resume(&one, with_filters(Some(first.filters))), (known, false));
        assert_eq!(resume(&two, with_filters(Some(!first.filters))), ([None; 3], false));
        assert_eq!(resume(&two, None), ([None; 3], false));
    }
}
