//! The decision about a start with a checkpoint, and the pipelines that each source's tests of a start use.

use std::collections::HashMap;
use std::path::Path;

use RecoveryOverride::{AcceptGap, FromSlot, Nothing};
use tailpost_config as config;
use tailpost_core::position::{Lsn, PostgresPosition, SlotIdentity};
use tailpost_stores::marks::{EarlierRunMark, MarkOrigin, MarkedCheckpoint};

use super::*;
use crate::OwnershipError;

const FILE: &str = "
apiVersion: tailpost/v1
kind: Pipeline
metadata: {name: orders}
spec:
  source: {type: postgres, config: {id: s, dsn: 'postgres://u@h/shop', slot: one, outbox: {prefixes: [a, b]}}}
  processors: [{type: outbox, topic: events}]
  sinks: [{type: kafka, config: {id: k, brokers: 'h:1'}}]
";

/// A text of the pipeline file, and its replacement.
pub(crate) type Edit = (&'static str, &'static str);

pub(crate) const NAME: Edit = ("name: orders", "name: second");
pub(crate) const SLOT: Edit = ("slot: one", "slot: two");
pub(crate) const TOPIC: Edit = ("topic: events", "topic: others");
pub(crate) const OTHER_EVENTS: Edit = ("[a, b]", "[c]");
pub(crate) const MYSQL: Edit = (
    "postgres, config: {id: s, dsn: 'postgres://u@h/shop', slot: one, outbox: {prefixes",
    "mysql, config: {id: s, dsn: 'mysql://u@h/shop', start: latest, outbox: {tables",
);
const NARROWER: Edit = ("[a, b]", "[a]");

/// A pipeline that is about to start. Its role is that of `check`, so it touches no file.
pub(crate) struct Starter {
    pub(crate) identity: PipelineIdentity,
    pub(crate) slot: Option<SlotIdentity>,
}

impl Starter {
    pub(crate) fn new(edits: &[Edit], recovery: RecoveryOverride) -> Self {
        let text = edits.iter().fold(FILE.to_owned(), |text, (old, new)| {
            assert!(text.contains(old), "{old}");
            text.replace(old, new)
        });
        let path = Path::new("orders.yaml");
        let pipeline = config::load_text(path, &text, &HashMap::new()).unwrap().pipeline;
        let slot = match &pipeline.source {
            config::SourceConfig::Postgres(source) => Some(SlotIdentity {
                name: source.slot.clone(),
                database: "shop".to_owned(),
                database_id: 1,
                publication: source.publication.clone(),
                revision: None,
            }),
            _ => None,
        };
        let search = EarlierRunSearch {
            pipeline,
            state_dir: "state".into(),
            neighbours: ["sibling".to_owned()].into(),
        };
        let mut identity = PipelineIdentity::for_check(search, path.to_owned());
        let flag = match recovery {
            Nothing | RecoveryOverride::Refill { .. } => None,
            RecoveryOverride::RefillFlag => Some(RecoveryFlag::Refill),
            AcceptGap => Some(RecoveryFlag::AcceptGap),
            FromSlot => Some(RecoveryFlag::FromSlot),
        };
        if let ReaderRole::Check(context) = &mut identity.role {
            context.flag = flag.map(|flag| GivenFlag { flag, number: None });
        }
        Self { identity, slot }
    }

    pub(crate) fn start(
        &self,
        checkpoint: Option<&Position>,
        runs: &EarlierRuns,
    ) -> Result<ApprovedStart, Box<OwnershipError>> {
        let recovery = self.identity.role.context().unwrap().flag.into();
        self.identity
            .check_pipeline_may_start(self.slot.as_ref(), checkpoint, runs, recovery)
    }

    /// The checkpoint of a first run, at LSN 100 of server 7. The shared rules do not look at the kind of a position.
    fn checkpoint(&self) -> Position {
        let approved = self.start(None, &EarlierRuns::default()).unwrap();
        Position::Postgres(PostgresPosition {
            read_by: approved.read_by.map(Arc::new),
            ..PostgresPosition::at_lsn(7, 1, Lsn(100))
        })
    }
}

/// The copy of the checkpoint that a pipeline with these edits leaves at a clean stop.
pub(crate) fn mark_of(edits: &[Edit]) -> EarlierRunMark {
    let starter = Starter::new(edits, Nothing);
    let position = starter.checkpoint();
    EarlierRunMark {
        pipeline: starter.identity.name,
        place: MarkOrigin::File("copy".into()),
        read_by: position.reader_identity().cloned(),
        checkpoint: Some(MarkedCheckpoint {
            source: "s".to_owned(),
            position,
            can_resume: true,
            is_final: true,
        }),
    }
}

/// The name of the error's variant. Also checks that its text has its ways out.
pub(crate) fn halt_name(error: impl Into<SourceError>) -> String {
    let error: SourceError = error.into();
    assert!(error.to_string().ends_with(&error.ways_out().to_string()), "{error}");
    let shown = format!("{error:?}");
    shown.split(' ').next().unwrap().rsplit('(').next().unwrap().to_owned()
}

fn outcome(starter: &Starter, checkpoint: &Position) -> String {
    match starter.start(Some(checkpoint), &EarlierRuns::default()) {
        Err(error) => halt_name(error),
        Ok(start) if start.has_removed_patterns() => format!("leaves out {}", start.left_out),
        Ok(start) if !start.destination_warnings.is_empty() => "warns".to_owned(),
        Ok(_) => "goes on".to_owned(),
    }
}

#[test]
fn an_edited_file_goes_on_warns_or_halts_at_its_checkpoint() {
    const STAGING: Edit = ("h/shop", "h/staging");
    const QUALIFIED: Edit = ("[a, b]", "[shop.a]");
    let cases: &[(&[Edit], &[Edit], RecoveryOverride, &str)] = &[
        (&[], &[], Nothing, "goes on"),
        (&[], &[("u@h", "u@moved")], Nothing, "goes on"),
        (&[], &[SLOT], Nothing, "OtherSlot"),
        (&[], &[SLOT], AcceptGap, "OtherSlot"),
        (&[], &[SLOT], FromSlot, "goes on"),
        (&[], &[TOPIC], Nothing, "warns"),
        (&[], &[("h:1", "moved:1")], Nothing, "warns"),
        (&[], &[("h:1", "h:1,added:1")], Nothing, "goes on"),
        (&[], &[OTHER_EVENTS], Nothing, "OtherScope"),
        (&[], &[OTHER_EVENTS], AcceptGap, "OtherScope"),
        (&[], &[OTHER_EVENTS, SLOT], Nothing, "OtherScope"),
        (&[], &[OTHER_EVENTS], FromSlot, "goes on"),
        (&[NARROWER], &[], Nothing, "goes on"),
        (&[], &[NARROWER], Nothing, "leaves out prefix `b`"),
        (&[], &[NARROWER], FromSlot, "leaves out prefix `b`"),
        (&[], &[MYSQL], Nothing, "OtherKind"),
        (&[MYSQL], &[], AcceptGap, "OtherKind"),
        (&[MYSQL], &[MYSQL, STAGING], Nothing, "OtherDsnDatabase"),
        (&[MYSQL, QUALIFIED], &[MYSQL, QUALIFIED, STAGING], Nothing, "goes on"),
    ];
    for case @ &(before, now, flag, expected) in cases {
        let checkpoint = Starter::new(before, Nothing).checkpoint();
        assert_eq!(outcome(&Starter::new(now, flag), &checkpoint), expected, "{case:?}");
    }
}

#[test]
fn a_postgres_database_is_the_same_if_it_keeps_its_name_or_its_id() {
    let mut starter = Starter::new(&[], Nothing);
    let checkpoint = starter.checkpoint();
    for (name, id, expected) in [
        ("renamed", 1, "goes on"),
        ("shop", 2, "goes on"),
        ("staging", 2, "OtherDatabase"),
    ] {
        let slot = starter.slot.as_mut().unwrap();
        slot.database = name.to_owned();
        slot.database_id = id;
        assert_eq!(outcome(&starter, &checkpoint), expected, "{name}");
    }
}

#[test]
fn a_checkpoint_from_an_operator_or_an_earlier_version_is_trusted() {
    let starter = Starter::new(&[OTHER_EVENTS], Nothing);
    let edits: [fn(&mut ReaderIdentity, Scope); 2] = [
        |saved, _| saved.history.is_set_by_hand = true,
        ReaderIdentity::set_operator_confirmed_patterns,
    ];
    for edit in edits {
        let mut checkpoint = Starter::new(&[], Nothing).checkpoint();
        let saved = Arc::make_mut(checkpoint.reader_identity_mut().as_mut().unwrap());
        edit(saved, starter.identity.selected_patterns().clone());
        assert_eq!(outcome(&starter, &checkpoint), "goes on");
    }
    let without_reader = Position::Postgres(PostgresPosition::at_lsn(7, 1, Lsn(100)));
    assert_eq!(outcome(&starter, &without_reader), "goes on");
}

#[test]
fn a_flag_that_stays_on_the_command_line_is_ignored() {
    for case @ (before, now, expected) in [
        (Nothing, AcceptGap, AcceptGap),
        (AcceptGap, AcceptGap, Nothing),
        (FromSlot, FromSlot, Nothing),
        (AcceptGap, FromSlot, FromSlot),
    ] {
        let checkpoint = Starter::new(&[], before).checkpoint();
        let start = Starter::new(&[], now).start(Some(&checkpoint), &EarlierRuns::default());
        assert_eq!(start.unwrap().recovery, expected, "{case:?}");
    }
}

#[test]
fn a_halt_mentions_an_ignored_flag_only_if_that_flag_is_a_way_out() {
    for (flag, is_mentioned) in [(FromSlot, true), (AcceptGap, false)] {
        let checkpoint = Starter::new(&[], flag).checkpoint();
        let starter = Starter::new(&[SLOT], flag);
        let halt = starter.start(Some(&checkpoint), &EarlierRuns::default()).unwrap_err();
        let halt = starter.identity.explain_ways_out(halt.into());
        assert_eq!(matches!(halt, SourceError::FlagUsed { number: 2, .. }), is_mentioned);
    }
}
