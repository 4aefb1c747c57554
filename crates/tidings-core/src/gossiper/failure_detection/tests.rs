//! Tests of single rules of the failure detector. Each feeds one node exactly the events that its rule is about,
//! which a simulated cluster rarely produces without another rule stepping in.

mod evidence;
mod outages;
mod probes;
mod verdicts;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::gossiper::{Gossiper, Identity};
use crate::internal::SimulatorHooks;
use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::detection_rules::DetectionRules;
use crate::types::config::Config;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState::{self, Live, Unreachable};
use crate::types::time::{Moment, Time, WallClock};
use crate::types::version::{Heartbeat, HeartbeatState};
use crate::wire::message::{Body, Evidence};
use crate::wire::transport::Transmit;

const SECOND: Duration = Duration::from_secs(1);

fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A node on a reliable network, whose rounds and timers run only when a test says so.
struct Observer {
    node: Gossiper,
    peers: Vec<NodeId>,
    now: Time,
}

impl Observer {
    fn with_peers(count: u8) -> Self {
        let now = Time { moment: Moment::default(), wall: WallClock(1_700_000_000_000) };
        let start = |number: u8| {
            let name = NodeName::new(&format!("node-{number}")).unwrap();
            let identity = Identity { name, address: ([10, 0, 1, number], 8434).into(), saved: None };
            Gossiper::new(Config::new("test"), identity, 7, now).unwrap()
        };
        let peers: Vec<_> = (1..=count).map(start).collect();
        let mut node = start(0);
        node.warm_start(now, &Gossiper::warm_start_nodes(&peers));
        for _ in 0..1_000 {
            node.detector.probe_loss.record_answer();
        }
        let mut observer =
            Self { node, peers: peers.iter().map(|peer| peer.cluster.local_id()).collect(), now };
        observer.hear_all_except(&[]);
        observer.wait(millis(1));
        observer
    }

    fn detection(&mut self) -> FailureDetection<'_> {
        self.node.detection_handler(self.now)
    }

    fn rules(&self) -> DetectionRules<'_> {
        self.node.detection_rules(self.now.moment)
    }

    fn wait(&mut self, duration: Duration) {
        self.now.moment = self.now.moment + duration;
        self.node.rounds.advance_clock(self.now);
    }

    /// Receives a new heartbeat of `peer` that claims to be `age` old.
    fn hear(&mut self, peer: NodeId, age: Duration) {
        let known = self.node.heartbeat_state(peer).unwrap();
        let heartbeat = HeartbeatState { heartbeat: Heartbeat(known.heartbeat.0 + 3), ..known };
        let authored_at = self.now.moment - age;
        self.detection().on_any_message();
        self.detection().on_heartbeat(peer, heartbeat, authored_at);
    }

    fn hear_all_except(&mut self, silent: &[NodeId]) {
        for peer in self.peers.clone().into_iter().filter(|peer| !silent.contains(peer)) {
            self.hear(peer, Duration::ZERO);
        }
    }

    /// Lets `count` probes of each of `peers` fail, 300 ms apart.
    fn fail_probes(&mut self, peers: &[NodeId], count: u32) {
        for _ in 0..count {
            for &peer in peers {
                let sent_at = self.now.moment;
                self.detection().record_failed_probe(peer, sent_at);
            }
            self.wait(millis(300));
        }
    }

    /// Returns a report that the probes of `reporters` have been failing for `duration`.
    fn evidence(&self, peer: NodeId, reporters: &[NodeId], duration: Duration) -> Evidence {
        let heartbeat = self.node.cluster.endpoint(peer).unwrap().heartbeat_entry(peer, self.now.moment);
        let accusers = reporters.iter().map(|&reporter| (reporter, 8)).collect();
        Evidence { heartbeat, since: duration, until: Duration::ZERO, accusers }
    }

    fn report(&mut self, peer: NodeId, reporters: &[NodeId], duration: Duration) {
        let evidence = self.evidence(peer, reporters, duration);
        self.detection().on_any_message();
        self.detection().merge_evidence(&evidence);
    }

    /// Gathers enough evidence for a verdict on the first peer within 2.4 seconds, and returns that peer.
    fn lose_first_peer(&mut self) -> NodeId {
        let peers = self.peers.clone();
        self.detection().on_any_message();
        self.wait(millis(1));
        self.fail_probes(&peers[..1], 8);
        self.hear_all_except(&peers[..1]);
        self.report(peers[0], &peers[1..], 2 * SECOND);
        peers[0]
    }

    /// Evaluates all peers, and returns the state of `peer`.
    fn judge(&mut self, peer: NodeId) -> MemberState {
        self.detection().evaluate_due_nodes();
        self.node.member_state(peer).unwrap()
    }

    /// Returns whether lookups omit `peer`, and checks that introductions agree.
    fn has_dropped(&mut self, peer: NodeId) -> bool {
        let is_unreachable = self.judge(peer) == Unreachable;
        let endpoint = self.node.cluster.endpoint(peer).unwrap();
        let is_dropped = is_unreachable || self.rules().unresponsive_nodes().excludes(endpoint.name());
        assert_eq!(endpoint.introduction(self.now.moment).is_unreachable, is_dropped);
        is_dropped
    }

    /// Removes and returns the queued probes that are due within `duration`.
    fn probes_within(&mut self, duration: Duration) -> BTreeSet<NodeId> {
        self.node.detector.begin_round(64);
        std::iter::from_fn(|| self.node.detector.probe_queue.pop_due(self.now.moment + duration)).collect()
    }

    /// Removes and returns the datagrams that the node has sent.
    fn sent(&mut self) -> Vec<Body> {
        let to_body = |action| {
            let Transmit::Datagram { message, .. } = action else { panic!("{action:?}") };
            message.body
        };
        self.node.outbox.transmits.drain(..).map(to_body).collect()
    }

    /// Returns, for each node in the next broadcast, whether it is reported as failing rather than as alive.
    fn broadcast(&mut self) -> Vec<(NodeId, bool)> {
        self.wait(millis(100));
        let evidence = self.detection().poll_evidence_broadcast();
        evidence.iter().map(|evidence| (evidence.heartbeat.id, !evidence.accusers.is_empty())).collect()
    }
}
