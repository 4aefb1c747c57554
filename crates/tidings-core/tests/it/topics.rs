//! Topics, between cores that are driven by hand.

use std::time::Duration;

use tidings_core::{
    Config, Delivery, Gap, Gossiper, Identity, MessageCodec, MessageSource, Moment, NodeName, PublishError,
    Time, Topic, TopicReader, Transmit, Value, WallClock,
};

const LIFE: u64 = 1_800_000_000_000;

fn at(millis: u64) -> Time {
    let moment = Moment::default() + Duration::from_millis(millis);
    Time { moment, wall: WallClock(LIFE + millis) }
}

fn node(name: &str, saved: Option<tidings_core::SavedState>, config: Config, now: Time) -> Gossiper {
    let address = ([10, 0, 0, name.as_bytes()[0]], 1).into();
    Gossiper::new(config, Identity { name: NodeName::new(name).unwrap(), address, saved }, 7, now).unwrap()
}

fn config() -> Config {
    Config { retention: Duration::from_secs(10), topic_keys: 8, ..Config::new("test") }
}

/// Lets both nodes talk until neither has anything to say.
fn talk(now: Time, nodes: &mut [Gossiper]) {
    let seal = MessageCodec::new("test");
    nodes.iter_mut().for_each(|node| node.handle_timeout(now));
    while let Some((from, sent)) =
        nodes.iter_mut().find_map(|node| Some((node.address(), node.poll_transmit()?)))
    {
        let Transmit::Datagram { to, message } = sent else { continue };
        let Some(receiver) = nodes.iter_mut().find(|node| node.address() == to) else { continue };
        let len = seal.encode(&message).len();
        let _ = receiver.handle_message(now, MessageSource::Datagram { from, len }, message);
    }
}

/// Lets both nodes run from one time to another.
fn run(nodes: &mut [Gossiper], from: u64, until: u64) {
    (from..until).step_by(10).for_each(|millis| talk(at(millis), nodes));
}

/// What a reader gets, as text: the content of messages, and how many are missing.
fn read(node: &Gossiper, reader: &mut TopicReader, publisher: &Gossiper, now: u64) -> String {
    let text = |delivery: &Delivery| match delivery {
        Delivery::Message(message) => message.value.to_string(),
        Delivery::Gap(Gap { missed: Some(missed), .. }) => format!("-{missed}"),
        Delivery::Gap(_) => "-?".to_owned(),
        _ => unreachable!("there are two kinds"),
    };
    let id = publisher.name().id();
    node.read_topic(at(now), reader, id).iter().map(text).collect::<Vec<_>>().join(" ")
}

fn publish(node: &mut Gossiper, now: u64, texts: &[&str]) {
    for text in texts {
        node.publish(at(now), &topic(), Value::from(text)).unwrap();
    }
}

fn topic() -> Topic {
    Topic::new("news").unwrap()
}

fn pair() -> [Gossiper; 2] {
    let mut nodes = ["ann", "bob"].map(|name| node(name, None, config(), at(0)));
    let ann = nodes[0].address();
    nodes[1].handle_seeds(at(0), vec![ann]);
    run(&mut nodes, 0, 5_000);
    nodes
}

#[test]
fn each_message_comes_once_and_in_order() {
    let mut nodes = pair();
    publish(&mut nodes[0], 5_000, &["old"]);
    run(&mut nodes, 5_000, 6_000);
    let mut new = nodes[1].topic_reader(at(6_000), topic(), Duration::ZERO);
    let mut since = nodes[1].topic_reader(at(6_000), topic(), Duration::from_secs(60));
    publish(&mut nodes[0], 6_000, &["a", "b", "c"]);
    run(&mut nodes, 6_000, 7_000);
    publish(&mut nodes[0], 7_000, &["d"]);
    run(&mut nodes, 7_000, 8_000);
    assert_eq!(read(&nodes[1], &mut new, &nodes[0], 8_000), "a b c d");
    assert_eq!(read(&nodes[1], &mut new, &nodes[0], 8_000), "");
    assert_eq!(read(&nodes[1], &mut since, &nodes[0], 8_000), "old a b c d");
    let mut own = nodes[0].topic_reader(at(8_000), topic(), Duration::ZERO);
    publish(&mut nodes[0], 8_000, &["e"]);
    assert_eq!(read(&nodes[0], &mut own, &nodes[0], 8_000), "e");
}

#[test]
fn a_reader_that_goes_on_elsewhere_gets_the_rest() {
    let mut nodes = pair();
    let mut reader = nodes[1].topic_reader(at(5_000), topic(), Duration::ZERO);
    publish(&mut nodes[0], 5_000, &["a", "b"]);
    run(&mut nodes, 5_000, 6_000);
    assert_eq!(read(&nodes[1], &mut reader, &nodes[0], 6_000), "a b");
    let position = reader.position(at(6_000).wall);
    publish(&mut nodes[0], 6_000, &["c"]);
    publish(&mut nodes[1], 6_000, &["first"]);
    run(&mut nodes, 6_000, 7_000);
    let mut other = nodes[0].resume_topic_reader(at(7_000), topic(), &position).unwrap();
    assert_eq!(read(&nodes[0], &mut other, &nodes[0], 7_000), "c");
    assert_eq!(read(&nodes[0], &mut other, &nodes[1], 7_000), "first");
    assert!(nodes[0].resume_topic_reader(at(7_000), topic(), &position[..9]).is_err());
}

#[test]
fn a_reader_that_cannot_know_how_long_it_was_away_is_told_of_a_gap() {
    let gap = |left: u64, back: u64| {
        let mut nodes = pair();
        let reader = nodes[1].topic_reader(at(5_000), topic(), Duration::ZERO);
        let position = reader.position(WallClock(left));
        publish(&mut nodes[0], 5_000, &["a"]);
        publish(&mut nodes[0], 30_000, &["b"]);
        run(&mut nodes, 30_000, 31_000);
        let now = Time { wall: WallClock(back), ..at(31_000) };
        let mut late = nodes[1].resume_topic_reader(now, topic(), &position).unwrap();
        read(&nodes[1], &mut late, &nodes[0], 31_000)
    };
    let wall = |millis| at(millis).wall.0;
    assert_eq!(gap(wall(5_000), wall(31_000)), "-? b", "away for longer than messages are kept");
    assert_eq!(gap(wall(5_000), wall(31_000) - 3_600_000), "-? b", "the clock went back while it was away");
    assert_eq!(gap(wall(5_000) - 3_600_000, wall(31_000) - 3_600_000), "-? b", "and while it read");
    assert_eq!(gap(wall(5_010), wall(5_000)), "b", "clocks of two nodes differ a little");
}

#[test]
fn what_is_young_is_never_overwritten_and_what_a_late_reader_misses_is_counted() {
    let mut nodes = pair();
    let mut reader = nodes[1].topic_reader(at(5_000), topic(), Duration::ZERO);
    let seven = ["a", "b", "c", "d", "e", "f", "g"];
    publish(&mut nodes[0], 5_000, &seven);
    let refused = nodes[0].publish(at(9_000), &topic(), Value::from("h"));
    assert_eq!(refused, Err(PublishError::Full { wait: Duration::from_secs(6) }));
    publish(&mut nodes[0], 15_000, &["h"]);
    run(&mut nodes, 15_000, 16_000);
    // Slots that are free again are used again: nothing is kept of the first message, and its slot has the last one.
    assert_eq!(read(&nodes[1], &mut reader, &nodes[0], 16_000), "-1 b c d e f g h");
    publish(&mut nodes[0], 16_000, &["i"]);
    run(&mut nodes, 16_000, 17_000);
    assert_eq!(read(&nodes[1], &mut reader, &nodes[0], 17_000), "i");
    publish(&mut nodes[0], 30_000, &["j"]);
    run(&mut nodes, 43_000, 44_000);
    assert_eq!(
        read(&nodes[1], &mut reader, &nodes[0], 44_000),
        "-1",
        "the message expired before it was read"
    );
}

/// What a disk has of `node`.
fn saved(node: &mut Gossiper, now: u64) -> tidings_core::SavedState {
    let persist = node.poll_persist().expect("there is something to save");
    node.handle_persisted(at(now), persist.mark);
    persist.saved
}

#[test]
fn a_life_that_ended_well_leaves_no_gap_and_a_crash_leaves_one() {
    let durable = || Config { durable: true, ..config() };
    for (leaves, expected) in [(true, ""), (false, "-?")] {
        let mut nodes = pair();
        let [ann, bob] = &mut nodes;
        let ann_address = ann.address();
        *ann = node("ann", None, durable(), at(5_000));
        saved(ann, 5_000);
        bob.handle_seeds(at(5_000), vec![ann_address]);
        run(&mut nodes, 5_000, 8_000);
        let mut reader = nodes[1].topic_reader(at(8_000), topic(), Duration::ZERO);
        publish(&mut nodes[0], 8_000, &["a", "b"]);
        run(&mut nodes, 8_000, 9_000);
        assert_eq!(read(&nodes[1], &mut reader, &nodes[0], 9_000), "a b");
        nodes[0].set(at(9_000), [(tidings_core::Key::new("k").unwrap(), Value::from("v"))]).unwrap();
        if leaves {
            nodes[0].leave(at(9_000));
        }
        let disk = saved(&mut nodes[0], 9_000);
        run(&mut nodes, 9_000, 10_000);
        nodes[0] = node("ann", Some(disk), durable(), at(12_000));
        saved(&mut nodes[0], 12_000);
        let bob_address = nodes[1].address();
        nodes[0].handle_seeds(at(12_000), vec![bob_address]);
        run(&mut nodes, 12_000, 15_000);
        assert_eq!(
            read(&nodes[1], &mut reader, &nodes[0], 15_000),
            expected,
            "before anything new is published"
        );
        publish(&mut nodes[0], 15_000, &["c"]);
        run(&mut nodes, 15_000, 16_000);
        assert_eq!(read(&nodes[1], &mut reader, &nodes[0], 16_000), "c");
    }
}

#[test]
fn every_crash_that_a_reader_slept_through_leaves_its_own_gap() {
    let durable = || Config { durable: true, ..config() };
    let mut ann = node("ann", None, durable(), at(0));
    saved(&mut ann, 0);
    let mut reader = ann.topic_reader(at(0), topic(), Duration::ZERO);
    publish(&mut ann, 0, &["a"]);
    assert_eq!(read(&ann, &mut reader, &ann, 0), "a");
    for (now, kept) in [(1_000, "b"), (2_000, "c")] {
        // A write saves the messages before it. The one after it is lost in the crash.
        publish(&mut ann, now, &[kept]);
        ann.set(at(now), [(tidings_core::Key::new("k").unwrap(), Value::from(kept))]).unwrap();
        let disk = saved(&mut ann, now);
        publish(&mut ann, now, &["lost"]);
        ann = node("ann", Some(disk), durable(), at(now + 500));
        saved(&mut ann, now + 500);
    }
    publish(&mut ann, 3_000, &["d"]);
    assert_eq!(read(&ann, &mut reader, &ann, 3_000), "b -? c -? d");
}

#[test]
fn topics_take_no_room_from_keys_and_make_room_for_each_other() {
    let mut ann = node("ann", None, Config { max_keys: 20, ..config() }, at(0));
    for count in 0..100 {
        let topic = Topic::new(&format!("t{count}")).unwrap();
        ann.publish(at(20_000 * count), &topic, Value::from("x")).unwrap();
    }
    for count in 0..20 {
        let key = tidings_core::Key::new(&format!("k{count}")).unwrap();
        ann.set(at(2_000_000), [(key, Value::from("v"))]).unwrap();
    }
    assert!(ann.set(at(2_000_000), [(tidings_core::Key::new("more").unwrap(), Value::from("v"))]).is_err());
    let most = ann.replica(ann.name().id()).unwrap().entries().filter(|(_, entry)| entry.value.is_some());
    assert!(most.count() <= 28);
}
