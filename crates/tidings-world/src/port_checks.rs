//! Simulated port checks, with which the crash watch asks a peer's machine whether the peer's process is gone.
//!
//! Like the library's driver, a check sends a few empty datagrams, and tries a TCP connection once one of them
//! is refused. The peer's kernel sends the refusals, so they need a running machine and a link that works in
//! both directions. A paused process keeps its ports open.

use std::time::Duration;

use tidings_core::PortCheck;

use crate::event_queue::SimEvent;
use crate::network::{DatagramMetadata, StreamFault};
use crate::sim_node::NodeIndex;
use crate::simulation::Simulation;

/// The time from the first attempt to the second. Each further attempt waits three times as long.
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(5);
const MAX_ATTEMPTS: u32 = 5;

/// A port check that a node's driver is running.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RunningPortCheck {
    request: PortCheck,
    /// The boot count of the node that runs the check.
    boot_count: u32,
    failed_attempts: u32,
}

impl Simulation {
    pub(crate) fn start_port_check(&mut self, node_index: NodeIndex, request: PortCheck) {
        self.trace.record_event_as_text(self.now, node_index, format_args!("port check {}", request.address));
        self.traffic_counts.port_checks += 1;
        let boot_count = self.nodes[node_index.0].boot_count;
        let check = RunningPortCheck { request, boot_count, failed_attempts: 0 };
        let target = self.node_at_address(check.request.address);
        let arrival_at = self.now + self.network.sample_latency(&mut self.rng, node_index, target);
        self.schedule_event(arrival_at, node_index, SimEvent::PortCheckAttempted(check));
    }

    /// Decides one attempt of the check that `node_index` runs, and schedules the result or the next attempt.
    pub(crate) fn on_port_check_attempted(&mut self, node_index: NodeIndex, mut check: RunningPortCheck) {
        let Some(target) = self.node_at_address(check.request.address) else { return };
        if let Some(delay) = self.sample_refusal_delay(node_index, target) {
            self.schedule_event(self.now + delay, node_index, SimEvent::PortsFoundClosed(check));
            return;
        }
        let retry_at = self.now + FIRST_RETRY_DELAY * 3_u32.pow(check.failed_attempts);
        check.failed_attempts += 1;
        if check.failed_attempts < MAX_ATTEMPTS {
            self.schedule_event(retry_at, node_index, SimEvent::PortCheckAttempted(check));
        }
    }

    /// Returns the time until `requester` has both refusals from the machine of `target`, or `None` if this
    /// attempt does not get them.
    fn sample_refusal_delay(&mut self, requester: NodeIndex, target: NodeIndex) -> Option<Duration> {
        if self.is_up(target) || self.nodes[target.0].is_machine_down {
            return None;
        }
        let mut delay = match self.network.stream_fault(requester, target) {
            StreamFault::Stalled => return None,
            StreamFault::Slow(delay) => delay,
            StreamFault::None | StreamFault::Refused | StreamFault::Broken(_) => Duration::ZERO,
        };
        for (from, to) in [(requester, target), (target, requester)] {
            let datagram = DatagramMetadata { sent_at: self.now(), from, to, len: 0 };
            let effects = self.network.sample_link_effects(&mut self.rng, datagram);
            if effects.is_lost || effects.is_corrupted {
                return None;
            }
            delay += effects.extra_delay;
        }
        // The ICMP error, the TCP SYN and its reset have yet to cross the link.
        for (from, to) in [(target, requester), (requester, target), (target, requester)] {
            delay += self.network.sample_latency(&mut self.rng, from, Some(to));
        }
        Some(delay)
    }

    pub(crate) fn on_ports_found_closed(&mut self, node_index: NodeIndex, check: RunningPortCheck) {
        if self.is_up(node_index) && self.nodes[node_index.0].boot_count == check.boot_count {
            let address = check.request.address;
            self.trace.record_event_as_text(self.now, node_index, format_args!("ports closed {address}"));
            self.drive_core(node_index, |core, now| core.handle_ports_closed(now, check.request));
        }
    }
}
