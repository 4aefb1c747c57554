//! Hosts: machines with a few processors, which all nodes on them share.
//!
//! Without a host, a node has a processor of its own that takes no time. On a host, a node waits in line until a
//! processor is free. In its turn it does what is due and takes the datagrams that came in, up to a limit. Datagrams
//! that find a full socket are lost, as they are in a kernel.

use std::collections::VecDeque;
use std::time::Duration;

use tidings_core::Moment;

use crate::node::{Place, SimNode};
use crate::queue::What;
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
    pub const AT_REST: Duration = Duration::from_micros(450);
}

/// The number of a host in a simulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HostId(usize);

/// A host that runs.
#[derive(Debug)]
pub(crate) struct Running {
    host: Host,
    /// The share of each processor that is left to the nodes.
    left: f64,
    /// How many processors are busy.
    busy: usize,
    /// The nodes that have something to do, in the order in which that came.
    line: VecDeque<Place>,
    worked: Duration,
}

/// What a node on a host has to do.
#[derive(Debug, Default)]
pub(crate) struct Desk {
    host: Option<HostId>,
    inbox: VecDeque<What>,
    is_due: bool,
    is_in_line: bool,
    /// Since when it waits for a processor.
    since: Moment,
}

/// How many datagrams a node takes in a turn.
const BATCH: usize = 64;

impl Simulation {
    /// Adds a host without nodes.
    pub fn add_host(&mut self, host: Host) -> HostId {
        self.hosts.push(Running { host, left: 1.0, busy: 0, line: VecDeque::new(), worked: Duration::ZERO });
        HostId(self.hosts.len() - 1)
    }

    /// Lets nodes run on a host from now on.
    pub fn put_on_host(&mut self, host: HostId, places: &[Place]) {
        for place in places {
            self.nodes[place.0].desk.host = Some(host);
        }
    }

    /// Leaves only a `share` of its processors to the nodes of a host: something else takes the rest.
    pub fn leave_to_nodes(&mut self, host: HostId, share: f64) {
        self.hosts[host.0].left = share.clamp(0.000_1, 1.0);
    }

    /// How much processor time the nodes of a host took so far.
    #[must_use]
    pub fn worked(&self, host: HostId) -> Duration {
        self.hosts[host.0].worked
    }

    /// Lets `what` wait until its node gets a processor. Gives it back if the node has no host, or needs no processor
    /// for it.
    pub(crate) fn line_up(&mut self, place: Place, what: What) -> Option<What> {
        let now = self.now;
        let node = &mut self.nodes[place.0];
        let Some(host) = node.desk.host.filter(|_| node.core.is_some() && node.paused.is_none()) else {
            return Some(what);
        };
        match what {
            What::Saved { .. } | What::Free { .. } => return Some(what),
            What::Wake { life } if life != node.life || node.wake != now => return None,
            What::Wake { .. } => (node.wake, node.desk.is_due) = (Moment::NEVER, true),
            What::Arrival { .. } if node.desk.inbox.len() >= self.hosts[host.0].host.socket => {
                self.counts.overflowed += 1;
                return None;
            }
            What::Arrival { .. } | What::Stream { .. } => node.desk.inbox.push_back(what),
        }
        if !std::mem::replace(&mut node.desk.is_in_line, true) {
            node.desk.since = now;
            self.hosts[host.0].line.push_back(place);
            self.give_turns(host);
        }
        None
    }

    /// A processor of a host has nothing more to do.
    pub(crate) fn free_processor(&mut self, host: HostId) {
        self.hosts[host.0].busy -= 1;
        self.give_turns(host);
    }

    fn give_turns(&mut self, host: HostId) {
        while self.hosts[host.0].busy < self.hosts[host.0].host.processors {
            let Some(place) = self.hosts[host.0].line.pop_front() else { return };
            let datagrams = self.take_turn(place);
            let running = &mut self.hosts[host.0];
            let work = running.host.turn + running.host.datagram * datagrams;
            running.worked += work;
            running.busy += 1;
            let until = self.now + work.div_f64(running.left);
            self.put(until, place, What::Free { host });
        }
    }

    /// Lets a node do what it can in a turn. Returns how many datagrams it took and sent.
    fn take_turn(&mut self, place: Place) -> u32 {
        let sent = self.counts.messages();
        let mut taken = 0;
        self.touch(place);
        let waited = self.now.since(self.nodes[place.0].desk.since);
        if let Some(checker) = self.checker.as_mut().filter(|_| waited > Duration::from_millis(10)) {
            checker.is_away(self.now, place);
        }
        if std::mem::take(&mut self.nodes[place.0].desk.is_due) {
            self.wake(place);
        }
        while taken < BATCH
            && let Some(what) = self.nodes[place.0].desk.inbox.pop_front()
        {
            match what {
                What::Arrival { from, bytes } => self.arrive(place, from, bytes),
                What::Stream { end, what } => self.stream_happens(place, end, what),
                What::Saved { .. } | What::Wake { .. } | What::Free { .. } => {}
            }
            taken += 1;
        }
        let SimNode { desk, .. } = &mut self.nodes[place.0];
        desk.is_in_line = !desk.inbox.is_empty();
        desk.since = self.now;
        if let Some(host) = desk.host.filter(|_| desk.is_in_line) {
            self.hosts[host.0].line.push_back(place);
        }
        u32::try_from(taken as u64 + self.counts.messages() - sent).unwrap_or(u32::MAX)
    }
}
