//! Forged messages: implausible generations, versions and heartbeats, and state sent in another node's name.
//!
//! Each forgery must be either rejected or refuted by its victim, so that it has no lasting effect.

use std::time::Duration;

use tidings_core::internal::{
    Body, Delta, DeltaBatch, DeltaSpan, DigestEntry, Evidence, HeartbeatEntry, HeartbeatState, Introduction,
    MessageParts, Sender, Summary, Syn,
};
use tidings_core::{
    Config, Entry, EventKind, Generation, Heartbeat, Key, MemberState, Message, MessageCodec, NodeId, Value,
    Version,
};
use tidings_sim::{NodeIndex, Simulation};

use crate::{MINUTE, SECOND, are_mutually_live, config, member_state, start_cluster, value_text};

/// A peer that sends false claims about other nodes to one receiver, in messages with valid checksums.
struct Forger<'a> {
    sim: &'a mut Simulation,
    receiver: NodeIndex,
}

impl Forger<'_> {
    fn send(&mut self, body: Body) {
        let heartbeat_state = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(1) };
        let sender = Sender { id: NodeId(99), heartbeat: heartbeat_state, max: Version(0) };
        self.send_as(sender, body);
    }

    fn send_as(&mut self, sender: Sender, body: Body) {
        let bytes = MessageCodec::new("test").encode(&Message::new(sender, 7, body));
        self.sim.inject(self.receiver, NodeIndex(200).address(), &bytes);
    }

    /// Sends a forged generation, heartbeat and version for `subject` in three ways: in a digest, in a delta,
    /// and in the sender header of a message.
    fn send_forged_counters(&mut self, subject: NodeIndex, generation: u64, heartbeat: u64, version: u64) {
        let id = self.sim.name(subject).id();
        let generation = Generation(generation);
        let heartbeat = Heartbeat(heartbeat);
        let max_version = Version(version);
        let heartbeats = vec![HeartbeatEntry { id, generation, heartbeat, age: Duration::ZERO }];
        let digest_entries = vec![DigestEntry { id, generation, max: max_version }];
        self.send(Body::Syn(Syn { heartbeats, digest_entries, ..empty_syn() }));
        self.send(Body::Ack2(single_delta_batch(self.forged_delta(
            subject,
            generation,
            heartbeat,
            max_version,
            "forged",
        ))));
        let heartbeat_state = HeartbeatState { generation, heartbeat };
        self.send_as(Sender { id, heartbeat: heartbeat_state, max: max_version }, Body::Syn(empty_syn()));
    }

    fn forged_delta(
        &self,
        subject: NodeIndex,
        generation: Generation,
        heartbeat: Heartbeat,
        max_version: Version,
        key: &str,
    ) -> Delta {
        let name = self.sim.name(subject).clone();
        let forged_introduction = Introduction {
            name,
            address: subject.address(),
            heartbeat,
            age: Duration::ZERO,
            is_unreachable: false,
        };
        let entry = Entry::new(Some(Value::from("forged")), max_version);
        let entries = if max_version == Version(0) { vec![] } else { vec![(Key::new(key).unwrap(), entry)] };
        let owner = self.sim.name(subject).id();
        let introduction = Some(forged_introduction);
        let span = DeltaSpan::After(Version(0));
        Delta {
            owner,
            generation,
            introduction,
            span,
            through: max_version,
            gc: Version(0),
            max: max_version,
            entries,
        }
    }
}

pub(crate) fn empty_syn() -> Syn {
    let heartbeats = Vec::new();
    let evidence = Vec::new();
    let digest_entries = Vec::new();
    let sketch = Vec::new();
    Syn {
        is_pull: false,
        summary: Summary(1),
        heartbeats,
        evidence,
        digest_entries,
        fingerprints: None,
        sketch,
        window: None,
        cookie: None,
        write_quota: None,
        unreachable: Vec::new(),
        rejected: Vec::new(),
    }
}

fn single_delta_batch(delta: Delta) -> DeltaBatch {
    DeltaBatch { deltas: vec![delta], ..DeltaBatch::default() }
}

/// Asserts that all nodes become live and converge, that new writes of every node arrive (including the node
/// whose state was forged), and that no forged key remains.
fn assert_cluster_recovers(sim: &mut Simulation, nodes: &[NodeIndex]) {
    for (index, &node) in nodes.iter().enumerate() {
        sim.set(node, "after", &index.to_string());
    }
    let has_recovered = |sim: &Simulation| {
        let has_all_writes =
            |viewer| nodes.iter().all(|&owner| value_text(sim, viewer, owner, "after").is_some());
        nodes.iter().all(|&viewer| has_all_writes(viewer))
            && are_mutually_live(sim, nodes)
            && sim.has_converged()
    };
    sim.run_until(2 * MINUTE, has_recovered).expect("everything still works");
    sim.run(2 * MINUTE);
    assert!(are_mutually_live(sim, nodes));
    for &viewer in nodes {
        assert!(
            nodes.iter().all(|&owner| value_text(sim, viewer, owner, "forged").is_none()),
            "a forged key is visible"
        );
    }
}

/// Starts five nodes, and sends each of them forged counters for the third node.
///
/// `forge_counters` derives the forged generation, heartbeat and version from the third node's real ones.
fn cluster_with_forged_counters(
    seed: u64,
    forge_counters: impl Fn(HeartbeatState, Version) -> (u64, u64, u64),
) -> (Simulation, Vec<NodeIndex>) {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, 5, &config());
    sim.set(nodes[2], "color", "green");
    sim.run(10 * SECOND);
    for &receiver in &nodes {
        let core = sim.core(nodes[2]);
        let heartbeat_state = HeartbeatState { generation: core.generation(), heartbeat: core.heartbeat() };
        let (generation, heartbeat, version) = forge_counters(heartbeat_state, core.own_version());
        Forger { sim: &mut sim, receiver }.send_forged_counters(nodes[2], generation, heartbeat, version);
    }
    (sim, nodes)
}

/// A peer with corrupt memory claims that a node has a generation far in the future.
#[test]
fn implausibly_high_generation_is_rejected() {
    let (mut sim, nodes) = cluster_with_forged_counters(1, |heartbeat_state, max_version| {
        (heartbeat_state.generation.0 + (1 << 30), 1, max_version.0)
    });
    assert!(nodes.iter().all(|&node| sim.core(node).drop_counts().contains_key("unbelievable")));
    assert_cluster_recovers(&mut sim, &nodes);
}

/// A peer forges a generation for another node. The value is plausible enough to be accepted, so the victim
/// refutes it by moving to a higher generation.
#[test]
fn plausible_forged_generation_is_refuted() {
    let (mut sim, nodes) = cluster_with_forged_counters(2, |heartbeat_state, max_version| {
        (heartbeat_state.generation.0 + 3_600_000, 1, max_version.0 + 1)
    });
    let forged_generation = sim.core(nodes[2]).generation().0;
    sim.run(MINUTE);
    assert_cluster_recovers(&mut sim, &nodes);
    assert!(sim.core(nodes[2]).generation().0 >= forged_generation);
}

/// A peer sends a node forged entries of the node's own state, at a version that the node never wrote. The
/// node's keys stay unchanged.
#[test]
fn peers_cannot_overwrite_a_nodes_own_keys() {
    let (mut sim, nodes) = cluster_with_forged_counters(4, |heartbeat_state, max_version| {
        (heartbeat_state.generation.0, heartbeat_state.heartbeat.0, max_version.0 + 7)
    });
    let own_member = sim.member(nodes[2], nodes[2]).unwrap();
    assert_eq!(value_text(&sim, nodes[2], nodes[2], "forged"), None);
    assert_eq!(value_text(&sim, nodes[2], nodes[2], "color").as_deref(), Some("green"));
    assert_cluster_recovers(&mut sim, &nodes);
    assert_eq!(own_member.keys, 1);
    assert_eq!(value_text(&sim, nodes[0], nodes[2], "color").as_deref(), Some("green"));
}

/// Forged counters at or just below `u64::MAX` do not overflow, have no lasting effect, and exclude no node
/// from the cluster.
#[test]
fn forged_counters_near_u64_max_do_no_harm() {
    for offset in 0..4 {
        let near_max = u64::MAX - offset;
        for counter in ["generation", "version", "heartbeat", "all"] {
            let forge_counters = |heartbeat_state: HeartbeatState, max_version: Version| match counter {
                "generation" => (near_max, 1, max_version.0),
                "version" => (heartbeat_state.generation.0, 1, near_max),
                "heartbeat" => (heartbeat_state.generation.0, near_max, max_version.0),
                _ => (near_max, near_max, near_max),
            };
            let (mut sim, nodes) = cluster_with_forged_counters(50 + offset, forge_counters);
            sim.set(nodes[2], "next", "write");
            sim.run(MINUTE);
            assert_eq!(member_state(&sim, nodes[0], nodes[2]), Some(MemberState::Live), "{counter}");
            assert_eq!(value_text(&sim, nodes[0], nodes[2], "next").as_deref(), Some("write"), "{counter}");
            assert_cluster_recovers(&mut sim, &nodes);
        }
    }
}

/// A peer forges a very high but still plausible heartbeat for a node. That node then continues its own
/// heartbeat counter above the forged value.
#[test]
fn victim_overtakes_a_plausible_forged_heartbeat() {
    let (mut sim, nodes) = cluster_with_forged_counters(70, |heartbeat_state, max_version| {
        (heartbeat_state.generation.0, heartbeat_state.heartbeat.0 + 1_000_000, max_version.0)
    });
    assert!(sim.core(nodes[2]).heartbeat().0 > 1_000_000);
    sim.run(MINUTE);
    assert_cluster_recovers(&mut sim, &nodes);
}

/// The leave announcement of an earlier incarnation arrives after the node has restarted.
#[test]
fn delayed_leave_of_an_earlier_incarnation_is_ignored() {
    let mut sim = Simulation::new(9);
    let nodes = start_cluster(&mut sim, 5, &config());
    let old_generation = sim.core(nodes[2]).generation();
    sim.crash(nodes[2]);
    sim.run(SECOND);
    sim.restart(nodes[2], tidings_sim::DiskAfterCrash::Lost);
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the new incarnation is known");
    sim.run(5 * SECOND);
    for &receiver in &nodes {
        let mut forger = Forger { sim: &mut sim, receiver };
        let late_departure =
            forger.forged_delta(nodes[2], old_generation, Heartbeat(1_000), Version(3), "tidings/departed");
        forger.send(Body::Ack2(single_delta_batch(late_departure)));
    }
    assert!(are_mutually_live(&sim, &nodes));
    assert_cluster_recovers(&mut sim, &nodes);
}

/// A forged leave announcement for a node's current incarnation is accepted at first, and then refuted by
/// that node.
#[test]
fn a_forged_departure_is_refuted() {
    let mut sim = Simulation::new(11);
    let nodes = start_cluster(&mut sim, 5, &config());
    let generation = sim.core(nodes[2]).generation();
    let mut forger = Forger { sim: &mut sim, receiver: nodes[0] };
    let forged = forger.forged_delta(nodes[2], generation, Heartbeat(1_000), Version(3), "tidings/departed");
    forger.send(Body::Ack2(single_delta_batch(forged)));
    assert_eq!(member_state(&sim, nodes[0], nodes[2]), Some(MemberState::Departed));
    sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the node refutes the leave");
    assert_cluster_recovers(&mut sim, &nodes);
}

/// A receiver accepts forged state of a live owner. The state is too large for a datagram, so the receiver
/// cannot relay it to the owner. The owner still sees the forged version number in the receiver's digest, and
/// continues with higher versions.
#[test]
fn forged_multi_datagram_state_is_refuted() {
    for is_reset in [true, false] {
        let mut sim = Simulation::new(12);
        let nodes = start_cluster(&mut sim, 4, &config());
        sim.set(nodes[2], "color", "green");
        sim.run(10 * SECOND);
        let generation = sim.core(nodes[2]).generation();
        let own_version = sim.core(nodes[2]).own_version();
        let mut forger = Forger { sim: &mut sim, receiver: nodes[0] };
        let max_version = Version(own_version.0 + 1_000);
        let mut forged = forger.forged_delta(nodes[2], generation, Heartbeat(1), max_version, "forged");
        forged.entries[0].1.value = Some(Value::from(vec![b'x'; 3_000]));
        if is_reset {
            forged.span = DeltaSpan::Reset;
            forged.gc = max_version;
        } else {
            forged.span = DeltaSpan::After(own_version);
            forged.introduction = None;
        }
        forger.send(Body::Ack2(single_delta_batch(forged)));
        assert!(value_text(&sim, nodes[0], nodes[2], "forged").is_some(), "it is believed at first");
        sim.run(2 * MINUTE);
        assert_cluster_recovers(&mut sim, &nodes);
        assert_eq!(value_text(&sim, nodes[0], nodes[2], "color").as_deref(), Some("green"));
    }
}

/// Reports of failed probes from an unknown sender get no node marked as unreachable, even with `patience`
/// (the tolerated stall time) set to zero. The same reports from a member are accepted, until the accused
/// node refutes them.
#[test]
fn failed_probe_reports_from_unknown_nodes_are_ignored() {
    for from_a_member in [false, true] {
        let mut sim = Simulation::new(13);
        let nodes = start_cluster(&mut sim, 5, &Config { patience: 0, ..config() });
        sim.run(10 * SECOND);
        let mut convicted = false;
        for &receiver in nodes.iter().filter(|&&receiver| receiver != nodes[2]) {
            let core = sim.core(nodes[2]);
            let id = core.name().id();
            let generation = core.generation();
            let heartbeat = core.heartbeat();
            let accusers: Vec<_> = nodes.iter().map(|&node| (sim.name(node).id(), 90)).collect();
            let heartbeat_entry = HeartbeatEntry { id, generation, heartbeat, age: SECOND };
            let evidence = vec![Evidence {
                heartbeat: heartbeat_entry,
                since: Duration::ZERO,
                until: Duration::ZERO,
                accusers,
            }];
            let impersonated = nodes[if receiver == nodes[0] { 1 } else { 0 }];
            let core = sim.core(impersonated);
            let member_id = sim.name(impersonated).id();
            let heartbeat_state =
                HeartbeatState { generation: core.generation(), heartbeat: core.heartbeat() };
            let member_sender = Sender { id: member_id, heartbeat: heartbeat_state, max: core.own_version() };
            let syn = Syn { evidence, ..empty_syn() };
            let mut forger = Forger { sim: &mut sim, receiver };
            // A member that was convicted on forged evidence also counts as an unknown sender for a while.
            let unknown_sender_drops =
                |sim: &Simulation| sim.core(receiver).drop_counts().get("stranger").copied().unwrap_or(0);
            let drops_before = unknown_sender_drops(forger.sim);
            match from_a_member {
                true => forger.send_as(member_sender, Body::Syn(syn)),
                false => forger.send(Body::Syn(syn)),
            }
            let refused = unknown_sender_drops(&sim) > drops_before;
            assert_eq!(refused, !from_a_member, "only an unknown sender's evidence is dropped");
            sim.run(SECOND / 2);
            convicted |= member_state(&sim, receiver, nodes[2]) != Some(MemberState::Live);
        }
        let was_reported_unreachable = nodes.iter().any(|&node| {
            let is_unreachable = |kind: &EventKind| matches!(kind, EventKind::Unreachable { .. });
            sim.events(node).iter().any(|(_, event)| is_unreachable(&event.kind))
        });
        assert!(
            from_a_member || (!convicted && !was_reported_unreachable),
            "an unknown sender got a healthy node convicted"
        );
        sim.run_until(MINUTE, |sim| are_mutually_live(sim, &nodes)).expect("the forged evidence is refuted");
    }
}
