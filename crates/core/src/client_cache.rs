//! Where clients keep what outlasts one connection, such as a token or the other servers of a cluster.
//!
//! The settings of a server carry a handle, because they reach each of its clients. Each client defines its own private
//! type for its facts, so no other code can read or change them.

use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

/// A handle to the memory. Its clones lead to the same facts.
#[derive(Clone, Default)]
pub struct ClientCache {
    own: Arc<CachedValues>,
    shared: Arc<CachedValues>,
}

/// At most one value of each type.
#[derive(Default)]
struct CachedValues(Mutex<Vec<Arc<dyn Any + Send + Sync>>>);

impl CachedValues {
    fn with_cached_value<T: Default + Send + 'static, R>(&self, work: impl FnOnce(&mut T) -> R) -> R {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = all.iter().find_map(|fact| Arc::clone(fact).downcast::<Mutex<T>>().ok());
        let fact = known.unwrap_or_else(|| {
            let new = Arc::new(Mutex::default());
            all.push(new.clone());
            new
        });
        // The work may need a fact of another type.
        drop(all);
        work(&mut fact.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

impl ClientCache {
    /// A handle with the same shared facts, and without own facts yet.
    pub fn clone_with_empty_private_cache(&self) -> Self {
        Self {
            own: Arc::default(),
            shared: Arc::clone(&self.shared),
        }
    }

    /// Locks a fact about the servers or the login of one section of a pipeline file. It ends with these settings.
    pub fn with_private_cache<T: Default + Send + 'static, R>(&self, work: impl FnOnce(&mut T) -> R) -> R {
        self.own.with_cached_value(work)
    }

    /// Locks a cache of all pipelines that were loaded together.
    pub fn with_shared_cache<T: Default + Send + 'static, R>(&self, work: impl FnOnce(&mut T) -> R) -> R {
        self.shared.with_cached_value(work)
    }
}

/// Settings are equal whatever their clients have learnt.
impl PartialEq for ClientCache {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ClientCache {}

/// Shows nothing, because the facts include secrets.
impl fmt::Debug for ClientCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_clone_of_the_client_cache_keeps_shared_entries_and_drops_private_ones() {
        let count = |count: &mut u32| std::mem::replace(count, *count + 1);
        let first = ClientCache::default();
        let handles = [
            first.clone(),
            first.clone_with_empty_private_cache(),
            first,
            ClientCache::default(),
        ];
        let seen = handles
            .each_ref()
            .map(|memory| (memory.with_private_cache(count), memory.with_shared_cache(count)));
        assert_eq!(seen, [(0, 0), (0, 1), (1, 2), (0, 0)]);
    }
}
