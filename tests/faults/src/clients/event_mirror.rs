//! A client that keeps a copy of the test keys and service keys from an agent's event stream.
//!
//! The copy is recorded after every event, which shows gaps that are too short for polling. It is also
//! recorded periodically, which shows a stream that has fallen behind.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;

use serde::Deserialize;

use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::service_lookup::NativeInstance;
use crate::clients::workload::{parse_key, parse_value};
use crate::cluster::service_layout::Service;
use crate::results::run_history::{Key, ListedHealth, Lookup, LookupInterface, Node, Port, Read, Value};
use crate::results::time_set::Span;
use crate::test_run::{TestRun, sleep_secs};

const SAMPLE_INTERVAL_SECS: f64 = 2.0;

#[derive(Deserialize)]
struct Event {
    #[serde(rename = "type")]
    kind: String,
    node: String,
    #[serde(default)]
    key: String,
    value: Option<String>,
}

/// The part of the copy that an event changed.
#[derive(Debug, PartialEq)]
enum Change {
    Key(Key),
    Service(Service),
}

struct MirroredInstance {
    service: Service,
    port: Port,
    health: ListedHealth,
}

#[derive(Default)]
struct Mirror {
    /// Whether the agent has finished sending its state, so that the copy is complete.
    is_synced: bool,
    values: BTreeMap<Key, Value>,
    /// The instances by node name and key.
    instances: BTreeMap<(String, String), MirroredInstance>,
}

/// Starts following the event stream of the agent in the calling thread's network namespace.
pub(crate) fn start(run: &'static TestRun, observer: Node) {
    let mirror = Arc::new(Mutex::new(Mirror::default()));
    let sampled_mirror = Arc::clone(&mirror);
    thread::spawn(move || follow_events(run, observer, &mirror));
    thread::spawn(move || {
        loop {
            sleep_secs(SAMPLE_INTERVAL_SECS);
            let mirror = sampled_mirror.lock().expect("a panic ends the process");
            mirror.record_keys(run, observer, None);
            mirror.record_instances(run, observer, None);
        }
    });
}

fn follow_events(run: &TestRun, observer: Node, mirror: &Mutex<Mirror>) {
    let client = AgentClient::new();
    let lock_mirror = || mirror.lock().expect("a panic ends the process");
    loop {
        // An unknown event ID requests the full state, once the agent has joined. The stream ends with an
        // error whenever the agent is killed.
        let _ = client.read_events(HTTP_ADDRESS, "/v1/events", &mut "none".to_owned(), |data| {
            let event = serde_json::from_str(data).expect("events are JSON");
            let mut mirror = lock_mirror();
            match mirror.apply(event) {
                Some(Change::Key(key)) => mirror.record_keys(run, observer, Some(key)),
                Some(Change::Service(service)) => mirror.record_instances(run, observer, Some(service)),
                None => {}
            }
        });
        *lock_mirror() = Mirror::default();
        sleep_secs(0.05);
    }
}

impl Mirror {
    /// Updates the copy as `docs/http.md` describes.
    fn apply(&mut self, event: Event) -> Option<Change> {
        match event.kind.as_str() {
            "gap" => *self = Self::default(),
            "synced" => self.is_synced = true,
            "forgotten" => {
                self.values.retain(|key, _| key.owner.to_string() != event.node);
                self.instances.retain(|(node, _), _| *node != event.node);
            }
            "set" | "deleted" => return self.apply_write(event),
            _ => {}
        }
        None
    }

    fn apply_write(&mut self, Event { node, key, value, .. }: Event) -> Option<Change> {
        if let Some(key) = parse_key(&node, &key) {
            match value {
                Some(text) => self.values.insert(key, parse_value(&text)),
                None => self.values.remove(&key),
            };
            return Some(Change::Key(key));
        }
        let ["service", service_name, _id] = key.split('/').collect::<Vec<_>>()[..] else { return None };
        let service = Service::ALL.into_iter().find(|service| service.to_string() == service_name)?;
        match value.and_then(|text| serde_json::from_str::<NativeInstance>(&text).ok()) {
            Some(instance) => {
                let mirrored =
                    MirroredInstance { service, port: instance.port, health: instance.listed_health() };
                self.instances.insert((node, key), mirrored)
            }
            None => self.instances.remove(&(node, key)),
        };
        Some(Change::Service(service))
    }

    /// Records the value of `key`, or of all keys for `None`.
    fn record_keys(&self, run: &TestRun, observer: Node, key: Option<Key>) {
        if !self.is_synced {
            return;
        }
        let entries = key.map_or_else(|| self.values.range(..), |key| self.values.range(key..=key));
        let values = entries.map(|(&key, &value)| (key, value)).collect();
        let read = Read { observer, time: Span::at(run.recorder.now()), is_from_events: true, key, values };
        run.recorder.lock_history().reads.push(read);
    }

    /// Records the instances of `service`, or of all services for `None`.
    fn record_instances(&self, run: &TestRun, observer: Node, service: Option<Service>) {
        if !self.is_synced {
            return;
        }
        let instances = self
            .instances
            .values()
            .filter(|instance| service.is_none_or(|service| instance.service == service));
        let answer = Ok(instances.map(|instance| (instance.port, instance.health)).collect());
        let time = Span::at(run.recorder.now());
        let lookup = Lookup { observer, interface: LookupInterface::Events, service, time, answer };
        run.recorder.lock_history().lookups.push(lookup);
    }
}
