//! Answers the health queries that find nothing only because this agent has lost contact with other nodes.
//!
//! Consul clients drop the backends that a response omits or shows as critical. They keep them after an error, but
//! a client that combines several queries, such as Traefik, then discards the other responses too. Such a response
//! therefore shows the lost nodes as `warning`. If that would still leave it empty, as with `?passing`, it is an error,
//! unless `?stale` asks for the last known state.

use std::collections::BTreeSet;

use super::{LatestCheckOutputs, ReadResponse};
use crate::health_check::Status;
use crate::request::{HealthCheckSelector, ReadEndpoint, ReadRequest};
use crate::service_catalog::{Directory, InstanceRef, ListedInstance};

/// How much a response offers to a client that looks for instances, from least to most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Offer {
    Empty,
    /// The response has items, but a client that drops critical instances itself is left with none.
    NoUsableInstance,
    UsableInstance,
}

impl Directory {
    /// Returns the response to `request`, which falls back on the [lost nodes](Self::set_hosts_lost_in_isolation) if
    /// it needs them. Returns `None` if the request rules that out. The catalog is left unchanged.
    pub fn respond_with_fallback(
        &mut self,
        request: &ReadRequest,
        outputs: &LatestCheckOutputs,
    ) -> Option<ReadResponse> {
        let lost_hosts = self.hosts_lost_in_isolation.clone();
        let offer = if lost_hosts.is_empty() { None } else { self.offer(request) };
        let Some(offer) = offer else { return Some(self.respond(request, outputs)) };
        // A filter can refer to `serfHealth` in many ways, so the request is evaluated again for each status.
        let offer_with_contact =
            self.with_liveness(&lost_hosts, Status::Passing, |this| this.offer(request))?;
        let covers_many_services = matches!(
            &request.endpoint,
            ReadEndpoint::HealthChecks(selector) if !matches!(selector, HealthCheckSelector::ByService(_))
        );
        let fallback_hosts = if covers_many_services {
            self.lost_hosts_with_last_instances()
        } else if offer < offer_with_contact {
            lost_hosts
        } else {
            BTreeSet::new()
        };
        let mut respond_as = |status| {
            self.with_liveness(&fallback_hosts, status, |this| {
                let is_emptied = offer < offer_with_contact && this.offer(request) <= Some(offer);
                (!is_emptied).then(|| this.respond(request, outputs))
            })
        };
        respond_as(Status::Warning).or_else(|| request.allows_stale.then(|| respond_as(Status::Passing))?)
    }

    /// Returns the lower-case names of the services that have a usable instance on a node that is up.
    pub(super) fn available_services(&self) -> BTreeSet<&str> {
        let is_available = |listed: &ListedInstance<'_>| {
            listed.host.status() == Status::Passing && listed.status() != Status::Critical
        };
        self.all_instances().filter(is_available).map(|listed| listed.service()).collect()
    }

    /// Returns the lost nodes with a healthy instance of a service that is available nowhere else.
    fn lost_hosts_with_last_instances(&self) -> BTreeSet<String> {
        let available = self.available_services();
        let is_last = |listed: ListedInstance<'_>| {
            listed.status() != Status::Critical && !available.contains(listed.service())
        };
        let lost_hosts = self.hosts_lost_in_isolation.iter();
        lost_hosts.filter(|name| self.instances_on_node(name).any(is_last)).cloned().collect()
    }

    /// Calls `read` while the `serfHealth` checks of the lost nodes `names` have `status`.
    fn with_liveness<T>(
        &mut self,
        names: &BTreeSet<String>,
        status: Status,
        read: impl FnOnce(&Self) -> T,
    ) -> T {
        self.override_liveness(names, status);
        let result = read(self);
        self.override_liveness(names, Status::Critical);
        result
    }

    fn override_liveness(&mut self, names: &BTreeSet<String>, status: Status) {
        for name in names {
            if let Some(host) = self.hosts.get_mut(name) {
                host.liveness = status;
            }
        }
    }

    /// Rates the response to `request`. Returns `None` unless it is a request under `health/`, because the
    /// other lists include a node whether or not it is up.
    fn offer(&self, request: &ReadRequest) -> Option<Offer> {
        let is_usable =
            |(_, host, instance): InstanceRef<'_>| host.status().max(instance.status()) != Status::Critical;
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
