//! Keeps a first start apart from the takeover of a slot, and raises an alert while the first slot is missing.
//!
//! A slot without a checkpoint counts as taken over, and then no waiting rows are sent. So a first start leaves a note
//! before it creates the slot, and removes the note once it owes no rows. The note is a line of the publication's comment
//! if tailpost may write that, and otherwise a state file.

use std::time::Duration;

use tailpost_clients::postgres::endpoint::PostgresEndpoint;
use tailpost_clients::tls;
use tailpost_config::{PostgresSourceConfig, PostgresStart};
use tailpost_core::report::{Failure, RecoveryAction, diagnosis};
use tailpost_facts::SourceHandle;
use tailpost_source::SourceError;
use tailpost_source::ownership::waiting_rows::StartPoint;
use tailpost_source::start::WantedStart;
use tailpost_state::StateFileKind;
use tokio::time::{sleep, timeout};

use super::ownership::SlotOwnershipCheck;
use crate::connection::control::{ControlConnection, SlotFacts};
use crate::error::PostgresError;
use crate::publication::readers;

/// An ordinary first start has its slot by then.
const ALERT_DELAY: Duration = Duration::from_secs(2);
const SLOT_QUERY_TIMEOUT: Duration = Duration::from_secs(3);

impl SlotOwnershipCheck<'_> {
    /// Returns `None` unless this is a first start that must decide about the waiting rows.
    pub(crate) async fn find_first_start(
        self,
        slot: Option<&SlotFacts>,
        wanted: &WantedStart,
    ) -> Result<Option<StartPoint>, PostgresError> {
        let Some(point) = self.point_of_undecided_start(wanted) else {
            return Ok(None);
        };
        let is_first = match slot {
            None => wanted.runs.own.is_empty(),
            Some(_) => self.has_first_start_note().await?,
        };
        Ok(is_first.then_some(point))
    }

    /// Returns `None` if the checkpoint or the pipeline file decides about the waiting rows.
    pub(super) fn point_of_undecided_start(self, wanted: &WantedStart) -> Option<StartPoint> {
        let is_stated = matches!(self.config.start, PostgresStart::Lsn(_));
        let is_latest = self.config.start == PostgresStart::Latest;
        (wanted.is_first_start && wanted.leaves_rows_undecided && !is_stated)
            .then_some(StartPoint::NewSlot { is_latest })
    }

    async fn has_first_start_note(self) -> Result<bool, PostgresError> {
        let file = self.reader.state_file(StateFileKind::FirstStart);
        Ok(file.and_then(|file| file.read()).as_ref() == Some(&self.config.slot)
            || readers::has_first_start_line(self.control, self.config).await?)
    }

    pub(crate) async fn write_first_start_note(self, may_alter_publication: bool) -> Result<(), PostgresError> {
        if may_alter_publication {
            return readers::set_first_start_line(self.control, self.config, true).await;
        }
        self.reader
            .write_state_file_for_later_starts(StateFileKind::FirstStart, &self.config.slot);
        Ok(())
    }

    pub(crate) async fn remove_first_start_note(self, may_alter_publication: bool) -> Result<(), PostgresError> {
        let Some(file) = self.reader.state_file(StateFileKind::FirstStart) else {
            return Ok(());
        };
        let _ = std::fs::remove_file(file.path);
        if may_alter_publication && readers::has_first_start_line(self.control, self.config).await? {
            readers::set_first_start_line(self.control, self.config, false).await?;
        }
        Ok(())
    }

    /// Whether the slot has the name that `init` gives it in the setup of a message outbox.
    pub(crate) fn is_slot_from_setup(self) -> bool {
        !self.config.outbox.prefixes.is_empty()
            && self.config.slot == PostgresSourceConfig::default_slot_and_publication_name(&self.reader.name)
    }
}

/// Awaits the `opening` of a stream without a checkpoint, and raises `not_captured` if it waits without a slot. The first
/// comparison of the tables ends that alert.
pub(crate) async fn alert_while_slot_is_missing<T>(
    config: &PostgresSourceConfig,
    source_handle: &SourceHandle,
    opening: impl Future<Output = Result<T, SourceError>>,
) -> Result<T, SourceError> {
    let watching = async {
        sleep(ALERT_DELAY).await;
        update_alert(config, source_handle).await;
        std::future::pending().await
    };
    let opened = tokio::select! {
        biased; // the watch never ends
        opened = opening => opened,
        never = watching => never,
    };
    match opened.as_ref().err().map(Failure::recovery_action) {
        Some(RecoveryAction::Retry) => update_alert(config, source_handle).await,
        _ => source_handle.set_uncaptured_tables(Vec::new()),
    }
    opened
}

async fn update_alert(config: &PostgresSourceConfig, source_handle: &SourceHandle) {
    let answer = timeout(SLOT_QUERY_TIMEOUT, Box::pin(is_slot_missing(config))).await;
    let slot = &config.slot;
    let text = match answer.ok().flatten() {
        Some(false) => return source_handle.set_uncaptured_tables(Vec::new()),
        Some(true) => diagnosis!("slot `{slot}` does not exist yet, so the server keeps no events for this pipeline"),
        // The rows of an outbox table wait for the first start.
        None if config.outbox.prefixes.is_empty() && config.tables.is_empty() => return,
        None => {
            diagnosis!("slot `{slot}` may not exist yet, and without it the server keeps no events for this pipeline")
        }
    };
    source_handle.set_uncaptured_tables(vec![text.with_remedy("end the wait that `tailpost status` shows")]);
}

/// `None` if a server does not answer.
async fn is_slot_missing(config: &PostgresSourceConfig) -> Option<bool> {
    let tls = tls::client_config(&config.dsn.ssl, tls::LIBPQ).ok()?;
    for endpoint in PostgresEndpoint::list_from_dsn(&config.dsn) {
        let control = ControlConnection::connect(&config.dsn, &endpoint, &tls).await.ok()?;
        let slot = control.query_slot(&config.slot).await.ok()?;
        // A slot has no position while it is being created.
        if slot.is_some_and(|slot| slot.confirmed.is_some()) {
            return Some(false);
        }
    }
    Some(true)
}
