//! Tests publishing to topics and reading from them: order, resuming, retention and gaps.
//!
//! The nodes exchange datagrams without loss or delay.

use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{
    Config, Delivery, Gap, Gossiper, PublishError, Time, Topic, TopicOverflow, TopicReader, Value, WallClock,
};

use crate::network::{TestNetwork, poll_whole_save, restart_node, start_node, time_at_millis, topic};

fn config() -> Config {
    Config {
        retention: Duration::from_secs(10),
        topic_keys: 8,
        topic_overflow: TopicOverflow::Refuse,
        ..Config::new("test")
    }
}

/// Runs the nodes from `start_millis` to `end_millis`, in steps of ten milliseconds.
fn run_nodes(network: &mut TestNetwork, start_millis: u64, end_millis: u64) {
    for millis in (start_millis..end_millis).step_by(10) {
        network.now_millis = millis;
        for node in &mut network.nodes {
            node.handle_timeout(time_at_millis(millis));
        }
        network.deliver_until_quiet(0);
    }
}

/// Reads the new messages of `publisher` at `node`, and joins their values with spaces. A gap appears as `-N`
/// if N messages were missed, or as `-?` if their number is unknown.
fn read_as_text(node: &Gossiper, reader: &mut TopicReader, publisher: &Gossiper, now_millis: u64) -> String {
    let format_delivery = |delivery: &Delivery| match delivery {
        Delivery::Message(message) => message.value.to_string(),
        Delivery::Gap(Gap { missed: Some(missed), .. }) => format!("-{missed}"),
        Delivery::Gap(_) => "-?".to_owned(),
        _ => unreachable!("there are two kinds"),
    };
    let publisher_id = publisher.name().id();
    node.read_topic(time_at_millis(now_millis), reader, publisher_id)
        .iter()
        .map(format_delivery)
        .collect::<Vec<_>>()
        .join(" ")
}

fn publish(node: &mut Gossiper, now_millis: u64, texts: &[&str]) {
    for text in texts {
        node.publish(time_at_millis(now_millis), &topic(), Value::from(text)).unwrap();
    }
}

fn joined_pair() -> TestNetwork {
    let mut network =
        TestNetwork::from_nodes(["ann", "bob"].map(|name| start_node(name, config(), 0)).into());
    let ann_address = network.nodes[0].address();
    network.nodes[1].handle_seeds(time_at_millis(0), vec![ann_address]);
    run_nodes(&mut network, 0, 5_000);
    network
}

#[test]
fn reader_receives_each_message_once_and_in_order() {
    let mut network = joined_pair();
    publish(&mut network.nodes[0], 5_000, &["old"]);
    run_nodes(&mut network, 5_000, 6_000);
    let mut new_reader = network.nodes[1].topic_reader(time_at_millis(6_000), topic(), Duration::ZERO);
    let mut backdated_reader =
        network.nodes[1].topic_reader(time_at_millis(6_000), topic(), Duration::from_secs(60));
    publish(&mut network.nodes[0], 6_000, &["a", "b", "c"]);
    run_nodes(&mut network, 6_000, 7_000);
    publish(&mut network.nodes[0], 7_000, &["d"]);
    run_nodes(&mut network, 7_000, 8_000);
    assert_eq!(read_as_text(&network.nodes[1], &mut new_reader, &network.nodes[0], 8_000), "a b c d");
    assert_eq!(read_as_text(&network.nodes[1], &mut new_reader, &network.nodes[0], 8_000), "");
    assert_eq!(
        read_as_text(&network.nodes[1], &mut backdated_reader, &network.nodes[0], 8_000),
        "old a b c d"
    );
    let mut publisher_reader = network.nodes[0].topic_reader(time_at_millis(8_000), topic(), Duration::ZERO);
    publish(&mut network.nodes[0], 8_000, &["e"]);
    assert_eq!(read_as_text(&network.nodes[0], &mut publisher_reader, &network.nodes[0], 8_000), "e");
}

#[test]
fn topic_reader_can_resume_on_another_node() {
    let mut network = joined_pair();
    let mut reader = network.nodes[1].topic_reader(time_at_millis(5_000), topic(), Duration::ZERO);
    publish(&mut network.nodes[0], 5_000, &["a", "b"]);
    run_nodes(&mut network, 5_000, 6_000);
    assert_eq!(read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 6_000), "a b");
    let position = reader.position(time_at_millis(6_000).wall);
    publish(&mut network.nodes[0], 6_000, &["c"]);
    publish(&mut network.nodes[1], 6_000, &["first"]);
    run_nodes(&mut network, 6_000, 7_000);
    let mut resumed_reader =
        network.nodes[0].resume_topic_reader(time_at_millis(7_000), topic(), &position).unwrap();
    assert_eq!(read_as_text(&network.nodes[0], &mut resumed_reader, &network.nodes[0], 7_000), "c");
    assert_eq!(read_as_text(&network.nodes[0], &mut resumed_reader, &network.nodes[1], 7_000), "first");
    assert!(network.nodes[0].resume_topic_reader(time_at_millis(7_000), topic(), &position[..9]).is_err());
}

#[test]
fn resumed_reader_gets_a_gap_if_messages_may_have_expired() {
    let read_after_resume = |stopped_wall_millis: u64, resumed_wall_millis: u64| {
        let mut network = joined_pair();
        let reader = network.nodes[1].topic_reader(time_at_millis(5_000), topic(), Duration::ZERO);
        let position = reader.position(WallClock(stopped_wall_millis));
        publish(&mut network.nodes[0], 5_000, &["a"]);
        publish(&mut network.nodes[0], 30_000, &["b"]);
        run_nodes(&mut network, 30_000, 31_000);
        let now = Time { wall: WallClock(resumed_wall_millis), ..time_at_millis(31_000) };
        let mut resumed_reader = network.nodes[1].resume_topic_reader(now, topic(), &position).unwrap();
        read_as_text(&network.nodes[1], &mut resumed_reader, &network.nodes[0], 31_000)
    };
    let wall_millis = |millis| time_at_millis(millis).wall.0;
    assert_eq!(
        read_after_resume(wall_millis(5_000), wall_millis(31_000)),
        "-? b",
        "away for longer than messages are kept"
    );
    assert_eq!(
        read_after_resume(wall_millis(5_000), wall_millis(31_000) - 3_600_000),
        "-? b",
        "the clock went back while it was away"
    );
    assert_eq!(
        read_after_resume(wall_millis(5_000) - 3_600_000, wall_millis(31_000) - 3_600_000),
        "-? b",
        "the clock went back before the reader stopped"
    );
    assert_eq!(
        read_after_resume(wall_millis(5_010), wall_millis(5_000)),
        "b",
        "clocks of two nodes differ a little"
    );
}

#[test]
fn topic_keeps_retained_messages_and_counts_missed_messages() {
    let mut network = joined_pair();
    let mut reader = network.nodes[1].topic_reader(time_at_millis(5_000), topic(), Duration::ZERO);
    let seven_messages = ["a", "b", "c", "d", "e", "f", "g"];
    publish(&mut network.nodes[0], 5_000, &seven_messages);
    let result = network.nodes[0].publish(time_at_millis(9_000), &topic(), Value::from("h"));
    assert_eq!(result, Err(PublishError::Full { wait: Duration::from_secs(6) }));
    publish(&mut network.nodes[0], 15_000, &["h"]);
    run_nodes(&mut network, 15_000, 16_000);
    // Slots are reused after the retention time, so the last message has overwritten the first.
    assert_eq!(read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 16_000), "-1 b c d e f g h");
    publish(&mut network.nodes[0], 16_000, &["i"]);
    run_nodes(&mut network, 16_000, 17_000);
    assert_eq!(read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 17_000), "i");
    publish(&mut network.nodes[0], 30_000, &["j"]);
    run_nodes(&mut network, 43_000, 44_000);
    assert_eq!(
        read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 44_000),
        "-1",
        "the message expired before it was read"
    );
}

#[test]
fn restarted_publisher_still_drops_from_its_largest_topic() {
    let config = || Config { durable: true, topic_keys: 6, ..Config::new("test") };
    let quiet = Topic::new("quiet").unwrap();
    let mut ann = start_node("ann", config(), 0);
    complete_save(&mut ann, 0);
    let mut busy_reader = ann.topic_reader(time_at_millis(0), topic(), Duration::ZERO);
    let mut quiet_reader = ann.topic_reader(time_at_millis(0), quiet.clone(), Duration::ZERO);
    ann.publish(time_at_millis(0), &quiet, Value::from("kept")).unwrap();
    publish(&mut ann, 1_000, &["a", "b", "c"]);
    ann.leave(time_at_millis(1_000));
    let saved_state = complete_save(&mut ann, 1_000);
    let mut ann = restart_node("ann", Some(saved_state), config(), 2_000);
    complete_save(&mut ann, 2_000);
    publish(&mut ann, 3_000, &["d", "e"]);
    assert_eq!(read_as_text(&ann, &mut busy_reader, &ann, 3_000), "-2 c d e");
    assert_eq!(read_as_text(&ann, &mut quiet_reader, &ann, 3_000), "kept");
}

/// Reports the pending save of `node` as successful, and returns the saved state.
fn complete_save(node: &mut Gossiper, now_millis: u64) -> tidings_core::SavedState {
    let persist = poll_whole_save(node).expect("a save is pending");
    node.handle_persisted(time_at_millis(now_millis), persist.mark);
    persist.saved
}

#[test]
fn publisher_crash_causes_a_gap_but_a_clean_restart_does_not() {
    let durable_config = || Config { durable: true, ..config() };
    for (leaves, expected) in [(true, ""), (false, "-?")] {
        let mut network = joined_pair();
        let [ann, bob] = &mut network.nodes[..] else { unreachable!("a pair") };
        let ann_address = ann.address();
        *ann = start_node("ann", durable_config(), 5_000);
        complete_save(ann, 5_000);
        bob.handle_seeds(time_at_millis(5_000), vec![ann_address]);
        run_nodes(&mut network, 5_000, 8_000);
        let mut reader = network.nodes[1].topic_reader(time_at_millis(8_000), topic(), Duration::ZERO);
        publish(&mut network.nodes[0], 8_000, &["a", "b"]);
        run_nodes(&mut network, 8_000, 9_000);
        assert_eq!(read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 9_000), "a b");
        network.nodes[0]
            .set(time_at_millis(9_000), [(tidings_core::Key::new("k").unwrap(), Value::from("v"))])
            .unwrap();
        if leaves {
            network.nodes[0].leave(time_at_millis(9_000));
        }
        let saved_state = complete_save(&mut network.nodes[0], 9_000);
        run_nodes(&mut network, 9_000, 10_000);
        network.nodes[0] = restart_node("ann", Some(saved_state), durable_config(), 12_000);
        complete_save(&mut network.nodes[0], 12_000);
        let bob_address = network.nodes[1].address();
        network.nodes[0].handle_seeds(time_at_millis(12_000), vec![bob_address]);
        run_nodes(&mut network, 12_000, 15_000);
        assert_eq!(
            read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 15_000),
            expected,
            "before anything new is published"
        );
        publish(&mut network.nodes[0], 15_000, &["c"]);
        run_nodes(&mut network, 15_000, 16_000);
        assert_eq!(read_as_text(&network.nodes[1], &mut reader, &network.nodes[0], 16_000), "c");
    }
}

#[test]
fn reader_gets_one_gap_per_publisher_crash() {
    let durable_config = || Config { durable: true, ..config() };
    let mut ann = start_node("ann", durable_config(), 0);
    complete_save(&mut ann, 0);
    let mut reader = ann.topic_reader(time_at_millis(0), topic(), Duration::ZERO);
    publish(&mut ann, 0, &["a"]);
    assert_eq!(read_as_text(&ann, &mut reader, &ann, 0), "a");
    for (now_millis, saved_text) in [(1_000, "b"), (2_000, "c")] {
        // Writing a key also saves the messages published before it. The message published afterwards is lost
        // in the crash.
        publish(&mut ann, now_millis, &[saved_text]);
        ann.set(
            time_at_millis(now_millis),
            [(tidings_core::Key::new("k").unwrap(), Value::from(saved_text))],
        )
        .unwrap();
        let saved_state = complete_save(&mut ann, now_millis);
        publish(&mut ann, now_millis, &["lost"]);
        ann = restart_node("ann", Some(saved_state), durable_config(), now_millis + 500);
        complete_save(&mut ann, now_millis + 500);
    }
    publish(&mut ann, 3_000, &["d"]);
    assert_eq!(read_as_text(&ann, &mut reader, &ann, 3_000), "b -? c -? d");
}

#[test]
fn shared_topic_keys_are_exempt_from_the_key_limit() {
    let mut ann = start_node("ann", Config { max_keys: 20, ..config() }, 0);
    for number in 0..100 {
        let topic = Topic::new(&format!("t{number}")).unwrap();
        ann.publish(time_at_millis(20_000 * number), &topic, Value::from("x")).unwrap();
    }
    for number in 0..20 {
        let key = tidings_core::Key::new(&format!("k{number}")).unwrap();
        ann.set(time_at_millis(2_000_000), [(key, Value::from("v"))]).unwrap();
    }
    assert!(
        ann.set(time_at_millis(2_000_000), [(tidings_core::Key::new("more").unwrap(), Value::from("v"))])
            .is_err()
    );
    let live_entries =
        ann.replica(ann.name().id()).unwrap().entries().filter(|(_, entry)| entry.value.is_some());
    assert!(live_entries.count() <= 28);
}
