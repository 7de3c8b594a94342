//! A blocking connection to MySQL or MariaDB, over `mysql_async`. The end-to-end benchmark includes this file too.

use mysql_async::prelude::{FromRow, Queryable, StatementLike};
use mysql_async::{Opts, Params, Result, Statement};
use tokio::runtime::{Builder, Runtime};

/// A blocking connection, whose methods do the same as those of [`Queryable`].
///
/// Each connection has its own runtime, so it can move between threads and never waits for another connection. Like
/// `postgres::Client`, it panics if it is used or dropped in async code.
///
/// A query may hold several statements. Each method reads all results, and returns the error of the statement that
/// failed.
#[derive(Debug)]
pub struct Conn {
    /// `None` only during the drop.
    inner: Option<mysql_async::Conn>,
    runtime: Runtime,
}

impl Conn {
    /// Connects, and then switches to the server's Unix socket if that is reachable (`prefer_socket`). A URL with the
    /// port of a proxy therefore needs `?prefer_socket=false`.
    pub fn new(options: impl Into<Opts>) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let inner = Some(runtime.block_on(mysql_async::Conn::new(options))?);
        Ok(Self { inner, runtime })
    }

    /// The connection's id in the server's process list.
    pub fn connection_id(&self) -> u32 {
        self.inner.as_ref().expect("an open connection").id()
    }

    pub fn query<T: FromRow + Send + 'static, Q: AsRef<str>>(&mut self, query: Q) -> Result<Vec<T>> {
        self.block_on(|conn| conn.query(query.as_ref()))
    }

    pub fn query_first<T: FromRow + Send + 'static, Q: AsRef<str>>(&mut self, query: Q) -> Result<Option<T>> {
        self.block_on(|conn| conn.query_first(query.as_ref()))
    }

    pub fn query_map<T: FromRow + Send + 'static, U>(
        &mut self,
        query: impl AsRef<str>,
        map: impl FnMut(T) -> U,
    ) -> Result<Vec<U>> {
        Ok(self.query(query)?.into_iter().map(map).collect())
    }

    pub fn query_drop(&mut self, query: impl AsRef<str>) -> Result<()> {
        self.block_on(|conn| conn.query_drop(query.as_ref()))
    }

    pub fn prep(&mut self, query: impl AsRef<str>) -> Result<Statement> {
        self.block_on(|conn| conn.prep(query.as_ref()))
    }

    pub fn exec_first<T: FromRow + Send + 'static, S: StatementLike, P: Into<Params>>(
        &mut self,
        statement: S,
        params: P,
    ) -> Result<Option<T>> {
        self.block_on(|conn| conn.exec_first(statement, params.into()))
    }

    pub fn exec_drop(&mut self, statement: impl StatementLike, params: impl Into<Params>) -> Result<()> {
        self.block_on(|conn| conn.exec_drop(statement, params.into()))
    }

    fn block_on<'a, F: Future>(&'a mut self, call: impl FnOnce(&'a mut mysql_async::Conn) -> F) -> F::Output {
        let inner = self.inner.as_mut().expect("an open connection");
        self.runtime.block_on(call(inner))
    }
}

impl Drop for Conn {
    /// Closes the connection at once, so that the server rolls back its transaction and releases its locks.
    /// `mysql_async` alone would leave that to a background task.
    fn drop(&mut self) {
        if let Some(inner) = self.inner.take() {
            // The server may be gone. The socket is closed after an error too.
            let _ = self.runtime.block_on(inner.disconnect());
        }
    }
}
