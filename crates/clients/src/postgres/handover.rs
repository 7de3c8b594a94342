//! Passes an already authenticated connection to `tokio-postgres`.
//!
//! `tokio-postgres` always logs in first, but this connection is already logged in. So this module discards the
//! start-up message from `tokio-postgres`, and replies with "log-in accepted" itself. All later bytes pass unchanged.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, Bytes};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_postgres::config::SslMode;
use tokio_postgres::tls::NoTlsStream;
use tokio_postgres::{Client, Config, Connection, NoTls};

use super::backend::BackendConnection;
use crate::transport::{ReadActivity, Transport};

/// AuthenticationOk and ReadyForQuery.
const WELCOME: &[u8] = b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I";

type ConnectionTask = Connection<AuthenticatedSocket, NoTlsStream>;

pub(super) fn into_tokio_postgres(
    backend: BackendConnection,
    activity: ReadActivity,
) -> BoxFuture<'static, Result<(Client, ConnectionTask), tokio_postgres::Error>> {
    Box::pin(async move {
        let socket = AuthenticatedSocket {
            unread: [WELCOME, &backend.buffer].concat().into(),
            transport: backend.transport,
            is_welcomed: false,
            activity,
        };
        // The socket already handles TLS. The dummy user name keeps the library from asking the operating system for one.
        let mut config = Config::new();
        config.user("tailpost").ssl_mode(SslMode::Disable);
        config.connect_raw(socket, NoTls).await
    })
}

pub(super) struct AuthenticatedSocket {
    transport: Transport,
    /// The faked log-in answer, followed by any bytes that the server sent after the real log-in.
    unread: Bytes,
    /// Whether the library has started to read, which means that it has finished writing its start-up message.
    is_welcomed: bool,
    activity: ReadActivity,
}

impl AsyncRead for AuthenticatedSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            let read = Pin::new(&mut self.transport).poll_read(cx, buf);
            return read.map_ok(|()| self.activity.note_read());
        }
        self.is_welcomed = true;
        let length = self.unread.len().min(buf.remaining());
        buf.put_slice(&self.unread.copy_to_bytes(length));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for AuthenticatedSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_welcomed {
            Pin::new(&mut self.transport).poll_write(cx, buf)
        } else {
            Poll::Ready(Ok(buf.len()))
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.transport).poll_shutdown(cx)
    }
}
