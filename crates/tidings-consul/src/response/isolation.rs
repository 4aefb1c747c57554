//! Recognises the responses that are empty only because this agent has lost contact with other nodes.
//!
//! Consul clients take an empty response as authoritative and drop their backends, whereas they keep them
//! after an error.

use std::collections::BTreeSet;

use crate::health_check::Status;
use crate::request::{HealthCheckSelector, ReadEndpoint, ReadRequest};
use crate::service_catalog::{Directory, InstanceRef};

/// How much a response offers to a client that looks for instances, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Offer {
    Empty,
    /// The response has items, but a client that drops critical instances itself is left with none.
    NoUsableInstance,
    UsableInstance,
}

impl Directory {
    /// Sets the nodes that are down only as far as this agent can tell while it is isolated.
    pub fn set_hosts_lost_in_isolation(&mut self, names: BTreeSet<String>) {
        self.hosts_lost_in_isolation = names;
    }

    /// Returns whether the response to `request` is empty or has no usable instance, although that would not
    /// be so if the [lost nodes](Self::set_hosts_lost_in_isolation) were up. The catalog is left unchanged.
    pub fn is_emptied_by_isolation(&mut self, request: &ReadRequest) -> bool {
        if self.hosts_lost_in_isolation.is_empty() {
            return false;
        }
        let Some(offer) = self.offer(request).filter(|offer| *offer != Offer::UsableInstance) else {
            return false;
        };
        // A filter can refer to `serfHealth` in many ways, so the request is evaluated a second time.
        let is_down = |name: &&String| self.hosts.get(*name).is_some_and(|host| !host.is_up);
        let down_hosts: Vec<_> = self.hosts_lost_in_isolation.iter().filter(is_down).cloned().collect();
        self.override_liveness(&down_hosts, true);
        let offer_with_contact = self.offer(request);
        self.override_liveness(&down_hosts, false);
        offer_with_contact > Some(offer)
    }

    fn override_liveness(&mut self, names: &[String], is_up: bool) {
        for name in names {
            if let Some(host) = self.hosts.get_mut(name) {
                host.is_up = is_up;
            }
        }
    }

    /// Rates the response to `request`. Returns `None` unless it is a request under `health/`, because the
    /// other lists include a node whether or not it is up.
    fn offer(&self, request: &ReadRequest) -> Option<Offer> {
        let is_usable =
            |(_, host, instance): InstanceRef<'_>| host.is_passing() && instance.status() != Status::Critical;
        let mut offer = Offer::Empty;
        let mut add_item = |is_usable: bool| {
            offer = offer.max(if is_usable { Offer::UsableInstance } else { Offer::NoUsableInstance });
        };
        if let ReadEndpoint::HealthService(name) = &request.endpoint {
            self.for_each_health_entry(request, name, |instance| add_item(is_usable(instance)));
        } else if let ReadEndpoint::HealthChecks(selector) = &request.endpoint {
            // Proxies such as Fabio derive their backends from the checks of the whole cluster.
            let is_cluster_wide =
                matches!(selector, HealthCheckSelector::All | HealthCheckSelector::ByStatus(_));
            self.for_each_check(request, selector, |_, instance| {
                add_item(is_cluster_wide && instance.is_some_and(is_usable));
            });
        } else {
            return None;
        }
        Some(offer)
    }
}
