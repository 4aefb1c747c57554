//! Keeps the load balancers of `/pick` between requests, within a limit on their total size.

use std::collections::BTreeMap;

/// The maximum number of cached balancers.
const MAX_BALANCERS: usize = 1_000;
/// The maximum number of instances in all cached balancers together. Each balancer has a copy of its service's
/// instances, and clients can ask for any number of balancers of one service by varying the filter.
const MAX_INSTANCES: usize = 65_536;

/// Balancers by key, each with its number of instances. When the cache is full, it is cleared.
#[derive(Debug)]
pub(super) struct BalancerCache<K, B> {
    balancers: BTreeMap<K, (B, usize)>,
    instance_count: usize,
}

impl<K: Ord, B> BalancerCache<K, B> {
    pub(super) fn new() -> Self {
        Self { balancers: BTreeMap::new(), instance_count: 0 }
    }

    /// Takes a balancer out of the cache. It is put back with its current size, because services grow.
    pub(super) fn remove(&mut self, key: &K) -> Option<B> {
        let (balancer, instance_count) = self.balancers.remove(key)?;
        self.instance_count -= instance_count;
        Some(balancer)
    }

    /// Adds a balancer under a `key` that the cache does not have.
    pub(super) fn insert(&mut self, key: K, balancer: B, instance_count: usize) {
        if self.balancers.len() >= MAX_BALANCERS || self.instance_count + instance_count > MAX_INSTANCES {
            *self = Self::new();
        }
        self.instance_count += instance_count;
        self.balancers.insert(key, (balancer, instance_count));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_both_balancers_and_their_instances() {
        for (instance_count, expected_peak) in [(1, MAX_BALANCERS), (MAX_INSTANCES / 8, 8)] {
            let mut cache = BalancerCache::new();
            let mut peak = 0;
            for key in 0..3 * MAX_BALANCERS {
                cache.insert(key, (), 0);
                assert_eq!(cache.remove(&key), Some(()));
                cache.insert(key, (), instance_count);
                peak = peak.max(cache.balancers.len());
            }
            assert_eq!(peak, expected_peak);
        }
    }
}
