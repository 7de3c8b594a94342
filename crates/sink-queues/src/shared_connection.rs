//! A connection that concurrent attempts share, and that is replaced after a failure.

use std::future::Future;
use std::ops::Deref;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OnceCell;

#[derive(Debug)]
pub(crate) struct SharedConnection<C>(Mutex<Arc<OnceCell<C>>>);

impl<C> Default for SharedConnection<C> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<C> SharedConnection<C> {
    /// Returns the connection. If there is none that `is_open`, one caller at a time runs its `connect`.
    pub(crate) async fn reuse_or_connect<E>(
        &self,
        is_open: impl Fn(&C) -> bool,
        connect: impl Future<Output = Result<C, E>>,
    ) -> Result<ConnectionLease<'_, C>, E> {
        let cell = {
            let mut current = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if current.get().is_some_and(|connection| !is_open(connection)) {
                *current = Arc::default();
            }
            Arc::clone(&current)
        };
        cell.get_or_try_init(|| Box::pin(connect)).await?;
        Ok(ConnectionLease {
            shared: self,
            cell,
            is_sound: false,
        })
    }
}

/// One attempt's use of the connection. Unless [`ConnectionLease::mark_connection_reusable`] is called, the next attempt gets a new connection. So an
/// attempt that times out also gives up its connection.
#[derive(Debug)]
pub(crate) struct ConnectionLease<'a, C> {
    shared: &'a SharedConnection<C>,
    cell: Arc<OnceCell<C>>,
    is_sound: bool,
}

impl<C> ConnectionLease<'_, C> {
    pub(crate) fn mark_connection_reusable(mut self) {
        self.is_sound = true;
    }
}

impl<C> Deref for ConnectionLease<'_, C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.cell.get().expect("a lease is made after its connection")
    }
}

impl<C> Drop for ConnectionLease<'_, C> {
    fn drop(&mut self) {
        if !self.is_sound {
            let mut current = self.shared.0.lock().unwrap_or_else(PoisonError::into_inner);
            if Arc::ptr_eq(&current, &self.cell) {
                *current = Arc::default();
            }
        }
    }
}
