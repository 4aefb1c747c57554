//! The clients that keep reading from an agent during a trial, and the count of their right and wrong answers.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::clients::service_lookup::lookup_instances;
use crate::cluster::network_namespaces::Machine;
use crate::results::run_history::{ListedHealth, LookupInterface};

/// The pause between two reads of one client, which leaves the agents some processor time.
const READ_SPACING: Duration = Duration::from_millis(2);

/// The answers of all clients, by interface.
#[derive(Default)]
pub(super) struct Tally(Mutex<BTreeMap<String, Counts>>);

#[derive(Default)]
struct Counts {
    right: usize,
    refused: usize,
    wrong: usize,
    first_wrong: Option<String>,
}

/// What one client expects of the agent on `machine`.
#[derive(Clone, Copy)]
pub(super) struct Reader {
    pub(super) tally: &'static Tally,
    pub(super) machine: Machine,
    /// Whether the agent is restarted too, so that it may be down or refuse lookups.
    pub(super) may_refuse: bool,
    /// A prefix for the names of the interfaces in the tally.
    pub(super) label: &'static str,
}

impl Tally {
    /// Creates a tally for clients that run until the process ends.
    pub(super) fn new_static() -> &'static Self {
        Box::leak(Box::default())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Counts>> {
        self.0.lock().expect("a panic ends the process")
    }

    /// Counts an answer of `interface`. If it is not right, `description` says what it was.
    pub(super) fn record(&self, interface: &str, is_right: bool, description: fmt::Arguments<'_>) {
        let mut by_interface = self.lock();
        let counts = by_interface.entry(interface.to_owned()).or_default();
        if is_right {
            counts.right += 1;
        } else {
            counts.wrong += 1;
            counts.first_wrong.get_or_insert_with(|| description.to_string());
        }
    }

    pub(super) fn is_clean(&self) -> bool {
        self.lock().values().all(|counts| counts.wrong == 0 && counts.right > 0)
    }

    pub(super) fn format_table(&self) -> String {
        let mut table = format!("{:<32}{:>10}{:>10}{:>10}\n", "INTERFACE", "RIGHT", "REFUSED", "WRONG");
        for (interface, Counts { right, refused, wrong, first_wrong }) in self.lock().iter() {
            let first_wrong = first_wrong.as_deref().unwrap_or_default();
            let _ = writeln!(table, "{interface:<32}{right:>10}{refused:>10}{wrong:>10}  {first_wrong}");
        }
        table
    }
}

impl Reader {
    /// Calls `read` with increasing numbers in the agent's namespace, until the process ends.
    fn repeat(self, mut read: impl FnMut(&AgentClient, usize) + Send + 'static) {
        thread::spawn(move || {
            self.machine.enter_namespace().expect("the machine exists");
            let client = if self.may_refuse { AgentClient::new() } else { AgentClient::for_polling() };
            for round in 0.. {
                read(&client, round);
                thread::sleep(READ_SPACING);
            }
        });
    }

    fn judge<T: fmt::Debug>(self, interface: &str, answer: &Result<T>, is_right: impl FnOnce(&T) -> bool) {
        let interface = format!("{}{interface}", self.label);
        let is_denial =
            |error: &anyhow::Error| matches!(error.downcast_ref(), Some(ureq::Error::StatusCode(404)));
        match answer {
            Err(error) if self.may_refuse && !is_denial(error) => {
                self.tally.lock().entry(interface).or_default().refused += 1;
            }
            Err(error) => self.tally.record(&interface, false, format_args!("{:?}: {error}", self.machine)),
            Ok(answer) => self.tally.record(
                &interface,
                is_right(answer),
                format_args!("{:?}: {answer:?}", self.machine),
            ),
        }
    }

    /// Keeps looking up `services` through every interface. Each must have the given number of live instances.
    pub(super) fn look_up_services(self, services: Vec<(String, usize)>) {
        let total_count: usize = services.iter().map(|(_, count)| count).sum();
        self.repeat(move |client, round| {
            let (service, count) = &services[round % services.len()];
            for interface in LookupInterface::CLUSTER_WIDE {
                let expected_count =
                    if interface == LookupInterface::HttpCatalog { total_count } else { *count };
                self.judge(
                    &format!("{interface:?}"),
                    &lookup_instances(client, interface, service),
                    |instances| {
                        instances.len() == expected_count
                            && instances.values().all(|health| *health == ListedHealth::Live)
                    },
                );
            }
            let pick = client.get_text(&format!("/v1/services/{service}/pick"));
            self.judge("Pick", &pick, Option::is_some);
            let path = format!("/v1/sd/prometheus?service={service}");
            let targets = client.get_json::<Vec<Value>>(HTTP_ADDRESS, &path);
            let is_live = |group: &&Value| group["labels"]["__meta_tidings_live"] == "true";
            let live_count = targets.map(|groups| groups.iter().filter(is_live).count());
            self.judge("Prometheus", &live_count, |live_count| live_count == count);
        });
    }

    /// Keeps reading `owner`'s keys `data/0` to `data/{key_count - 1}`, one by one and as a list.
    pub(super) fn read_keys(self, owner: String, key_count: usize) {
        self.repeat(move |client, round| {
            // A large stride samples the early and the late versions equally often.
            let index = round * 617 % key_count;
            self.judge("KeyRead", &client.get_text(&format!("/v1/kv/{owner}/data/{index}")), Option::is_some);
            if round % 32 == 0 {
                let list =
                    client.get_json::<Value>(HTTP_ADDRESS, &format!("/v1/kv?owner={owner}&prefix=data/"));
                let listed_count = list.map(|list| list[0]["entries"].as_array().map_or(0, Vec::len));
                self.judge("KeyList", &listed_count, |count| *count == key_count);
            }
        });
    }

    /// Follows the event stream, on which the kinds of event in `forbidden` must not appear.
    pub(super) fn follow_events(self, forbidden: &'static [&'static str]) {
        self.repeat(move |client, _| {
            let result = client.read_events(HTTP_ADDRESS, "/v1/events", &mut String::new(), |data| {
                let event = serde_json::from_str::<Value>(data).map_err(Into::into);
                self.judge("Events", &event, |event| forbidden.iter().all(|kind| event["type"] != *kind));
            });
            self.judge("Events", &result, |()| self.may_refuse);
        });
    }
}
