//! The socket to a server: TCP, a unix socket, or TLS over TCP.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use socket2::{SockRef, TcpKeepalive};
use tailpost_time::timer::PreciseTimer;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, UnixStream, lookup_host};
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;

/// A connected socket. An enum and not a trait object: it is read in the hot path.
#[derive(Debug)]
pub enum Transport {
    Tcp(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
    Unix(UnixStream, PreciseTimer),
}

/// Shows whether bytes arrive on a connection, while a request has borrowed that connection.
#[derive(Debug, Clone, Default)]
pub struct ReadActivity(Arc<AtomicBool>);

impl ReadActivity {
    pub(crate) fn note_read(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub fn has_read_since_last_call(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// The pause that lets data accumulate in a TCP socket. It is short, so that the socket buffers do not fill up.
const READ_DELAY: Duration = Duration::from_millis(1);
/// The pause that lets data accumulate in a unix socket. It is shorter than for TCP: the small buffer would fill up and
/// block the server.
const UNIX_GATHER: Duration = Duration::from_micros(250);
/// The receive buffer for a server on this machine. Linux doubles it.
const LOCAL_RECEIVE_BUFFER: usize = 64 << 10;
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

impl Transport {
    pub(crate) async fn connect_tcp(host: &str, port: u16, keepalive_idle: Duration) -> io::Result<TcpStream> {
        let connect = |address| Self::connect_tcp_address(address, keepalive_idle);
        try_each_address(
            lookup_host((host, port)).await?.collect(),
            NEXT_ADDRESS_DELAY,
            connect,
            |_| 0,
        )
        .await
    }

    pub async fn connect_tcp_address(address: SocketAddr, keepalive_idle: Duration) -> io::Result<TcpStream> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // The server's keep-alives reveal a dead server. TCP keep-alives reveal a dead network path even while we do
        // not read.
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(keepalive_idle))?;
        Ok(stream)
    }

    pub(crate) async fn connect_unix(socket: &Path) -> io::Result<Self> {
        let stream = UnixStream::connect(socket).await?;
        Ok(Self::Unix(stream, PreciseTimer::new()?))
    }

    /// Pauses so that data accumulates in the socket during a backlog. This speeds up the server: waking us for each
    /// message costs it more than sending the message.
    ///
    /// Cancel safe. It pauses only if `may_pause` is set, and clears it. Otherwise a caller that is often interrupted would
    /// begin the pause again and again, and never read.
    pub async fn pause_to_batch_reads(&mut self, may_pause: &mut bool) -> io::Result<()> {
        match self {
            _ if !std::mem::take(may_pause) => Ok(()),
            Self::Tcp(_) | Self::Tls(_) => {
                sleep(READ_DELAY).await;
                Ok(())
            }
            Self::Unix(_, pause) => pause.wait(UNIX_GATHER).await,
        }
    }

    /// Keeps the receive buffer small if the server runs on this machine. While the buffer is full, a server's small writes
    /// join into large packets, and cost it far less CPU. On a network, the buffer must grow with the round trip.
    pub fn limit_receive_buffer_if_local(&self) -> io::Result<()> {
        let stream = match self {
            Self::Tcp(stream) => stream,
            Self::Tls(stream) => stream.get_ref().0,
            Self::Unix(..) => return Ok(()),
        };
        if is_one_machine(stream.local_addr()?.ip(), stream.peer_addr()?.ip()) {
            SockRef::from(stream).set_recv_buffer_size(LOCAL_RECEIVE_BUFFER)?;
        }
        Ok(())
    }

    /// Whether clear text would go to an address that fails the test.
    pub(crate) fn is_clear_text_beyond(&self, is_near: fn(IpAddr) -> bool) -> bool {
        matches!(self, Self::Tcp(stream) if stream.peer_addr().is_ok_and(|peer| !is_near(peer.ip())))
    }

    pub fn is_tls(&self) -> bool {
        matches!(self, Self::Tls(_))
    }
}

fn is_one_machine(own: IpAddr, peer: IpAddr) -> bool {
    own == peer || peer.is_loopback()
}

/// Returns the first success. A silent address delays the next one only by `delay`, as in RFC 8305.
///
/// # Errors
/// If all attempts fail: the last of the errors with the highest `rank`.
pub async fn try_each_address<A, T, E: From<io::Error>, F: Future<Output = Result<T, E>>>(
    addresses: Vec<A>,
    delay: Duration,
    attempt: impl Fn(A) -> F,
    rank: fn(&E) -> u8,
) -> Result<T, E> {
    let (mut untried, mut attempts, mut failures) = (addresses.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        attempts.extend(untried.next().map(&attempt));
        match timeout(delay, attempts.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => failures.push(error),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    let no_address = || io::Error::new(io::ErrorKind::InvalidInput, "the host has no address").into();
    Err(failures.into_iter().max_by_key(rank).unwrap_or_else(no_address))
}

impl AsyncRead for Transport {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Unix(stream, _) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Transport {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Unix(stream, _) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
            Self::Unix(stream, _) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Unix(stream, _) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Socket, Type};

    use super::*;

    #[test]
    fn a_server_on_a_network_is_not_local() {
        let is_local = |own: &str, peer: &str| is_one_machine(own.parse().unwrap(), peer.parse().unwrap());
        assert!(is_local("127.0.0.1", "127.0.0.2") && is_local("::1", "::1") && is_local("10.0.0.1", "10.0.0.1"));
        assert!(!is_local("10.0.0.1", "10.0.0.2") && !is_local("fd00::1", "fd00::2"));
    }

    #[tokio::test]
    async fn an_interrupted_pause_does_not_begin_again() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut transport = Transport::Tcp(TcpStream::connect(listener.local_addr().unwrap()).await.unwrap());
        let (mut may_pause, mut context) = (true, std::task::Context::from_waker(std::task::Waker::noop()));
        let mut begin_pause = || std::pin::pin!(transport.pause_to_batch_reads(&mut may_pause)).poll(&mut context);
        let _interrupted = begin_pause();
        assert!(begin_pause().is_ready());
    }

    #[tokio::test]
    async fn a_failure_at_one_address_hides_neither_a_success_nor_a_more_telling_failure() {
        use io::ErrorKind::{ConnectionRefused, PermissionDenied};
        let try_each = |outcomes: Vec<Result<(), io::ErrorKind>>| {
            let attempt = |outcome: Result<(), _>| std::future::ready(outcome.map_err(io::Error::from));
            try_each_address(outcomes, NEXT_ADDRESS_DELAY, attempt, |error| {
                u8::from(error.kind() == PermissionDenied)
            })
        };
        try_each(vec![Err(PermissionDenied), Ok(())]).await.unwrap();
        let error = try_each(vec![Err(PermissionDenied), Err(ConnectionRefused)])
            .await
            .unwrap_err();
        assert_eq!(error.kind(), PermissionDenied);
    }

    #[tokio::test]
    async fn an_address_that_drops_packets_or_refuses_does_not_hide_the_next_one() {
        let bound = || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
            (socket.local_addr().unwrap().as_socket().unwrap(), socket)
        };
        let [(silent, full), (refusing, _closed), (working, open)] = [(); 3].map(|()| bound());
        // With a full backlog, the system answers no further connection.
        full.listen(0).unwrap();
        let _filler = TcpStream::connect(silent).await.unwrap();
        open.listen(1).unwrap();
        let connect_to_any = |addresses| try_each_address(addresses, NEXT_ADDRESS_DELAY, TcpStream::connect, |_| 0);
        let stream = connect_to_any(vec![silent, refusing, working]).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), working);
        let error = connect_to_any(vec![refusing]).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }
}
