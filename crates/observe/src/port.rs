//! The HTTP port: listens, and bounds what clients can take from the process.
//!
//! Pipelines need file descriptors for their connections and checkpoints, so clients of this port get only a few.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

/// One more connection ends the oldest, so that slow clients cannot keep a health probe out.
const MAX_CONNECTIONS: usize = 64;
const HEADER_TIME: Duration = Duration::from_secs(5);
/// The time for a request and its answer. A connection serves one request.
const CONNECTION_TIME: Duration = Duration::from_secs(30);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, thiserror::Error)]
#[error("cannot listen for HTTP on {address}: choose another address with --http, or pass --http off")]
pub struct HttpError {
    address: SocketAddr,
    source: io::Error,
}

/// Binds the address. `[::]` serves IPv4 too, and only IPv4 on a machine without IPv6.
///
/// # Errors
/// The address cannot be bound.
pub async fn listen(address: SocketAddr) -> Result<TcpListener, HttpError> {
    let bound = match (address.ip() == Ipv6Addr::UNSPECIFIED).then(TcpSocket::new_v6) {
        None => TcpListener::bind(address).await,
        Some(Ok(socket)) => listen_on_ipv4_and_ipv6(socket, address),
        Some(Err(_)) => TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await,
    };
    bound.map_err(|source| HttpError { address, source })
}

fn listen_on_ipv4_and_ipv6(socket: TcpSocket, address: SocketAddr) -> io::Result<TcpListener> {
    socket2::SockRef::from(&socket).set_only_v6(false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1024)
}

/// Accepts connections until cancelled, and then waits for the open ones.
pub(super) async fn serve(listener: TcpListener, router: Router, stop: &CancellationToken) {
    let mut open: VecDeque<JoinHandle<()>> = VecDeque::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((stream, peer)) = accepted else {
            // The client has gone, or the process has no file descriptor to spare.
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        open.retain(|connection| !connection.is_finished());
        if open.len() >= MAX_CONNECTIONS
            && let Some(oldest) = open.pop_front()
        {
            oldest.abort();
            // Its socket is closed only when the task has ended.
            let _ = oldest.await;
        }
        open.push_back(tokio::spawn(serve_http_connection(stream, peer, router.clone())));
    }
    drop(listener);
    for connection in open {
        let _ = connection.await;
    }
}

async fn serve_http_connection(stream: TcpStream, peer: SocketAddr, router: Router) {
    let routes = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(ConnectInfo(peer));
        routes.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME)
        .keep_alive(false)
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service);
    // A client that is slow or goes away is no fault of this process.
    let _ = timeout(CONNECTION_TIME, connection).await;
}
