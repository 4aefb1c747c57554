//! Hosts: machines with a few processors, which all nodes on them share.
//!
//! Without a host, a node has a processor of its own that takes no time. On a host, a node waits in line until a
//! processor is free. In its turn it does what is due and takes the datagrams that came in, up to a limit. Datagrams
//! that find a full socket are lost, as they are in a kernel.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_core::Moment;

use crate::node::{NodeIndex, SimNode};
use crate::queue::SimEvent;
use crate::simulation::Simulation;

/// What a host can do, and what its nodes need of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Host {
    /// How many nodes run at a time.
    pub processors: usize,
    /// The processor time of a turn: the process wakes, and finds its memory cold.
    pub turn: Duration,
    /// The processor time for each datagram that a node takes, and for each that it sends.
    pub datagram: Duration,
    /// Most datagrams that wait at the socket of a node.
    pub socket: usize,
}

impl Default for Host {
    /// Two processors, and about what agents were measured to need of them: a thousand at rest take half of one.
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
    /// What a node needs in an interval in which nothing happens: a round of its own, and its part in one of another node.
    pub const IDLE_CPU_PER_INTERVAL: Duration = Duration::from_micros(450);
}

/// The number of a host in a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostId(usize);

/// A host that runs.
#[derive(Debug)]
pub(crate) struct HostScheduler {
    spec: Host,
    /// The share of each processor that is left to the nodes.
    available_cpu_share: f64,
    /// How many processors are busy.
    busy_processors: usize,
    /// The nodes that have something to do, in the order in which that came.
    run_queue: VecDeque<NodeIndex>,
    cpu_time_used: Duration,
}

/// What a node on a host has to do.
#[derive(Debug, Default)]
pub(crate) struct SchedulingState {
    host: Option<HostId>,
    inbox: VecDeque<SimEvent>,
    is_timer_due: bool,
    is_queued: bool,
    /// Since when it waits for a processor.
    queued_at: Moment,
}

/// How many datagrams a node takes in a turn.
const MAX_DATAGRAMS_PER_TURN: usize = 64;

impl Simulation {
    /// Adds a host without nodes.
    pub fn add_host(&mut self, host: Host) -> HostId {
        self.hosts.push(HostScheduler {
            spec: host,
            available_cpu_share: 1.0,
            busy_processors: 0,
            run_queue: VecDeque::new(),
            cpu_time_used: Duration::ZERO,
        });
        HostId(self.hosts.len() - 1)
    }

    /// Lets nodes run on a host from now on.
    pub fn assign_to_host(&mut self, host: HostId, places: &[NodeIndex]) {
        for place in places {
            self.nodes[place.0].scheduling.host = Some(host);
        }
    }

    /// Leaves only a `share` of its processors to the nodes of a host: something else takes the rest.
    pub fn set_cpu_share(&mut self, host: HostId, share: f64) {
        self.hosts[host.0].available_cpu_share = share.clamp(0.000_1, 1.0);
    }

    /// How much processor time the nodes of a host took so far.
    #[must_use]
    pub fn cpu_time_used(&self, host: HostId) -> Duration {
        self.hosts[host.0].cpu_time_used
    }

    /// Lets `what` wait until its node gets a processor. Gives it back if the node has no host, or needs no processor
    /// for it.
    pub(crate) fn queue_for_processor(&mut self, place: NodeIndex, what: SimEvent) -> Option<SimEvent> {
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let Some(host) = node.scheduling.host.filter(|_| node.core.is_some() && node.pause.is_none()) else {
            return Some(what);
        };
        match what {
            SimEvent::SaveCompleted { .. } | SimEvent::ProcessorFreed { .. } => return Some(what),
            SimEvent::TimerFired { boot_count: life }
                if life != node.boot_count || node.next_timer_at != now =>
            {
                return None;
            }
            SimEvent::TimerFired { .. } => {
                (node.next_timer_at, node.scheduling.is_timer_due) = (Moment::NEVER, true);
            }
            SimEvent::DatagramArrived { .. }
                if node.scheduling.inbox.len() >= self.hosts[host.0].spec.socket =>
            {
                self.counts.overflowed += 1;
                return None;
            }
            SimEvent::DatagramArrived { .. } | SimEvent::StreamEvent { .. } => {
                node.scheduling.inbox.push_back(what);
            }
        }
        if !std::mem::replace(&mut node.scheduling.is_queued, true) {
            node.scheduling.queued_at = now;
            self.hosts[host.0].run_queue.push_back(place);
            self.dispatch_run_queue(host);
        }
        None
    }

    /// A processor of a host has nothing more to do.
    pub(crate) fn free_processor(&mut self, host: HostId) {
        self.hosts[host.0].busy_processors -= 1;
        self.dispatch_run_queue(host);
    }

    fn dispatch_run_queue(&mut self, host: HostId) {
        while self.hosts[host.0].busy_processors < self.hosts[host.0].spec.processors {
            let Some(place) = self.hosts[host.0].run_queue.pop_front() else { return };
            let datagrams = self.run_time_slice(place);
            let running = &mut self.hosts[host.0];
            let work = running.spec.turn + running.spec.datagram * datagrams;
            running.cpu_time_used += work;
            running.busy_processors += 1;
            let until = self.now + work.div_f64(running.available_cpu_share);
            self.schedule_event(until, place, SimEvent::ProcessorFreed { host });
        }
    }

    /// Lets a node do what it can in a turn. Returns how many datagrams it took and sent.
    fn run_time_slice(&mut self, place: NodeIndex) -> u32 {
        let sent = self.counts.messages();
        let mut taken = 0;
        self.mark_changed(place);
        let waited = self.now.since(self.nodes[place.0].scheduling.queued_at);
        if let Some(checker) = self.checker.as_mut().filter(|_| waited > Duration::from_millis(10)) {
            checker.on_stall(self.now, place);
        }
        if std::mem::take(&mut self.nodes[place.0].scheduling.is_timer_due) {
            self.on_timer(place);
        }
        while taken < MAX_DATAGRAMS_PER_TURN
            && let Some(what) = self.nodes[place.0].scheduling.inbox.pop_front()
        {
            match what {
                SimEvent::DatagramArrived { from, bytes } => self.receive_datagram(place, from, bytes),
                SimEvent::StreamEvent { endpoint: end, event: what } => {
                    self.on_stream_event(place, end, what);
                }
                SimEvent::SaveCompleted { .. }
                | SimEvent::TimerFired { .. }
                | SimEvent::ProcessorFreed { .. } => {}
            }
            taken += 1;
        }
        let SimNode { scheduling: desk, .. } = &mut self.nodes[place.0];
        desk.is_queued = !desk.inbox.is_empty();
        desk.queued_at = self.now;
        if let Some(host) = desk.host.filter(|_| desk.is_queued) {
            self.hosts[host.0].run_queue.push_back(place);
        }
        u32::try_from(taken as u64 + self.counts.messages() - sent).unwrap_or(u32::MAX)
    }
}
