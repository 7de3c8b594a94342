//! Lets the commands use the driver of a start without knowing the adapter's type.

use futures_util::future::BoxFuture;
use tailpost_backfill::check_halt;
use tailpost_core::position::{Checkpoint, Position};
use tailpost_core::report::finding::Finding;
use tailpost_source::contract::{
    DatabaseLeftovers, FirstStart, OwnershipEvidence, Removal, SetupCheck, SetupRequest, StreamRequest,
};
use tailpost_source::start::LogServer;
use tailpost_source::{PipelineIdentity, PositionOrTraces, RecoveryOverride, SourceError};
use tailpost_state::earlier_runs::EarlierRunTrace;
use tailpost_table_access::comparison::find_open_gap;

use super::start::{predict_start, reject_foreign_checkpoint, reserve_position};
use super::{ConnectionEnd, SourceConnection, StoreLock, rows_of};

/// The work of the commands that start a connection, or take some of its steps.
pub trait Connections {
    fn run<'a>(&'a self, connection: SourceConnection<'a>) -> BoxFuture<'a, Result<ConnectionEnd, SourceError>>;

    /// The findings of `tailpost check` about the server and the start. `first_start` is `None` if the pipeline has a
    /// checkpoint, and `loaded` is `None` if the checkpoint was not read.
    fn check_log<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        first_start: Option<FirstStart<'a>>,
        loaded: Option<&'a PositionOrTraces>,
    ) -> BoxFuture<'a, Vec<Finding>>;

    /// Finds what the pipeline has left in the database. Fails if the checkpoint belongs to another pipeline with the same name.
    fn find_leftovers<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        evidence: OwnershipEvidence<'a>,
    ) -> BoxFuture<'a, Result<DatabaseLeftovers, SourceError>>;

    /// Whether this checkpoint is plainly from another server, or from another database of this server.
    fn is_of_other_database<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        saved: &'a Checkpoint,
    ) -> BoxFuture<'a, Result<bool, SourceError>>;

    /// Lists the traces that the server itself keeps.
    fn list_traces<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
    ) -> BoxFuture<'a, Result<Vec<EarlierRunTrace>, SourceError>>;

    /// Creates the slot of a new pipeline that still waits for its store.
    fn reserve_position<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        request: &'a StreamRequest,
    ) -> BoxFuture<'a, Result<(), SourceError>>;

    /// The DSN's user, as the SQL of a remedy must name it.
    fn account(&self) -> BoxFuture<'_, Option<String>>;
}

impl<S: SetupCheck + Removal> Connections for S {
    fn run<'a>(&'a self, connection: SourceConnection<'a>) -> BoxFuture<'a, Result<ConnectionEnd, SourceError>> {
        Box::pin(connection.run(self))
    }

    fn check_log<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        first_start: Option<FirstStart<'a>>,
        loaded: Option<&'a PositionOrTraces>,
    ) -> BoxFuture<'a, Vec<Finding>> {
        Box::pin(async move {
            let check = loaded.map(|loaded| move |server| check_start::<S>(server, identity, loaded));
            let request = SetupRequest {
                reader: identity.profile(),
                first_start,
                check_start: check.as_ref().map(|check| check as _),
                loss_risk: identity.checkpoint_loss_risk_warning(first_start.is_none()),
            };
            self.check_setup(request).await
        })
    }

    fn find_leftovers<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        evidence: OwnershipEvidence<'a>,
    ) -> BoxFuture<'a, Result<DatabaseLeftovers, SourceError>> {
        Box::pin(async move {
            let mut is_running = false;
            if let Some((saved, pipeline)) = evidence.saved.zip(identity.pipeline()) {
                let mut server = self.connect(identity.profile()).await?;
                reject_foreign_checkpoint(&mut server, identity, saved, RecoveryOverride::Nothing).await?;
                is_running = StoreLock::is_held(pipeline).await?;
            }
            let mut leftovers = self.find_objects_to_remove(evidence).await?;
            if is_running {
                leftovers.reader = Some("an instance holds its lock".to_owned());
            }
            Ok(leftovers)
        })
    }

    fn is_of_other_database<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        saved: &'a Checkpoint,
    ) -> BoxFuture<'a, Result<bool, SourceError>> {
        Box::pin(async move {
            let Ok(position) = Position::from(saved.log_position()).try_into() else {
                return Ok(true);
            };
            let mut server = self.connect(identity.profile()).await?;
            Ok(server.recognise(&position).await?.is_some() || identity.is_of_other_database(saved, server.slot()))
        })
    }

    fn list_traces<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
    ) -> BoxFuture<'a, Result<Vec<EarlierRunTrace>, SourceError>> {
        Box::pin(async move { self.connect(identity.profile()).await?.query_traces().await })
    }

    fn reserve_position<'a>(
        &'a self,
        identity: &'a PipelineIdentity,
        request: &'a StreamRequest,
    ) -> BoxFuture<'a, Result<(), SourceError>> {
        Box::pin(async move { reserve_position(&mut self.connect(identity.profile()).await?, identity, request).await })
    }

    fn account(&self) -> BoxFuture<'_, Option<String>> {
        self.query_account()
    }
}

/// Predicts the start, and the refill that would follow its halt.
fn check_start<'a, S: SetupCheck>(
    mut server: S::Server,
    identity: &'a PipelineIdentity,
    loaded: &'a PositionOrTraces,
) -> BoxFuture<'a, Vec<Finding>> {
    let subject = S::LOG_SUBJECT;
    Box::pin(async move {
        let mut findings = Vec::new();
        let halt = predict_start(&mut server, identity, loaded, &mut findings).await.err();
        drop(server);
        let gap = loaded.from.as_ref().and_then(|saved| find_open_gap(saved, false));
        if let Some((error, pipeline)) = halt.or(gap.map(SourceError::from)).zip(identity.pipeline()) {
            let (rows, saved) = (rows_of(&pipeline.source), loaded.from.as_ref());
            findings.extend(Box::pin(check_halt(&*rows, identity, subject, error, saved)).await);
        }
        findings
    })
}
