//! Publishers that send thousands of messages a second, or drop their oldest messages to make room.

use std::time::Duration;

use tidings_core::internal::{PlantedFault, plant};
use tidings_core::{Config, PublishError, WriteError};
use tidings_sim::internal::Promise;
use tidings_sim::{DiskAfterCrash, NodeIndex, PausedDelivery, Simulation, StreamFault, SubscriberId};

use super::{
    MILLISECOND, assert_cluster_settles, cluster_with_invariant_checks, config_with_retention,
    converged_cluster, deliveries_as_text, number_range_as_strings, publish_numbers,
};
use crate::{MINUTE, SECOND, config};

/// Publishes `rate` messages of 64 bytes a second on the topic `news`. Panics if one is refused.
fn publish_steadily(sim: &mut Simulation, publisher: NodeIndex, rate: u32, seconds: u32) {
    for number in 0..rate * seconds {
        sim.publish(publisher, "news", &format!("{number:064}"));
        sim.run(SECOND / rate);
    }
}

/// Returns how many messages `subscriber` has received, and how many it was told that it missed.
fn received_and_missed(sim: &Simulation, subscriber: SubscriberId) -> (usize, usize) {
    let deliveries = deliveries_as_text(sim, subscriber);
    let gaps: Vec<usize> = deliveries
        .iter()
        .filter_map(|text| text.strip_prefix('-'))
        .map(|size| size.parse().expect("an exact gap"))
        .collect();
    (deliveries.len() - gaps.len(), gaps.iter().sum())
}

#[test]
fn healthy_subscribers_keep_up_with_a_busy_publisher() {
    for (node_count, config, rate) in
        [(3, config(), 10_000), (12, config(), 10_000), (3, config_with_retention(SECOND), 4_000)]
    {
        let (mut sim, nodes) = converged_cluster(60, node_count, &config, MILLISECOND);
        let subscribers: Vec<_> =
            nodes.iter().map(|&node| sim.subscribe(node, "news", Duration::ZERO)).collect();
        publish_steadily(&mut sim, nodes[0], rate, 3);
        sim.run(SECOND);
        for subscriber in subscribers {
            assert_eq!(received_and_missed(&sim, subscriber), (3 * rate as usize, 0), "{node_count} nodes");
        }
    }
}

/// Without streams, the subscriber's node never catches up while the publisher is busy.
#[test]
fn lagging_node_gets_exact_gaps_without_slowing_or_flooding_the_publisher() {
    let (mut sim, nodes) = converged_cluster(61, 2, &config(), MILLISECOND);
    sim.network.streams = StreamFault::Refused;
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    publish_steadily(&mut sim, nodes[0], 5_000, 8);
    let (received, _) = received_and_missed(&sim, subscriber);
    assert!(received > 5_000, "only {received} messages were delivered while the node lagged");
    assert!(sim.counts().asks < 8 * 200, "{} requests", sim.counts().asks);
    assert_eq!(sim.core(nodes[0]).drop_counts().get("flood"), None);
    sim.run(20 * SECOND);
    let (received, missed) = received_and_missed(&sim, subscriber);
    assert!(missed > 0);
    assert_eq!(received + missed, 40_000);
}

#[test]
fn oldest_message_is_dropped_only_after_it_had_time_to_spread() {
    let (mut sim, nodes) = cluster_with_invariant_checks(62, 3, &Config { topic_keys: 5, ..config() });
    let healthy = sim.subscribe(nodes[1], "news", Duration::ZERO);
    let cut_off = sim.subscribe(nodes[2], "news", Duration::ZERO);
    publish_numbers(&mut sim, nodes[0], 0, 4, Duration::ZERO);
    let wait = 300 * MILLISECOND;
    assert_eq!(sim.try_publish(nodes[0], "news", "4"), Err(WriteError::Busy { wait }.into()));
    sim.run(wait);
    sim.network.partition(&nodes[..2], &nodes[2..]);
    publish_numbers(&mut sim, nodes[0], 4, 14, SECOND / 10);
    sim.network.heal();
    assert_cluster_settles(&mut sim);
    assert_eq!(deliveries_as_text(&sim, healthy), number_range_as_strings(0, 14));
    assert_eq!(deliveries_as_text(&sim, cut_off), ["0", "1", "2", "3", "-6", "10", "11", "12", "13"]);
}

#[test]
fn large_messages_are_paced_to_the_topic_rate() {
    let config = Config { topic_bytes: 100_000, topic_rate: 100_000, ..config() };
    let (mut sim, nodes) = converged_cluster(63, 2, &config, MILLISECOND);
    let mut accepted = 0;
    for _ in 0..1_000 {
        accepted += usize::from(sim.try_publish(nodes[0], "news", &"v".repeat(5_000)).is_ok());
        sim.run(SECOND / 100);
    }
    assert!((180..=220).contains(&accepted), "{accepted} messages in ten seconds");
}

#[test]
fn message_that_can_never_fit_drops_nothing() {
    let (mut sim, nodes) = converged_cluster(64, 2, &Config { topic_bytes: 4_000, ..config() }, MILLISECOND);
    publish_numbers(&mut sim, nodes[0], 0, 3, SECOND);
    let result = sim.try_publish(nodes[0], "news", &"v".repeat(5_000));
    assert!(matches!(result, Err(PublishError::Full { .. })), "{result:?}");
    sim.publish(nodes[0], "news", "3");
    assert_eq!(sim.core(nodes[0]).publisher_summaries()[0].kept, 4);
}

#[test]
fn messages_dropped_before_their_publisher_is_known_are_a_gap() {
    let config = Config { topic_keys: 3, ..config() };
    let (mut sim, nodes) = cluster_with_invariant_checks(65, 2, &config);
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    let newcomer = sim.start("newcomer", config, &[nodes[0]]);
    sim.network.partition(&nodes, &[newcomer]);
    sim.run(SECOND);
    publish_numbers(&mut sim, newcomer, 0, 5, SECOND);
    sim.network.heal();
    assert_cluster_settles(&mut sim);
    assert_eq!(deliveries_as_text(&sim, subscriber), ["-?", "3", "4"]);
}

#[test]
fn sequence_numbers_keep_rising_across_a_restart_without_a_disk() {
    let (mut sim, nodes) = converged_cluster(66, 2, &config(), MILLISECOND);
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    publish_steadily(&mut sim, nodes[0], 10_000, 2);
    let last_seq = sim.publish(nodes[0], "news", "before");
    sim.crash(nodes[0]);
    sim.restart(nodes[0], DiskAfterCrash::Lost);
    assert!(sim.publish(nodes[0], "news", "after") > last_seq);
    sim.run(20 * SECOND);
    let deliveries = deliveries_as_text(&sim, subscriber);
    assert_eq!(deliveries[deliveries.len() - 2..], ["-?", "after"]);
}

#[test]
fn default_limits_hold_a_burst_of_8000_small_messages() {
    let (mut sim, nodes) = converged_cluster(63, 3, &config(), MILLISECOND);
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    publish_steadily(&mut sim, nodes[0], 8_000, 1);
    sim.run(SECOND);
    assert_eq!(received_and_missed(&sim, subscriber), (8_000, 0));
}

#[test]
fn paused_node_gets_exact_gaps_and_all_of_a_quiet_topic() {
    let (mut sim, nodes) = converged_cluster(67, 3, &config(), MILLISECOND);
    let [reading, paused] = [1, 2].map(|index| sim.subscribe(nodes[index], "news", Duration::ZERO));
    let quiet = sim.subscribe(nodes[2], "quiet", Duration::ZERO);
    sim.pause(nodes[2], PausedDelivery::AreLost);
    for number in 0..3 {
        sim.publish(nodes[0], "quiet", &number.to_string());
        publish_steadily(&mut sim, nodes[0], 10_000, 1);
    }
    sim.resume(nodes[2]);
    sim.run(10 * SECOND);
    assert_eq!(received_and_missed(&sim, reading), (30_000, 0));
    // Two of the 8,192 keys are the topics' records, and three are the quiet messages.
    assert_eq!(received_and_missed(&sim, paused), (8_187, 21_813));
    assert_eq!(deliveries_as_text(&sim, quiet), number_range_as_strings(0, 3));
}

/// Publishes four messages on `quiet` and twenty on `news`, most of them while the subscribers' node is cut
/// off. Returns the subscribers of `quiet` and `news`.
fn flood_beside_quiet_topic(config: &Config, padding: usize) -> (Simulation, [SubscriberId; 2]) {
    let (mut sim, nodes) = cluster_with_invariant_checks(68, 2, config);
    let subscribers = ["quiet", "news"].map(|topic| sim.subscribe(nodes[1], topic, Duration::ZERO));
    sim.publish(nodes[0], "quiet", "0");
    sim.run(SECOND);
    sim.network.partition(&nodes[..1], &nodes[1..]);
    for number in 1..3 {
        sim.publish(nodes[0], "quiet", &number.to_string());
    }
    for _ in 0..20 {
        sim.publish(nodes[0], "news", &"v".repeat(padding));
        sim.run(SECOND / 2);
    }
    sim.network.heal();
    sim.run(10 * SECOND);
    sim.publish(nodes[0], "quiet", "3");
    sim.run(SECOND);
    (sim, subscribers)
}

/// When bytes are short, the quiet topic has more messages than the busy one.
#[test]
fn busy_topic_evicts_no_quiet_one_whichever_limit_it_reaches() {
    for (config, padding) in
        [(Config { topic_keys: 12, ..config() }, 1), (Config { topic_bytes: 12_000, ..config() }, 5_000)]
    {
        let (mut sim, [quiet, news]) = flood_beside_quiet_topic(&config, padding);
        assert_eq!(deliveries_as_text(&sim, quiet), number_range_as_strings(0, 4));
        let (received, missed) = received_and_missed(&sim, news);
        assert!(missed > 0 && received + missed == 20, "{received} and {missed}");
        assert_cluster_settles(&mut sim);
    }
}

#[test]
fn checker_detects_a_busy_topic_that_evicts_a_quiet_one() {
    plant(Some(PlantedFault::DropsFromQuietTopic));
    let (sim, _) = flood_beside_quiet_topic(&Config { topic_keys: 12, ..config() }, 1);
    plant(None);
    assert_eq!(sim.first_violation().map(|violation| violation.promise), Some(Promise::S12));
}

#[test]
fn burst_waits_instead_of_evicting_an_older_quiet_message() {
    let (mut sim, nodes) = converged_cluster(69, 2, &Config { topic_keys: 6, ..config() }, MILLISECOND);
    sim.publish(nodes[0], "quiet", "old");
    sim.run(SECOND);
    publish_numbers(&mut sim, nodes[0], 0, 3, Duration::ZERO);
    assert_eq!(
        sim.try_publish(nodes[0], "news", "3"),
        Err(WriteError::Busy { wait: 300 * MILLISECOND }.into())
    );
}

#[test]
fn busy_topic_causes_no_gap_on_a_topic_that_has_long_been_idle() {
    let (mut sim, nodes) = cluster_with_invariant_checks(70, 2, &Config { topic_keys: 8, ..config() });
    let quiet = sim.subscribe(nodes[1], "quiet", Duration::ZERO);
    sim.publish(nodes[0], "quiet", "before");
    sim.run(2 * MINUTE);
    publish_numbers(&mut sim, nodes[0], 0, 20, SECOND / 2);
    sim.publish(nodes[0], "quiet", "after");
    assert_cluster_settles(&mut sim);
    assert_eq!(deliveries_as_text(&sim, quiet), ["before", "after"]);
}

#[test]
fn records_of_idle_topics_take_at_most_half_of_a_full_publishers_space() {
    let (mut sim, nodes) = converged_cluster(71, 2, &Config { topic_keys: 20, ..config() }, MILLISECOND);
    for number in 0..15 {
        sim.publish(nodes[0], &format!("once {number}"), "");
        sim.run(SECOND);
    }
    sim.run(2 * MINUTE);
    publish_numbers(&mut sim, nodes[0], 0, 30, SECOND / 2);
    let summaries = sim.core(nodes[0]).publisher_summaries();
    assert_eq!((summaries.len(), summaries[0].topic.as_str(), summaries[0].kept), (10, "news", 10));
}

/// The position has no cursor for the publisher. Without streams, the node's first delta also lacks the later
/// messages that are flagged as having displaced others.
#[test]
fn resumed_subscriber_is_told_how_many_of_a_topics_first_messages_were_dropped() {
    let (mut sim, nodes) = cluster_with_invariant_checks(72, 3, &Config { topic_keys: 101, ..config() });
    sim.network.streams = StreamFault::Refused;
    let subscriber = sim.subscribe(nodes[1], "news", Duration::ZERO);
    sim.resubscribe(subscriber, nodes[2]);
    sim.network.partition(&nodes[..1], &nodes[1..]);
    publish_steadily(&mut sim, nodes[0], 110, 1);
    sim.network.heal();
    assert_cluster_settles(&mut sim);
    assert_eq!(received_and_missed(&sim, subscriber), (100, 10));
}
