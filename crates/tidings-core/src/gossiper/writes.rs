//! What users have this node write.

use super::Gossiper;
use crate::programs::request::Request;
use crate::state::owner::{PersistMark, WriteBatch};
use crate::types::entry::{Entry, Key, Lifetime, Value, WriteError};
use crate::types::time::Time;
use crate::types::version::Version;

impl Gossiper {
    /// Sets keys of this node to values, all in one version: a reader sees all of them or none. Returns that version.
    /// If there is a disk, the write shows once it is saved, which is when [`own_version`](Self::own_version) reaches
    /// that version.
    ///
    /// # Errors
    /// The write would break a bound. Nothing has changed.
    pub fn set(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Value)>,
    ) -> Result<Version, WriteError> {
        self.set_with_lifetime(now, pairs, Lifetime::default())
    }

    /// Sets keys of this node to values that stay for a `lifetime`. Otherwise it does the same as [`set`](Self::set).
    ///
    /// # Errors
    /// As for [`set`](Self::set), or the time to live is out of its range. Nothing has changed.
    pub fn set_with_lifetime(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Value)>,
        lifetime: Lifetime,
    ) -> Result<Version, WriteError> {
        lifetime.validate()?;
        let entry = |value| Entry::new_unversioned(Some(value), lifetime, now.moment);
        self.run_user_write(now, pairs.into_iter().map(|(key, value)| (key, entry(value))).collect())
    }

    /// Says something of this node's present, such as the health of a service: sets keys, or deletes those whose value
    /// is `None`, all in one version. That shows at once, whatever the disk does, and is saved as soon as the disk
    /// takes it ([`unsaved`](Self::unsaved)). Until then, the next incarnation begins with what was saved before. An
    /// eighth of the keys and bytes that an owner may have is kept free for this, beside what [`set`](Self::set) may
    /// take, and flow control does not refuse it. It only waits for an earlier write of the same key that has to last.
    ///
    /// # Errors
    /// There is none of the keys to delete, or the write would break a bound. Nothing has changed.
    pub fn announce(
        &mut self,
        now: Time,
        pairs: impl IntoIterator<Item = (Key, Option<Value>)>,
    ) -> Result<Version, WriteError> {
        self.begin_call(now);
        let pairs: Vec<_> = pairs.into_iter().collect();
        let own = self.own_state().staged_replica();
        let is_change = |(key, value): &&(Key, Option<Value>)| value.is_some() || own.has_value(key);
        let write: Vec<_> = pairs.iter().filter(is_change).cloned().collect();
        let announced = match (pairs.first(), pairs.iter().find(|(key, _)| key.is_reserved())) {
            (_, Some((key, _))) => Err(WriteError::Reserved { key: key.clone() }),
            (Some((key, _)), None) if write.is_empty() => Err(WriteError::Absent { key: key.clone() }),
            _ => {
                let entry = |value| Entry::new_unversioned(value, Lifetime::default(), now.moment);
                self.write_announcement(
                    now,
                    write.into_iter().map(|(key, value)| (key, entry(value))).collect(),
                )
            }
        };
        self.end_call(now);
        announced
    }

    /// The mark of the [`PersistRequest`](crate::PersistRequest) with which all is saved that shows now. `None` if it is saved, or there is no disk.
    #[must_use]
    pub fn pending_persist_mark(&self) -> Option<PersistMark> {
        self.owner.persistence.unsaved_mark()
    }

    /// Deletes a key of this node, in the same way as [`set`](Self::set).
    ///
    /// # Errors
    /// There is no such key, or the write would break a bound. Nothing has changed.
    pub fn delete(&mut self, now: Time, key: Key) -> Result<Version, WriteError> {
        self.run_user_write(now, vec![(key, Entry::new_tombstone())])
    }

    /// Sets or deletes a key of this node, if the key shows the expected write. Otherwise it does the same as
    /// [`set_with_lifetime`](Self::set_with_lifetime).
    ///
    /// # Errors
    /// The key shows another write, or the change would break a bound. Nothing has changed.
    pub fn compare_and_write(&mut self, now: Time, request: Request) -> Result<Version, WriteError> {
        let Request { key, value, lifetime, expected } = request;
        lifetime.validate()?;
        self.begin_call(now);
        let written = self.own_state().check_revision(&key, expected).and_then(|()| {
            self.write_user_keys(now, vec![(key, Entry::new_unversioned(value, lifetime, now.moment))])
        });
        self.end_call(now);
        written
    }

    /// Writes for the user, as a call of its own.
    fn run_user_write(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        self.begin_call(now);
        let written = self.write_user_keys(now, write);
        self.end_call(now);
        written
    }

    /// Writes what a user may write: no reserved keys.
    fn write_user_keys(&mut self, now: Time, write: WriteBatch) -> Result<Version, WriteError> {
        if let Some((key, _)) = write.iter().find(|(key, _)| key.is_reserved()) {
            return Err(WriteError::Reserved { key: key.clone() });
        }
        self.write_keys(now, write)
    }
}
