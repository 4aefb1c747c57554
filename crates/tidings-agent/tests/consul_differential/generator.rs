//! Generates sequences of requests from a random seed.
//!
//! Names and IDs come from short lists, so that requests often refer to the same instance or check. All
//! checks are TTL checks that outlast the sequence, because the two systems run probes at different times.

use fastrand::Rng;
use serde_json::{Value, json};

use crate::request::{NODES, Request};

const ROUNDS: usize = 3;
const WRITES_PER_ROUND: usize = 7;
const READS_PER_ROUND: usize = 10;

const SERVICE_NAMES: &[&str] = &["web", "web", "Web", "user.rpc", "user-rpc"];
const QUERIED_NAMES: &[&str] = &["web", "web", "Web", "WEB", "user.rpc", "User-RPC", "missing"];
const SERVICE_IDS: &[&str] = &["web", "a1", "Pay:80"];
const CHECK_IDS: &[&str] = &["alive", "disk"];
const STATUSES: &[&str] = &["passing", "warning", "critical"];
const TAGS: &[&str] = &["v1", "V1", "primary", "env=prod", "urlprefix-/a b", "é"];
const TEXTS: &[&str] = &["", "ok", "disk <90 %> \"full\""];

/// Conditions on a service. `{}` stands for the prefix that selects the service in an endpoint's items.
const SERVICE_CONDITIONS: &[&str] = &[
    "{}Meta.env == prod",
    "{}Meta[\"env\"] != \"dev\"",
    "env in {}Meta",
    "{}Meta is empty",
    "v1 in {}Tags",
    "{}Tags not contains `env=prod`",
    "{}Tags is not empty",
    "{}Port == 80",
    "{}Port != 0",
    "{}Kind == \"\"",
    "{}ID matches \"^[a-z]+[0-9]$\"",
    "eb in {}ID",
    "{}Address == \"127.0.0.2\"",
    "{}Weights.Passing == 7",
    "{}EnableTagOverride == true",
    "{}Nope != 1",
];
/// Conditions on a check, with a prefix as in [`SERVICE_CONDITIONS`].
const CHECK_CONDITIONS: &[&str] = &[
    "{}Status == critical",
    "{}Status != passing",
    "{}CheckID == alive",
    "{}CheckID not matches `^service:`",
    "{}ServiceName == web",
    "primary in {}ServiceTags",
    "{}Type == ttl",
    "{}Notes == ok",
    "{}Node == n2",
];
/// Conditions on a node, with a prefix as in [`SERVICE_CONDITIONS`].
const NODE_CONDITIONS: &[&str] = &["{}Node == n1", "{}Datacenter != dc1", "{}Meta.rack == r1"];

/// The conditions that an endpoint's filter may use, each list with its selector prefix.
type FilterVocabulary = &'static [(&'static str, &'static [&'static str])];

/// Returns the requests of the sequence with the given seed.
pub(crate) fn generate_sequence(seed: u64) -> Vec<Request> {
    let mut generator = Generator { rng: Rng::with_seed(seed), registrations: Vec::new() };
    let mut requests = Vec::new();
    for _ in 0..ROUNDS {
        requests.extend((0..WRITES_PER_ROUND).flat_map(|_| generator.write()));
        requests.extend((0..READS_PER_ROUND).map(|_| generator.read()));
    }
    requests.push(Request::get(0, "health/state/", "any"));
    requests
}

fn service_id(service: &Value) -> &str {
    service["ID"].as_str().or(service["Name"].as_str()).expect("a service has a name")
}

struct Generator {
    rng: Rng,
    /// The node and the body of each service registration so far.
    registrations: Vec<(usize, Value)>,
}

impl Generator {
    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        self.rng.choice(choices).expect("there is a choice").clone()
    }

    fn one_in(&mut self, count: u32) -> bool {
        self.rng.u32(..count) == 0
    }

    /// Sets `field` to one of the values in the array `choices`, or leaves it out.
    fn maybe_set(&mut self, object: &mut Value, field: &str, choices: &Value) {
        if self.rng.bool() {
            object[field] = self.pick(choices.as_array().expect("an array"));
        }
    }

    fn write(&mut self) -> Vec<Request> {
        if self.registrations.is_empty() || self.one_in(3) {
            let node = self.rng.usize(..NODES.len());
            let service = self.service();
            self.registrations.push((node, service.clone()));
            return self.registration(node, service);
        }
        let (node, service) = self.rng.choice(&self.registrations).expect("a registration").clone();
        if self.one_in(4) { self.registration(node, service) } else { vec![self.update(node, &service)] }
    }

    /// Returns a request that changes the registered `service`, one of its checks, or its node.
    fn update(&mut self, node: usize, service: &Value) -> Request {
        let id = service_id(service);
        let check_id = self.check_id_of(id, service);
        match self.rng.u32(..11) {
            0 => Request::put(node, "agent/service/deregister/", id),
            1 | 2 => self.maintenance(Request::put(node, "agent/service/maintenance/", id)),
            3 => self.maintenance(Request::put(node, "agent/maintenance", "")),
            4 => {
                let mut check = json!({ "Name": self.pick(CHECK_IDS), "ServiceID": id, "TTL": "10m" });
                self.maybe_set(&mut check, "ID", &json!(CHECK_IDS));
                self.maybe_set(&mut check, "Status", &json!(STATUSES));
                Request::put(node, "agent/check/register", "").with_body(check)
            }
            5 => Request::put(node, "agent/check/deregister/", &check_id),
            6 => Request::put(node, "agent/check/update/", &check_id)
                .with_body(json!({ "Status": self.pick(STATUSES), "Output": self.pick(TEXTS) })),
            _ => {
                let route = self.pick(&["agent/check/pass/", "agent/check/warn/", "agent/check/fail/"]);
                Request::put(node, route, &check_id).with_param("note", self.pick(TEXTS))
            }
        }
    }

    /// Returns the ID of a check that `service` is likely to have.
    fn check_id_of(&mut self, id: &str, service: &Value) -> String {
        if self.one_in(4) {
            self.pick(CHECK_IDS).to_owned()
        } else if service["Checks"].is_array() {
            format!("service:{id}:{}", self.rng.u32(1..=2))
        } else {
            format!("service:{id}")
        }
    }

    fn maintenance(&mut self, request: Request) -> Request {
        request.with_param("enable", self.pick(&["true", "false"])).with_param("reason", self.pick(TEXTS))
    }

    /// Returns the requests that register `service`. They avoid two differences that the manual lists: in
    /// Consul 1.7.3, checks that are not replaced keep the instance's earlier name and tags, and replacing
    /// the checks ends maintenance mode.
    fn registration(&mut self, node: usize, service: Value) -> Vec<Request> {
        let id = service_id(&service);
        let may_change_name_or_tags = self.registrations.iter().any(|(earlier_node, earlier)| {
            let is_same_instance = *earlier_node == node && service_id(earlier) == id;
            is_same_instance && (earlier["Name"] != service["Name"] || earlier["Tags"] != service["Tags"])
        });
        let end_maintenance =
            Request::put(node, "agent/service/maintenance/", id).with_param("enable", "false");
        let register = Request::put(node, "agent/service/register", "").with_body(service);
        if may_change_name_or_tags || self.one_in(5) {
            vec![end_maintenance, register.with_param("replace-existing-checks", "true")]
        } else {
            vec![register]
        }
    }

    fn service(&mut self) -> Value {
        let mut service = json!({ "Name": self.pick(SERVICE_NAMES), "Port": self.pick(&[80, 80, 8080, 0]) });
        let tags = json!([[], [self.pick(TAGS)], [self.pick(TAGS), self.pick(TAGS), self.pick(TAGS)]]);
        self.maybe_set(&mut service, "ID", &json!(SERVICE_IDS));
        // Consul's catalogue would confuse the default ID `Web` with `web`, although its agents do not.
        if service["Name"] == "Web" {
            service["ID"] = self.pick(SERVICE_IDS).into();
        }
        self.maybe_set(&mut service, "Tags", &tags);
        self.maybe_set(&mut service, "Address", &json!(["", "127.0.0.2", "::1", "localhost"]));
        self.maybe_set(&mut service, "Meta", &json!([{}, { "env": "prod" }, { "env": "dev", "zone": "a" }]));
        self.maybe_set(&mut service, "Weights", &json!([null, { "Passing": 7, "Warning": 0 }]));
        self.maybe_set(&mut service, "EnableTagOverride", &json!([false, true]));
        if !self.one_in(4) {
            service["Check"] = self.check();
        }
        if self.one_in(4) {
            service["Checks"] = (0..self.rng.u32(..3)).map(|_| self.check()).collect();
        }
        if self.one_in(6) {
            let (field, unusual_value) = self.pick(&[
                ("Check", json!({ "HTTP": null, "TTL": null, "Interval": null })),
                ("Check", json!({ "TTL": "soon" })),
                ("Check", json!({ "TTL": "10m", "Status": "fine" })),
                ("Proxy", json!({ "MeshGateway": {}, "Expose": {} })),
                ("TaggedAddresses", json!({ "wan": { "Address": "127.0.0.3", "Port": 443 } })),
                ("Weights", json!({ "Passing": -1, "Warning": 1 })),
                ("Address", json!("0.0.0.0")),
                ("Port", json!("eighty")),
            ]);
            service[field] = unusual_value;
        }
        service
    }

    fn check(&mut self) -> Value {
        let mut check = json!({ "TTL": "10m" });
        self.maybe_set(&mut check, "Status", &json!(STATUSES));
        self.maybe_set(&mut check, "Name", &json!(["", "Heartbeat"]));
        self.maybe_set(&mut check, "Notes", &json!(TEXTS));
        if self.one_in(4) {
            check["CheckID"] = self.pick(CHECK_IDS).into();
        }
        check
    }

    fn read(&mut self) -> Request {
        const SERVICE: FilterVocabulary = &[("", SERVICE_CONDITIONS)];
        const CHECK: FilterVocabulary = &[("", CHECK_CONDITIONS)];
        const NODE: FilterVocabulary = &[("", NODE_CONDITIONS)];
        const CATALOG_ENTRY: FilterVocabulary = &[("Service", SERVICE_CONDITIONS)];
        const HEALTH_ENTRY: FilterVocabulary =
            &[("Service.", SERVICE_CONDITIONS), ("Checks.", CHECK_CONDITIONS), ("Node.", NODE_CONDITIONS)];
        const NODE_NAMES: &[&str] = &["n1", "n2", "N2", "missing"];

        let (route, subjects, vocabulary): (_, &[&str], FilterVocabulary) = match self.rng.u32(..20) {
            0 => ("agent/services", &[""], SERVICE),
            1 => ("agent/checks", &[""], CHECK),
            2 => ("agent/service/", SERVICE_IDS, &[]),
            3 => ("agent/health/service/id/", SERVICE_IDS, &[]),
            4 => ("agent/health/service/name/", QUERIED_NAMES, &[]),
            5 => ("catalog/services", &[""], &[]),
            6 => ("catalog/nodes", &[""], NODE),
            7 => ("catalog/node/", NODE_NAMES, SERVICE),
            8 => ("catalog/node-services/", NODE_NAMES, SERVICE),
            9 => ("health/node/", NODE_NAMES, CHECK),
            10 => ("health/checks/", QUERIED_NAMES, CHECK),
            11 => ("health/state/", STATUSES, CHECK),
            12 | 13 => ("catalog/service/", QUERIED_NAMES, CATALOG_ENTRY),
            _ => ("health/service/", QUERIED_NAMES, HEALTH_ENTRY),
        };
        let mut request = Request::get(self.rng.usize(..NODES.len()), route, self.pick(subjects));
        if !vocabulary.is_empty() && self.rng.bool() {
            request = request.with_param("filter", &self.filter(vocabulary, 2));
        }
        while self.one_in(3) {
            let tag = self.pick(TAGS);
            let passing = self.pick(&["", "true", "false"]);
            let other = self.pick(&[("dc", "dc1"), ("stale", ""), ("node-meta", "rack:r1")]);
            let (name, value) = self.pick(&[("tag", tag), ("passing", passing), other]);
            request = request.with_param(name, value);
        }
        request
    }

    fn filter(&mut self, vocabulary: FilterVocabulary, max_depth: u32) -> String {
        if max_depth == 0 || self.rng.bool() {
            let (prefix, conditions) = self.pick(vocabulary);
            return self.pick(conditions).replace("{}", prefix);
        }
        let operand = self.filter(vocabulary, max_depth - 1);
        match self.pick(&["not", "and", "or"]) {
            "not" => format!("not ({operand})"),
            operator => format!("{operand} {operator} {}", self.filter(vocabulary, max_depth - 1)),
        }
    }
}
