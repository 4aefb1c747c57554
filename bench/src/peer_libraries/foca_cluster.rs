//! Implements `Cluster` for foca, as a discrete-event simulation around its state machines.

use std::cell::RefCell;
use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::Duration;

use foca::{AccumulatingRuntime, Member, OwnedNotification, Timer};
use tidings_core::Rng;

use crate::peer_libraries::foca_node::{FocaId, FocaNode, new_foca_node};
use crate::simulated_cluster::{
    Cluster, ClusterSetup, Conviction, LATENCY_RANGE_MICROS, ROUND_INTERVAL, TrafficTotals, UpdateArrival,
};
use crate::synthetic_data;

/// A simulated cluster of foca nodes.
pub(crate) struct FocaCluster {
    nodes: Vec<SimulatedNode>,
    event_queue: BinaryHeap<Reverse<ScheduledEvent>>,
    /// A counter that keeps events with the same due time in the order in which they were scheduled.
    last_sequence: u64,
    now: Duration,
    rng: Rng,
    loss_per_mille: u16,
    should_count_update_copies: bool,
    /// The payload of one update that is searched for in every message, to count how often the update is
    /// sent. `None` turns the counting off.
    tracked_payload: Option<String>,
    traffic: TrafficTotals,
    update_arrivals: Vec<UpdateArrival>,
    convictions: Vec<Conviction>,
    starts_with_full_membership: bool,
}

struct SimulatedNode {
    foca: FocaNode,
    received_update_ids: Rc<RefCell<Vec<u64>>>,
    is_up: bool,
    stalled_until: Duration,
}

struct ScheduledEvent {
    due_at: Duration,
    sequence: u64,
    node: usize,
    kind: NodeEvent,
}

enum NodeEvent {
    /// The simulated foca node starts.
    Start,
    /// The node announces itself to node 0 if it still knows no members.
    AnnounceToSeed,
    /// One of the node's timers fires.
    TimerFired(Timer<FocaId>),
    /// The node receives this packet.
    PacketReceived(Vec<u8>),
}

impl FocaCluster {
    fn schedule(&mut self, due_at: Duration, node: usize, kind: NodeEvent) {
        self.last_sequence += 1;
        self.event_queue.push(Reverse(ScheduledEvent { due_at, sequence: self.last_sequence, node, kind }));
    }

    fn random_duration(&mut self, max_duration: Duration) -> Duration {
        let micros = usize::try_from(max_duration.as_micros()).expect("the duration fits in usize");
        Duration::from_micros(self.rng.random_below(micros + 1) as u64)
    }

    fn handle_event(&mut self, ScheduledEvent { node, kind, .. }: ScheduledEvent) {
        let sim_node = &self.nodes[node];
        if !sim_node.is_up {
            return;
        }
        if sim_node.stalled_until > self.now {
            let resume_at = sim_node.stalled_until;
            self.schedule(resume_at, node, kind);
            return;
        }
        match kind {
            NodeEvent::Start if self.starts_with_full_membership => {
                let others: Vec<_> = (0..self.nodes.len()).filter(|&other| other != node).collect();
                self.drive_node(node, |foca, runtime| {
                    let members = others.into_iter().map(|other| Member::alive(FocaId::new(other)));
                    foca.apply_many(members, false, runtime)
                });
            }
            NodeEvent::Start => self.schedule(self.now, node, NodeEvent::AnnounceToSeed),
            NodeEvent::AnnounceToSeed => {
                if node != 0 && self.nodes[node].foca.num_members() == 0 {
                    self.drive_node(node, |foca, runtime| foca.announce(FocaId::new(0), runtime));
                    self.schedule(self.now + ROUND_INTERVAL, node, NodeEvent::AnnounceToSeed);
                }
            }
            NodeEvent::TimerFired(timer) => {
                self.drive_node(node, |foca, runtime| foca.handle_timer(timer, runtime));
            }
            NodeEvent::PacketReceived(bytes) => {
                self.drive_node(node, |foca, runtime| foca.handle_data(&bytes, runtime));
            }
        }
    }

    /// Calls `action` on the foca instance of `node`, and then processes the timers, packets and
    /// notifications that result.
    fn drive_node(
        &mut self,
        node: usize,
        action: impl FnOnce(&mut FocaNode, &mut AccumulatingRuntime<FocaId>) -> Result<(), foca::Error>,
    ) {
        let mut runtime = AccumulatingRuntime::new();
        // Errors are expected: foca returns one for a packet that is addressed to an identity that it has
        // since renewed.
        let _ = action(&mut self.nodes[node].foca, &mut runtime);
        while let Some((delay, timer)) = runtime.to_schedule() {
            self.schedule(self.now + delay, node, NodeEvent::TimerFired(timer));
        }
        while let Some((id, bytes)) = runtime.to_send() {
            self.send(id.node_number(), &bytes);
        }
        while let Some(notification) = runtime.to_notify() {
            self.record_conviction(node, &notification);
        }
        let received_updates = self.nodes[node].received_update_ids.take();
        let arrived_at = self.now;
        self.update_arrivals
            .extend(received_updates.into_iter().map(|update_id| UpdateArrival { update_id, arrived_at }));
    }

    fn send(&mut self, to: usize, bytes: &[u8]) {
        self.traffic.payload_bytes += bytes.len() as u64;
        if let Some(tracked_payload) = &self.tracked_payload {
            let tracked_payload = tracked_payload.as_bytes();
            self.traffic.update_copies_sent +=
                bytes.windows(tracked_payload.len()).filter(|window| *window == tracked_payload).count()
                    as u64;
        }
        if self.loss_per_mille > 0 && self.rng.random_ratio(self.loss_per_mille.into(), 1_000) {
            return;
        }
        let (min_latency, max_latency) = LATENCY_RANGE_MICROS;
        let jitter = self.random_duration(Duration::from_micros(u64::from(max_latency - min_latency)));
        let due_at = self.now + Duration::from_micros(min_latency.into()) + jitter;
        self.schedule(due_at, to, NodeEvent::PacketReceived(bytes.to_vec()));
    }

    /// Records a conviction (a declaration that a node has failed) if `notification` says that a member is
    /// down, or that `observer` itself was declared down.
    fn record_conviction(&mut self, observer: usize, notification: &OwnedNotification<FocaId>) {
        let subject = match notification {
            OwnedNotification::MemberDown(id) => id.node_number(),
            OwnedNotification::Rejoin(_) | OwnedNotification::Defunct => observer,
            OwnedNotification::MemberUp(_)
            | OwnedNotification::Rename(..)
            | OwnedNotification::Active
            | OwnedNotification::Idle => return,
        };
        self.convictions.push(Conviction { observer, subject, convicted_at: self.now });
    }
}

impl Cluster for FocaCluster {
    fn start(setup: &ClusterSetup) -> Self {
        let sim_node = |number| {
            let (foca, received_updates) =
                new_foca_node(number, setup.node_count, setup.failure_timeout, setup.seed + number as u64);
            SimulatedNode {
                foca,
                received_update_ids: received_updates,
                is_up: true,
                stalled_until: Duration::ZERO,
            }
        };
        let mut cluster = Self {
            nodes: (0..setup.node_count).map(sim_node).collect(),
            event_queue: BinaryHeap::new(),
            last_sequence: 0,
            now: Duration::ZERO,
            rng: Rng::new(setup.seed),
            loss_per_mille: 0,
            should_count_update_copies: setup.should_count_update_copies,
            tracked_payload: None,
            traffic: TrafficTotals::default(),
            update_arrivals: Vec::new(),
            convictions: Vec::new(),
            starts_with_full_membership: setup.starts_with_full_membership,
        };
        for number in 0..setup.node_count {
            let start_at = if setup.starts_with_full_membership {
                cluster.random_duration(ROUND_INTERVAL)
            } else {
                Duration::ZERO
            };
            cluster.schedule(start_at, number, NodeEvent::Start);
        }
        if setup.starts_with_full_membership {
            cluster.run_for(2 * ROUND_INTERVAL);
        }
        cluster.loss_per_mille = setup.loss_per_mille;
        cluster
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        while let Some(Reverse(next)) = self.event_queue.peek() {
            if next.due_at > end {
                break;
            }
            let Some(Reverse(next)) = self.event_queue.pop() else { break };
            self.now = next.due_at;
            self.handle_event(next);
        }
        self.now = end;
    }

    fn now(&self) -> Duration {
        self.now
    }

    fn write_update(&mut self, node: usize, update_id: u64) {
        let payload = synthetic_data::update_payload(update_id);
        self.drive_node(node, |foca, _| foca.add_broadcast(payload.as_bytes()).map(|_| ()));
        self.update_arrivals.retain(|arrival| arrival.update_id != update_id);
        if self.should_count_update_copies {
            self.tracked_payload = Some(payload);
        }
    }

    fn take_update_arrivals(&mut self) -> Vec<UpdateArrival> {
        std::mem::take(&mut self.update_arrivals)
    }

    fn crash(&mut self, node: usize) {
        self.nodes[node].is_up = false;
    }

    fn stall(&mut self, node: usize, duration: Duration) {
        self.nodes[node].stalled_until = self.now + duration;
    }

    fn take_convictions(&mut self) -> Vec<Conviction> {
        std::mem::take(&mut self.convictions)
    }

    fn traffic(&self) -> TrafficTotals {
        self.traffic
    }

    fn has_full_membership(&mut self) -> bool {
        let other_node_count = self.nodes.len() - 1;
        self.nodes.iter().filter(|node| node.is_up).all(|node| node.foca.num_members() >= other_node_count)
    }
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.due_at, self.sequence).cmp(&(other.due_at, other.sequence))
    }
}
