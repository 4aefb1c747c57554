//! Tests what lookups return at every moment while a node loses its peers and finds them again. The nodes run
//! on virtual time, so each scenario is repeated with the cut at many points of a gossip round.

use std::ops::Range;
use std::time::Duration;

use tidings::internal::settled_membership;
use tidings::services::{Instance, Label, LookupState, Registration, Services};
use tidings::testing::{Network, NetworkFaults};
use tidings::{Member, MemberState, Node};
use tokio::time::sleep;

use crate::sample::sampled_test;

const STEP: Duration = Duration::from_millis(100);
const STEPS_PER_SECOND: usize = 10;

/// A cluster in which every node has an instance of `web`, seen from the node `n0`.
struct Cluster {
    network: Network,
    names: Vec<String>,
    nodes: Vec<Node>,
    services: Services,
}

/// The state of `n0`, and the sizes of its rings of nodes and of instances.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Observation {
    state: LookupState,
    nodes: usize,
    instances: usize,
}

impl Cluster {
    async fn start(size: u64, seed: u64) -> Self {
        let network = Network::new();
        let names: Vec<_> = (0..size).map(|number| format!("n{number}")).collect();
        let mut nodes = Vec::new();
        for (name, number) in names.iter().zip(0..) {
            let builder = Node::builder(name).network(&network).seeds(["n0"]).rng_seed(100 * seed + number);
            nodes.push(builder.register("web", "1", Registration::new(80)).start().await.unwrap());
        }
        sleep(Duration::from_millis(30_000 + 137 * seed)).await;
        let services = nodes[0].services().await.unwrap();
        Self { network, names, nodes, services }
    }

    fn cut_off(&self, index: usize) {
        self.network.cut([&self.names[index]], self.names.iter().filter(|name| **name != self.names[index]));
    }

    /// Observes `n0` for the given time, and returns the observations without repetitions.
    async fn observe(&mut self, seconds: usize) -> Vec<Observation> {
        let web = Label::new("web").unwrap();
        let mut observations = Vec::new();
        for _ in 0..seconds * STEPS_PER_SECOND {
            sleep(STEP).await;
            let directory = self.services.directory().await.unwrap();
            observations.push(Observation {
                state: self.nodes[0].membership().await.unwrap().state(),
                nodes: self.nodes[0].ring().await.unwrap().members().len(),
                instances: directory.ring(&web, |_| true).unwrap().members().len(),
            });
        }
        observations.dedup();
        observations
    }
}

fn observation(state: LookupState, ring_size: usize) -> Observation {
    Observation { state, nodes: ring_size, instances: ring_size }
}

#[tokio::test(start_paused = true)]
async fn cut_off_node_keeps_its_rings_from_the_cut_until_after_the_healing() {
    for (size, seed) in [3, 4, 8].into_iter().flat_map(|size| (0..8).map(move |seed| (size, seed))) {
        // The shorter cut ends before the verdicts.
        for seconds in [6, 20] {
            let mut cluster = Cluster::start(size, seed).await;
            let [normal, cut_off] = [LookupState::Normal, LookupState::CutOff]
                .map(|state| observation(state, cluster.nodes.len()));
            let case = format!("{size} nodes, seed {seed}, {seconds} s");
            cluster.cut_off(0);
            assert_eq!(cluster.observe(seconds).await, [normal, cut_off], "{case}");
            cluster.network.heal();
            let healing = cluster.observe(15).await;
            assert!(healing.iter().all(|seen| [normal, cut_off].contains(seen)), "{case}: {healing:?}");
            assert_eq!(healing.last(), Some(&normal), "{case}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_receives_but_cannot_send_is_cut_off_too() {
    for (size, seed) in [3, 5, 8].into_iter().flat_map(|size| (0..4).map(move |seed| (size, seed))) {
        let mut cluster = Cluster::start(size, seed).await;
        let [normal, cut_off] =
            [LookupState::Normal, LookupState::CutOff].map(|state| observation(state, cluster.nodes.len()));
        let faults = NetworkFaults::default().cut_off(cluster.nodes[1..].iter().map(Node::address));
        cluster.nodes[0].inject_faults(&faults).await.unwrap();
        assert_eq!(cluster.observe(13).await, [normal, cut_off], "{size} nodes, seed {seed}");
        // The node learns that this write exists, but cannot request it, so it no longer trusts that peer's keys.
        cluster.nodes[1].set("large", vec![0; 10_000]).await.unwrap();
        assert_eq!(cluster.observe(40).await, [cut_off], "{size} nodes, seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn packet_loss_does_not_make_a_node_cut_off() {
    for (size, seed) in [2, 3, 8].into_iter().flat_map(|size| (0..4).map(move |seed| (size, seed))) {
        let mut cluster = Cluster::start(size, seed).await;
        for node in &cluster.nodes {
            node.inject_faults(&NetworkFaults::default().loss(0.25)).await.unwrap();
        }
        let normal = observation(LookupState::Normal, cluster.nodes.len());
        assert_eq!(cluster.observe(100).await, [normal], "{size} nodes, seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn instance_that_its_own_node_doubts_does_not_enter_the_ring_of_a_cut_off_node() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.nodes[2].register("web", "1", &Registration::new(80).doubtful("unknown")).await.unwrap();
    sleep(Duration::from_secs(5)).await;
    cluster.cut_off(0);
    let expected =
        [LookupState::Normal, LookupState::CutOff].map(|state| Observation { state, nodes: 3, instances: 2 });
    assert_eq!(cluster.observe(20).await, expected);
}

async fn node_that_loses_one_of_two_peers_is_never_cut_off(seeds: Range<u64>) {
    for seed in seeds {
        let mut cluster = Cluster::start(3, seed).await;
        cluster.cut_off(2);
        let observations = cluster.observe(20).await;
        assert!(
            observations.iter().all(|seen| seen.state == LookupState::Normal),
            "{seed}: {observations:?}"
        );
        assert_eq!(observations.last(), Some(&observation(LookupState::Normal, 2)));
    }
}

sampled_test!(node_that_loses_one_of_two_peers_is_never_cut_off, small: 0..4, full: 0..20);

#[tokio::test(start_paused = true)]
async fn peer_that_failed_before_the_cut_does_not_return_to_the_rings() {
    for (size, expected) in
        [(3, observation(LookupState::LastPeerLost, 1)), (4, observation(LookupState::CutOff, 3))]
    {
        let mut cluster = Cluster::start(size, 0).await;
        cluster.cut_off(1);
        cluster.observe(8).await;
        cluster.cut_off(0);
        assert_eq!(cluster.observe(20).await.last(), Some(&expected));
    }
}

#[tokio::test(start_paused = true)]
async fn peer_that_failed_during_the_cut_leaves_the_rings_after_the_healing() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.cut_off(0);
    cluster.observe(20).await;
    cluster.nodes[2].stop().await;
    cluster.network.heal();
    assert_eq!(cluster.observe(20).await.last(), Some(&observation(LookupState::Normal, 2)));
}

#[tokio::test(start_paused = true)]
async fn node_is_not_cut_off_when_its_last_peer_leaves_after_another_has_failed() {
    let mut cluster = Cluster::start(3, 0).await;
    cluster.cut_off(1);
    cluster.observe(8).await;
    cluster.nodes[2].leave().await.unwrap();
    assert_eq!(cluster.observe(20).await, [observation(LookupState::Normal, 1)]);
}

/// The peers that cannot receive have taught the node to expect failed probes, so it is slow to ask for help.
async fn node_that_loses_a_peer_while_two_others_cannot_receive_is_never_cut_off(seeds: Range<u64>) {
    for seed in seeds {
        let mut cluster = Cluster::start(5, seed).await;
        let faults = NetworkFaults::default().cut_off(cluster.nodes[3..].iter().map(Node::address));
        for node in &cluster.nodes[..3] {
            node.inject_faults(&faults).await.unwrap();
        }
        let mut observations = cluster.observe(5).await;
        cluster.cut_off(2);
        observations.extend(cluster.observe(20).await);
        assert!(
            observations.iter().all(|seen| seen.state == LookupState::Normal),
            "{seed}: {observations:?}"
        );
    }
}

sampled_test!(node_that_loses_a_peer_while_two_others_cannot_receive_is_never_cut_off, small: 0..5, full: 0..30);

#[tokio::test(start_paused = true)]
async fn node_that_wakes_is_cut_off_from_its_first_answer_on() {
    let mut cluster = Cluster::start(4, 0).await;
    cluster.cut_off(0);
    let pause = cluster.nodes[0].pause().await.unwrap();
    sleep(Duration::from_secs(14)).await;
    drop(pause);
    let directory = cluster.services.directory().await.unwrap();
    assert_eq!(directory.membership().state(), LookupState::CutOff);
    assert_eq!(cluster.observe(15).await, [observation(LookupState::CutOff, 4)]);
    cluster.network.heal();
    assert_eq!(cluster.observe(5).await.last(), Some(&observation(LookupState::Normal, 4)));
}

#[tokio::test(start_paused = true)]
async fn live_service_doubts_other_nodes_before_its_task_has_run_after_a_sleep() {
    let cluster = Cluster::start(3, 0).await;
    let mut web = cluster.nodes[0].live_service("web").await.unwrap();
    let count_live = |instances: &[Instance]| instances.iter().filter(|instance| instance.is_live).count();
    sleep(Duration::from_secs(14)).await;
    assert_eq!(count_live(&web.instances()), 3);

    let pause = cluster.nodes[0].pause().await.unwrap();
    sleep(Duration::from_secs(14)).await;
    drop(pause);
    assert_eq!((web.instances().len(), count_live(&web.instances())), (3, 1));
    assert_eq!(count_live(&web.changed().await.unwrap()), 1);
    web.wait_for(|instances| count_live(instances) == 3).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn directory_trusts_the_peers_of_a_node_that_wakes_as_soon_as_they_answer() {
    let mut cluster = Cluster::start(5, 0).await;
    let pause = cluster.nodes[0].pause().await.unwrap();
    sleep(Duration::from_secs(6)).await;
    drop(pause);
    assert_eq!(cluster.services.directory().await.unwrap().membership().state(), LookupState::CutOff);
    assert_eq!(settled_membership(&cluster.nodes[0]).await.unwrap().state(), LookupState::Normal);
    assert_eq!(cluster.services.directory().await.unwrap().membership().state(), LookupState::Normal);
}

#[tokio::test(start_paused = true)]
async fn node_that_wakes_drops_a_lost_machine_from_its_rings_with_the_verdict() {
    for seed in 0..8 {
        let mut cluster = Cluster::start(5, seed).await;
        let pause = cluster.nodes[0].pause().await.unwrap();
        cluster.cut_off(4);
        sleep(Duration::from_secs(6)).await;
        drop(pause);
        let is_unreachable = |member: &Member| member.standing == MemberState::Unreachable;
        while !cluster.nodes[0].members().await.unwrap().iter().any(is_unreachable) {
            sleep(STEP).await;
        }
        assert_eq!(cluster.observe(15).await, [observation(LookupState::Normal, 4)], "seed {seed}");
    }
}
