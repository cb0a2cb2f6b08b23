//! One asynchronous mutex per key.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Weak},
};

use tokio::sync::{Mutex, OwnedMutexGuard};

/// Mutexes that exist only while a task holds or awaits them.
#[derive(Debug)]
pub struct KeyedLock<K>(parking_lot::Mutex<HashMap<K, Weak<Mutex<()>>>>);

impl<K> Default for KeyedLock<K> {
    fn default() -> Self {
        Self(parking_lot::Mutex::default())
    }
}

impl<K: Eq + Hash> KeyedLock<K> {
    /// Waits for all earlier callers with the same key.
    pub async fn lock(&self, key: K) -> OwnedMutexGuard<()> {
        self.mutex(key).lock_owned().await
    }

    fn mutex(&self, key: K) -> Arc<Mutex<()>> {
        let mut all = self.0.lock();
        all.retain(|_, mutex| mutex.strong_count() > 0);
        let entry = all.entry(key).or_default();
        let mutex = entry.upgrade().unwrap_or_default();
        *entry = Arc::downgrade(&mutex);
        mutex
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_key_excludes_only_itself_and_is_forgotten_when_unused() {
        let locks = KeyedLock::default();
        let first = locks.lock(1).await;
        assert!(locks.mutex(1).try_lock().is_err());
        assert!(locks.mutex(2).try_lock().is_ok());
        drop(first);
        let _third = locks.lock(3).await;
        assert_eq!(locks.0.lock().len(), 1);
    }
}
