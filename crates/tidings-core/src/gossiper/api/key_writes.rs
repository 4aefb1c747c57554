//! The public methods that write this node's own keys.
//!
//! They reject reserved keys and build a write batch. `own_state.rs` then checks the limits, assigns a
//! version and makes the write visible.

use std::collections::BTreeMap;

use crate::gossiper::Gossiper;
use crate::programs::write_request::Request;
use crate::state::owner::WriteBatch;
use crate::types::key_value::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::time::{Moment, Time};
use crate::types::version::Version;

/// The keys that a program writes only indirectly: registrations, the node's maintenance, rate limits and counters.
const MANAGED_PREFIXES: [&str; 4] =
    [Key::HEALTH_PREFIX, "service/_maintenance", "limit/", Key::COUNTERS_PREFIX];

/// # Writing keys
///
/// A node can write only its own keys. Each write gets the next version and then spreads to all other nodes.
/// To change another node's key, send it a [request](#requests).
impl Gossiper {
    /// Sets keys of this node atomically: all get the same version, and a reader sees all of them or none.
    /// Returns that version.
    ///
    /// If [`Config::durable`](crate::Config::durable) is set, the write becomes visible only once it is
    /// saved, which is when [`own_version`](Self::own_version) reaches the returned version.
    ///
    /// # Errors
    /// Returns a [`WriteError`], and writes nothing, if:
    /// - `pairs` is empty, repeats a key or contains a reserved key;
    /// - the write would exceed a limit on value size, key count, total bytes or versions;
    /// - flow control requires a wait, or the write fits only after the next collection of tombstones
    ///   ([`WriteError::Busy`]);
    /// - the node is leaving ([`WriteError::Leaving`]).
    pub fn set(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Value)>,
    ) -> Result<Version, WriteError> {
        self.set_with_lifetime(now, pairs, Lifetime::default())
    }

    /// Sets keys like [`set`](Self::set), with a [`Lifetime`] that can give the values a time to live or make
    /// them ephemeral.
    ///
    /// # Errors
    /// Fails like [`set`](Self::set), or with [`WriteError::Lifetime`] if the time to live is out of range.
    pub fn set_with_lifetime(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Value)>,
        lifetime: Lifetime,
    ) -> Result<Version, WriteError> {
        lifetime.validate()?;
        let new_entry = |value| Entry::new_unversioned(Some(value), lifetime, now.moment);
        self.run_user_write(now, pairs.into_iter().map(|(key, value)| (key, new_entry(value))).collect())
    }

    /// Deletes a key of this node by writing a tombstone, and returns the version of the deletion. The
    /// deletion becomes visible like a [`set`](Self::set).
    ///
    /// # Errors
    /// Returns [`WriteError::Absent`] if the key does not exist. Otherwise fails like [`set`](Self::set).
    pub fn delete(&mut self, now: Time, key: Key) -> Result<Version, WriteError> {
        self.run_user_write(now, vec![(key, Entry::new_tombstone())])
    }

    /// Sets `pairs`, and deletes this node's other keys that start with `prefix`, all in one version. Keys that
    /// already have the given value, without a [`Lifetime`], are not written again. Reserved keys are never
    /// deleted, and those under `service/`, `service/_maintenance`, `limit/` or `_counters/` only if `prefix` starts
    /// with that.
    ///
    /// Returns the version from which the state is as requested. If nothing had to be written, that is the
    /// version of the latest earlier write.
    ///
    /// # Errors
    /// Fails like [`set`](Self::set), except that `pairs` may be empty.
    pub fn replace_prefix(
        &mut self,
        now: Time,
        prefix: &str,
        pairs: impl IntoIterator<Item = (Key, Value)>,
    ) -> Result<Version, WriteError> {
        let mut values = BTreeMap::new();
        for (key, value) in pairs {
            if values.insert(key.clone(), value).is_some() {
                return Err(WriteError::Repeated { key });
            }
        }
        self.begin_call(now);
        let result = self.write_prefix(now, prefix, values);
        self.end_call(now);
        result
    }

    /// Writes the difference between `values` and this node's keys that start with `prefix`.
    fn write_prefix(
        &mut self,
        now: Time,
        prefix: &str,
        mut values: BTreeMap<Key, Value>,
    ) -> Result<Version, WriteError> {
        let is_spared = |key: &Key| {
            MANAGED_PREFIXES
                .iter()
                .any(|managed| key.as_str().starts_with(managed) && !prefix.starts_with(managed))
        };
        let own_replica = self.own_state().staged_replica();
        let mut write = WriteBatch::new();
        for (key, entry) in own_replica.entries_with_prefix(prefix) {
            if entry.value.is_none() || key.is_reserved() {
                continue;
            }
            let is_permanent = entry.expires == Moment::NEVER && !entry.is_ephemeral;
            if is_permanent && values.get(key) == entry.value.as_ref() {
                values.remove(key);
            } else if !values.contains_key(key) && !is_spared(key) {
                write.push((key.clone(), Entry::new_tombstone()));
            }
        }
        let new_entry = |value| Entry::new_unversioned(Some(value), Lifetime::default(), now.moment);
        write.extend(values.into_iter().map(|(key, value)| (key, new_entry(value))));
        if write.is_empty() {
            return Ok(own_replica.max_version());
        }
        self.write_user_keys(now, write)
    }

    /// Sets or deletes a key of this node only if the key is at the revision [`Request::expected`]
    /// (compare-and-swap). Otherwise behaves like [`set_with_lifetime`](Self::set_with_lifetime).
    ///
    /// # Errors
    /// Returns [`WriteError::Conflict`] if the key is at another revision. Otherwise fails like
    /// [`set_with_lifetime`](Self::set_with_lifetime) or [`delete`](Self::delete).
    pub fn compare_and_write(&mut self, now: Time, request: Request) -> Result<Version, WriteError> {
        let Request { key, value, lifetime, expected } = request;
        lifetime.validate()?;
        self.begin_call(now);
        let result = self.own_state().check_revision(&key, expected).and_then(|()| {
            self.write_user_keys(now, vec![(key, Entry::new_unversioned(value, lifetime, now.moment))])
        });
        self.end_call(now);
        result
    }

    /// Writes status that must not wait for the disk, such as the health of a service. Sets the given keys,
    /// and deletes those whose value is `None`, all in one version.
    ///
    /// The write is visible immediately and is saved as soon as the disk allows; see
    /// [`pending_persist_mark`](Self::pending_persist_mark). If the node restarts before that, it starts with
    /// the previously saved values. The write waits only for an earlier durable write of the same key.
    ///
    /// Flow control never refuses an announcement (a write made with this method), and an eighth of the
    /// node's key and byte limits is reserved for announcements, beyond what [`set`](Self::set) may use.
    ///
    /// # Errors
    /// Returns [`WriteError::Absent`] if the write only deletes keys that do not exist. Otherwise fails like
    /// [`set`](Self::set), but never with [`WriteError::Busy`].
    pub fn announce(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Option<Value>)>,
    ) -> Result<Version, WriteError> {
        self.begin_call(now);
        let result = self.announce_pairs(now, pairs.into_iter().collect());
        self.end_call(now);
        result
    }

    /// Validates and writes the `pairs` of an [`announce`](Self::announce) call, leaving out deletions of
    /// keys that do not exist.
    fn announce_pairs(&mut self, now: Time, pairs: Vec<(Key, Option<Value>)>) -> Result<Version, WriteError> {
        if let Some((key, _)) = pairs.iter().find(|(key, _)| key.is_reserved()) {
            return Err(WriteError::Reserved { key: key.clone() });
        }
        let first_key = pairs.first().map(|(key, _)| key.clone());
        let own_replica = self.own_state().staged_replica();
        let write: WriteBatch = pairs
            .into_iter()
            .filter(|(key, value)| value.is_some() || own_replica.has_value(key))
            .map(|(key, value)| (key, Entry::new_unversioned(value, Lifetime::default(), now.moment)))
            .collect();
        match first_key {
            Some(key) if write.is_empty() => Err(WriteError::Absent { key }),
            _ => self.write_before_saving(now, write),
        }
    }

    /// Performs a user's write as one complete call, between `begin_call` and `end_call`.
    fn run_user_write(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        self.begin_call(now);
        let result = self.write_user_keys(now, write);
        self.end_call(now);
        result
    }

    /// Writes keys on behalf of the user, rejecting reserved keys.
    fn write_user_keys(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        if let Some((key, _)) = write.iter().find(|(key, _)| key.is_reserved()) {
            return Err(WriteError::Reserved { key: key.clone() });
        }
        self.write_keys(now, write)
    }
}
