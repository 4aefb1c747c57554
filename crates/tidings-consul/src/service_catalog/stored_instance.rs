//! The form in which the catalog keeps its instances, and the cache of their parsed form.
//!
//! A parsed instance is about fifteen times as large as its registration. The catalog therefore shares the
//! registration with the gossip state, and parses it when a response needs it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tidings_core::{Key, Value};

use super::instance::{CatalogInstance, ItemIndexes};
use super::json_cache::JsonCache;
use super::{CatalogNode, InstanceId, InstanceRef};
use crate::health_check::Status;

/// The limit on the estimated size of all cached instances. It is enough for about 4,000 typical ones.
const MAX_CACHED_BYTES: usize = 16 << 20;

/// A valid registration, with what the catalog has to know without parsing it.
#[derive(Debug)]
pub(super) struct StoredInstance {
    /// The version of the write that stored `value`.
    pub(super) version: u64,
    pub(super) value: Value,
    /// Whether the local node could use the owner's loopback addresses when `value` was parsed.
    pub(super) shares_loopback: bool,
    /// The name of the instance's service, in lower case.
    pub(super) service: Arc<str>,
    /// The worst status of the instance's own checks.
    status: Status,
    indexes: ItemIndexes,
    check_indexes: Box<[ItemIndexes]>,
    /// The instance's items in a list of checks. Of its node, they contain only the name, so they never go stale.
    checks_json: JsonCache,
}

impl StoredInstance {
    /// Stores `instance`, which was parsed from `value`.
    pub(super) fn new(
        version: u64,
        value: Value,
        shares_loopback: bool,
        service: Arc<str>,
        instance: &CatalogInstance,
    ) -> Self {
        let check_indexes = instance.checks.iter().map(|check| check.indexes).collect();
        Self {
            version,
            value,
            shares_loopback,
            service,
            status: instance.status(),
            indexes: instance.indexes,
            check_indexes,
            checks_json: JsonCache::default(),
        }
    }

    pub(super) fn parse(&self, key: &Key) -> CatalogInstance {
        let mut instance = CatalogInstance::from_key_value(key, &self.value, self.shares_loopback)
            .expect("the value has been parsed before");
        instance.indexes = self.indexes;
        for (check, indexes) in instance.checks.iter_mut().zip(&self.check_indexes) {
            check.indexes = *indexes;
        }
        instance
    }

    /// Estimates the memory that the parsed instance and the text of its health entry take.
    fn estimated_parsed_bytes(&self) -> usize {
        3_072 + 8 * self.value.len()
    }
}

/// The instances that responses have needed recently. When the cache is full, it is cleared.
#[derive(Debug, Default)]
pub(super) struct InstanceCache(Mutex<CachedInstances>);

#[derive(Debug, Default)]
struct CachedInstances {
    /// Each instance, with its estimated size.
    instances: BTreeMap<InstanceId, (Arc<CatalogInstance>, usize)>,
    total_bytes: usize,
}

impl InstanceCache {
    fn lock(&self) -> MutexGuard<'_, CachedInstances> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get_or_parse(&self, id: InstanceId, stored: &StoredInstance) -> Arc<CatalogInstance> {
        let mut cache = self.lock();
        if let Some((instance, _)) = cache.instances.get(&id) {
            return Arc::clone(instance);
        }
        let bytes = stored.estimated_parsed_bytes();
        if cache.total_bytes + bytes > MAX_CACHED_BYTES {
            *cache = CachedInstances::default();
        }
        let instance = Arc::new(stored.parse(&id.key));
        cache.total_bytes += bytes;
        cache.instances.insert(id, (Arc::clone(&instance), bytes));
        instance
    }

    /// Drops an instance, because it or its node has changed.
    pub(super) fn remove(&self, id: &InstanceId) {
        let mut cache = self.lock();
        if let Some((_, bytes)) = cache.instances.remove(id) {
            cache.total_bytes -= bytes;
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.lock().instances.len()
    }
}

/// An instance on a known node, which is parsed only if it is [read](Self::read).
#[derive(Clone, Copy)]
pub(crate) struct ListedInstance<'a> {
    pub(crate) node: &'a Arc<str>,
    pub(crate) host: &'a CatalogNode,
    pub(super) key: &'a Key,
    pub(super) stored: &'a StoredInstance,
    pub(super) cache: &'a InstanceCache,
}

impl<'a> ListedInstance<'a> {
    /// Returns the name of the instance's service, in lower case.
    pub(crate) fn service(&self) -> &'a str {
        &self.stored.service
    }

    /// Calls `read` with the parsed instance. A response about the whole catalog thus needs only one at a time.
    pub(crate) fn read<T>(&self, read: impl FnOnce(InstanceRef<'_>) -> T) -> T {
        let id = InstanceId { node: Arc::clone(self.node), key: self.key.clone() };
        read((self.node, self.host, &self.cache.get_or_parse(id, self.stored)))
    }

    /// Appends the text of the instance's checks to `output`. Calls `build_text` only if that text is not cached.
    pub(crate) fn append_checks_to(
        &self,
        output: &mut String,
        build_text: impl FnOnce(&CatalogInstance) -> String,
    ) {
        // A list of all checks would push the instances that lookups need out of the cache.
        self.stored.checks_json.append_text_to(output, || build_text(&self.stored.parse(self.key)));
    }

    /// Returns the worst status of the instance's own checks.
    pub(crate) fn status(&self) -> Status {
        self.stored.status
    }

    pub(crate) fn check_count(&self) -> usize {
        self.stored.check_indexes.len()
    }
}
