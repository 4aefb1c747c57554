//! Keeps this node's registrations in step with its maintenance mode.
//!
//! Local writes are masked before they reach the core. The core applies two kinds of writes by itself: those
//! that another node requested, and those that were waiting for the disk when the mode changed. These are
//! corrected as soon as their events appear.

use std::time::Duration;

use tidings_core::{
    Event, EventKind, Generation, Key, Lifetime, Request, Time, Value, Version, VersionedValue, WriteError,
};
use tidings_services::Registration;
use tokio::time::Instant;

use crate::driver::{Command, Driver};
use crate::error::Error;
use crate::services::maintenance_mask::{MaintenanceMask, NODE_MAINTENANCE_KEY, current_reason};

/// The minimum time between two attempts to rewrite registrations.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// The result of an attempt that has to be repeated once the disk has caught up.
const WAITING_FOR_DISK: WriteError = WriteError::Busy { wait: RETRY_INTERVAL };
const WARNING_SUBJECT: &str = "tidings/maintenance";

impl Driver {
    /// Applies the node's maintenance mode to the registrations that `command` writes.
    pub(crate) fn mask_registrations(&self, mut command: Command) -> Command {
        if let Command::Set(pairs, ..) | Command::ReplacePrefix(_, pairs, _) = &mut command {
            for (key, value) in pairs {
                self.mask_registration(key, Some(value));
            }
        } else if let Command::Announce(pairs, _) = &mut command {
            for (key, value) in pairs {
                self.mask_registration(key, value.as_mut());
            }
        } else if let Command::ChangeKey(request, _) = &mut command {
            self.mask_registration(&request.key, request.value.as_mut());
        }
        command
    }

    /// Applies the node's maintenance mode to `value`, if `key` is that of a registration.
    pub(crate) fn mask_registration(&self, key: &Key, value: Option<&mut Value>) {
        if let Some(value) = value.filter(|_| key.as_str().starts_with(Registration::PREFIX)) {
            *value = MaintenanceMask::current(&self.core).apply(key, value);
        }
    }

    /// Returns whether `event` may have left a local registration at odds with the maintenance mode.
    pub(crate) fn needs_maintenance_sync(&self, event: &Event) -> bool {
        let (EventKind::Set { key, .. } | EventKind::Deleted { key, .. }) = &event.kind else { return false };
        if event.node != *self.core.name() || !key.as_str().starts_with(Registration::PREFIX) {
            return false;
        }
        let mask = MaintenanceMask::current(&self.core);
        key.as_str() == NODE_MAINTENANCE_KEY
            || matches!(&event.kind, EventKind::Set { value, .. } if mask.apply(key, value) != *value)
    }

    /// Corrects the registrations if that is due. After a failure, the status has a warning until a later
    /// attempt succeeds.
    pub(crate) fn sync_maintenance_if_due(&mut self) {
        if self.maintenance_sync_at.take_if(|due_at| *due_at <= Instant::now()).is_none() {
            return;
        }
        let now = self.clock.now();
        if let Err(error) = self.write_maintenance(now, current_reason(&self.core)) {
            self.maintenance_sync_at = Some(Instant::now() + RETRY_INTERVAL);
            let warning = format!(
                "some of this node's service instances do not show its current maintenance mode yet: {}",
                self.explain_maintenance_error(error)
            );
            self.stats.custom_warnings.insert(WARNING_SUBJECT.to_owned(), vec![warning]);
        } else {
            self.stats.custom_warnings.remove(WARNING_SUBJECT);
        }
        self.emit_events();
    }

    /// Turns maintenance on with `reason`, or off. Succeeds only if all registrations now show that mode.
    pub(super) fn set_maintenance(&mut self, now: Time, reason: Option<Value>) -> Result<(), Error> {
        self.write_maintenance(now, reason).map_err(|error| self.explain_maintenance_error(error))?;
        self.stats.custom_warnings.remove(WARNING_SUBJECT);
        Ok(())
    }

    fn explain_maintenance_error(&self, error: WriteError) -> Error {
        match &self.stats.state_save_error {
            Some(disk_error) if error == WAITING_FOR_DISK => Error::Disk(disk_error.clone()),
            _ => error.into(),
        }
    }

    /// Writes the maintenance key and the permanent registrations in one version. Registrations with a
    /// lifetime follow one by one, because a write has only one lifetime.
    fn write_maintenance(&mut self, now: Time, reason: Option<Value>) -> Result<(), WriteError> {
        let maintenance_key = Key::new(NODE_MAINTENANCE_KEY)?;
        if self.has_unsaved_write(now, &maintenance_key) {
            return Err(WAITING_FOR_DISK);
        }
        let mask = MaintenanceMask::new(reason.as_ref());
        let mut permanent = Vec::new();
        let mut expiring = Vec::new();
        if reason != current_reason(&self.core) {
            permanent.push((maintenance_key, reason));
        }
        let mut is_complete = true;
        let own_state = self.core.state_with_prefix(self.core.name(), Registration::PREFIX, now.moment);
        for (key, VersionedValue { value, lifetime, .. }) in
            own_state.into_iter().flat_map(|state| state.entries)
        {
            let new_value = mask.apply(&key, &value);
            if new_value == value {
                continue;
            }
            if self.has_unsaved_write(now, &key) {
                // Rewriting the visible value would undo that write.
                is_complete = false;
            } else if lifetime == Lifetime::default() {
                permanent.push((key, Some(new_value)));
            } else {
                expiring.push((key, new_value, lifetime));
            }
        }
        if !permanent.is_empty() {
            is_complete &= self.core.announce(now, permanent)? <= self.core.own_version();
        }
        for (key, value, lifetime) in expiring {
            // The remaining time to live may have dropped below the minimum that a write accepts.
            let ttl = lifetime.ttl.map(|ttl| ttl.max(Lifetime::MIN_TTL));
            let version = self.core.set_with_lifetime(now, [(key, value)], Lifetime { ttl, ..lifetime })?;
            is_complete &= version <= self.core.own_version();
        }
        if is_complete { Ok(()) } else { Err(WAITING_FOR_DISK) }
    }

    /// Returns whether a write of `key` is waiting for the disk, and is therefore not visible yet.
    fn has_unsaved_write(&mut self, now: Time, key: &Key) -> bool {
        // A compare-and-set that cannot match writes nothing, but reports the latest accepted revision.
        let expected = Some((Generation(u64::MAX), Version(u64::MAX)));
        let result =
            self.core.compare_and_write(now, Request { expected, ..Request::new(key.clone(), None) });
        let visible = self.core.value(self.core.name(), key.as_str()).map(|(_, entry)| entry.version);
        matches!(result, Err(WriteError::Conflict { current, .. }) if current.map(|(_, version)| version) != visible)
    }
}
