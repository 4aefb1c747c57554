//! Writes the changes of local instances to the agent's log.

use tidings::Error;
use tracing::{info, warn};

use crate::services::instance::Transition;
use crate::services::local_instance::InstanceKey;

pub(super) fn log_transition((service, id): &InstanceKey, transition: &Transition) {
    let service = service.as_str();
    let id = id.as_str();
    match transition {
        Transition::Passing => info!(service, id, "a service instance is passing its health check"),
        Transition::Failing { error } => {
            warn!(service, id, %error, "a service instance is failing its health check");
        }
        Transition::ConsulStatus { check_id, status, output } => {
            let status = status.as_str();
            info!(service, id, check = check_id, status, output, "a Consul health check changed status");
        }
        Transition::CheckCannotRun { error } => warn!(
            service,
            id,
            %error,
            "cannot run a service instance's health check, so the instance keeps its previous health status"
        ),
        Transition::Doubtful { error } => warn!(
            service,
            id,
            %error,
            "a service instance's health check still cannot run, so the instance is not live until it passes"
        ),
        Transition::BackInService => {
            info!(service, id, "a drained service instance has restarted and is back in service");
        }
        Transition::Listening(true) => info!(service, id, "a service instance listens on its port again"),
        Transition::Listening(false) => {
            warn!(service, id, "a service instance is failing, because nothing listens on its port any more");
        }
        Transition::LookupFailed { error } => {
            warn!(service, id, %error, "the host name of a service instance does not resolve; retrying");
        }
        Transition::AddressResolved(address) => {
            info!(service, id, %address, "the host name of a service instance resolved to a new address");
        }
    }
}

pub(super) fn log_publish_error((service, id): &InstanceKey, error: &str) {
    let service = service.as_str();
    let id = id.as_str();
    warn!(service, id, %error, "cannot publish a service instance's health status to other nodes");
}

/// Logs the automatic removal of an instance, or the `error` that prevented it.
pub(super) fn log_removal((service, id): &InstanceKey, is_consul_instance: bool, error: Option<&Error>) {
    let service = service.as_str();
    let id = id.as_str();
    match error {
        Some(error) => warn!(service, id, %error, "cannot deregister a service instance"),
        None if is_consul_instance => warn!(
            service,
            id,
            "deregistered a service instance because its health check was critical for longer than \
             DeregisterCriticalServiceAfter"
        ),
        None => warn!(
            service,
            id,
            "deregistered a service instance because it had been failing for longer than its `remove_after` \
             setting"
        ),
    }
}
