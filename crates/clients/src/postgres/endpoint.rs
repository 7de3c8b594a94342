//! Lists the servers of a DSN and opens sockets to them, following libpq's rules.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use rand::seq::SliceRandom;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use socket2::{SockRef, TcpKeepalive};
use tailpost_config::{PostgresDsn, SslMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_postgres::Config;
use tokio_postgres::config::{Host, LoadBalanceHosts, TargetSessionAttrs};
use tokio_rustls::TlsConnector;

use super::error::PostgresClientError;
use crate::transport::Transport;

/// The idle time before TCP keep-alives start. The system's default of two hours would reveal a dead connection too
/// late.
const DEFAULT_KEEPALIVE_IDLE: Duration = Duration::from_secs(60);

/// The address of a PostgreSQL server that the DSN lists.
#[derive(Debug, Clone)]
pub struct PostgresEndpoint {
    pub host: Host,
    /// `hostaddr`. With it, `host` is only the name that the certificate must have.
    ip: Option<IpAddr>,
    pub port: u16,
}

impl PostgresEndpoint {
    /// The DSN's servers, in the order in which they are tried.
    pub fn list_from_dsn(dsn: &PostgresDsn) -> Vec<Self> {
        let config = &dsn.config;
        let hosts: Vec<Host> = match (config.get_hosts(), config.get_hostaddrs()) {
            ([], []) => vec![Host::Unix(PathBuf::from("/var/run/postgresql"))],
            ([], addresses) => addresses.iter().map(|address| Host::Tcp(address.to_string())).collect(),
            (hosts, _) => hosts.to_vec(),
        };
        let ports = config.get_ports();
        let endpoint = |(index, host): (usize, Host)| Self {
            host,
            ip: config.get_hostaddrs().get(index).copied(),
            port: ports.get(index).or(ports.first()).copied().unwrap_or(5432),
        };
        let mut all: Vec<Self> = hosts.into_iter().enumerate().map(endpoint).collect();
        if config.get_load_balance_hosts() == LoadBalanceHosts::Random {
            all.shuffle(&mut rand::rng());
        }
        all
    }

    pub fn address(&self) -> String {
        match (&self.host, self.ip) {
            (Host::Unix(folder), _) => format!("{}/.s.PGSQL.{}", folder.display(), self.port),
            (Host::Tcp(_), Some(ip)) => std::net::SocketAddr::new(ip, self.port).to_string(),
            (Host::Tcp(host), None) if host.contains(':') => format!("[{host}]:{}", self.port),
            (Host::Tcp(host), None) => format!("{host}:{}", self.port),
        }
    }
}

/// The kind of server that each pass over the DSN's servers looks for.
pub fn session_attrs_to_try(dsn: &PostgresDsn) -> Vec<TargetSessionAttrs> {
    use TargetSessionAttrs::{Any, ReadOnly, ReadWrite};
    match dsn.config.get_target_session_attrs() {
        Any if PostgresEndpoint::list_from_dsn(dsn).len() > 1 => {
            vec![if dsn.prefers_standby { ReadOnly } else { ReadWrite }, Any]
        }
        wanted => vec![wanted],
    }
}

/// Connects by the DSN's `sslmode`. Unless that requires TLS, it tries again without TLS if pg_hba.conf refuses the connection.
/// `prefer` also does so if TLS fails.
pub(crate) async fn connect_with_tls_fallback<T, F: Future<Output = Result<T, PostgresClientError>>>(
    dsn: &PostgresDsn,
    connect: impl Fn(SslMode) -> F,
) -> Result<T, PostgresClientError> {
    match connect(dsn.ssl.mode).await {
        Err(first)
            if matches!(dsn.ssl.mode, SslMode::Unstated | SslMode::Prefer) && first.is_refused_by_hba()
                || dsn.ssl.mode == SslMode::Prefer && matches!(first, PostgresClientError::Tls { .. }) =>
        {
            let second = connect(SslMode::Disable).await;
            // If the server also refuses the connection without TLS, report the error of the TLS attempt.
            second.map_err(|second| match second {
                PostgresClientError::ClearText { .. } => first,
                second if second.is_refused_by_hba() => first,
                second => second,
            })
        }
        result => result,
    }
}

/// Opens the socket, with TLS as `mode` says.
pub(crate) async fn open_transport(
    dsn: &PostgresDsn,
    endpoint: &PostgresEndpoint,
    tls: &Arc<ClientConfig>,
    mode: SslMode,
) -> Result<Transport, PostgresClientError> {
    let address = endpoint.address();
    let connect = |source| PostgresClientError::Connect {
        address: address.clone(),
        source,
    };
    let Host::Tcp(host) = &endpoint.host else {
        return Transport::connect_unix(address.as_ref()).await.map_err(connect);
    };
    let name_or_ip = endpoint.ip.map_or_else(|| host.clone(), |ip| ip.to_string());
    let mut stream = connect_tcp(&name_or_ip, endpoint.port, &dsn.config)
        .await
        .map_err(connect)?;
    if mode == SslMode::Disable {
        return Ok(Transport::Tcp(stream));
    }
    let mut request = BytesMut::new();
    frontend::ssl_request(&mut request);
    stream.write_all(&request).await.map_err(connect)?;
    match stream.read_u8().await.map_err(connect)? {
        b'S' => {}
        b'E' => return Err(PostgresClientError::NoProcess),
        _ if !mode.requires_tls() => return Ok(Transport::Tcp(stream)),
        _ => {
            return Err(PostgresClientError::TlsRefused {
                address,
                mode: mode.as_str(),
            });
        }
    }
    let name = ServerName::try_from(host.clone())
        .map_err(|error| connect(io::Error::new(io::ErrorKind::InvalidInput, error)))?;
    match TlsConnector::from(Arc::clone(tls)).connect(name, stream).await {
        Ok(stream) => Ok(Transport::Tls(Box::new(stream))),
        Err(source) => Err(PostgresClientError::Tls { address, source }),
    }
}

fn keepalive_idle_time(config: &Config) -> Duration {
    let idle = config.get_keepalives_idle();
    if idle == Config::new().get_keepalives_idle() {
        DEFAULT_KEEPALIVE_IDLE
    } else {
        idle
    }
}

async fn connect_tcp(host: &str, port: u16, config: &Config) -> io::Result<TcpStream> {
    let stream = Transport::connect_tcp(host, port, keepalive_idle_time(config)).await?;
    let socket = SockRef::from(&stream);
    if let Some(interval) = config.get_keepalives_interval() {
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_interval(interval))?;
    }
    if let Some(retries) = config.get_keepalives_retries() {
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_retries(retries))?;
    }
    socket.set_keepalive(config.get_keepalives())?;
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(config.get_tcp_user_timeout().copied())?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn dsn(text: &str) -> PostgresDsn {
        PostgresDsn::parse(text).unwrap()
    }

    #[tokio::test]
    async fn keepalive_and_timeout_options_of_the_dsn_are_set_on_the_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let dsn = dsn(
            "host=h port=1 keepalives=0 keepalives_idle=90 keepalives_interval=7 keepalives_count=3 tcp_user_timeout=4000",
        );
        let stream = connect_tcp("127.0.0.1", port, &dsn.config).await.unwrap();
        let socket = SockRef::from(&stream);
        let times = [
            socket.tcp_keepalive_time().unwrap(),
            socket.tcp_keepalive_interval().unwrap(),
        ];
        assert_eq!(times, [90, 7].map(Duration::from_secs));
        #[cfg(target_os = "linux")]
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(Duration::from_secs(4)));
        assert_eq!(
            (socket.keepalive().unwrap(), socket.tcp_keepalive_retries().unwrap()),
            (false, 3)
        );
    }

    #[test]
    fn load_balance_hosts_and_target_session_attrs_set_the_order_of_connection_attempts() {
        let firsts = |text| {
            (0..100)
                .map(|_| PostgresEndpoint::list_from_dsn(&dsn(text))[0].address())
                .collect::<HashSet<_>>()
                .len()
        };
        assert_eq!(
            [firsts("host=a,b"), firsts("host=a,b load_balance_hosts=random")],
            [1, 2]
        );
        assert_eq!(
            session_attrs_to_try(&dsn("host=a,b target_session_attrs=prefer-standby")),
            [TargetSessionAttrs::ReadOnly, TargetSessionAttrs::Any]
        );
    }
}
