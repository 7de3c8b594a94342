//! Tests how the stream handles anything that a server, or an impostor, can do on the socket. The test acts as the
//! server, so it controls every byte. Streams of real servers are tested elsewhere.

use bytes::BufMut;
use tailpost_clients::postgres::PostgresClientError;
use tailpost_clients::postgres::backend::BackendConnection;
use tailpost_clients::transport::Transport;
use tailpost_config::PrefixPattern;
use tailpost_core::batch::LogBatch;
use tailpost_core::event::Change;
use tailpost_core::position::{Checkpoint, Position, PostgresPosition};
use tailpost_core::report::Failure;
use tailpost_facts::{Obstacle, PipelineHandles, SourceHandle, State};
use tailpost_source::BatchSender;
use tailpost_source::select::ChangeSelector;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::monitor::lookup;
use crate::pgoutput::oversized::HEAD_BYTES;

const LIMIT: u64 = 100_000;

struct Peer {
    server: TcpStream,
    batches: mpsc::Receiver<LogBatch>,
    confirmed: Option<watch::Sender<Option<Checkpoint>>>,
    observed: watch::Sender<PostgresObservation>,
    stop: CancellationToken,
    handles: std::sync::Arc<PipelineHandles>,
    stream: JoinHandle<Result<WalStreamEnd, PostgresError>>,
}

/// A connected pair of TCP sockets, whose timeouts follow the test's clock.
fn connected() -> (TcpStream, TcpStream) {
    let listener = std::net::TcpListener::bind(("127.0.0.1", 0)).unwrap();
    let near = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (far, _) = listener.accept().unwrap();
    let ours = |stream: std::net::TcpStream| {
        stream.set_nonblocking(true).unwrap();
        stream.set_nodelay(true).unwrap();
        TcpStream::from_std(stream).unwrap()
    };
    (ours(near), ours(far))
}

fn start(room: usize) -> Peer {
    let (client, server) = connected();
    let position = PostgresPosition {
        system_identifier: 7,
        timeline: 1,
        base: Lsn(1),
        partial: None,
        last_event_end: Lsn::ZERO,
        landmark: None,
    };
    let selector = ChangeSelector::from_patterns(vec![PrefixPattern::parse("outbox").unwrap()], vec![], vec![]);
    let mut started = BackendConnection::new(Transport::Tcp(client));
    started.pid = 42;
    let (sender, batches) = mpsc::channel(room);
    let (confirmed_sender, confirmed) = watch::channel(None);
    let (observed, observed_receiver) = watch::channel(PostgresObservation::default());
    let stop = CancellationToken::new();
    let handles = PipelineHandles::for_test();
    let mut log = LogChannel {
        batches: BatchSender::new(sender, None),
        confirmed,
        claim: tailpost_source::StartPositionSource::Known { shared: false },
        stop: stop.clone(),
        source_handle: SourceHandle::new(std::sync::Arc::clone(&handles)),
    };
    // Clears each offered position, as the monitor does on a server without synchronous standbys.
    let (state, mut offers) = watch::channel(StreamState::default());
    let clearing = observed.clone();
    tokio::spawn(async move {
        while offers.changed().await.is_ok() {
            let offered = offers.borrow().offered;
            clearing.send_modify(|observed| (observed.examined, observed.cleared) = (offered, offered));
        }
    });
    let assembler = PgoutputAssembler::new("d", selector, position);
    let stream = WalStream::new(
        ReplicationSocket::new(started),
        assembler,
        lookup::channel().0,
        state,
        LIMIT,
    );
    let stream = tokio::spawn(async move {
        let options = WalStreamOptions {
            passes_missing_publication: false,
            slot: "s".to_owned(),
            publication: "p".to_owned(),
            stall_timeout: Duration::from_secs(60),
            progress_timeout: Duration::from_secs(60),
            until: None,
            report: TableCoverageReport::default(),
            starter: None,
        };
        let ended = Box::pin(stream.run(&mut log, observed_receiver, &options)).await;
        ended.map_err(|error| error.into_own().unwrap())
    });
    Peer {
        server,
        batches,
        confirmed: Some(confirmed_sender),
        observed,
        stop,
        handles,
        stream,
    }
}

fn frame(tag: u8, body: &[u8]) -> Vec<u8> {
    let mut out = vec![tag];
    out.put_u32(u32::try_from(body.len() + 4).unwrap());
    out.put_slice(body);
    out
}

fn xlog_data(start: u64, payload: &[u8]) -> Vec<u8> {
    let mut body = vec![b'w'];
    body.put_u64(start);
    body.put_u64(start);
    body.put_i64(0);
    body.put_slice(payload);
    frame(b'd', &body)
}

fn message(lsn: u64, prefix: &str, content: &[u8]) -> Vec<u8> {
    let mut payload = vec![b'M', 0];
    payload.put_u64(lsn);
    payload.put_slice(prefix.as_bytes());
    payload.put_u8(0);
    payload.put_u32(u32::try_from(content.len()).unwrap());
    payload.put_slice(content);
    xlog_data(lsn, &payload)
}

fn keep_alive(end: u64, reply: bool) -> Vec<u8> {
    let mut body = vec![b'k'];
    body.put_u64(end);
    body.put_i64(0);
    body.put_u8(u8::from(reply));
    frame(b'd', &body)
}

/// Reads the next status update, and returns its written and confirmed positions.
async fn status_update(server: &mut TcpStream) -> (u64, u64) {
    let mut frame = [0; 5 + 34];
    server.read_exact(&mut frame).await.unwrap();
    assert_eq!((frame[0], frame[5]), (b'd', b'r'));
    let at = |from: usize| u64::from_be_bytes(frame[from..from + 8].try_into().unwrap());
    (at(6), at(14))
}

impl Peer {
    /// Takes the stream's opening batch, so that the next batch has the test's own events.
    async fn opened(mut self) -> Self {
        assert!(self.batches.recv().await.unwrap().events.is_empty());
        self
    }

    async fn error_after(self, bytes: &[u8]) -> PostgresError {
        let Peer { mut server, stream, .. } = self.opened().await;
        server.write_all(bytes).await.unwrap();
        stream.await.unwrap().unwrap_err()
    }
}

#[tokio::test(start_paused = true)]
async fn status_updates_are_sent_while_a_large_frame_is_being_received() {
    let mut peer = start(4).opened().await;
    let whole = message(50, "outbox", &[b'x'; 90_000]);
    let (head, tail) = whole.split_at(40_000);
    peer.server.write_all(head).await.unwrap();
    for _ in 0..3 {
        status_update(&mut peer.server).await;
    }
    peer.server.write_all(tail).await.unwrap();
    let batch = peer.batches.recv().await.unwrap();
    let Change::Message(message) = &batch.events[0].change else {
        panic!("a message")
    };
    assert_eq!(message.content.len(), 90_000);
}

#[tokio::test(start_paused = true)]
async fn status_updates_are_sent_while_the_batch_channel_is_full() {
    let mut peer = start(1);
    // The opening batch fills the channel, so that this one must wait.
    peer.server.write_all(&message(50, "outbox", b"{}")).await.unwrap();
    for _ in 0..5 {
        status_update(&mut peer.server).await;
    }
    assert!(peer.batches.recv().await.unwrap().events.is_empty());
    assert_eq!(peer.batches.recv().await.unwrap().events.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_stuck_sink_closes_the_connection_after_stall_timeout_without_losing_events() {
    let mut peer = start(1);
    peer.server.write_all(&message(50, "outbox", b"{}")).await.unwrap();
    let mut rest = Vec::new();
    peer.server.read_to_end(&mut rest).await.unwrap();
    assert!(matches!(peer.handles.lifecycle.state(), State::Waiting { .. }));
    assert!(peer.batches.recv().await.unwrap().events.is_empty());
    assert_eq!(peer.batches.recv().await.unwrap().events.len(), 1);
    assert!(matches!(peer.stream.await.unwrap(), Err(PostgresError::Stalled { .. })));
}

#[tokio::test(start_paused = true)]
async fn a_slot_about_to_lose_its_wal_ends_the_stream_while_the_batch_channel_is_full() {
    let mut peer = start(1);
    peer.server.write_all(&message(50, "outbox", b"{}")).await.unwrap();
    for _ in 0..6 {
        status_update(&mut peer.server).await;
    }
    peer.observed
        .send_modify(|observed| observed.wal_status = Some("unreserved".to_owned()));
    let mut rest = Vec::new();
    peer.server.read_to_end(&mut rest).await.unwrap();
    assert!(peer.batches.recv().await.is_some());
    assert!(peer.batches.recv().await.is_some());
    assert!(matches!(
        peer.stream.await.unwrap(),
        Err(PostgresError::SlotEndangered { .. })
    ));
}

#[tokio::test(start_paused = true)]
async fn a_keep_alive_reply_confirms_only_the_saved_position() {
    let mut peer = start(4).opened().await;
    peer.server.write_all(&keep_alive(90, true)).await.unwrap();
    while status_update(&mut peer.server).await != (90, 0) {}
    let end = peer.batches.recv().await.unwrap().end;
    peer.confirmed.as_ref().unwrap().send_replace(Some(end));
    loop {
        let (_, confirmed) = status_update(&mut peer.server).await;
        if confirmed == 90 {
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_lsn_confirmed_to_the_server_never_exceeds_the_lsn_received_on_this_connection() {
    let mut peer = start(4).opened().await;
    peer.server.write_all(&keep_alive(90, false)).await.unwrap();
    let Position::Postgres(end) = peer.batches.recv().await.unwrap().end.position else {
        panic!("a place in the WAL")
    };
    let beyond = PostgresPosition {
        base: Lsn(5_000),
        ..end
    };
    peer.confirmed
        .as_ref()
        .unwrap()
        .send_replace(Some(Checkpoint::without_history(Position::Postgres(beyond))));
    for _ in 0..3 {
        let (_, confirmed) = status_update(&mut peer.server).await;
        assert!(confirmed <= 90, "{confirmed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_stop_waits_for_the_last_checkpoint_and_confirms_it_before_closing() {
    let mut peer = start(4).opened().await;
    peer.server.write_all(&keep_alive(90, false)).await.unwrap();
    let end = peer.batches.recv().await.unwrap().end;
    peer.stop.cancel();
    assert!(peer.batches.recv().await.is_none());
    peer.confirmed.as_ref().unwrap().send_replace(Some(end));
    peer.confirmed.take();
    let mut sent = Vec::new();
    // During shutdown, the stream waits for the server to close its side.
    let mut last_confirmed = 0;
    loop {
        let mut tag = [0];
        peer.server.read_exact(&mut tag).await.unwrap();
        if tag[0] != b'd' {
            sent.push(tag[0]);
            break;
        }
        let mut body = [0; 4 + 34];
        peer.server.read_exact(&mut body).await.unwrap();
        last_confirmed = last_confirmed.max(u64::from_be_bytes(body[13..21].try_into().unwrap()));
    }
    assert_eq!((last_confirmed, sent), (90, vec![b'c']));
    drop(peer.server);
    assert_eq!(peer.stream.await.unwrap().unwrap(), WalStreamEnd::Stopped);
}

#[tokio::test(start_paused = true)]
async fn an_oversized_message_is_reported_and_its_content_is_discarded() {
    let mut peer = start(4).opened().await;
    let large = message(50, "outbox", &vec![b'x'; 3_000_000]);
    peer.server.write_all(&large).await.unwrap();
    peer.server.write_all(&message(60, "outbox", b"{}")).await.unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(peer.batches.recv().await.unwrap().events);
    }
    let Change::Oversized(oversized) = &events[0].change else {
        panic!("too large")
    };
    assert_eq!((oversized.origin.name(), oversized.limit), ("outbox", LIMIT));
    assert!(matches!(events[1].change, Change::Message(_)));
}

#[tokio::test(start_paused = true)]
async fn an_invalid_frame_length_fails_without_waiting_for_the_whole_frame() {
    for (tag, claimed) in [
        (b'E', u32::MAX),
        (b'E', 0x7FFF_FFFF),
        (b'N', 3_000_000),
        (b'd', 3),
        (b'd', 0),
    ] {
        let mut bytes = vec![tag];
        bytes.put_u32(claimed);
        let error = start(4).error_after(&bytes).await;
        assert!(
            matches!(error, PostgresError::Client(PostgresClientError::Frame { .. })),
            "{error}"
        );
    }
    // A frame of 2 GiB that is neither a message nor a row.
    let mut bytes = vec![b'd'];
    bytes.put_u32(0x7FFF_FFFF);
    bytes.put_slice(&vec![b'w'; HEAD_BYTES + 10]);
    let error = start(4).error_after(&bytes).await;
    assert!(
        matches!(error, PostgresError::Client(PostgresClientError::Frame { .. })),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_protocol_violation_halts_with_an_error_that_describes_it() {
    for (bytes, expected) in [
        (frame(b'?', b""), "`?`"),
        (frame(b'd', b""), "replication message"),
        (frame(b'd', b"z"), "replication message"),
        (xlog_data(5, b"?"), "pgoutput"),
        (xlog_data(5, b"S\0\0\0\x01\x01"), "pgoutput"),
        (frame(b'E', b"not fields"), "protocol"),
    ] {
        let error = start(4).error_after(&bytes).await;
        assert_eq!(
            error.recovery_action(),
            tailpost_core::report::RecoveryAction::Halt,
            "{error}"
        );
        let text = error.diagnosis().line();
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_publication_newer_than_the_position_halts_and_suggests_accept_gap() {
    let missing = b"SERROR\0C42704\0MPublikation p existiert nicht\0Rget_publication_oid\0\0";
    let skipped = b"SWARNING\0C55000\0MPublikation p wurde nicht geladen\0RLoadPublications\0\0";
    for bytes in [frame(b'E', missing), frame(b'N', skipped)] {
        let error = start(4).error_after(&bytes).await;
        assert!(matches!(error, PostgresError::PublicationTooYoung { .. }), "{error}");
        assert!(error.diagnosis().line().contains("--accept-gap"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_ignores_reply_requests_ends_the_stream_with_a_timeout_error() {
    let peer = start(4).opened().await;
    let Peer {
        server: mut socket,
        stream,
        observed,
        ..
    } = peer;
    observed.send_modify(|observed| {
        *observed = PostgresObservation {
            at: None,
            active_pid: Some(42),
            ..PostgresObservation::default()
        }
    });
    let mut updates = Vec::new();
    socket.read_to_end(&mut updates).await.unwrap();
    assert!(matches!(stream.await.unwrap(), Err(PostgresError::Silent { .. })));
    // The stream asked the server for a reply before it gave up.
    assert!(updates.chunks(5 + 34).any(|frame| frame.last() == Some(&1)));
}

#[tokio::test(start_paused = true)]
async fn a_server_shutdown_ends_the_stream_even_if_the_sink_is_stuck() {
    let mut peer = start(1);
    peer.server.write_all(&message(50, "outbox", b"{}")).await.unwrap();
    status_update(&mut peer.server).await;
    peer.observed.send_modify(|observed| observed.shutting_down = true);
    assert!(matches!(peer.stream.await.unwrap(), Err(PostgresError::ShuttingDown)));
}

#[tokio::test(start_paused = true)]
async fn a_stream_ended_by_the_server_gives_a_retryable_shutdown_error() {
    for farewell in [frame(b'c', b""), frame(b'C', b"COPY 0\0")] {
        let error = start(4).error_after(&farewell).await;
        assert!(matches!(error, PostgresError::ShuttingDown), "{error}");
        assert_eq!(error.recovery_action(), tailpost_core::report::RecoveryAction::Retry);
    }
}

/// The server as the monitor sees it now.
fn seen(log_end: u64, walsender: WalsenderState) -> PostgresObservation {
    PostgresObservation {
        at: Some(Instant::now()),
        active_pid: Some(42),
        log_end: Lsn(log_end),
        walsender: Some(walsender),
        ..PostgresObservation::default()
    }
}

impl Peer {
    /// Lets `seconds` pass while the server's log grows, and answers each status update with `reply`.
    async fn seconds(
        &mut self,
        seconds: u64,
        walsender: &WalsenderState,
        mut reply: impl FnMut(u64) -> Option<Vec<u8>>,
    ) {
        for second in 0..seconds {
            self.observed
                .send_replace(seen(100_000 + second * 1_000, walsender.clone()));
            status_update(&mut self.server).await;
            if let Some(reply) = reply(second) {
                self.server.write_all(&reply).await.unwrap();
            }
        }
    }

    /// Lets time pass until the stream has ended.
    async fn ended(self, walsender: WalsenderState) -> PostgresError {
        while !self.stream.is_finished() {
            self.observed.send_replace(seen(900_000, walsender.clone()));
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        self.stream.await.unwrap().unwrap_err()
    }

    fn ready(&self) -> Result<(), String> {
        self.handles
            .obstacles
            .cause_of(Obstacle::Source)
            .map_or(Ok(()), |why| Err(why.line()))
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_walsender_with_growing_wal_causes_a_retry_and_fails_readiness() {
    let peer = start(4).opened().await;
    assert_eq!(peer.ready(), Ok(()));
    let handles = std::sync::Arc::clone(&peer.handles);
    let error = peer.ended(WalsenderState::Waits).await;
    assert!(matches!(error, PostgresError::NoProgress { .. }), "{error}");
    assert_eq!(error.recovery_action(), tailpost_core::report::RecoveryAction::Retry);
    assert_eq!(handles.obstacles.cause_of(Obstacle::Source), Some(error.diagnosis()));
}

#[tokio::test(start_paused = true)]
async fn keep_alives_that_repeat_an_lsn_do_not_prevent_the_stall_error() {
    let mut peer = start(4).opened().await;
    peer.seconds(50, &WalsenderState::Waits, |_| Some(keep_alive(1, false)))
        .await;
    let error = peer.ended(WalsenderState::Waits).await;
    assert!(matches!(error, PostgresError::NoProgress { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn the_stream_stays_open_while_the_walsender_advances_or_is_busy() {
    let mut peer = start(64).opened().await;
    // The server reads older log that has no events for us.
    peer.seconds(300, &WalsenderState::Waits, |second| {
        Some(keep_alive(second / 10, false))
    })
    .await;
    peer.seconds(300, &WalsenderState::AtWork, |_| None).await;
    assert!(!peer.stream.is_finished());
    assert_eq!(peer.ready(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_walsender_waiting_for_a_standby_stays_connected_and_fails_readiness_until_data_arrives() {
    let mut peer = start(4).opened().await;
    let held_back = WalsenderState::HeldBack("a standby is away".into());
    peer.seconds(300, &held_back, |_| Some(keep_alive(1, false))).await;
    assert_eq!(peer.ready(), Err("a standby is away".to_owned()));
    peer.server.write_all(&message(50, "outbox", b"{}")).await.unwrap();
    assert_eq!(peer.batches.recv().await.unwrap().events.len(), 1);
    assert_eq!(peer.ready(), Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_slowly_arriving_large_frame_does_not_time_out() {
    let mut peer = start(4).opened().await;
    let whole = message(50, "outbox", &[b'x'; 90_000]);
    let mut parts = whole.chunks(500);
    // This takes three times the timeout of a silent connection.
    peer.seconds(parts.len() as u64, &WalsenderState::Waits, |_| {
        parts.next().map(<[u8]>::to_vec)
    })
    .await;
    assert_eq!(peer.batches.recv().await.unwrap().events.len(), 1);
}
