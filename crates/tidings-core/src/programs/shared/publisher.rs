//! Turns a participant's state into writes of its reserved keys: first its role, then its records at a limited
//! pace, and then the seal.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::Participant;
use super::announcement::{ENDORSEMENTS_KEY, HEADER_KEY, Mark, SEAL_KEY, Seal};
use super::map::SharedMap;
use super::record::{entry_checksum, published_value};
use crate::state::owner::WriteBatch;
use crate::state::replica::Replica;
use crate::types::key_value::{Entry, Key, Lifetime, Value};
use crate::types::state_size::{StateSize, key_value_bytes};
use crate::types::time::Moment;

/// The pace of publishing, at which a full map of the default size takes about half a second.
const BYTES_PER_MICROSECOND: usize = 2;
/// What each record adds to its size for pacing.
const RECORD_COST_BYTES: usize = 128;
/// The size up to which queued records share a version, and so reach each peer together.
const MAX_VERSION_BYTES: usize = 64 << 10;
/// How far publishing may run ahead of its pace.
const MAX_BURST: Duration = Duration::from_millis(100);
/// The time for which a node whose state was too full for a record does not volunteer.
const BLOCKED_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Publisher {
    /// The keys whose published records may be out of date, oldest first.
    queue: VecDeque<Key>,
    queued: BTreeSet<Key>,
    /// The offers that did not fit, which are queued again at `blocked_until`.
    refused: BTreeSet<Key>,
    blocked_until: Moment,
    /// The number of keys at the front of the queue that the next kind of seal has to wait for.
    keys_before_seal: Option<usize>,
    stage: CopyStage,
    next_write_at: Moment,
    checksum: u64,
    record_count: usize,
    record_bytes: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum CopyStage {
    #[default]
    Incomplete,
    Sealed,
    Ready,
}

impl Publisher {
    pub(super) fn queue(&mut self, key: &Key) {
        if self.queued.insert(key.clone()) {
            self.queue.push_back(key.clone());
        }
    }

    /// Queues the whole map, to be published or withdrawn from `start_at` on. The delay lets the small claim
    /// travel ahead of the copy.
    pub(super) fn on_role_change(&mut self, map: &SharedMap, start_at: Moment) {
        for record in map.records() {
            self.queue(record.key());
        }
        self.stage = CopyStage::Incomplete;
        self.keys_before_seal = None;
        self.next_write_at = start_at;
    }

    pub(super) fn next_deadline(&self) -> Option<Moment> {
        (!self.queue.is_empty()).then_some(self.next_write_at)
    }

    pub(super) fn is_blocked(&self, now: Moment) -> bool {
        now < self.blocked_until
    }

    pub(super) fn is_sealed_as_ready(&self) -> bool {
        self.stage == CopyStage::Ready
    }

    /// Moves the copy towards `target`. Each stage waits only for the keys that were queued when it became
    /// possible, because the queue of a busy map may never be empty.
    fn advance_stage(&mut self, target: CopyStage) {
        while self.stage < target && *self.keys_before_seal.get_or_insert(self.queue.len()) == 0 {
            self.keys_before_seal = None;
            self.stage =
                if self.stage == CopyStage::Incomplete { CopyStage::Sealed } else { CopyStage::Ready };
        }
    }

    fn seal(&self) -> Option<Value> {
        let seal = Seal { checksum: self.checksum, is_ready: self.is_sealed_as_ready() };
        (self.stage >= CopyStage::Sealed).then(|| seal.encode())
    }

    fn pop(&mut self) {
        if let Some(key) = self.queue.pop_front() {
            self.queued.remove(&key);
            self.keys_before_seal = self.keys_before_seal.map(|count| count.saturating_sub(1));
        }
    }

    /// Accounts for replacing `old` with `new`. Returns `false` if the records would grow beyond `allowance`.
    fn try_replace(
        &mut self,
        key: &Key,
        old: Option<&Value>,
        new: Option<&Value>,
        allowance: StateSize,
        now: Moment,
    ) -> bool {
        let len = |value: Option<&Value>| value.map_or(0, |value| key.len() + value.len());
        let checksum = |value: Option<&Value>| value.map_or(0, |value| entry_checksum(key, value));
        let keys = self.record_count + usize::from(new.is_some()) - usize::from(old.is_some());
        let bytes = self.record_bytes + len(new) - len(old);
        if !(StateSize { keys, bytes }).is_within(allowance) {
            self.refused.insert(key.clone());
            self.blocked_until = now + BLOCKED_TIME;
            return false;
        }
        self.record_count = keys;
        self.record_bytes = bytes;
        self.checksum = self.checksum + checksum(new) - checksum(old);
        let cost = Duration::from_micros(((len(new) + RECORD_COST_BYTES) / BYTES_PER_MICROSECOND) as u64);
        self.next_write_at = self.next_write_at.max(now - MAX_BURST) + cost;
        true
    }
}

impl Participant {
    /// Returns the write that brings the header, the mark and the endorsements in `own` up to date.
    pub(super) fn role_write(&self, own: &Replica, now: Moment) -> WriteBatch {
        let entries = [
            (HEADER_KEY, Some(self.header(now).encode())),
            (Key::SHARED_HOLDER_KEY, self.readiness.mark().map(Mark::encode)),
            (ENDORSEMENTS_KEY, self.endorsements.encode()),
            (SEAL_KEY, self.publisher.seal()),
        ];
        let changed = entries.into_iter().filter(|(key, value)| published_value(own, key) != value.as_ref());
        changed.map(|(key, value)| entry(Key::new_reserved(key), value, now)).collect()
    }

    /// Returns the next write of records, together with the new seal, if one is due. A leaving node has no time
    /// for pacing.
    pub(super) fn next_record_write(&mut self, own: &Replica, now: Moment) -> Option<WriteBatch> {
        let publisher = &mut self.publisher;
        if !publisher.is_blocked(now) {
            for key in std::mem::take(&mut publisher.refused) {
                publisher.queue(&key);
            }
        }
        let is_keeper = self.role.is_keeper();
        let is_complete = self.readiness.complete_at.is_some_and(|index| self.saves.has_saved(index));
        loop {
            let publisher = &mut self.publisher;
            // A leaving node's copy may lack the records that made the node ready.
            if is_keeper && !publisher.is_blocked(now) && !self.is_leaving {
                publisher.advance_stage(if is_complete { CopyStage::Ready } else { CopyStage::Sealed });
            }
            if publisher.queue.is_empty() || publisher.next_write_at > now && !self.is_leaving {
                return None;
            }
            let records = self.take_queued_records(own, now);
            if !records.is_empty() {
                self.unsettled_at = now;
                let seal =
                    self.publisher.seal().map(|seal| entry(Key::new_reserved(SEAL_KEY), Some(seal), now));
                return Some(seal.into_iter().chain(records).collect());
            }
        }
    }

    /// Takes as many keys from the queue as fit into one version, and returns the entries that `own` lacks (SK4).
    fn take_queued_records(&mut self, own: &Replica, now: Moment) -> WriteBatch {
        let mut write = WriteBatch::new();
        let mut write_bytes = 0;
        while let Some(key) = self.publisher.queue.front().cloned() {
            let record = if self.role.is_keeper() { self.map.released(&key) } else { self.offers.get(&key) };
            let new = record.map(|record| record.encode().1);
            let old = published_value(own, key.as_str());
            if old != new.as_ref() {
                write_bytes += key_value_bytes(&key, new.as_ref());
                if write_bytes > MAX_VERSION_BYTES && !write.is_empty() {
                    break;
                }
                if self.publisher.try_replace(&key, old, new.as_ref(), self.map.allowance(), now) {
                    write.push(entry(key, new, now));
                }
            }
            self.publisher.pop();
        }
        write
    }
}

/// Builds an entry. Only the mark survives a departure.
fn entry(key: Key, value: Option<Value>, now: Moment) -> (Key, Entry) {
    let lifetime = Lifetime { ttl: None, is_ephemeral: key.as_str() != Key::SHARED_HOLDER_KEY };
    (key, Entry::new_unversioned(value, lifetime, now))
}
