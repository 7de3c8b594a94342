//! A connection to RabbitMQ with its idle channels, and whether the server blocks it.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::StreamExt;
use lapin::options::ConfirmSelectOptions;
use lapin::tcp::RustlsConnector;
use lapin::uri::{AMQPUri, SASLMechanism};
use lapin::{AsyncTcpStream, Channel, Connection, ConnectionProperties, ErrorKind, Event};
use rustls::ClientConfig;
use secrecy::ExposeSecret;
use tailpost_clients::known_servers::{known_addresses, set_randomize_first_server};
use tailpost_clients::tls;
use tailpost_config::{HostPort, QueueServers};
use tailpost_core::delivery::{DeliveryError, DeliveryErrorKind};
use tailpost_core::report::diagnosis;
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

#[derive(Debug)]
pub(super) struct AmqpConnection {
    connection: Connection,
    /// Channels with publisher confirms, on which nothing is outstanding.
    idle: Mutex<Vec<Channel>>,
    /// The server's reason while it blocks publishers.
    blocked: watch::Receiver<Option<String>>,
    _listener: AbortOnDropHandle<()>,
}

impl AmqpConnection {
    /// Connects to the first server that answers.
    pub(super) async fn connect(servers: &QueueServers) -> Result<Self, DeliveryError> {
        let tls = tls::tls_config_for_queue_servers(servers)?;
        let mut failure = DeliveryError::unavailable(String::new());
        for address in &known_addresses(servers) {
            // Silent servers can use up the whole attempt, which is then cancelled.
            set_randomize_first_server(servers, true);
            let opening = Box::pin(open_connection(build_uri(servers, address), tls.clone()));
            let timed_out =
                |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer within `connect_timeout`").into());
            match timeout(servers.connect_timeout, opening)
                .await
                .unwrap_or_else(timed_out)
            {
                Ok(connection) => {
                    set_randomize_first_server(servers, false);
                    return Ok(Self::new(connection));
                }
                Err(error) => failure = connect_failure(address, &error),
            }
            if failure.kind == DeliveryErrorKind::Refused {
                break;
            }
        }
        Err(failure)
    }

    fn new(connection: Connection) -> Self {
        let (tell, blocked) = watch::channel(None);
        let mut events = Box::pin(connection.events_listener());
        let listener = tokio::spawn(async move {
            while let Some(event) = events.next().await {
                match event {
                    Event::ConnectionBlocked(reason) => drop(tell.send_replace(Some(reason))),
                    Event::ConnectionUnblocked => drop(tell.send_replace(None)),
                    _ => {}
                }
            }
        });
        Self {
            connection,
            idle: Mutex::default(),
            blocked,
            _listener: AbortOnDropHandle::new(listener),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.connection.status().connected()
    }

    /// The size limit for a frame, which must hold all of a message's headers.
    pub(super) fn max_frame_bytes(&self) -> usize {
        match self.connection.configuration().frame_max() {
            0 => usize::MAX,
            bytes => bytes as usize,
        }
    }

    /// Waits until the server blocks publishers, and returns its reason. Cancel safe.
    pub(super) async fn wait_until_blocked(&self) -> String {
        let mut blocked = self.blocked.clone();
        let reason = blocked
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// A channel with publisher confirms, for one attempt.
    pub(super) async fn take_or_open_channel(&self) -> lapin::Result<Channel> {
        let idle = self.idle.lock().unwrap_or_else(PoisonError::into_inner).pop();
        if let Some(channel) = idle.filter(|channel| channel.status().connected()) {
            return Ok(channel);
        }
        let channel = self.connection.create_channel().await?;
        channel.confirm_select(ConfirmSelectOptions::default()).await?;
        Ok(channel)
    }

    pub(super) fn return_channel(&self, channel: Channel) {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner).push(channel);
    }
}

fn build_uri(servers: &QueueServers, address: &HostPort) -> AMQPUri {
    let mut uri = AMQPUri::default();
    (uri.authority.host, uri.authority.port) = (address.host.clone(), address.port);
    if !servers.path.is_empty() {
        uri.vhost.clone_from(&servers.path);
    }
    let user = &mut uri.authority.userinfo;
    match &servers.username {
        Some(username) => user.username.clone_from(username),
        // The client certificate names the user.
        None if servers.tls.as_ref().is_some_and(|tls| tls.client_cert.is_some()) => {
            uri.query.auth_mechanism = Some(SASLMechanism::External);
        }
        None => {}
    }
    if let Some(password) = &servers.password {
        password.expose_secret().clone_into(&mut user.password);
    }
    uri
}

/// Opens the socket here, so that TLS has the same rules as for tailpost's other connections.
async fn open_connection(uri: AMQPUri, tls: Option<Arc<ClientConfig>>) -> lapin::Result<Connection> {
    let properties = ConnectionProperties::default().with_connection_name("tailpost".into());
    let runtime = lapin::runtime::default_runtime()?;
    Connection::connector(
        uri,
        runtime,
        async move |uri: AMQPUri, runtime| {
            let host = uri.authority.host;
            let addresses = runtime.to_socket_addrs((host.clone(), uri.authority.port));
            let stream = AsyncTcpStream::connect(&runtime, addresses).await?;
            Ok(match &tls {
                Some(tls) => {
                    stream
                        .into_rustls(&RustlsConnector::from(Arc::clone(tls)), &host)
                        .await?
                }
                None => stream,
            })
        },
        properties,
    )
    .await
}

fn connect_failure(address: &HostPort, error: &lapin::Error) -> DeliveryError {
    match error.kind() {
        // ACCESS_REFUSED for the login, NOT_ALLOWED for the virtual host.
        ErrorKind::ProtocolError(error)
            if matches!(error.get_id(), 403 | 530) && !error.get_message().as_str().contains("limit") =>
        {
            DeliveryError::refused(
                diagnosis!(
                    "RabbitMQ {address} answers `{}`, expected valid credentials",
                    error.get_message()
                )
                .with_remedy("correct `username`, `password` or the virtual host in `url` of the sink"),
            )
        }
        _ => DeliveryError::unavailable(
            diagnosis!("cannot connect to RabbitMQ {address} ({error}), expected a connection")
                .with_remedy("start the server, or correct `url` and `tls` of the sink"),
        ),
    }
}
