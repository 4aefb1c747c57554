//! The time within which an agent must react to each kind of change, in seconds.
//!
//! The figures come from `docs/guarantees.md` and the pages that it links to, never from the agent's code.

use crate::cluster::service_layout::{CHECK_INTERVAL_SECS, CHECK_TIMEOUT_SECS, Instance, SLOW_RESPONSE_SECS};
use crate::results::run_history::Outage;

/// The agents run with the default gossip interval.
const GOSSIP_INTERVAL_SECS: f64 = 1.0;

/// The longest delay in scheduling a thread that does not count as a stall of the test machine.
pub(crate) const SCHEDULING_SECS: f64 = 0.5;
/// How long the cluster runs after the last fault, which is enough for every instance to recover everywhere.
pub(crate) const SETTLING_SECS: f64 = 20.0;

/// For a change to reach every node of an undisturbed cluster. Its owner sends it at once (guarantee 6).
pub(super) const PUSH_SECS: f64 = GOSSIP_INTERVAL_SECS;
/// The margin on the manual's "about". A node picks its gossip partners at random, so a few rounds can pass
/// before a particular pair talks.
const PARTNER_CHOICE_SECS: f64 = 3.0 * GOSSIP_INTERVAL_SECS;
/// For a node to catch up if a fault may have swallowed the push, or after contact is restored (guarantee 2).
pub(super) const REPAIR_SECS: f64 = 3.0 * GOSSIP_INTERVAL_SECS + PARTNER_CHOICE_SECS;
/// For a change to cross a link that drops packets. This is promise L1 of `PROTOCOL.md` for five nodes.
pub(super) const LOSSY_REPAIR_SECS: f64 = 15.0 * GOSSIP_INTERVAL_SECS;
/// For a change of health to cross a slow link, whatever the backlog (guarantee 1). Each of two round trips
/// may wait for a second in the link's queue in both directions.
pub(super) const CONGESTED_HEALTH_SECS: f64 = REPAIR_SECS + 4.0;
/// For an instance's failure to take effect across a one-way partition (guarantee 1).
pub(super) const ONE_WAY_SECS: f64 = 10.0 * GOSSIP_INTERVAL_SECS + PARTNER_CHOICE_SECS;

/// For the crash watch to notice a dead process (guarantee 1).
pub(super) const CRASH_WATCH_SECS: f64 = 1.0;
/// For watch connections to open after any change.
pub(crate) const WATCH_SETUP_SECS: f64 = 2.0 * REPAIR_SECS;
/// For the failure detector to notice a node that hangs, is cut off, or dies unwatched (guarantee 1).
pub(crate) const SILENCE_SECS: f64 = 3.0 * GOSSIP_INTERVAL_SECS + PARTNER_CHOICE_SECS;
/// The same for an agent that loses most of its peers at once, and so has no helpers to confirm its failed
/// probes (`docs/failure-detection.md`).
pub(super) const ISOLATION_SECS: f64 = 10.0 * GOSSIP_INTERVAL_SECS + PARTNER_CHOICE_SECS;
/// The same while many nodes are crashing, or for an agent under a CPU quota. Promise F1 of `PROTOCOL.md` allows
/// 30 intervals, but a cluster of this size has no need for them.
pub(super) const MASS_FAILURE_SECS: f64 = 20.0 * GOSSIP_INTERVAL_SECS;
/// For how long an agent that was cut off waits for its other peers to reappear (`docs/reference/readiness.md`).
pub(super) const REGROUPING_SECS: f64 = 10.0 * GOSSIP_INTERVAL_SECS + PARTNER_CHOICE_SECS;
/// The longest pause of an agent that must have no visible effect: the default `patience` (guarantee 2), less
/// a scheduling delay.
pub(super) const HARMLESS_PAUSE_SECS: f64 = 2.0 * GOSSIP_INTERVAL_SECS - SCHEDULING_SECS;
/// A longer pause is certainly a sleep, after which an agent doubts all its peers (`docs/reference/readiness.md`).
pub(super) const SLEEP_SECS: f64 = 5.0 * GOSSIP_INTERVAL_SECS + SCHEDULING_SECS;

/// For a starting agent to become ready. Starting agents form a cluster after six intervals (guarantee 3).
pub(super) const READY_SECS: f64 = 6.0 * GOSSIP_INTERVAL_SECS + REPAIR_SECS;
/// The same if every link that the agent can use drops packets.
pub(super) const LOSSY_READY_SECS: f64 = 6.0 * GOSSIP_INTERVAL_SECS + LOSSY_REPAIR_SECS;
/// For how long starting agents wait for an established member that one of them has heard from (rule J4 of
/// `docs/protocol/incomplete-state.md`).
pub(super) const LOST_MEMBER_WAIT_SECS: f64 = 60.0 * GOSSIP_INTERVAL_SECS;
/// For an agent to accept an owner's updates again once the owner has shrunk (`docs/keys.md`).
pub(super) const REJECTION_END_SECS: f64 = 30.0;
/// For an agent to retry the name of an instance that has never had an address.
pub(super) const NAME_RETRY_SECS: f64 = 60.0;

/// The longest hang of a service that its check cannot notice.
pub(super) const HARMLESS_HANG_SECS: f64 = CHECK_TIMEOUT_SECS - SLOW_RESPONSE_SECS - SCHEDULING_SECS;
/// A native check runs five times as often while its results contradict the instance's health.
const RECHECK_SECS: f64 = CHECK_INTERVAL_SECS / 5.0;

/// The share of a link's bandwidth that a transfer must achieve. The rest is for headers, retransmissions,
/// gossip and a competing fetch.
pub(super) const USABLE_BANDWIDTH_SHARE: f64 = 0.5;
/// The rate that a transfer must achieve where streams do not work, so that it needs datagram-sized pieces.
pub(super) const DEGRADED_BYTES_PER_SEC: f64 = 200_000.0;

/// The rate that a transfer must achieve if each lost segment, and each lost acknowledgement, costs TCP's
/// shortest retransmission timeout.
pub(super) fn lossy_bytes_per_sec(loss_percent: u32) -> f64 {
    const SEGMENT_BYTES: f64 = 1_448.0;
    const MIN_RTO_SECS: f64 = 0.2;
    SEGMENT_BYTES / (2.0 * f64::from(loss_percent) / 100.0 * MIN_RTO_SECS)
}

/// For an instance's own agent to notice `outage`. A native check fails after three runs, and a Consul check
/// after one. With the default settings, these formulas give the 7 and 13 seconds of guarantee 1.
pub(super) fn detection_secs(instance: Instance, outage: Outage) -> f64 {
    let runs = if instance.is_consul() { 1.0 } else { 3.0 };
    let until_next_run = response_secs(instance) + CHECK_INTERVAL_SECS + SCHEDULING_SECS;
    match outage {
        Outage::Exit => until_next_run + (runs - 1.0) * RECHECK_SECS,
        Outage::Hang => until_next_run + (runs - 1.0) * RECHECK_SECS + runs * CHECK_TIMEOUT_SECS,
        // On both APIs, three runs without a result make an instance doubtful.
        Outage::NoCheckResult => until_next_run + 2.0 * CHECK_INTERVAL_SECS,
        // The agent has acknowledged these.
        Outage::Drain | Outage::Maintenance => 0.0,
    }
}

/// For an instance's own agent to notice that the instance works again (guarantee 4). A native check passes
/// after two runs, and a Consul check after one.
pub(super) fn recovery_secs(instance: Instance) -> f64 {
    let second_run = if instance.is_consul() { 0.0 } else { RECHECK_SECS + response_secs(instance) };
    CHECK_INTERVAL_SECS + first_result_secs(instance) + second_run
}

/// For the check of a new or restored instance to pass. The agent runs it immediately (guarantee 4).
pub(super) fn first_result_secs(instance: Instance) -> f64 {
    response_secs(instance) + SCHEDULING_SECS
}

fn response_secs(instance: Instance) -> f64 {
    if instance.is_slow { SLOW_RESPONSE_SECS } else { 0.0 }
}
