//! Simulated hosts, whose nodes compete for a few shared processors. Hosts are used to simulate CPU overload.
//!
//! A node without a host does all its work in zero time. A node on a host waits in a run queue until a
//! processor is free, and then uses one time slice to handle its timer and a limited number of datagrams.
//! Datagrams that arrive at a full socket buffer are dropped, as in a kernel.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_core::Moment;

use crate::event_queue::SimEvent;
use crate::sim_node::{NodeIndex, SimNode};
use crate::simulation::Simulation;

/// The capacity of a simulated host, and the CPU cost of its nodes' work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Host {
    /// The number of processors, and thus of nodes that can run at the same time.
    pub processors: usize,
    /// The fixed CPU cost of each time slice, for waking the node's process and refilling its CPU caches.
    pub turn: Duration,
    /// The CPU time that a node needs for each datagram that it receives or sends.
    pub datagram: Duration,
    /// The maximum number of datagrams that can wait in a node's socket buffer.
    pub socket: usize,
}

impl Default for Host {
    /// Returns a host with two processors. Its CPU costs roughly match those measured for real agents: a
    /// thousand idle agents use half of one processor.
    fn default() -> Self {
        Self {
            processors: 2,
            turn: Duration::from_micros(120),
            datagram: Duration::from_micros(15),
            socket: 256,
        }
    }
}

impl Host {
    /// The CPU time that an idle node needs per gossip interval, for its own round and for replying to one
    /// peer's round.
    pub const IDLE_CPU_PER_INTERVAL: Duration = Duration::from_micros(450);
}

/// The identifier of a host within a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostId(usize);

/// The run queue and processor usage of one simulated host.
#[derive(Debug)]
pub(crate) struct HostScheduler {
    host_config: Host,
    /// The fraction of each processor that is available to the nodes, above 0 and at most 1.
    available_cpu_share: f64,
    /// The number of processors that are currently running a node.
    busy_processors: usize,
    /// The nodes that are waiting for a processor, in the order in which they became runnable.
    run_queue: VecDeque<NodeIndex>,
    cpu_time_used: Duration,
}

/// A node's host, and the work that the node has pending while it waits for one of the host's processors.
#[derive(Debug, Default)]
pub(crate) struct NodeSchedulingState {
    host: Option<HostId>,
    pending_events: VecDeque<SimEvent>,
    is_timer_due: bool,
    is_in_run_queue: bool,
    /// When the node last entered the run queue.
    queued_at: Moment,
}

impl NodeSchedulingState {
    /// Returns how long the node has been waiting for a processor, if it is.
    pub(crate) fn wait_time(&self, now: Moment) -> Option<Duration> {
        self.is_in_run_queue.then(|| now.since(self.queued_at))
    }
}

/// The maximum number of datagrams and stream events that a node handles in one time slice.
const MAX_DATAGRAMS_PER_TIME_SLICE: usize = 64;

impl Simulation {
    /// Adds a host that has no nodes yet, and returns its id.
    pub fn add_host(&mut self, host: Host) -> HostId {
        self.hosts.push(HostScheduler {
            host_config: host,
            available_cpu_share: 1.0,
            busy_processors: 0,
            run_queue: VecDeque::new(),
            cpu_time_used: Duration::ZERO,
        });
        HostId(self.hosts.len() - 1)
    }

    /// Moves the given nodes to `host`, so that they share its processors from now on.
    pub fn assign_to_host(&mut self, host: HostId, node_indices: &[NodeIndex]) {
        for node_index in node_indices {
            self.nodes[node_index.0].cpu_scheduling.host = Some(host);
        }
    }

    /// Limits the nodes on `host` to the fraction `share` of each processor, as if other processes used the
    /// rest.
    pub fn set_cpu_share(&mut self, host: HostId, share: f64) {
        self.hosts[host.0].available_cpu_share = share.clamp(0.000_1, 1.0);
    }

    /// Returns the total CPU time that the nodes on `host` have used so far.
    #[must_use]
    pub fn cpu_time_used(&self, host: HostId) -> Duration {
        self.hosts[host.0].cpu_time_used
    }

    /// Queues `event` until its node gets a processor. Returns the event instead, to be handled immediately,
    /// if the event needs no processor or if the node has no host, is down or is paused.
    pub(crate) fn queue_for_processor(&mut self, node_index: NodeIndex, event: SimEvent) -> Option<SimEvent> {
        let now = self.now;
        let node = &mut self.nodes[node_index.0];
        let Some(host) = node.cpu_scheduling.host.filter(|_| node.core.is_some() && node.pause.is_none())
        else {
            return Some(event);
        };
        match event {
            SimEvent::SaveCompleted { .. }
            | SimEvent::SharedSaveCompleted { .. }
            | SimEvent::SegmentDue(_)
            | SimEvent::PortCheckAttempted(_)
            | SimEvent::ProcessorFreed { .. } => return Some(event),
            SimEvent::TimerFired { boot_count }
                if boot_count != node.boot_count || node.next_timer_at != now =>
            {
                return None;
            }
            SimEvent::TimerFired { .. } => {
                node.next_timer_at = Moment::NEVER;
                node.cpu_scheduling.is_timer_due = true;
            }
            SimEvent::DatagramArrived { .. }
                if node.cpu_scheduling.pending_events.len() >= self.hosts[host.0].host_config.socket =>
            {
                self.traffic_counts.overflowed += 1;
                return None;
            }
            SimEvent::DatagramArrived { .. }
            | SimEvent::StreamEvent { .. }
            | SimEvent::PortsFoundClosed(_) => {
                node.cpu_scheduling.pending_events.push_back(event);
            }
        }
        if !node.cpu_scheduling.is_in_run_queue {
            node.cpu_scheduling.is_in_run_queue = true;
            node.cpu_scheduling.queued_at = now;
            self.hosts[host.0].run_queue.push_back(node_index);
            self.dispatch_run_queue(host);
        }
        None
    }

    /// Releases one processor of `host` at the end of a time slice, and runs the next waiting node.
    pub(crate) fn release_processor(&mut self, host: HostId) {
        self.hosts[host.0].busy_processors -= 1;
        self.dispatch_run_queue(host);
    }

    fn dispatch_run_queue(&mut self, host: HostId) {
        while self.hosts[host.0].busy_processors < self.hosts[host.0].host_config.processors {
            let Some(node_index) = self.hosts[host.0].run_queue.pop_front() else { return };
            let datagram_count = self.run_time_slice(node_index);
            let scheduler = &mut self.hosts[host.0];
            let cpu_time = scheduler.host_config.turn + scheduler.host_config.datagram * datagram_count;
            scheduler.cpu_time_used += cpu_time;
            scheduler.busy_processors += 1;
            let busy_until = self.now + cpu_time.div_f64(scheduler.available_cpu_share);
            self.schedule_event(busy_until, node_index, SimEvent::ProcessorFreed { host });
        }
    }

    /// Runs a node for one time slice. Returns the number of datagrams that it received and sent.
    fn run_time_slice(&mut self, node_index: NodeIndex) -> u32 {
        let sent_before = self.traffic_counts.messages();
        let mut received_count = 0;
        self.mark_node_for_recheck(node_index);
        let wait_time = self.now.since(self.nodes[node_index.0].cpu_scheduling.queued_at);
        if wait_time > Duration::from_millis(10)
            && let Some(checker) = &mut self.checker
        {
            checker.on_node_delayed(self.now, node_index);
        }
        if std::mem::take(&mut self.nodes[node_index.0].cpu_scheduling.is_timer_due) {
            self.on_timer(node_index);
        }
        while received_count < MAX_DATAGRAMS_PER_TIME_SLICE
            && let Some(event) = self.nodes[node_index.0].cpu_scheduling.pending_events.pop_front()
        {
            match event {
                SimEvent::DatagramArrived { from, bytes } => self.receive_datagram(node_index, from, bytes),
                SimEvent::StreamEvent { endpoint, event } => {
                    self.on_stream_event(node_index, endpoint, event);
                }
                SimEvent::PortsFoundClosed(check) => self.on_ports_found_closed(node_index, check),
                SimEvent::SaveCompleted { .. }
                | SimEvent::SharedSaveCompleted { .. }
                | SimEvent::SegmentDue(_)
                | SimEvent::PortCheckAttempted(_)
                | SimEvent::TimerFired { .. }
                | SimEvent::ProcessorFreed { .. } => {}
            }
            received_count += 1;
        }
        let SimNode { cpu_scheduling: scheduling, .. } = &mut self.nodes[node_index.0];
        scheduling.is_in_run_queue = !scheduling.pending_events.is_empty();
        scheduling.queued_at = self.now;
        if scheduling.is_in_run_queue
            && let Some(host) = scheduling.host
        {
            self.hosts[host.0].run_queue.push_back(node_index);
        }
        u32::try_from(received_count as u64 + self.traffic_counts.messages() - sent_before)
            .unwrap_or(u32::MAX)
    }
}
