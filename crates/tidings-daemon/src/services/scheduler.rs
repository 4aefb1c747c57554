//! Runs the tasks of local instances: probes, TTL and removal timers, host name lookups, and the watches of
//! listeners. It serves the native and the Consul API alike, and decides nothing itself.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tidings::Node;
use tidings::internal::net::has_address;
use tidings_api::timestamps::unix_time_ms;
use tidings_consul::Status;
use tokio::time::{Instant, sleep, sleep_until};

use crate::services::health_check::{
    CheckError, CheckErrorKind, consul, own_network, sleep_for_unpaused_duration,
};
use crate::services::instance::{Now, Probe, ProbeOutcome, Target, Task, TaskOutput, Work};
use crate::services::listening_sockets::ListeningSockets;

/// How often the agent checks whether a drained instance has restarted.
const RESTART_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often the agent looks for the listener of an instance without a check.
const LISTENER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The I/O and the clock that the state of an instance leaves out.
#[derive(Debug, Clone)]
pub(super) struct Scheduler {
    node: Node,
    /// The last address of the node that was seen to belong to this machine.
    last_local_node_ip: Arc<Mutex<Option<IpAddr>>>,
    /// The last reading of the listeners, which all instances share.
    last_sockets: Arc<Mutex<Option<(Instant, ListeningSockets)>>>,
}

/// Reads both clocks.
pub(super) fn now() -> Now {
    Now { instant: Instant::now(), unix_ms: unix_time_ms() }
}

impl Scheduler {
    pub(super) fn new(node: Node) -> Self {
        let scheduler = Self { node, last_local_node_ip: Arc::default(), last_sockets: Arc::default() };
        // The address may be gone by the first time that it matters.
        scheduler.has_been_local(scheduler.node.address());
        scheduler
    }

    /// Waits until `task` is due, and does its work.
    pub(super) async fn run(&self, task: Task) -> TaskOutput {
        if matches!(task.work, Work::Expire) {
            sleep_for_unpaused_duration(task.due.saturating_duration_since(Instant::now())).await;
        } else if task.due > Instant::now() {
            sleep_until(task.due).await;
        }
        match task.work {
            Work::Wake | Work::Expire => TaskOutput::Done,
            // Boxing keeps the many tasks that are only waiting small.
            Work::Probe(probe, target) => TaskOutput::Probed(Box::pin(self.probe(&probe, &target)).await),
            Work::ResolveHostname(lookup) => TaskOutput::Resolved(lookup.run().await),
            Work::AwaitRestart(process, target) => loop {
                sleep(RESTART_POLL_INTERVAL).await;
                if process.has_restarted(self.socket_address(&target)) {
                    break TaskOutput::Done;
                }
            },
            Work::AwaitListener { target, is_listening } => loop {
                sleep(LISTENER_POLL_INTERVAL).await;
                let address = self.socket_address(&target);
                // A reading can be old, or skip a socket while others come and go, so a change needs a second one.
                if self.had_listener(address) == is_listening
                    && ListeningSockets::observe_now(address) == Some(is_listening)
                {
                    break TaskOutput::Done;
                }
            },
        }
    }

    /// Returns whether a socket listened at `address` in a recent reading.
    fn had_listener(&self, address: SocketAddr) -> bool {
        let mut last = self.last_sockets.lock().unwrap_or_else(PoisonError::into_inner);
        last.take_if(|(read_at, _)| read_at.elapsed() >= LISTENER_POLL_INTERVAL);
        let read = || (Instant::now(), ListeningSockets::read().unwrap_or_default());
        last.get_or_insert_with(read).1.has_listener(address)
    }

    /// Returns where `target` listens now. The result can change, because the node's own address can.
    pub(super) fn socket_address(&self, target: &Target) -> SocketAddr {
        target.socket_address(self.node.address().ip())
    }

    async fn probe(&self, probe: &Probe, target: &Target) -> ProbeOutcome {
        let started_at = Instant::now();
        let pinned = target.pinned.as_ref();
        let mut result = match probe {
            Probe::Consul(check) => consul::run_check(check, pinned).await,
            Probe::Native(schedule) => {
                let address = self.socket_address(target);
                let uses_node_address = target.ip.is_none() && schedule.check.uses_instance_address();
                let was_local = uses_node_address && self.has_been_local(address);
                match schedule.run(address, pinned).await {
                    Ok(()) => Ok((Status::Passing, String::new())),
                    // If the machine has lost the address that was checked, a failure says nothing about the
                    // instance.
                    Err(_) if was_local && has_address(address) == Some(false) => {
                        Err(CheckError::inconclusive(
                            "the machine has lost the address of its node",
                            address.ip(),
                        ))
                    }
                    Err(error) => Err(error),
                }
            }
        };
        let duration = started_at.elapsed();
        if let Err(error) = &mut result
            && error.is_network_unreachable
        {
            let address = self.node.address();
            let node_ip = Some(address.ip()).filter(|ip| !ip.is_loopback() && self.has_been_local(address));
            if own_network::is_up(&self.node, node_ip).await.unwrap_or(false) {
                error.kind = CheckErrorKind::Unhealthy;
            }
        }
        ProbeOutcome { result, duration }
    }

    /// Returns whether `node_address` belongs to this machine, or did at an earlier probe. It never does if
    /// the node advertises the address of a NAT gateway.
    fn has_been_local(&self, node_address: SocketAddr) -> bool {
        let mut last_local_ip = self.last_local_node_ip.lock().unwrap_or_else(PoisonError::into_inner);
        if has_address(node_address) == Some(true) {
            *last_local_ip = Some(node_address.ip());
        }
        *last_local_ip == Some(node_address.ip())
    }
}
