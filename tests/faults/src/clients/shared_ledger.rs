//! Writes and reads shared keys, and judges the answers by what the agents have confirmed.
//!
//! Each key is set once and perhaps deleted, so the right answer does not depend on the order of concurrent writes.
//! A read may be stale until its write has *settled*, which means that every running agent has shown it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use fastrand::Rng;
use serde_json::Value;

use crate::clients::agent_api::{AgentClient, HTTP_ADDRESS};
use crate::cluster::network_namespaces::Machine;
use crate::results::finding_class::FindingClass::{self, Stuck, Wrong};
use crate::test_run::sleep_secs;

const SETTLING_TIMEOUT: Duration = Duration::from_secs(60);
/// Keeps a long run within the limit on names.
const MAX_KEYS: usize = 1_500;

/// Whether each key has to exist. A key whose last write has an unknown outcome is left out.
type Expectations = BTreeMap<String, bool>;

#[derive(Default)]
pub(crate) struct SharedLedger(Mutex<State>);

#[derive(Default)]
struct State {
    key_count: usize,
    confirmed: Expectations,
    settled: Expectations,
    read_count: usize,
    violations: BTreeSet<String>,
}

impl SharedLedger {
    /// Starts a writer that pauses for `pause_secs`, and a reader that is twice as busy.
    pub(crate) fn start_clients(&'static self, machine: Machine, pause_secs: f64, mut rng: Rng) {
        repeat_on(machine, pause_secs, move || _ = self.write(&mut rng));
        repeat_on(machine, pause_secs / 2.0, move || self.read(machine));
    }

    /// Sets a new key or deletes an old one, at the agent in the calling thread's namespace. Returns whether the
    /// write was confirmed.
    pub(crate) fn write(&self, rng: &mut Rng) -> bool {
        let mut state = self.lock();
        // Half of the keys are never deleted, because even a failed attempt ends the checks of its key.
        let is_deletable = |key: &str| key.ends_with(['0', '2', '4', '6', '8']);
        let existing: Vec<_> =
            state.confirmed.iter().filter(|(key, exists)| **exists && is_deletable(key)).collect();
        let (method, key) = match rng.choice(existing).filter(|_| rng.u32(..3) == 0) {
            Some((key, _)) => ("DELETE", key.clone()),
            None if state.key_count >= MAX_KEYS => return false,
            None => {
                state.key_count += 1;
                ("PUT", format!("ledger/{}", state.key_count))
            }
        };
        state.confirmed.remove(&key);
        state.settled.remove(&key);
        drop(state);
        let response = AgentClient::new().send_for_json(method, &format!("/v1/shared/{key}?wait=2s"), &key);
        let is_confirmed = response.is_ok_and(|body| body["confirmed"] == true && body["stamp"].is_u64());
        if is_confirmed {
            self.lock().confirmed.insert(key, method == "PUT");
        }
        is_confirmed
    }

    /// Checks that the agent in the calling thread's namespace either refuses to list the keys, or shows all
    /// settled writes.
    fn read(&self, machine: Machine) {
        let expected = self.lock().settled.clone();
        if let Ok(mistake) = self.find_mistake(&expected) {
            let mut state = self.lock();
            state.read_count += 1;
            state
                .violations
                .extend(mistake.map(|mistake| format!("{Wrong}: machine {} {mistake}", machine.0)));
        }
    }

    /// Waits until the agents on `machines` show all writes that have been confirmed so far.
    pub(crate) fn settle(&self, machines: impl IntoIterator<Item = Machine>) {
        let mut expected = self.lock().confirmed.clone();
        let deadline = Instant::now() + SETTLING_TIMEOUT;
        for machine in machines {
            while let Some(mistake) = machine.run_inside(|| self.find_mistake(&expected)).transpose() {
                if !self.lock().violations.is_empty() {
                    return;
                }
                if Instant::now() > deadline {
                    let mistake = mistake.unwrap_or_else(|error| format!("fails with {error}"));
                    self.add_violation(
                        Stuck,
                        &format!("a minute after the faults, machine {} {mistake}", machine.0),
                    );
                    return;
                }
                sleep_secs(0.1);
            }
        }
        let mut state = self.lock();
        expected.retain(|key, exists| state.confirmed.get(key) == Some(exists));
        state.settled = expected;
    }

    pub(crate) fn add_violation(&self, class: FindingClass, violation: &str) {
        self.lock().violations.insert(format!("{class}: {violation}"));
    }

    /// Prints the outcome, and returns whether it is clean.
    pub(crate) fn report(&self, run_name: &str) -> bool {
        let State { settled, read_count, violations, .. } = &*self.lock();
        for violation in violations.iter().take(10) {
            println!("  {violation}");
        }
        let outcome = if violations.is_empty() { "clean" } else { "FAILED" };
        println!("{run_name}: {outcome}; {} keys and {read_count} listings were judged", settled.len());
        violations.is_empty()
    }

    fn find_mistake(&self, expected: &Expectations) -> anyhow::Result<Option<String>> {
        let listing: Value = AgentClient::new().get_json(HTTP_ADDRESS, "/v1/shared?prefix=ledger/")?;
        let entries = listing["keys"].as_array().into_iter().flatten();
        let listed: BTreeSet<_> = entries
            .filter(|entry| entry["key"] == entry["value"])
            .filter_map(|entry| entry["key"].as_str())
            .collect();
        let state = self.lock();
        // A deletion may have begun during the request.
        let mut binding = expected.iter().filter(|&(key, exists)| state.confirmed.get(key) == Some(exists));
        let wrong = binding.find(|&(key, &exists)| listed.contains(key.as_str()) != exists);
        Ok(wrong.map(|(key, &exists)| {
            format!("{} key {key}", if exists { "denies the" } else { "shows the deleted" })
        }))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("a panic ends the process")
    }
}

fn repeat_on(machine: Machine, pause_secs: f64, mut action: impl FnMut() + Send + 'static) {
    thread::spawn(move || {
        machine.enter_namespace().expect("the namespace exists");
        loop {
            action();
            sleep_secs(pause_secs);
        }
    });
}

/// Returns whether the agent on `machine` may be of a release that has shared keys.
pub(crate) fn has_shared_keys(machine: &Machine) -> bool {
    !matches!(machine.run_inside(|| AgentClient::new().get_text("/v1/shared")), Ok(None))
}
