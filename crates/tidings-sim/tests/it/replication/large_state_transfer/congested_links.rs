//! Peers send less to a node whose link is full.

use std::time::Duration;

use tidings_sim::{Links, Simulation};

use super::kbit_per_second;
use crate::{SECOND, config, start_cluster};

const WRITE_PERIOD: Duration = Duration::from_millis(25);
/// The datagrams that the three runs send to the slow node if its peers ignore congestion notices.
const UNPACED_DATAGRAMS: usize = 14_311;

/// Lets ten nodes write in turn, while the link of another is too slow for their rumors. Returns the number of
/// datagrams that were sent to that node in the last 30 s.
fn datagrams_to_slow_node(seed: u64) -> usize {
    let mut sim = Simulation::new(seed);
    let nodes = start_cluster(&mut sim, 11, &config());
    let (&slow, writers) = nodes.split_first().unwrap();
    sim.run(10 * SECOND);
    sim.network.limit_bandwidth(Links::ToAny([slow].into()), kbit_per_second(32));
    for step in 0..1_600 {
        if step == 400 {
            sim.enable_capture();
        }
        sim.set(writers[step % writers.len()], "step", &step.to_string());
        sim.run(WRITE_PERIOD);
    }
    let datagram_count = sim.captured().iter().filter(|datagram| datagram.to == slow).count();
    sim.run_until(10 * SECOND, Simulation::has_converged).expect("the node catches up");
    datagram_count
}

#[test]
fn congestion_notices_reduce_the_datagrams_to_a_node() {
    let paced_count: usize = (0..3).map(datagrams_to_slow_node).sum();
    assert!(4 * paced_count < 3 * UNPACED_DATAGRAMS, "{paced_count} of {UNPACED_DATAGRAMS} datagrams");
}
