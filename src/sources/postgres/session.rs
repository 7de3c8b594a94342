//! Opens a replication stream: chooses the server, checks the slot and the publication, and finds the start position.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::config;
use crate::model::position::{Lsn, PostgresPosition};
use crate::model::status::SourceView;
use crate::sources::{CaptureReport, LogChannel, OperatorWord, SourceError, SourceOptions, own_position};

use super::assemble::DatabaseFacts;
use super::choice::{ReachedServer, ServerChoice};
use super::client::ReplicationClient;
use super::control::{Control, SlotFacts, quote_identifier};
use super::error::PostgresError;
use super::link::StreamLink;
use super::publication::adoption::Adopter;
use super::setup::{PostgresStartPlan, StartSettings, check_kind, how_to_keep_slots, plan};
use super::starter::Starter;
use super::{hold, publication, replay_slot};
use crate::sources::select::Selector;

/// How long creating a slot may take before a warning is logged.
const SLOT_PATIENCE: Duration = Duration::from_secs(5);

const OPEN_TRANSACTIONS: &str = "SELECT string_agg(name, ', ') FROM ( \
     SELECT 'pid ' || pid AS name FROM pg_stat_activity WHERE backend_xid IS NOT NULL \
     UNION ALL SELECT 'prepared transaction ' || gid FROM pg_prepared_xacts LIMIT 10) AS open";

/// A started replication stream, with its control connection and start position.
#[derive(Debug)]
pub(super) struct PostgresConnection {
    pub(super) control: Control,
    pub(super) link: StreamLink,
    pub(super) starter: Starter,
    pub(super) database: String,
    pub(super) position: PostgresPosition,
    /// A description of the gap in the log that the operator accepted, if any.
    pub(super) gap: Option<String>,
    pub(super) facts: DatabaseFacts,
    /// End of the log when the stream was started.
    pub(super) log_end: Lsn,
}

/// A replication stream that has just started, with its start position.
struct StartedStream {
    link: StreamLink,
    position: PostgresPosition,
    gap: Option<String>,
    facts: DatabaseFacts,
}

/// Starts a stream on the first usable server of the DSN.
pub(super) async fn open(
    config: &Arc<config::Postgres>,
    selector: &Selector,
    options: SourceOptions,
    report: &CaptureReport,
    log: &mut LogChannel,
) -> Result<PostgresConnection, SourceError> {
    let opening = Opening {
        config,
        selector,
        options,
        report,
        view: log.view.clone(),
    };
    let mut choice = ServerChoice::new(config)?;
    loop {
        let (reached, client) = choice.next().await?;
        match opening.open_at(reached, client, log).await {
            Err(SourceError::Postgres(error)) => choice.skip_server(error)?,
            result => return result,
        }
    }
}

/// The settings shared by the attempts to open a stream on each of the DSN's servers.
struct Opening<'a> {
    config: &'a Arc<config::Postgres>,
    report: &'a CaptureReport,
    view: SourceView,
    selector: &'a Selector,
    options: SourceOptions,
}

/// The replication connection, before and after START_REPLICATION.
enum Replication {
    Asking(ReplicationClient),
    /// A stream started at the slot's position, to lock the slot against other readers.
    Holding(StreamLink),
}

impl Opening<'_> {
    /// Starts a stream on one server. If the start position is not known yet, the slot is locked before the checkpoint
    /// is read. A missing or unusable slot cannot be locked: the instance that creates the new slot wins, and the
    /// others start over.
    async fn open_at(
        &self,
        mut reached: ReachedServer,
        mut client: ReplicationClient,
        log: &mut LogChannel,
    ) -> Result<PostgresConnection, SourceError> {
        if let Some(original) = &self.config.copy_of {
            reached.slot = copy_slot(&reached.control, &mut client, original, &self.config.slot).await?;
        }
        let lock_first = !log.is_claimed();
        let can_be_held = reached.slot.as_ref().is_some_and(|slot| {
            let kind = check_kind(slot, self.wanted(&reached));
            kind.is_ok() && slot.invalidation().is_none()
        });
        let (from, replication) = if lock_first && can_be_held {
            self.refuse_active(reached.slot.as_ref())?;
            let mut link = reached.starter.start(client, Lsn::ZERO, None).await?;
            log.view.starting();
            let (slot, stall_timeout) = (&self.config.slot, self.options.stall_timeout);
            let from = match hold::begin(&mut link, &mut reached.control, slot, stall_timeout, log).await {
                // The slot's lock is lost, so the checkpoint can no longer be trusted.
                Err(error @ SourceError::Postgres(_)) => return Err(SourceError::TakenOver(Box::new(error))),
                from => from?,
            };
            // Read the slot again: another instance could have advanced it before we locked it.
            reached.slot = reached.control.slot(slot).await?;
            let holder = reached.slot.as_ref().and_then(|slot| slot.active_pid);
            if holder != Some(link.pid()) {
                // We lost the slot, for example while this process was paused. Another instance may have changed it
                // since.
                return Err(SourceError::TakenOver(Box::new(PostgresError::Closed.into())));
            }
            (from, Replication::Holding(link))
        } else {
            (log.begin().await?, Replication::Asking(client))
        };
        let reads_rows = self.config.copy_of.is_some() && from.as_ref().is_some_and(|from| from.backfill().is_some());
        let mut from: Option<PostgresPosition> = own_position(from, self.options.word)?;
        // A replay of rows reads the log only to find unpublished rows, and the pipeline may have published more by now.
        if let (true, Some(from), Some(slot)) = (reads_rows, &mut from, &reached.slot) {
            from.base = from.base.max(slot.confirmed.unwrap_or_default());
        }
        // Read the log's end again: before we locked the slot, another instance may have saved a position beyond the
        // old end.
        reached.starter.server.log_end = reached.control.log_end().await?;
        match self.settle(&reached, replication, from.as_ref()).await {
            Ok(StartedStream {
                link,
                position,
                gap,
                facts,
            }) => Ok(PostgresConnection {
                log_end: reached.control.log_end().await?,
                control: reached.control,
                link,
                starter: reached.starter,
                database: reached.database,
                position,
                gap,
                facts,
            }),
            // The checkpoint was read without a lock on the slot, so another instance may have taken over.
            Err(error) if lock_first && !can_be_held && log.may_be_overtaken() && error.may_be_overtaken() => {
                Err(SourceError::TakenOver(Box::new(error.into())))
            }
            Err(error) if reached.in_recovery => Err(error.on_standby(reached.starter.endpoint.address()).into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks the publication and the slot, creates them if they are missing, and starts the stream unless it already
    /// runs.
    async fn settle(
        &self,
        reached: &ReachedServer,
        replication: Replication,
        from: Option<&PostgresPosition>,
    ) -> Result<StartedStream, PostgresError> {
        let (config, word) = (self.config, self.options.word);
        let ReachedServer {
            control, starter, slot, ..
        } = reached;
        let server = &starter.server;
        let first_start = from.is_none() || word != OperatorWord::Nothing;
        let survey = publication::ensure(control, config, self.selector, first_start, self.options.again).await?;
        let rereads = slot
            .as_ref()
            .and_then(|slot| slot.confirmed)
            .is_some_and(|confirmed| survey.has_adoption_after(confirmed));
        let (link, position, gap) = match plan(from, server, slot.as_ref(), self.wanted(reached))? {
            PostgresStartPlan::Resume { position, gap } => {
                if self.options.once && survey.needs_adoption() {
                    self.adopt_now(starter).await?;
                }
                let link = match replication {
                    Replication::Holding(link) => link,
                    Replication::Asking(client) => {
                        self.refuse_active(slot.as_ref())?;
                        starter
                            .start(client, if rereads { Lsn::ZERO } else { position.base }, None)
                            .await?
                    }
                };
                (link, position, gap)
            }
            PostgresStartPlan::CreateSlot { drop_first, from, gap } => {
                let mut client = match replication {
                    Replication::Asking(client) => client,
                    // The slot became unusable while we held it.
                    Replication::Holding(link) => {
                        link.close().await;
                        ReplicationClient::connect(&config.dsn, &starter.endpoint, &starter.tls).await?
                    }
                };
                if drop_first {
                    control.drop_useless_slot(&config.slot).await?;
                }
                let made = create_new_slot(control, &mut client, config).await?;
                let position = PostgresPosition {
                    system_identifier: server.system_identifier,
                    timeline: server.timeline,
                    base: made.max(from),
                    partial: None,
                    last_event_end: Lsn::ZERO,
                };
                tracing::info!(slot = config.slot, position = %position, "replication slot created");
                (starter.start(client, position.base, None).await?, position, gap)
            }
        };
        replay_slot::prepare(control, config).await;
        if from.is_none() {
            self.report.note_first_start();
        }
        self.report.update(&self.view, survey.comparison());
        let set_aside = || {
            (word == OperatorWord::FromSlot).then(|| {
                "--from-slot: the checkpoint is set aside, and reading starts at the slot's position".to_owned()
            })
        };
        Ok(StartedStream {
            link,
            position,
            gap: gap.or_else(set_aside),
            facts: DatabaseFacts {
                encoding: starter.encoding,
                publication: config.publication.clone(),
                tables: survey.known_tables(),
                rereads,
            },
        })
    }

    fn wanted<'w>(&'w self, reached: &'w ReachedServer) -> StartSettings<'w> {
        StartSettings {
            slot: &self.config.slot,
            database: &reached.database,
            create: self.config.create || self.config.temporary,
            start: self.config.start,
            word: self.options.word,
            how_to_keep_slots: how_to_keep_slots(reached.control.version()),
        }
    }

    fn refuse_active(&self, slot: Option<&SlotFacts>) -> Result<(), PostgresError> {
        match slot.and_then(|slot| slot.active_pid) {
            None => Ok(()),
            Some(pid) => Err(PostgresError::SlotActive {
                slot: self.config.slot.clone(),
                pid,
            }),
        }
    }

    /// Adds new tables to the publication before the log's end is read, so that `--once` publishes their rows.
    async fn adopt_now(&self, starter: &Starter) -> Result<(), PostgresError> {
        let adopter = Adopter {
            starter,
            selector: self.selector,
            report: self.report,
            view: &self.view,
        };
        let report_obstacles = |obstacles: Vec<String>| {
            obstacles
                .into_iter()
                .for_each(|text| self.report.lost(&self.view, text))
        };
        Box::pin(adopter.run(report_obstacles)).await
    }
}

/// Creates the slot. The server first waits for all open transactions, in every database, so a long wait is logged with
/// its cause.
async fn create_new_slot(
    control: &Control,
    client: &mut ReplicationClient,
    config: &config::Postgres,
) -> Result<Lsn, PostgresError> {
    if config.temporary {
        return create_temporary_slot(client, config).await;
    }
    let is_standby = control.in_recovery().await?;
    let making = control.create_slot(&config.slot, config.failover);
    tokio::pin!(making);
    let mut patience = SLOT_PATIENCE;
    loop {
        tokio::select! {
            biased; // the slot before another word about it
            made = &mut making => return made,
            () = sleep(patience) => {
                patience *= 2;
                if is_standby {
                    tracing::warn!(
                        slot = config.slot,
                        "the creation of the replication slot on this standby waits until the primary logs its open \
                         transactions; run SELECT pg_log_standby_snapshot() on the primary"
                    );
                    continue;
                }
                let open = client.query(OPEN_TRANSACTIONS).await?;
                let open = open.first().and_then(|row| row.first().cloned().flatten()).unwrap_or_default();
                tracing::warn!(
                    slot = config.slot,
                    open,
                    "the creation of the replication slot waits for the transactions that are open now; end any \
                     transaction that hangs"
                );
            }
        }
    }
}

/// Creates a temporary slot on the replication connection, because only its creator can read it. The syntax without
/// parentheses also works on PostgreSQL 14.
async fn create_temporary_slot(
    client: &mut ReplicationClient,
    config: &config::Postgres,
) -> Result<Lsn, PostgresError> {
    let slot = quote_identifier(&config.slot);
    let command = format!("CREATE_REPLICATION_SLOT {slot} TEMPORARY LOGICAL pgoutput NOEXPORT_SNAPSHOT");
    let rows = client.query(&command).await?;
    // The row holds the slot's name and then the LSN from which the slot has all changes.
    let consistent_point = rows.first().and_then(|row| row.get(1)?.as_deref()?.parse().ok());
    consistent_point.ok_or_else(|| PostgresError::Unexpected {
        found: "an invalid reply to CREATE_REPLICATION_SLOT".to_owned(),
        expected: "the slot's name and consistent point",
    })
}

/// Creates a temporary copy of a slot on the replication connection. The result describes the copy as a free slot.
async fn copy_slot(
    control: &Control,
    client: &mut ReplicationClient,
    original: &str,
    name: &str,
) -> Result<Option<SlotFacts>, PostgresError> {
    if control.slot(original).await?.is_none() {
        let slot = original.to_owned();
        return Err(PostgresError::NothingKept { slot });
    }
    client
        .query(&format!(
            "SELECT pg_copy_logical_replication_slot('{original}', '{name}', true)"
        ))
        .await?;
    Ok(control.slot(name).await?.map(|copy| SlotFacts {
        active_pid: None,
        temporary: false,
        ..copy
    }))
}
