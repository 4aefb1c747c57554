//! The `real-messages` workload: how many messages a second get from one node to subscribers on two others.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::real_systems::comparison::{Comparison, Metric};
use crate::real_systems::load::saturate;
use crate::real_systems::store::{Broker, Delivery, Storage, Subscriber};
use crate::real_systems::system::System;
use crate::real_systems::valkey::ValkeyCluster;
use crate::real_systems::{block_on, wait_for};
use crate::result_row::{BetterDirection, Row};
use crate::tidings_nodes::agent_processes::{AgentCluster, AgentOptions};
use crate::workload::{BenchContext, Workload};

/// Publishes one message per request as fast as the first node accepts them, and counts what arrives.
///
/// Tidings runs with `--topic-overflow drop-oldest`, and the baseline with its defaults. Valkey does less,
/// because it retains no messages for subscribers that reconnect.
pub(crate) const WORKLOAD: Workload =
    Workload { name: "real-messages", run: |bench| block_on(compare(bench)) };

const NODES: usize = 3;
const CONNECTIONS: usize = 8;

/// How long a subscriber may take to catch up at the end, before the remaining messages count as missed.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// What one subscriber has received.
#[derive(Clone, Copy, Default)]
struct Tally {
    messages: u64,
    gaps: u64,
    messages_in_gaps: u64,
}

struct Throughput {
    /// Messages per second at the subscriber that received the fewest.
    rate: f64,
    /// The gaps that were reported, summed over the subscribers.
    gaps: u64,
    /// The accepted messages that did not arrive, reported or not, summed over the subscribers.
    missed: u64,
}

async fn compare(bench: &BenchContext<'_>) -> Vec<Row> {
    let duration = Duration::from_millis(bench.full_or_quick(60_000, 500));
    let results = Comparison::start(bench, &[System::Valkey], async |system, program| {
        bench.report_progress(&format!("real-messages, {}", system.name()));
        // Valkey has no retention period to outlast, so a shorter run is enough.
        let duration = if system == System::Valkey { duration / 6 } else { duration };
        measure(start_broker(system, program).await?.as_ref(), duration).await
    })
    .await;
    let rate = Metric::new("real-messages/rate", "messages/s", BetterDirection::More).with_goal(10_000.0);
    let gaps = Metric::new("real-messages/gaps", "gaps", BetterDirection::Less).with_goal(0.0);
    let missed = Metric::new("real-messages/missed", "messages", BetterDirection::Less).with_goal(0.0);
    let mut rows = results.rows(&rate, |result| Some(result.rate));
    rows.extend(results.rows(&gaps, |result| Some(result.gaps as f64)));
    rows.extend(results.rows(&missed, |result| Some(result.missed as f64)));
    rows.into_iter()
        .map(|row| row.with_param("nodes", NODES).with_param("connections", CONNECTIONS))
        .collect()
}

async fn start_broker(system: System, program: &Path) -> Result<Box<dyn Broker>> {
    if system == System::Valkey {
        return Ok(Box::new(ValkeyCluster::start(program, NODES, Storage::Memory).await?));
    }
    let mut options = AgentOptions::default();
    if system == System::Tidings {
        options.flags = &["--topic-overflow", "drop-oldest"];
    }
    Ok(Box::new(AgentCluster::start(program, "bench", NODES, &options)?))
}

async fn measure(broker: &dyn Broker, duration: Duration) -> Result<Throughput> {
    let mut tasks = JoinSet::new();
    let mut tallies = Vec::new();
    for subscriber in wait_for("the subscriptions", broker.subscribers()).await? {
        let (sender, tally) = watch::channel(Tally::default());
        tasks.spawn(count_deliveries(subscriber, sender));
        tallies.push(tally);
    }
    let mut publishers = Vec::new();
    for _ in 0..CONNECTIONS {
        publishers.push(broker.publisher().await?);
    }
    let started_at = Instant::now();
    let accepted = saturate(publishers, duration).await?;
    for tally in &mut tallies {
        // A timeout shows as missed messages, and a failed subscriber is reported below.
        let _ = timeout(
            DRAIN_TIMEOUT,
            tally.wait_for(|tally| tally.messages + tally.messages_in_gaps >= accepted),
        )
        .await;
    }
    let elapsed = started_at.elapsed();
    if let Some(outcome) = tasks.try_join_next() {
        outcome??;
    }
    let tallies: Vec<Tally> = tallies.iter().map(|tally| *tally.borrow()).collect();
    ensure!(
        tallies.iter().all(|tally| tally.messages <= accepted),
        "more messages arrived than were accepted"
    );
    let delivered = tallies.iter().map(|tally| tally.messages).min().unwrap_or_default();
    Ok(Throughput {
        rate: delivered as f64 / elapsed.as_secs_f64(),
        gaps: tallies.iter().map(|tally| tally.gaps).sum(),
        missed: tallies.iter().map(|tally| accepted - tally.messages).sum(),
    })
}

async fn count_deliveries(mut subscriber: Box<dyn Subscriber>, tally: watch::Sender<Tally>) -> Result<()> {
    loop {
        let delivery = subscriber.next_delivery().await?;
        tally.send_modify(|tally| match delivery {
            Delivery::Message => tally.messages += 1,
            Delivery::Gap(missed) => {
                tally.gaps += 1;
                tally.messages_in_gaps += missed.unwrap_or_default();
            }
        });
    }
}
