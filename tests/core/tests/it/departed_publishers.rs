//! Tests what subscribers see of publishers that leave and are forgotten, and the positions that result.
//!
//! The nodes exchange datagrams without loss or delay. A node that is taken out of the network is paused.

use std::time::Duration;

use tidings_core::internal::{SimulatorHooks, Writer};
use tidings_core::{Config, Delivery, Gossiper, NodeId, SavedState, TopicReader, Value};

use crate::network::{TestNetwork, address, node_name, poll_whole_save, restart_node, start_node, topic};

const ANN: usize = 0;
const BOB: usize = 1;
const RETENTION_MILLIS: u64 = 20_000;
/// The longest position whose event ID, in Base64, has less than 500 bytes.
const MAX_POSITION_BYTES: usize = 374;
const NOTHING: [&str; 0] = [];

fn config() -> Config {
    Config {
        retention: Duration::from_millis(RETENTION_MILLIS),
        forget_after: Duration::from_secs(300),
        ..Config::new("test")
    }
}

/// The permanent nodes ann and bob, and one subscriber that reads as a driver does.
struct Cluster {
    network: TestNetwork,
    /// The subscriber's node and reader, while it is connected.
    subscriber: Option<(usize, TopicReader)>,
    /// Each message's value, `NODE-N` for a gap of N messages, and `NODE-?` for a gap of unknown size.
    received: Vec<String>,
    /// What the last node with a disk has saved.
    saved: Option<SavedState>,
}

impl Cluster {
    fn new() -> Self {
        let network = TestNetwork::from_nodes(vec![start_node("ann", config(), 0)]);
        let mut cluster = Self { network, subscriber: None, received: Vec::new(), saved: None };
        cluster.start("bob");
        cluster.run(5_000);
        let reader = cluster.network.nodes[ANN].topic_reader(cluster.network.now(), topic(), Duration::ZERO);
        cluster.subscriber = Some((ANN, reader));
        cluster
    }

    /// Returns a cluster whose subscriber has read the `count` publishers `job-0` and so on, which have left.
    fn after_jobs(count: usize) -> Self {
        let mut cluster = Self::new();
        let names: Vec<_> = (0..count).map(|index| format!("job-{index}")).collect();
        for name in &names {
            cluster.run_job(name);
        }
        assert_eq!(cluster.take_received(), names);
        cluster
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..millis / 50 {
            self.network.now_millis += 50;
            let now = self.network.now();
            for node in &mut self.network.nodes {
                node.handle_timeout(now);
                if let Some(persist) = poll_whole_save(node) {
                    node.handle_persisted(now, persist.mark);
                    self.saved = Some(persist.saved);
                }
            }
            self.network.deliver_until_quiet(0);
            self.network.sent_datagrams.clear();
            if let Some((index, _)) = self.subscriber {
                let updates = std::iter::from_fn(|| self.network.nodes[index].poll_topic_update());
                let publishers = updates.map(|(id, _)| id).collect();
                self.read(publishers);
            }
        }
    }

    fn read(&mut self, mut publishers: Vec<NodeId>) {
        let now = self.network.now();
        let (index, reader) = self.subscriber.as_mut().unwrap();
        let node = &self.network.nodes[*index];
        loop {
            for delivery in publishers.into_iter().flat_map(|id| node.read_topic(now, reader, id)) {
                self.received.push(match delivery {
                    Delivery::Message(message) => message.value.to_string(),
                    Delivery::Gap(gap) => {
                        format!(
                            "{}-{}",
                            gap.node,
                            gap.missed.map_or("?".to_owned(), |count| count.to_string())
                        )
                    }
                    _ => unreachable!("there are two kinds"),
                });
            }
            publishers = node.tidy_topic_reader(now, reader);
            if publishers.is_empty() {
                return;
            }
        }
    }

    fn take_received(&mut self) -> Vec<String> {
        std::mem::take(&mut self.received)
    }

    fn start(&mut self, name: &str) {
        let mut node = start_node(name, config(), self.network.now_millis);
        node.handle_seeds(self.network.now(), vec![address("ann")]);
        self.network.nodes.push(node);
    }

    /// Starts the one node that has a disk.
    fn start_durable(&mut self) {
        let config = Config { durable: true, ..config() };
        let mut node = restart_node("durable", self.saved.take(), config, self.network.now_millis);
        node.handle_seeds(self.network.now(), vec![address("ann")]);
        self.network.nodes.push(node);
        self.spread();
    }

    fn run_durable_job(&mut self, text: &str) {
        self.start_durable();
        self.publish(text);
        let now = self.network.now();
        self.last_node().leave(now);
        self.run(2_000);
        self.network.nodes.pop();
    }

    fn last_node(&mut self) -> &mut Gossiper {
        self.network.nodes.last_mut().unwrap()
    }

    /// Publishes at the node that started last, and waits until all nodes have the message.
    fn publish(&mut self, text: &str) {
        let now = self.network.now();
        self.last_node().publish(now, &topic(), Value::from(text)).unwrap();
        self.spread();
    }

    fn leave(&mut self) {
        let now = self.network.now();
        self.last_node().leave(now);
        self.spread();
        self.network.nodes.pop();
    }

    fn spread(&mut self) {
        let id = self.last_node().name().id();
        let revision = |node: &Gossiper| node.replica(id).map(|own| (own.generation(), own.max_version()));
        for _ in 0..200 {
            self.run(50);
            let latest = revision(self.last_node());
            if self.network.nodes.iter().all(|node| revision(node) == latest) {
                return;
            }
        }
        panic!("the write does not spread");
    }

    /// Runs a node that publishes its `name` and leaves.
    fn run_job(&mut self, name: &str) {
        self.start(name);
        self.publish(name);
        self.leave();
    }

    fn remove(&mut self, name: &str) {
        let now = self.network.now();
        self.network.nodes[ANN].remove(now, &node_name(name)).unwrap();
    }

    fn remove_jobs(&mut self, indices: impl Iterator<Item = usize>) {
        for index in indices {
            self.remove(&format!("job-{index}"));
        }
        self.run(5_000);
    }

    fn disconnect(&mut self) -> Vec<u8> {
        self.subscriber.take().unwrap().1.position(self.network.now().wall)
    }

    fn resume(&mut self, index: usize, position: &[u8]) {
        let node = &self.network.nodes[index];
        self.subscriber =
            Some((index, node.resume_topic_reader(self.network.now(), topic(), position).unwrap()));
        self.read(self.network.nodes[index].node_ids().to_vec());
    }

    /// Asserts that the position is short, and that resuming from it at another node delivers nothing.
    #[track_caller]
    fn assert_moves_quietly(&mut self, index: usize) {
        let position = self.disconnect();
        assert!(position.len() <= MAX_POSITION_BYTES, "{} bytes", position.len());
        self.resume(index, &position);
        self.run(15_000);
        assert_eq!(self.take_received(), NOTHING);
    }
}

#[test]
fn publishers_that_leave_and_are_forgotten_cause_no_gap() {
    let mut cluster = Cluster::after_jobs(40);
    cluster.assert_moves_quietly(BOB);
    cluster.run(2 * RETENTION_MILLIS);
    cluster.assert_moves_quietly(ANN);
    cluster.remove_jobs((0..40).step_by(3));
    cluster.assert_moves_quietly(BOB);
    // The others are forgotten after `forget_after`, and then the death certificates expire.
    for index in [ANN, BOB].repeat(5) {
        cluster.run(85_000);
        cluster.assert_moves_quietly(index);
    }
    assert_eq!(cluster.network.nodes[BOB].node_ids().len(), 2);
    assert!(cluster.disconnect().len() < 100);
}

#[test]
fn publishers_may_be_forgotten_while_the_subscriber_is_away() {
    let mut cluster = Cluster::after_jobs(20);
    let position = cluster.disconnect();
    cluster.remove_jobs((0..20).step_by(2));
    cluster.resume(BOB, &position);
    cluster.assert_moves_quietly(ANN);
}

#[test]
fn resuming_at_a_node_that_has_not_forgotten_repeats_nothing() {
    let mut cluster = Cluster::after_jobs(20);
    let bob = cluster.network.nodes.remove(BOB);
    cluster.remove_jobs(0..20);
    cluster.network.nodes.push(bob);
    cluster.assert_moves_quietly(BOB);
}

#[test]
fn resuming_at_a_new_node_causes_no_gap() {
    let mut cluster = Cluster::after_jobs(30);
    cluster.remove_jobs((0..30).step_by(2));
    cluster.start("cid");
    cluster.assert_moves_quietly(2);
    cluster.run(3 * RETENTION_MILLIS);
    cluster.assert_moves_quietly(BOB);
}

#[test]
fn subscriber_that_was_away_gets_the_messages_or_a_gap() {
    for (away_millis, is_removed, expected) in
        [(0, false, "late"), (2 * RETENTION_MILLIS, false, "late-?"), (0, true, "late-?")]
    {
        for job_count in [0, 10] {
            let mut cluster = Cluster::after_jobs(job_count);
            // The publisher is older than some that the position omits.
            cluster.start("late");
            cluster.run(2_000);
            for index in 0..job_count {
                cluster.run_job(&format!("next-{index}"));
            }
            cluster.take_received();
            let position = cluster.disconnect();
            cluster.publish("late");
            cluster.leave();
            if is_removed {
                cluster.remove("late");
            }
            cluster.run(away_millis + 3_000);
            cluster.resume(BOB, &position);
            cluster.run(15_000);
            assert_eq!(cluster.take_received(), [expected], "{away_millis} ms, {job_count} jobs");
            cluster.assert_moves_quietly(ANN);
        }
    }
}

#[test]
fn node_that_never_knew_a_forgotten_publisher_reports_a_gap() {
    let mut cluster = Cluster::new();
    let position = cluster.disconnect();
    cluster.run_job("job-0");
    cluster.remove_jobs(0..1);
    cluster.start("cid");
    cluster.resume(2, &position);
    cluster.run(2 * RETENTION_MILLIS);
    assert_eq!(cluster.take_received(), ["job-0-?"]);
}

#[test]
fn unread_message_of_a_forgotten_publisher_is_a_gap() {
    let mut cluster = Cluster::new();
    cluster.start("job-0");
    cluster.publish("read");
    let position = cluster.disconnect();
    cluster.publish("unread");
    cluster.leave();
    cluster.remove_jobs(0..1);
    cluster.resume(BOB, &position);
    assert_eq!(cluster.take_received(), ["read", "job-0-?"]);
    cluster.assert_moves_quietly(ANN);
}

#[test]
fn crashed_publisher_causes_one_gap_and_its_name_can_return() {
    let mut cluster = Cluster::new();
    cluster.start("job-0");
    cluster.publish("first");
    cluster.network.nodes.pop();
    cluster.run(30_000);
    cluster.remove_jobs(0..1);
    assert_eq!(cluster.take_received(), ["first", "job-0-?"]);
    cluster.assert_moves_quietly(BOB);
    cluster.run_job("job-0");
    assert_eq!(cluster.take_received().last().unwrap(), "job-0");
}

#[test]
fn omitted_publisher_that_returns_is_read_again() {
    let mut cluster = Cluster::after_jobs(10);
    cluster.remove_jobs(0..10);
    cluster.assert_moves_quietly(BOB);
    cluster.run_job("job-0");
    // The node has lost its disk, so its earlier run may not be its only one.
    assert_eq!(cluster.take_received(), ["job-0-?", "job-0"]);
    cluster.assert_moves_quietly(ANN);
}

/// Returns a cluster without bob, who has only the first of two messages of a publisher that a position omits.
fn cluster_and_lagging_bob() -> (Cluster, Gossiper) {
    let mut cluster = Cluster::after_jobs(3);
    cluster.start("twice");
    cluster.publish("first");
    let bob = cluster.network.nodes.remove(BOB);
    cluster.publish("second");
    cluster.leave();
    for index in 0..8 {
        cluster.run_job(&format!("next-{index}"));
    }
    assert_eq!(cluster.take_received().len(), 10);
    (cluster, bob)
}

#[test]
fn resuming_at_a_lagging_node_waits_for_it() {
    let (mut cluster, bob) = cluster_and_lagging_bob();
    cluster.network.nodes.push(bob);
    cluster.assert_moves_quietly(BOB);
}

#[test]
fn node_that_cannot_match_a_position_reports_gaps_and_repeats_nothing() {
    let (mut cluster, bob) = cluster_and_lagging_bob();
    let position = cluster.disconnect();
    let ann = std::mem::replace(&mut cluster.network.nodes[ANN], bob);
    cluster.resume(0, &position);
    cluster.run(13_000);
    assert!(cluster.received.contains(&"twice-?".to_owned()), "{:?}", cluster.received);
    let position = cluster.disconnect();
    cluster.network.nodes.insert(ANN, ann);
    cluster.resume(ANN, &position);
    cluster.run(15_000);
    assert!(cluster.take_received().iter().all(|text| text.ends_with("-?")));
    cluster.run(3 * RETENTION_MILLIS);
    cluster.assert_moves_quietly(BOB);
}

#[test]
fn publisher_that_the_previous_node_never_knew_is_not_taken_as_read() {
    let mut cluster = Cluster::after_jobs(10);
    let (_, reader) = cluster.subscriber.take().unwrap();
    // The reader's node is cut off, so its later position knows nothing of this job.
    cluster.run_job("unseen");
    cluster.run(1_000);
    cluster.resume(BOB, &reader.position(cluster.network.now().wall));
    assert_eq!(cluster.take_received(), ["unseen"]);
}

#[test]
fn position_of_an_earlier_release_resumes_and_shrinks() {
    let mut cluster = Cluster::after_jobs(30);
    cluster.disconnect();
    let ann = &cluster.network.nodes[ANN];
    let mut writer = Writer::default();
    // The time, the reader's age, its replay window, the number of cursors, and the base of their numbers.
    for number in [cluster.network.now().wall.0, 60_000, 80_000, 30, 0] {
        writer.write_varint(number);
    }
    for summary in ann.publisher_summaries() {
        writer.write_u64(summary.node.id().0);
        for number in [summary.seq, 1 << 1, ann.replica(summary.node.id()).unwrap().generation().0] {
            writer.write_varint(number);
        }
    }
    cluster.remove_jobs(0..15);
    cluster.run_job("late");
    cluster.resume(BOB, &writer.into_bytes());
    assert_eq!(cluster.take_received(), ["late"]);
    cluster.assert_moves_quietly(ANN);
}

/// Returns a position that omits the publisher `durable`, among others that ended before and after it.
fn position_without_durable_job() -> (Cluster, Vec<u8>) {
    let mut cluster = Cluster::after_jobs(3);
    cluster.run_durable_job("first");
    for index in 0..9 {
        cluster.run_job(&format!("next-{index}"));
    }
    assert_eq!(cluster.take_received().len(), 10);
    let position = cluster.disconnect();
    (cluster, position)
}

#[test]
fn publisher_that_returns_while_the_subscriber_is_away_causes_no_gap() {
    let (mut cluster, position) = position_without_durable_job();
    cluster.run_durable_job("second");
    cluster.run_durable_job("third");
    cluster.resume(BOB, &position);
    cluster.run(15_000);
    assert_eq!(cluster.take_received(), ["second", "third"]);
    cluster.assert_moves_quietly(ANN);
}

#[test]
fn publisher_that_returns_without_its_disk_causes_only_its_own_gap() {
    for is_removed in [false, true] {
        let mut cluster = Cluster::after_jobs(12);
        let position = cluster.disconnect();
        cluster.remove_jobs((2..3).filter(|_| is_removed));
        cluster.run_job("job-2");
        cluster.resume(BOB, &position);
        cluster.run(15_000);
        assert_eq!(cluster.take_received(), ["job-2-?", "job-2"]);
        cluster.assert_moves_quietly(ANN);
    }
}

#[test]
fn omitted_publisher_that_returns_and_crashes_causes_a_gap() {
    let (mut cluster, position) = position_without_durable_job();
    cluster.run(2 * RETENTION_MILLIS);
    cluster.start_durable();
    cluster.run(2_000);
    let now = cluster.network.now();
    cluster.network.nodes.pop().unwrap().publish(now, &topic(), Value::from("lost")).unwrap();
    cluster.start_durable();
    cluster.resume(BOB, &position);
    cluster.run(15_000);
    assert_eq!(cluster.take_received(), ["durable-?"]);
}

#[test]
fn new_node_reports_a_gap_for_an_omitted_publisher_that_returned_and_crashed() {
    for (is_removed, has_disk, starts_early) in
        [(false, true, false), (true, true, false), (true, false, false), (true, false, true)]
    {
        let mut cluster = Cluster::new();
        cluster.run_durable_job("first");
        for index in 0..6 {
            cluster.run_job(&format!("job-{index}"));
        }
        if is_removed {
            cluster.remove("durable");
        }
        cluster.run(3 * RETENTION_MILLIS);
        if starts_early {
            cluster.start("cid");
            cluster.run(15_000);
        }
        assert_eq!(cluster.take_received().len(), 7);
        let position = cluster.disconnect();
        cluster.run(1_000);
        cluster.saved.take_if(|_| !has_disk);
        cluster.start_durable();
        cluster.run(2_000);
        let now = cluster.network.now();
        cluster.network.nodes.pop().unwrap().publish(now, &topic(), Value::from("lost")).unwrap();
        cluster.saved.take_if(|_| !has_disk);
        cluster.start_durable();
        if !starts_early {
            cluster.start("cid");
        }
        cluster.run(5_000);
        let cid = cluster.network.nodes.iter().position(|node| node.name().as_str() == "cid").unwrap();
        cluster.resume(cid, &position);
        cluster.run(15_000);
        cluster.received.sort();
        // A new node without a disk cannot rule out that it is an omitted publisher itself.
        let expected = &["cid-?", "durable-?"][usize::from(starts_early)..];
        assert_eq!(cluster.take_received(), expected, "{is_removed} {has_disk} {starts_early}");
        cluster.assert_moves_quietly(ANN);
    }
}

/// Returns a position that omits `durable` as a departed member. That node has been forgotten since, and the only
/// trace of it at `cid`, which joined in between, is its death certificate.
fn position_without_a_stranger() -> (Cluster, Vec<u8>) {
    let mut cluster = Cluster::new();
    cluster.run_durable_job("first");
    for index in 0..6 {
        cluster.run_job(&format!("job-{index}"));
    }
    cluster.run(3 * RETENTION_MILLIS);
    assert_eq!(cluster.take_received().len(), 7);
    cluster.start("cid");
    let cid = cluster.network.nodes.pop().unwrap();
    cluster.run(1_000);
    let position = cluster.disconnect();
    cluster.remove("durable");
    cluster.run(3_000);
    cluster.network.nodes.push(cid);
    cluster.run(3_000);
    (cluster, position)
}

#[test]
fn gap_for_an_omitted_publisher_that_was_forgotten_since_names_only_that_publisher() {
    for resumes_twice in [false, true] {
        let (mut cluster, position) = position_without_a_stranger();
        cluster.resume(2, &position);
        if resumes_twice {
            let position = cluster.disconnect();
            cluster.resume(2, &position);
        }
        cluster.run(15_000);
        assert_eq!(cluster.take_received(), ["durable-?"], "{resumes_twice}");
    }
}

#[test]
fn messages_that_were_read_are_not_counted_as_missed_when_their_publisher_returns() {
    let (mut cluster, position) = position_without_a_stranger();
    cluster.resume(2, &position);
    cluster.run(15_000);
    cluster.take_received();
    cluster.run_durable_job("second");
    assert_eq!(cluster.take_received(), ["durable-?", "second"]);
}

#[test]
fn node_that_has_never_heard_of_an_omitted_publisher_reports_a_gap_in_its_own_name() {
    let mut cluster = Cluster::new();
    let bob = cluster.network.nodes.remove(BOB);
    for index in 0..7 {
        cluster.run_job(&format!("job-{index}"));
    }
    cluster.take_received();
    let position = cluster.disconnect();
    cluster.network.nodes[ANN] = bob;
    cluster.resume(0, &position);
    cluster.run(15_000);
    assert_eq!(cluster.take_received(), ["bob-?"]);
}

#[test]
fn gap_for_a_returned_member_does_not_hide_the_publishers_that_a_node_has_never_heard_of() {
    for away_millis in [1_000, 3 * RETENTION_MILLIS] {
        let mut cluster = Cluster::after_jobs(7);
        let position = cluster.disconnect();
        cluster.run(away_millis);
        cluster.network.nodes = vec![start_node("ann", config(), cluster.network.now_millis)];
        cluster.run(1_000);
        cluster.start_durable();
        cluster.resume(1, &position);
        cluster.run(15_000);
        assert_eq!(cluster.take_received(), ["durable-?", "ann-?"], "{away_millis} ms");
    }
}

#[test]
fn expired_certificate_of_a_stranger_causes_no_gap_in_the_own_name() {
    let mut cluster = Cluster::after_jobs(7);
    let position = cluster.disconnect();
    cluster.run(3_000);
    cluster.run_job("stranger");
    cluster.remove("stranger");
    cluster.run(5_000);
    cluster.start("cid");
    cluster.resume(2, &position);
    cluster.run(100_000);
    assert_eq!(cluster.take_received(), ["stranger-?"]);
    let position = cluster.disconnect();
    cluster.run(215_000);
    cluster.start_durable();
    cluster.resume(3, &position);
    cluster.run(15_000);
    let received = cluster.take_received();
    assert!(received.contains(&"job-0-?".to_owned()), "{received:?}");
    assert!(!received.contains(&"durable-?".to_owned()), "{received:?}");
}

#[test]
fn node_that_cannot_join_delivers_its_own_messages() {
    let mut cluster = Cluster::after_jobs(7);
    let position = cluster.disconnect();
    cluster.run(1_000);
    cluster.network.nodes.clear();
    cluster.start("cid");
    cluster.resume(0, &position);
    cluster.run(15_000);
    cluster.publish("own");
    assert_eq!(cluster.take_received(), ["own"]);
}

#[test]
fn resuming_at_a_restarted_node_causes_no_gap_for_forgotten_publishers() {
    let mut cluster = Cluster::after_jobs(10);
    cluster.remove_jobs(0..10);
    cluster.run(3 * RETENTION_MILLIS);
    let position = cluster.disconnect();
    cluster.run(1_000);
    cluster.start_durable();
    cluster.start("newcomer");
    cluster.run(5_000);
    cluster.resume(2, &position);
    cluster.run(15_000);
    assert_eq!(cluster.take_received(), NOTHING);
}

#[test]
fn new_node_reports_a_gap_for_a_forgotten_publisher_that_is_older_than_the_position() {
    let mut cluster = Cluster::new();
    cluster.start("job-0");
    cluster.run(5_000);
    let position = cluster.disconnect();
    cluster.publish("unread");
    cluster.leave();
    cluster.remove_jobs(0..1);
    cluster.start("cid");
    cluster.resume(2, &position);
    cluster.run(2 * RETENTION_MILLIS);
    assert_eq!(cluster.take_received(), ["job-0-?"]);
}

#[test]
fn position_that_is_older_than_the_death_certificates_causes_a_gap() {
    let mut cluster = Cluster::new();
    let position = cluster.disconnect();
    cluster.run_job("job-0");
    cluster.remove_jobs(0..1);
    cluster.run(610_000);
    // The gap is still due if the subscriber disconnects before it reads anything.
    let now = cluster.network.now();
    let unread = cluster.network.nodes[ANN].resume_topic_reader(now, topic(), &position).unwrap();
    cluster.resume(BOB, &unread.position(now.wall));
    assert_eq!(cluster.take_received(), ["bob-?"]);
    cluster.assert_moves_quietly(ANN);
}

#[test]
fn run_that_a_restart_erased_while_the_subscriber_was_away_is_a_gap() {
    for (leaves, publishes_again) in [(true, true), (true, false), (false, true), (false, false)] {
        let mut cluster = Cluster::new();
        let position = cluster.disconnect();
        cluster.start("job-0");
        cluster.publish("erased");
        if leaves {
            cluster.leave();
        } else {
            cluster.network.nodes.pop();
        }
        cluster.run(1_000);
        cluster.start("job-0");
        cluster.run(3_000);
        if publishes_again {
            cluster.publish("kept");
        }
        cluster.resume(BOB, &position);
        cluster.run(15_000);
        assert_eq!(cluster.take_received(), ["job-0-?", "kept"][..=usize::from(publishes_again)]);
        cluster.assert_moves_quietly(ANN);

        let reader = cluster.network.nodes[BOB].topic_reader(cluster.network.now(), topic(), Duration::ZERO);
        cluster.resume(ANN, &reader.position(cluster.network.now().wall));
        assert_eq!(cluster.take_received(), NOTHING);
    }
}
