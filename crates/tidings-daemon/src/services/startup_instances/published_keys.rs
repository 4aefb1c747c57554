//! Corrects saved instances from the keys with which the node last published them.
//!
//! The keys are in the node's own files, which are preallocated. They can therefore be newer than the saved
//! instances, for example after the disk was full.

use tidings::services::{Health, Registration};
use tidings_api::timestamps::unix_time_ms;
use tidings_services::internal::AgentFields as _;

use crate::services::instance::NO_LISTENER_REASON;
use crate::services::local_instance::{CheckDefinitions, LocalInstance, RegistrationSource};
use crate::services::restart_detection::DrainedProcessState;

impl LocalInstance {
    /// Takes over the maintenance or the drain in `published`. That is safe whichever of the two is newer.
    pub(super) fn keep_withdrawal(&mut self, published: &Registration) {
        if is_in_maintenance(published) {
            self.set_maintenance(true);
        } else if self.drain_state.is_none()
            && published.is_drained()
            && (published.address, published.port) == (self.registration.address, self.registration.port)
        {
            // A node that leaves drains its instances too, but names no process.
            let process =
                published.drained_process().cloned().and_then(|json| serde_json::from_value(json).ok());
            self.drain_state =
                process.filter(|process: &DrainedProcessState| !process.is_from_earlier_boot());
        }
    }

    /// Follows `published`, which is known to be at least as new. Returns `false` if the instance was deregistered
    /// or replaced. An instance from the configuration file is registered at each start, so it always stays.
    pub(in crate::services) fn follow_newer_key(&mut self, published: Option<&Registration>) -> bool {
        let saved = self.initial_registration();
        let is_same = |key: &&Registration| {
            self.has_address_of(key)
                && (key.checked.is_none() || key.checked == saved.checked)
                && (self.source == RegistrationSource::File || has_same_attributes(key, &saved))
        };
        let Some(published) = published.filter(is_same) else {
            return self.source == RegistrationSource::File;
        };
        self.set_maintenance(is_in_maintenance(published));
        self.drain_state.take_if(|_| !published.is_drained());
        for check_id in published.expired_ttls().unwrap_or_default() {
            if !self.silent_check_ids().contains(check_id) {
                self.expire_ttl(check_id, unix_time_ms());
            }
        }
        if published.health == Health::Failing {
            self.forget_heartbeats();
            if self.checks == CheckDefinitions::None
                && published.reason.as_deref() != Some(NO_LISTENER_REASON)
            {
                self.registration.health = Health::Failing;
            }
        }
        true
    }

    fn has_address_of(&self, published: &Registration) -> bool {
        // The address of a host name may have changed since the key was written.
        (self.hostname.is_some() || published.address == self.registration.address)
            && published.port == self.registration.port
    }
}

fn has_same_attributes(published: &Registration, saved: &Registration) -> bool {
    published.tags == saved.tags && published.zone == saved.zone
}

fn is_in_maintenance(published: &Registration) -> bool {
    published.health == Health::Maintenance && !published.is_drained()
}
