//! Builds the lists of health checks under `health/state`, `health/node` and `health/checks`.

use std::cell::LazyCell;

use super::json_array::JsonArray;
use crate::health_check::Status;
use crate::request::{HealthCheckSelector, ReadRequest};
use crate::response_items::CheckItem;
use crate::service_catalog::{CatalogInstance, CatalogNode, Directory, InstanceRef, ListedInstance};

/// Something that has health checks.
enum CheckOwner<'a> {
    Node(&'a str, &'a CatalogNode),
    Instance(ListedInstance<'a>),
    /// An instance of a service that is available elsewhere, on a lost node that the response falls back on for
    /// another service. A list has one `serfHealth` per node, so this instance's own checks must keep clients away.
    Unneeded(ListedInstance<'a>),
}

impl CheckOwner<'_> {
    fn node(&self) -> &str {
        match self {
            Self::Node(node, _) => node,
            Self::Instance(listed) | Self::Unneeded(listed) => listed.node,
        }
    }

    fn for_each_check(
        &self,
        request: &ReadRequest,
        selector: &HealthCheckSelector,
        mut visit: impl FnMut(&CheckItem<'_>, Option<InstanceRef<'_>>),
    ) {
        let is_selected = |check: &CheckItem<'_>| {
            !matches!(selector, HealthCheckSelector::ByStatus(status) if check.status != *status)
                && request.matches_filter(check)
        };
        match self {
            Self::Node(node, host) => {
                for check in CheckItem::of_node(node, host).filter(is_selected) {
                    visit(&check, None);
                }
            }
            Self::Instance(listed) => listed.read(|instance_ref @ (node, _, instance)| {
                for check in checks_of(node, instance).filter(is_selected) {
                    visit(&check, Some(instance_ref));
                }
            }),
            Self::Unneeded(listed) => listed.read(|(node, _, instance)| {
                for check in checks_of(node, instance).map(CheckItem::with_node_down).filter(is_selected) {
                    visit(&check, None);
                }
            }),
        }
    }
}

impl Directory {
    pub(super) fn checks_text(&self, request: &ReadRequest, selector: &HealthCheckSelector) -> String {
        let mut checks = JsonArray::new();
        for owner in self.ordered_check_owners(request, selector) {
            match owner {
                CheckOwner::Instance(listed)
                    if !request.has_filter() && selects_all_checks(selector, &listed) =>
                {
                    if listed.check_count() > 0 {
                        listed.append_checks_to(checks.begin_item(), |instance| {
                            joined_checks(listed.node, instance)
                        });
                    }
                }
                CheckOwner::Instance(_) | CheckOwner::Unneeded(_) | CheckOwner::Node(..) => {
                    owner.for_each_check(request, selector, |check, _| checks.push(check));
                }
            }
        }
        checks.finish()
    }

    /// Calls `visit` with each check that the request selects, and with the instance whose health it shows, if any.
    pub(super) fn for_each_check(
        &self,
        request: &ReadRequest,
        selector: &HealthCheckSelector,
        mut visit: impl FnMut(&CheckItem<'_>, Option<InstanceRef<'_>>),
    ) {
        for owner in self.ordered_check_owners(request, selector) {
            owner.for_each_check(request, selector, &mut visit);
        }
    }

    fn ordered_check_owners(
        &self,
        request: &ReadRequest,
        selector: &HealthCheckSelector,
    ) -> Vec<CheckOwner<'_>> {
        if request.excludes_all_nodes {
            return Vec::new();
        }
        let mut owners = self.check_owners(selector);
        self.move_near_node_first(request, &mut owners, CheckOwner::node);
        owners
    }

    /// Returns the nodes and then the instances that may have a check that `selector` selects.
    fn check_owners<'a>(&'a self, selector: &HealthCheckSelector) -> Vec<CheckOwner<'a>> {
        let nodes = self.hosts.iter().map(|(node, host)| CheckOwner::Node(node, host));
        let available = LazyCell::new(|| self.available_services());
        let to_owner = |listed: ListedInstance<'a>| {
            if listed.host.liveness == Status::Warning && available.contains(listed.service()) {
                CheckOwner::Unneeded(listed)
            } else {
                CheckOwner::Instance(listed)
            }
        };
        match selector {
            HealthCheckSelector::ByService(name) => self.instances_of_service(name).map(to_owner).collect(),
            HealthCheckSelector::ByNode(name) => {
                let Some((node, host)) = self.find_host(name) else { return Vec::new() };
                let instances = self.instances_on_node(node).map(to_owner);
                std::iter::once(CheckOwner::Node(node, host)).chain(instances).collect()
            }
            HealthCheckSelector::ByStatus(status) => {
                let instances = self
                    .all_instances()
                    .filter(|listed| listed.status() >= *status || listed.host.liveness == Status::Warning);
                nodes.chain(instances.map(to_owner)).collect()
            }
            HealthCheckSelector::All => nodes.chain(self.all_instances().map(to_owner)).collect(),
        }
    }
}

/// Returns whether `selector` is known to select every check of the instance, without parsing it.
fn selects_all_checks(selector: &HealthCheckSelector, listed: &ListedInstance<'_>) -> bool {
    let HealthCheckSelector::ByStatus(status) = selector else { return true };
    listed.status() == *status && (*status == Status::Passing || listed.check_count() == 1)
}

fn checks_of<'a>(node: &'a str, instance: &'a CatalogInstance) -> impl Iterator<Item = CheckItem<'a>> {
    instance.checks.iter().map(move |check| CheckItem::new(node, check, &instance.service))
}

fn joined_checks(node: &str, instance: &CatalogInstance) -> String {
    let to_text = |check| serde_json::to_string(&check).expect("text and numbers are JSON");
    checks_of(node, instance).map(to_text).collect::<Vec<_>>().join(",")
}
