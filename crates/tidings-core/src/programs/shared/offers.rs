//! Publishes recent writes as this node's own reserved keys, so that gossip spreads them (SK4).

use std::collections::BTreeMap;
use std::time::Duration;

use super::announcement::published_value;
use crate::state::owner::WriteBatch;
use crate::state::replica::Replica;
use crate::types::config::Config;
use crate::types::key_value::{Entry, Key, Lifetime};
use crate::types::shared::record::SharedRecord;
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::Moment;

const OFFER_LIFETIME: Duration = Duration::from_secs(60);
const BYTES_PER_MICROSECOND: usize = 2;
/// What each version adds to its size for pacing.
const VERSION_COST_BYTES: usize = 128;
/// How far offers may run ahead of their pace.
const MAX_BURST: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Offers {
    /// An upper bound on the size of this node's offers, including the tombstones of expired ones.
    usage: StateSize,
    next_offer_at: Moment,
}

/// Returns how much of a node's state offers may take. Queries use the same allowance.
fn allowance(config: &Config) -> StateSize {
    StateSize { keys: config.max_keys / 8, bytes: config.max_bytes / 8 }.times(3)
}

impl Offers {
    pub(super) fn new(now: Moment) -> Self {
        Self { usage: StateSize { keys: 0, bytes: 0 }, next_offer_at: now - MAX_BURST }
    }

    /// Returns whether offers are within their pace.
    pub(super) fn is_due(&self, now: Moment) -> bool {
        self.next_offer_at <= now
    }

    /// Returns the write that offers `records` in one version, unless they exceed the allowance.
    pub(super) fn build(
        &mut self,
        records: &[SharedRecord],
        own: &Replica,
        config: &Config,
        now: Moment,
    ) -> Option<WriteBatch> {
        let mut values = BTreeMap::new();
        for (key, value) in records.iter().map(SharedRecord::encode) {
            if Some(&value) > values.get(&key).or(published_value(own, key.as_str())) {
                values.insert(key, value);
            }
        }
        let writes = values.iter().map(|(key, value)| (key, Some(value)));
        let usage = self.usage.after_writes(writes.clone(), |key| own.entry(key.as_str()));
        if !usage.is_within(allowance(config)) {
            return None;
        }
        self.usage = usage;
        let len = VERSION_COST_BYTES + writes.map(|(key, value)| key_value_bytes(key, value)).sum::<usize>();
        let cost = Duration::from_micros((len / BYTES_PER_MICROSECOND) as u64);
        self.next_offer_at = self.next_offer_at.max(now - MAX_BURST) + cost;
        let lifetime = Lifetime { ttl: Some(OFFER_LIFETIME), is_ephemeral: true };
        let to_entry = |(key, value)| (key, Entry::new_unversioned(Some(value), lifetime, now));
        Some(values.into_iter().map(to_entry).collect())
    }

    /// Measures the offers in `own` again. Returns whether the tombstones of expired ones take half the allowance.
    pub(super) fn recount(&mut self, own: &Replica, config: &Config) -> bool {
        self.usage = StateSize { keys: 0, bytes: 0 };
        let mut expired_count = 0;
        for (key, entry) in own.entries_with_prefix(Key::SHARED_RECORD_PREFIX) {
            self.usage.keys += 1;
            self.usage.bytes += key_value_bytes(key, entry.value.as_ref());
            expired_count += usize::from(entry.value.is_none());
        }
        expired_count > allowance(config).keys / 2
    }
}
