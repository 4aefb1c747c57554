//! One agent of a measured cluster, as its clients see it.

use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use fastrand::Rng;
use serde_json::Value;

use crate::clients::agent_api::HTTP_ADDRESS;
use crate::clients::ballast::incompressible_text;
use crate::cluster::agent::Agent;
use crate::cluster::network_namespaces::{Machine, with_packets_dropped};
use crate::results::run_history::RequestOutcome;
use crate::test_run::sleep_secs;

/// How long a trial waits for the event that it times, in seconds. This is enough for the largest state to
/// cross the slowest link.
pub(super) const MEASUREMENT_TIMEOUT_SECS: f64 = 240.0;
const SETUP_TIMEOUT_SECS: f64 = 60.0;

#[derive(Debug, thiserror::Error)]
#[error("timed out waiting for {0}")]
pub(super) struct WaitTimeout(String);

impl Agent {
    pub(super) fn get(&self, path: &str) -> Result<Value> {
        self.machine().run_inside(|| self.client.get_json(HTTP_ADDRESS, path))
    }

    /// Repeats a request until the agent accepts it, because flow control may refuse it for a while.
    pub(super) fn send(&self, method: &str, path: &str, body: &str) -> Result<()> {
        self.machine().run_inside(|| {
            wait_for(&format!("{} to accept {method} {path}", self.name), || {
                self.client.send_request(method, HTTP_ADDRESS, path, body) == RequestOutcome::Acknowledged
            })
        })
    }

    pub(super) fn write_ballast(&self, key_count: usize, value_bytes: usize) -> Result<()> {
        let mut rng = Rng::with_seed(self.machine().0.into());
        for index in 0..key_count {
            let value = incompressible_text(value_bytes, &mut rng);
            self.send("PUT", &format!("/v1/kv/@self/ballast/{index}"), &value)?;
        }
        Ok(())
    }

    pub(super) fn has_key(&self, owner: &Self, key: &str) -> bool {
        self.get(&format!("/v1/kv/{}/{key}", owner.name)).is_ok()
    }

    pub(super) fn is_ready(&self) -> bool {
        self.machine().run_inside(|| self.client.get_text("/readyz")).is_ok()
    }

    pub(super) fn fails_status_check(&self) -> bool {
        self.run(&["status", "--check"], Command::output).is_ok_and(|output| !output.status.success())
    }
}

/// Returns the seconds from `start` until `condition` holds, or `None` after `timeout_secs`.
pub(super) fn secs_until(
    start: Instant,
    timeout_secs: f64,
    mut condition: impl FnMut() -> bool,
) -> Option<f64> {
    while !condition() {
        let elapsed_secs = start.elapsed().as_secs_f64();
        if elapsed_secs > timeout_secs {
            return None;
        }
        // An error of two percent keeps long waits cheap.
        sleep_secs((elapsed_secs / 50.0).max(0.02));
    }
    Some(start.elapsed().as_secs_f64())
}

/// Waits for a step of a trial's setup.
pub(super) fn wait_for(description: &str, condition: impl FnMut() -> bool) -> Result<()> {
    let waited = secs_until(Instant::now(), SETUP_TIMEOUT_SECS, condition);
    ensure!(waited.is_some(), WaitTimeout(description.to_owned()));
    Ok(())
}

pub(super) fn while_cut_off<T>(machine: Machine, action: impl FnOnce() -> T) -> Result<T> {
    let rules = ["iifname", "oifname"].map(|field| format!("{field} port{}", machine.0));
    with_packets_dropped(0, &rules, action)
}
