//! One connection to a broker, which carries one request at a time.

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes};
use futures_util::FutureExt;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{self, ApiKey, ApiVersionsRequest, MetadataRequest, RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, StrBytes};
use tailpost_clients::transport::{Transport, try_each_address};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use tokio_openssl::SslStream;
use tokio_util::either::Either;

use super::login::log_in;
use super::messages::Code;
use super::settings::DirectSettings;

/// One address of a broker's name has this long for TLS and the login, before the next one is tried beside it.
pub(super) const NEXT_ADDRESS_DELAY: Duration = Duration::from_secs(1);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// Enough for the metadata of 100,000 partitions.
const LARGEST_ANSWER: u32 = 8 << 20;

/// A request, with the versions that we may send.
pub(super) trait Api: Encodable + HeaderVersion + Sync {
    const KEY: ApiKey;
    const VERSIONS: RangeInclusive<i16>;
    type Response: Decodable + HeaderVersion;
}

macro_rules! apis {
    ($($key:ident $versions:expr, $request:ident -> $response:ident;)*) => {$(
        impl Api for messages::$request {
            const KEY: ApiKey = ApiKey::$key;
            const VERSIONS: RangeInclusive<i16> = $versions;
            type Response = messages::$response;
        }
    )*};
}

// Produce from version 12 on, and EndTxn from version 5 on, would select another protocol for transactions.
apis! {
    ApiVersions 0..=0, ApiVersionsRequest -> ApiVersionsResponse;
    SaslHandshake 1..=1, SaslHandshakeRequest -> SaslHandshakeResponse;
    SaslAuthenticate 0..=1, SaslAuthenticateRequest -> SaslAuthenticateResponse;
    Metadata 4..=12, MetadataRequest -> MetadataResponse;
    Produce 3..=10, ProduceRequest -> ProduceResponse;
    FindCoordinator 1..=2, FindCoordinatorRequest -> FindCoordinatorResponse;
    InitProducerId 0..=4, InitProducerIdRequest -> InitProducerIdResponse;
    AddPartitionsToTxn 0..=3, AddPartitionsToTxnRequest -> AddPartitionsToTxnResponse;
    EndTxn 0..=3, EndTxnRequest -> EndTxnResponse;
    DescribeTransactions 0..=0, DescribeTransactionsRequest -> DescribeTransactionsResponse;
}

/// Has librdkafka's code for the same fault, so that the sink judges both producers alike.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct ConnectionError {
    pub(super) code: Code,
    pub(super) reason: String,
}

impl ConnectionError {
    pub(super) fn new(code: Code, reason: impl Display) -> Self {
        Self {
            code,
            reason: reason.to_string(),
        }
    }

    fn unreadable(reason: impl Display) -> Self {
        Self::new(
            Code::BadMessage,
            format_args!("the exchange does not follow Kafka's protocol ({reason})"),
        )
    }

    /// How far the connection got. A refused login says more than another address that is closed.
    pub(super) fn progress(&self) -> u8 {
        match self.code {
            Code::BrokerTransportFailure | Code::OperationTimedOut => 0,
            Code::SSL => 1,
            _ => 2,
        }
    }

    pub(super) fn of_certificate(reason: impl Display) -> Self {
        Self::new(Code::SSL, format_args!("a certificate is not accepted ({reason})"))
    }
}

impl From<io::Error> for ConnectionError {
    fn from(error: io::Error) -> Self {
        let text = error.to_string();
        let alert = text.split_once(" alert ").and_then(|(_, rest)| rest.split(':').next());
        if alert.is_some_and(|alert| alert.contains("certificate") || alert == "unknown ca") {
            Self::of_certificate(error)
        } else if error.kind() == io::ErrorKind::UnexpectedEof {
            Self::new(Code::BrokerTransportFailure, "it has closed the connection")
        } else {
            Self::new(Code::BrokerTransportFailure, error)
        }
    }
}

pub(super) async fn within<T>(
    limit: Duration,
    step: impl Future<Output = Result<T, ConnectionError>>,
) -> Result<T, ConnectionError> {
    let late = |_| ConnectionError::new(Code::OperationTimedOut, format_args!("no answer within {limit:?}"));
    timeout(limit, step).await.map_err(late)?
}

/// A connection must be dropped after an error or a cancelled call.
pub(super) struct BrokerConnection {
    stream: BufReader<Either<TcpStream, SslStream<TcpStream>>>,
    client_id: StrBytes,
    correlation_id: i32,
    versions: Vec<ApiVersion>,
    pub(super) cluster_id: Option<StrBytes>,
    /// When the login is about to expire; `None` if it lasts.
    retire_at: Option<Instant>,
    used_at: Instant,
}

impl BrokerConnection {
    pub(super) async fn connect(broker: &str, settings: &DirectSettings) -> Result<Self, ConnectionError> {
        Self::open_and_run(broker, settings, |connection| Self::introduce(connection, settings)).await
    }

    /// Runs `first_step` on a new connection. It fails only if it does so at every address of the broker's name.
    pub(super) async fn open_and_run<T, F: Future<Output = Result<T, ConnectionError>>>(
        broker: &str,
        settings: &DirectSettings,
        first_step: impl Fn(Self) -> F,
    ) -> Result<T, ConnectionError> {
        let (host, port) = broker.rsplit_once(':').unwrap_or_default();
        let (host, port): (_, u16) = (
            host.trim_matches(['[', ']']),
            port.parse().map_err(ConnectionError::unreadable)?,
        );
        let addresses = lookup_host((host, port)).await?.collect();
        let first_step = &first_step;
        let attempt = |address| {
            let steps = async move { first_step(Self::open(address, host, settings).await?).await };
            Box::pin(within(settings.connect_timeout, steps))
        };
        try_each_address(addresses, NEXT_ADDRESS_DELAY, attempt, ConnectionError::progress).await
    }

    async fn open(address: SocketAddr, host: &str, settings: &DirectSettings) -> Result<Self, ConnectionError> {
        let socket = Transport::connect_tcp_address(address, KEEPALIVE_INTERVAL).await?;
        // The kernel would keep sending an abandoned request, even after the exit. It could then land after newer events.
        socket.set_zero_linger()?;
        let stream = match &settings.tls {
            None => Either::Left(socket),
            Some(tls) => Either::Right(tls.start(host, socket).await?),
        };
        Ok(Self {
            stream: BufReader::new(stream),
            client_id: StrBytes::from_string(settings.client_id.clone()),
            correlation_id: 0,
            versions: Vec::new(),
            cluster_id: None,
            retire_at: None,
            used_at: Instant::now(),
        })
    }

    /// Learns the broker's versions and cluster, and logs in.
    async fn introduce(mut connection: Self, settings: &DirectSettings) -> Result<Self, ConnectionError> {
        // Every broker has version 0 of this request.
        connection.versions = connection
            .call_in_version(&ApiVersionsRequest::default(), 0)
            .await?
            .api_keys;
        if let Some(login) = &settings.login {
            // The connections retire at different times, because a service may limit new ones.
            let share = rand::random_range(0.75..0.85);
            let lifetime = log_in(&mut connection, login).await?;
            connection.retire_at = lifetime.and_then(|lifetime| Instant::now().checked_add(lifetime.mul_f64(share)));
        }
        let cluster = connection
            .call(&MetadataRequest::default().with_topics(Some(Vec::new())))
            .await?;
        settings
            .brokers
            .remember_advertised(cluster.brokers.iter().map(|broker| (broker.host.as_str(), broker.port)));
        connection.cluster_id = cluster.cluster_id;
        Ok(connection)
    }

    /// A broker sends nothing unasked, so a readable connection is closed.
    pub(super) fn is_usable(&mut self, longest_idle: Duration, now: Instant) -> bool {
        now - self.used_at < longest_idle
            && self.retire_at.is_none_or(|at| now < at)
            && self.stream.read_u8().now_or_never().is_none()
    }

    pub(super) async fn call<R: Api>(&mut self, request: &R) -> Result<R::Response, ConnectionError> {
        self.call_in_version(request, self.choose_version::<R>()?).await
    }

    pub(super) async fn call_in_version<R: Api>(
        &mut self,
        request: &R,
        version: i16,
    ) -> Result<R::Response, ConnectionError> {
        self.correlation_id = self.correlation_id.wrapping_add(1) & i32::MAX;
        let frame = self.encode(request, version)?;
        self.stream.write_all(&frame).await?;
        self.stream.flush().await?;
        drop(frame);
        let length = self.stream.read_u32().await?;
        if length > LARGEST_ANSWER {
            return Err(ConnectionError::unreadable(format_args!(
                "an answer has {length} bytes"
            )));
        }
        let mut answer = vec![0; length as usize];
        self.stream.read_exact(&mut answer).await?;
        self.used_at = Instant::now();
        let mut answer = Bytes::from(answer);
        let header = ResponseHeader::decode(&mut answer, R::Response::header_version(version))
            .map_err(ConnectionError::unreadable)?;
        if header.correlation_id != self.correlation_id {
            return Err(ConnectionError::unreadable("the answer is to another request"));
        }
        R::Response::decode(&mut answer, version).map_err(ConnectionError::unreadable)
    }

    /// Fails if the broker lacks a request that the producer will need.
    pub(super) fn require_versions(&self, is_transactional: bool) -> Result<(), ConnectionError> {
        self.choose_version::<messages::ProduceRequest>()?;
        self.choose_version::<messages::InitProducerIdRequest>()?;
        if is_transactional {
            self.choose_version::<messages::FindCoordinatorRequest>()?;
            self.choose_version::<messages::AddPartitionsToTxnRequest>()?;
            self.choose_version::<messages::EndTxnRequest>()?;
        }
        Ok(())
    }

    pub(super) fn choose_version<R: Api>(&self) -> Result<i16, ConnectionError> {
        let offered = self.versions.iter().find(|api| api.api_key == R::KEY as i16);
        let common = offered.and_then(|api| {
            R::VERSIONS
                .rev()
                .find(|ours| (api.min_version..=api.max_version).contains(ours))
        });
        common.ok_or_else(|| {
            ConnectionError::new(
                Code::UnsupportedVersion,
                format_args!("it lacks the request {:?} in the versions {:?}", R::KEY, R::VERSIONS),
            )
        })
    }

    fn encode<R: Api>(&self, request: &R, version: i16) -> Result<Vec<u8>, ConnectionError> {
        let header = RequestHeader::default()
            .with_request_api_key(R::KEY as i16)
            .with_request_api_version(version)
            .with_correlation_id(self.correlation_id)
            .with_client_id(Some(self.client_id.clone()));
        let header_version = R::header_version(version);
        let frame = header.compute_size(header_version).and_then(|header_bytes| {
            let length = header_bytes + request.compute_size(version)?;
            let mut frame = Vec::with_capacity(4 + length);
            frame.put_i32(i32::try_from(length)?);
            header.encode(&mut frame, header_version)?;
            request.encode(&mut frame, version)?;
            Ok(frame)
        });
        frame.map_err(ConnectionError::unreadable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::direct::settings::sink_with;

    #[tokio::test]
    async fn a_silent_broker_is_given_up_at_the_time_limit_for_connecting() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let settings = DirectSettings::new(&sink_with("socket.connection.setup.timeout.ms: 1000"), false);
        let connected = BrokerConnection::connect(&silent.local_addr().unwrap().to_string(), &settings).await;
        assert_eq!(connected.err().unwrap().reason, "no answer within 1s");
    }

    #[tokio::test]
    async fn the_unsent_part_of_an_abandoned_request_never_arrives() {
        let stalled = tokio::net::TcpSocket::new_v4().unwrap();
        stalled.set_recv_buffer_size(4096).unwrap();
        stalled.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let stalled = stalled.listen(1).unwrap();
        let settings = DirectSettings::new(&sink_with("client.id: stopped"), false);
        let opened = BrokerConnection::open(stalled.local_addr().unwrap(), "localhost", &settings);
        let mut connection = opened.await.unwrap();
        let written = connection.stream.write(&vec![0; 1 << 20]).await.unwrap();
        drop(connection);
        let (mut broker, mut arrived) = (stalled.accept().await.unwrap().0, Vec::new());
        let ended = broker.read_to_end(&mut arrived).await;
        assert!(arrived.len() < written, "all {written} bytes have arrived: {ended:?}");
    }
}
