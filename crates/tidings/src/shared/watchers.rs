//! Wakes only those readers of shared keys whom a change concerns.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError, Weak};

use tidings_core::SharedUpdate;
use tokio::sync::watch;

use super::scope::SharedScope;
use crate::error::Error;

/// The waiting readers. Only the driver holds a strong reference, so all waits end when the node stops.
#[derive(Debug, Default)]
pub(crate) struct SharedWatchers(Mutex<Senders>);

#[derive(Debug, Default)]
struct Senders {
    by_key: SenderMap,
    by_prefix: SenderMap,
}

type SenderMap = HashMap<String, watch::Sender<()>>;

/// A reader's registration, which ends when it is dropped.
pub(super) struct Subscription<'a> {
    // Fields are dropped in this order, so `_cleanup` no longer counts this receiver.
    pub(super) changes: watch::Receiver<()>,
    _cleanup: Cleanup<'a>,
}

/// Removes a scope's sender once it has no receivers.
struct Cleanup<'a> {
    watchers: &'a Weak<SharedWatchers>,
    scope: &'a SharedScope,
}

impl SharedWatchers {
    /// Wakes the readers of `updates`. The cost does not depend on the number of other readers.
    pub(crate) fn wake(&self, updates: &[SharedUpdate]) {
        let senders = self.lock();
        for update in updates {
            let name = update.record.name();
            // The reader of a single key may be waiting for a stamp.
            if let Some(sender) = senders.by_key.get(name) {
                sender.send_replace(());
            }
            if update.is_content_changed {
                for sender in (0..=name.len()).filter_map(|len| senders.by_prefix.get(name.get(..len)?)) {
                    sender.send_replace(());
                }
            }
        }
    }

    pub(crate) fn wake_all(&self) {
        let senders = self.lock();
        for sender in senders.by_key.values().chain(senders.by_prefix.values()) {
            sender.send_replace(());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Senders> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Senders {
    fn map_for(&mut self, scope: &SharedScope) -> &mut SenderMap {
        match scope {
            SharedScope::Key(_) => &mut self.by_key,
            SharedScope::Prefix(_) => &mut self.by_prefix,
        }
    }
}

impl<'a> Subscription<'a> {
    pub(super) fn new(watchers: &'a Weak<SharedWatchers>, scope: &'a SharedScope) -> Result<Self, Error> {
        let running = watchers.upgrade().ok_or(Error::Stopped)?;
        let changes = running.lock().map_for(scope).entry(scope.as_str().to_owned()).or_default().subscribe();
        Ok(Self { changes, _cleanup: Cleanup { watchers, scope } })
    }
}

impl Drop for Cleanup<'_> {
    fn drop(&mut self) {
        let Some(watchers) = self.watchers.upgrade() else { return };
        let mut senders = watchers.lock();
        let senders = senders.map_for(self.scope);
        if senders.get(self.scope.as_str()).is_some_and(watch::Sender::is_closed) {
            senders.remove(self.scope.as_str());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Node;
    use crate::testing::Network;

    #[tokio::test(start_paused = true)]
    async fn write_wakes_only_the_readers_that_it_concerns() -> Result<(), Error> {
        let node = Node::builder("ann").network(&Network::new()).shared_keys(true).start().await?;
        let watchers = &node.shared_link()?.watchers;
        let keys = ["é/a", "é"].map(|name| SharedScope::Key(name.into()));
        let prefixes = ["", "é/", "é/a", "é/ab"].map(|prefix| SharedScope::Prefix(prefix.into()));
        for expected in [[true, false, true, true, true, false], [true, false, false, false, false, false]] {
            let readers: Vec<_> = keys
                .iter()
                .chain(&prefixes)
                .map(|scope| Subscription::new(watchers, scope).unwrap())
                .collect();
            node.shared()?.set("é/a", "same").await?;
            let woken: Vec<_> = readers.iter().map(|reader| reader.changes.has_changed().unwrap()).collect();
            assert_eq!(woken, expected);
        }
        Ok(())
    }

    #[test]
    fn scope_is_forgotten_with_its_last_reader() {
        let watchers = Arc::default();
        let weak = Arc::downgrade(&watchers);
        let scope = SharedScope::Prefix("a".into());
        let [first, second] = [(); 2].map(|()| Subscription::new(&weak, &scope).unwrap());
        drop(first);
        assert_eq!(watchers.lock().by_prefix.len(), 1);
        drop(second);
        assert!(watchers.lock().by_prefix.is_empty());
    }
}
