//! The answers to questions, as JSON that Consul's clients read.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value, json};

use crate::check::Status;
use crate::directory::{Directory, Entry, Host, Told};
use crate::names;
use crate::question::{Checks, Question, Read};

/// The release of Consul whose API this is. Clients compare it with what they need.
const VERSION: &str = "1.15.0";

type Found<'a> = (&'a str, &'a Host, &'a Entry);

impl Directory {
    /// What a client that asks gets. `None` if there is no such thing.
    #[must_use]
    pub fn answer(&self, question: &Question) -> Option<Value> {
        let found = |name: Option<&str>| self.chosen(question, name);
        let all = match &question.read {
            Read::Own => self.own(),
            Read::Host => json!({}),
            Read::Leader => json!(self.leader()),
            Read::Peers => self.leader().into_iter().collect(),
            Read::Datacenters => json!([self.datacenter]),
            Read::Members => self.members(),
            Read::OwnServices => {
                let own = self.of(None).into_iter().filter(|(node, ..)| *node == self.me);
                let own = own.map(|found| (found.2.service.id.clone(), self.local(found)));
                Value::Object(own.filter(|(_, service)| question.takes(service)).collect())
            }
            Read::OwnService(id) => {
                let own = self
                    .of(None)
                    .into_iter()
                    .find(|(node, _, entry)| *node == self.me && entry.service.id == *id);
                self.local(own?)
            }
            Read::OwnChecks => {
                let own = self.of(None).into_iter().filter(|(node, ..)| *node == self.me);
                let checks = own.flat_map(|found| {
                    found.2.checks.iter().map(move |one| (one.id.clone(), check(found.0, one, Some(found.2))))
                });
                Value::Object(checks.filter(|(_, check)| question.takes(check)).collect())
            }
            Read::Nodes => self
                .hosts
                .iter()
                .filter(|_| !question.has_node_meta)
                .map(|(name, host)| self.node(name, host))
                .filter(|node| question.takes(node))
                .collect(),
            Read::Node(name) => {
                let Some((name, host)) = self.find_host(name) else { return Some(Value::Null) };
                let node = self.node(name, host);
                let services = found(None).into_iter().filter(|(node, ..)| node == name);
                let services = services.map(|found| (found.2.service.id.clone(), service(found)));
                let services: Map<_, _> = services.filter(|(_, service)| question.takes(service)).collect();
                json!({"Node": node, "Services": services})
            }
            Read::Names => self.names(question),
            Read::Flat(name) => found(Some(name))
                .into_iter()
                .map(|found| self.flat(found))
                .filter(|one| question.takes(one))
                .collect(),
            Read::Health(name) => {
                let is_wanted = |found: &Found<'_>| {
                    !question.is_passing
                        || found.1.is_up && found.2.checks.iter().all(|one| one.status == Status::Passing)
                };
                let wanted = found(Some(name)).into_iter().filter(is_wanted).map(|found| self.entry(found));
                wanted.filter(|one| question.takes(one)).collect()
            }
            Read::Checks(which) => self.checks(question, which),
            Read::None => json!([]),
            Read::NoKey => return None,
        };
        Some(all)
    }

    /// The instances that a question is about.
    fn chosen<'a>(&'a self, question: &Question, name: Option<&str>) -> Vec<Found<'a>> {
        // No node of Tidings has metadata, and so none has what is asked for.
        if question.has_node_meta {
            return Vec::new();
        }
        let has_tag =
            |entry: &Entry, tag: &str| entry.service.tags.iter().any(|own| own.eq_ignore_ascii_case(tag));
        let mut all = self.of(name);
        all.retain(|(_, _, entry)| question.tags.iter().all(|tag| has_tag(entry, tag)));
        if let Some(near) = &question.near {
            let near = if near == "_agent" { &self.me } else { near };
            let near = self.find_host(near).map(|(name, _)| name.as_str());
            all.sort_by_key(|(node, ..)| Some(*node) != near);
        }
        all
    }

    fn leader(&self) -> Option<String> {
        self.hosts.get(&self.me).map(|host| std::net::SocketAddr::new(host.address, 8300).to_string())
    }

    fn own(&self) -> Value {
        let address = self.hosts.get(&self.me).map(|host| host.address.to_string()).unwrap_or_default();
        json!({
            "Config": {
                "Datacenter": self.datacenter, "PrimaryDatacenter": self.datacenter, "NodeName": self.me, "NodeID": names::node_id(&self.me),
                "Revision": concat!("tidings-", env!("CARGO_PKG_VERSION")), "Server": false, "Version": VERSION,
            },
            "DebugConfig": {}, "Coord": null, "Stats": {}, "Meta": {},
            "Member": {"Name": self.me, "Addr": address, "Port": 8301, "Tags": {}, "Status": 1},
        })
    }

    fn members(&self) -> Value {
        let member = |(name, host): (&String, &Host)| {
            let status = if host.is_up { 1 } else { 4 };
            json!({"Name": name, "Addr": host.address, "Port": 8301, "Tags": {"dc": self.datacenter}, "Status": status})
        };
        self.hosts.iter().map(member).collect()
    }

    fn node(&self, name: &str, host: &Host) -> Value {
        json!({
            "ID": names::node_id(name), "Node": name, "Address": host.address, "Datacenter": self.datacenter,
            "TaggedAddresses": {"lan": host.address, "wan": host.address}, "Meta": {}, "CreateIndex": 1, "ModifyIndex": 1,
        })
    }

    /// The names of all services, with the tags of their instances.
    fn names(&self, question: &Question) -> Value {
        let mut all = BTreeMap::<&str, BTreeSet<&str>>::new();
        for found @ (_, _, entry) in self.chosen(question, None) {
            if question.has_filter() && !question.takes(&self.flat(found)) {
                continue;
            }
            all.entry(&entry.service.name).or_default().extend(entry.service.tags.iter().map(String::as_str));
        }
        json!(all)
    }

    fn local(&self, found: Found<'_>) -> Value {
        let mut service = service(found);
        service["Datacenter"] = json!(self.datacenter);
        service
    }

    fn entry(&self, found: Found<'_>) -> Value {
        let (node, host, entry) = found;
        let checks = entry.checks.iter().map(|one| check(node, one, Some(entry)));
        let checks: Vec<_> = std::iter::once(of_node(node, host)).chain(checks).collect();
        json!({"Node": self.node(node, host), "Service": service(found), "Checks": checks})
    }

    /// An instance as the catalogue has it, with all fields in one object.
    fn flat(&self, found: Found<'_>) -> Value {
        let mut flat = self.node(found.0, found.1);
        flat["NodeMeta"] = flat["Meta"].take();
        let Value::Object(service) = service(found) else { return flat };
        for (name, value) in service {
            match name.as_str() {
                "Service" => flat["ServiceName"] = value,
                "CreateIndex" | "ModifyIndex" => flat[name] = value,
                _ => flat[format!("Service{name}")] = value,
            }
        }
        if let Value::Object(flat) = &mut flat {
            flat.remove("Meta");
        }
        flat
    }

    fn checks(&self, question: &Question, which: &Checks) -> Value {
        let name = if let Checks::OfService(name) = which { Some(name.as_str()) } else { None };
        let of_nodes = self.hosts.iter().filter(|_| name.is_none() && !question.has_node_meta);
        let of_nodes = of_nodes.map(|(name, host)| of_node(name, host));
        let services = self.chosen(question, name);
        let of_services = services
            .into_iter()
            .flat_map(|(node, _, entry)| entry.checks.iter().map(move |one| check(node, one, Some(entry))));
        let node = if let Checks::OfNode(name) = which { self.find_host(name) } else { None };
        let is_wanted = |check: &Value| match which {
            Checks::OfService(_) | Checks::All => true,
            Checks::OfNode(_) => node.is_some_and(|(node, _)| check["Node"] == **node),
            Checks::OfStatus(status) => check["Status"] == status.as_str(),
        };
        of_nodes.chain(of_services).filter(|check| is_wanted(check) && question.takes(check)).collect()
    }
}

fn service((_, host, Entry { service, is_at_node, .. }): Found<'_>) -> Value {
    let address = if *is_at_node { host.address.to_string() } else { service.address.clone() };
    json!({
        "ID": service.id, "Service": service.name, "Tags": service.tags, "Meta": service.meta, "Port": service.port, "Address": address,
        "TaggedAddresses": service.tagged_addresses, "Weights": service.weights, "EnableTagOverride": false,
        "CreateIndex": 1, "ModifyIndex": 1,
    })
}

/// The check that each node of Consul has.
fn of_node(node: &str, host: &Host) -> Value {
    let (status, output) = if host.is_up {
        (Status::Passing, "Agent alive and reachable")
    } else {
        (Status::Critical, "Agent not live or unreachable")
    };
    let id = "serfHealth".to_owned();
    let name = "Serf Health Status".to_owned();
    check(node, &Told { id, name, status, output: output.to_owned(), notes: String::new() }, None)
}

fn check(node: &str, check: &Told, of: Option<&Entry>) -> Value {
    let service = of.map(|entry| &entry.service);
    json!({
        "Node": node, "CheckID": check.id, "Name": check.name, "Status": check.status, "Notes": check.notes, "Output": check.output,
        "ServiceID": service.map_or("", |one| &one.id), "ServiceName": service.map_or("", |one| &one.name),
        "ServiceTags": service.map_or(&[][..], |one| &one.tags), "Type": "", "Definition": {}, "CreateIndex": 1, "ModifyIndex": 1,
    })
}
