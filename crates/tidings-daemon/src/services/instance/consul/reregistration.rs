//! Decides which check results a Consul registration takes over from the instance that it replaces.

use tidings::services::Health;
use tidings_consul::{Check, Instance, Status};

use crate::services::instance::InstanceState;
use crate::services::local_instance::{CheckDefinitions, LocalInstance};
use crate::services::ttl_heartbeat::ttl_start_after_edit;

/// The output of a check that has replaced another one, until it has a result.
const REPLACED_CHECK_OUTPUT: &str = "not checked since it replaced an earlier check";

impl InstanceState {
    /// Gives `replacement`, a Consul instance, the results of this instance's checks.
    ///
    /// As in Consul, a check with a known ID keeps its result, and checks that the registration omits are kept
    /// unless it `replaces_checks`. In addition, a probe that takes the place of a check with another ID keeps
    /// a healthy instance in service until it has run. No probe inherits a result that was about another
    /// target at another address.
    pub(in crate::services) fn hand_over_consul_results(
        &self,
        replacement: &mut LocalInstance,
        replaces_checks: bool,
        now_ms: u64,
    ) {
        let previous = self.to_saved();
        let has_same_address = replacement.has_same_address(&previous)
            || (replacement.has_same_hostname(&previous)
                && replacement.registration.port == previous.registration.port);
        let CheckDefinitions::Consul(instance) = &mut replacement.checks else { return };
        let defined_checks = instance.checks().to_vec();
        let previous_checks = previous.consul_instance().map_or(&[][..], Instance::checks);
        if let Some(previous_instance) = previous.consul_instance() {
            instance.inherit_state_from(previous_instance, replaces_checks);
        }
        let has_replaced_check = previous.check_schedule().is_some()
            || previous_checks.iter().any(|check| instance.find_check(&check.id).is_none());
        let stays_passing = has_same_address && has_replaced_check && self.is_known_to_pass();
        for defined in &defined_checks {
            match previous_checks.iter().find(|check| check.id == defined.id) {
                // Unlike a client's registration, a file is no sign of life at the new address.
                _ if defined.is_ttl() && !has_same_address && instance.is_from_file() => {
                    instance.inherit_check_result(defined);
                }
                Some(old_check) if defined.is_ttl() => adapt_edited_ttl(instance, old_check, now_ms),
                Some(old_check) if !has_same_address && old_check.kind != defined.kind => {
                    instance.inherit_check_result(defined);
                }
                None if stays_passing && !defined.is_ttl() && defined.last_heartbeat_at.is_none() => {
                    instance.record_check_result(&defined.id, Status::Passing, REPLACED_CHECK_OUTPUT, now_ms);
                }
                Some(_) | None => {}
            }
        }
    }

    fn is_known_to_pass(&self) -> bool {
        let mut registration = self.instance.registration.clone();
        self.checks.apply_health_to(&mut registration);
        registration.health == Health::Passing && !registration.doubtful
    }
}

/// Keeps a TTL that continues from `old_check`, as it does when a definition file is reloaded, from expiring
/// early because it was shortened.
fn adapt_edited_ttl(instance: &mut Instance, old_check: &Check, now_ms: u64) {
    let Some(check) = instance.find_check(&old_check.id).cloned() else { return };
    if let Some(heard_ms) = check.last_heartbeat_at.filter(|_| check.interval < old_check.interval) {
        let start_ms = ttl_start_after_edit(heard_ms, old_check.interval, check.interval, now_ms);
        instance.record_check_result(&check.id, check.status, &check.output, start_ms);
    }
}
