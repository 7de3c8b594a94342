//! The steps of one connection to a replica set or a sharded cluster.

use std::ops::ControlFlow;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use jiff::Timestamp;
use tailpost_config::{MongodbSourceConfig, MongodbStart};
use tailpost_core::position::{Checkpoint, History, MongodbPosition, Position};
use tailpost_core::report::Failure;
use tailpost_core::report::finding::Finding;
use tailpost_core::row::NameCase;
use tailpost_core::scope::Scope;
use tailpost_source::contract::StreamRequest;
use tailpost_source::discovery::FirstStart;
use tailpost_source::ownership::waiting_rows::StartPoint;
use tailpost_source::ownership::{EarlierRuns, START_OF_OTHER_SERVER};
use tailpost_source::select::ChangeSelector;
use tailpost_source::start::{
    FirstStartAnswer, LogServer, ReadTerms, ReaderProfile, StartObstacle, StartPlan, StreamPurpose, WantedStart,
};
use tailpost_source::table_coverage::renamed_outboxes::RenamedOutboxes;
use tailpost_source::{LogChannel, PositionOrTraces, SourceError};
use tokio::sync::watch;

use super::assemble::StreamAssembler;
use super::change_stream::{ChangeStream, WHOLE_OPLOG};
use super::collections::compare_with_selection;
use super::start::{OplogStart, ServerFacts};
use super::stream::OplogConnection;
use super::{MongodbError, MongodbServer};

/// A server, and the pipeline that wants to read it.
pub struct OplogServer {
    server: MongodbServer,
    config: Arc<MongodbSourceConfig>,
    reader: Arc<ReaderProfile>,
    /// The facts are `None` until a step needs them.
    facts: Option<ServerFacts>,
}

pub struct OpenOplog {
    stream: ChangeStream,
    assembler: StreamAssembler,
    left_out: Scope,
}

impl OplogServer {
    pub(crate) async fn connect(
        config: &Arc<MongodbSourceConfig>,
        reader: &Arc<ReaderProfile>,
    ) -> Result<Self, MongodbError> {
        Ok(Self {
            server: MongodbServer::connect(&config.dsn).await?,
            config: Arc::clone(config),
            reader: Arc::clone(reader),
            facts: None,
        })
    }

    pub(crate) async fn with_facts(&mut self) -> Result<OplogStart<'_>, MongodbError> {
        let (server, config) = (&self.server, &*self.config);
        let facts = match &mut self.facts {
            Some(facts) => facts,
            unknown => unknown.insert(ServerFacts::query(server, config).await?),
        };
        Ok(OplogStart { server, config, facts })
    }
}

#[async_trait]
impl LogServer for OplogServer {
    type Position = MongodbPosition;
    type Start = MongodbPosition;
    type Stream = OpenOplog;

    async fn recognise(&mut self, saved: &MongodbPosition) -> Result<Option<StartObstacle>, SourceError> {
        match self.with_facts().await?.resume(saved).await {
            Ok(_) | Err(MongodbError::RolledOver(_) | MongodbError::Replaced(_)) => Ok(None),
            Err(error) if error.is_gap() => Ok(Some(StartObstacle::Gap(error.into()))),
            Err(error) => Err(error.into()),
        }
    }

    async fn await_checkpoint(
        &mut self,
        loading: BoxFuture<'_, Result<PositionOrTraces, SourceError>>,
        _request: &StreamRequest,
    ) -> Result<PositionOrTraces, SourceError> {
        self.facts = None;
        loading.await
    }

    async fn compare_traces(&mut self, runs: &mut EarlierRuns) -> Result<Option<StartObstacle>, SourceError> {
        let reader = Arc::clone(&self.reader);
        let start = self.with_facts().await?;
        runs.keep_traces_of_log(&reader, |saved| start.may_be_of_this_server(saved));
        Ok(None)
    }

    async fn check_wanted(
        &mut self,
        wanted: &WantedStart,
        findings: &mut Vec<Finding>,
    ) -> Result<ControlFlow<()>, SourceError> {
        let notice = wanted.describe_continuation();
        findings.extend(notice.map(|text| Finding::warning("first start", text)));
        Ok(ControlFlow::Continue(()))
    }

    async fn inspect(
        &mut self,
        wanted: &WantedStart,
        gaps: &mut Vec<SourceError>,
    ) -> Result<(MongodbPosition, History), SourceError> {
        let position = self.with_facts().await?.find_position(wanted, gaps).await?;
        Ok((position, History::default()))
    }

    async fn open(
        &mut self,
        position: &MongodbPosition,
        plan: &StartPlan,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(OpenOplog, Checkpoint), SourceError> {
        let mut renamed = RenamedOutboxes::resume(plan, &self.reader.patterns, NameCase::Sensitive, &log.source_handle);
        let mut history = plan.history.clone();
        renamed.store_in(&mut history.reader);
        let start = self.with_facts().await?;
        let OplogStart { server, config, facts } = start;
        let connection = to_connection(start, &plan.left_out, request, position);
        let stream = connection.open(position.resume_time(), &renamed).await?;
        let mut coverage = compare_with_selection(&config.outbox, &facts.collections);
        coverage
            .warnings
            .extend(server.check_for_unselected_outbox(config).await);
        request.report.report_coverage_changes(&log.source_handle, coverage);

        (facts.collections.iter()).for_each(|collection| renamed.note_table(&collection.full_name()));
        let checkpoint = history.at(Position::Mongodb(Box::new(position.clone())));
        let selector = ChangeSelector::for_mongodb(config).with_earlier_patterns(&plan.left_out);
        let mut assembler = StreamAssembler::new(config, selector, position.clone());
        (assembler.past, assembler.renamed_outboxes) = (history, renamed);
        (assembler.report, assembler.log_end) = (request.report.clone(), facts.topology.end);
        let left_out = plan.left_out.clone();
        Ok((
            OpenOplog {
                stream,
                assembler,
                left_out,
            },
            checkpoint,
        ))
    }

    async fn check_stream(
        &mut self,
        position: &MongodbPosition,
        _plan: &StartPlan,
        findings: &mut Vec<Finding>,
    ) -> Result<(), SourceError> {
        let tried = self
            .server
            .try_next_events(&self.config.outbox, position.resume_time())
            .await;
        findings.extend(tried.err().map(|error| Finding::bad("start", error.diagnosis())));
        Ok(())
    }

    /// The oplog keeps no trace of its readers, so only the operator can know whether the pipeline has run before.
    async fn describe_first_start(
        &mut self,
        position: &MongodbPosition,
        _wanted: &WantedStart,
    ) -> Result<FirstStartAnswer, SourceError> {
        let end = FirstStart::AtClusterTime(self.with_facts().await?.facts.topology.end);
        let time = Some(position.time).filter(|time| *time > WHOLE_OPLOG);
        let begins = time.and_then(|time| Timestamp::from_microsecond(time.epoch_micros()).ok());
        let since = begins.map_or("since the replica set was made".to_owned(), |time| {
            format!("from {time} on")
        });
        let (point, advice) = match self.config.start {
            MongodbStart::At(_) => (None, format!(". If {START_OF_OTHER_SERVER}")),
            MongodbStart::Latest => (Some(StartPoint::LogEnd(end)), String::new()),
            MongodbStart::Earliest => (Some(StartPoint::OldestLog { begins, end }), String::new()),
        };
        let notice = Some(format!(
            "this is a first start, because no checkpoint and no trace of an earlier run was found: the pipeline sends the \
             oplog's events {since}. If it has run before, give it its earlier --state-dir and checkpoint{advice}"
        ));
        Ok(FirstStartAnswer { point, notice })
    }

    async fn read(
        mut self,
        open: OpenOplog,
        terms: ReadTerms,
        request: &StreamRequest,
        log: &mut LogChannel,
    ) -> Result<(), SourceError> {
        let mut assembler = open.assembler;
        let start = self.with_facts().await?;
        let position = &assembler.position;
        let (connection, from) = (
            to_connection(start, &open.left_out, request, position),
            position.resume_time(),
        );
        tracing::info!(server = start.config.dsn.servers, %position, "{}", terms.start_message);
        terms.report_gap(&log.source_handle);
        log.source_handle.record_stream_start();

        assembler.read_rows = log.batches.read_rows.clone();
        assembler.halts_at_replaced_outbox = terms.purpose == StreamPurpose::Pipeline;
        assembler.renamed_outboxes.policy = terms.purpose.into();
        let until = terms.ends_at_log_end.then_some(start.facts.topology.end);
        tokio::select! {
            biased; // the stream's own error says more than the monitor's
            () = log.stop.cancelled() => {}
            read = connection.read(open.stream, assembler, &mut log.batches, until, terms.room_timeout) => read?,
            Err(error) = connection.monitor(log.confirmed.clone(), from) => return Err(error.into()),
        }
        log.close_and_await_last_checkpoint().await;
        Ok(())
    }
}

fn to_connection<'a>(
    start: OplogStart<'a>,
    left_out: &'a Scope,
    request: &'a StreamRequest,
    position: &MongodbPosition,
) -> OplogConnection<'a> {
    OplogConnection {
        server: start.server,
        config: start.config,
        left_out,
        topology: &start.facts.topology,
        request,
        identity: watch::Sender::new(Arc::clone(&position.server)),
    }
}
