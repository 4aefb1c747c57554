//! The names of earlier releases, so that existing programs keep compiling.
//!
//! Everything here is hidden from the documentation. The crate root re-exports the aliases, and each method
//! forwards to its current name.

use std::net::SocketAddr;
use std::time::Duration;

use tidings_core::{Config, Gossiper};
use tidings_encryption::Keyring;

use crate::checker::Violation;
use crate::scenario::Action;
use crate::scenario::Scenario;
use crate::{Host, HostId, Network, NodeIndex, Rule, RuleId, Simulation};

#[doc(hidden)]
pub use crate::{
    CapturedDatagram as Captured, DiskAfterCrash as Disk, LinkFault as Trouble, NodeIndex as Place,
    PausedDelivery as Arrivals, PerMille as Share, RequestAnswer as Answer, SubscriberId as Subscriber,
    TrafficCounts as Counts,
};

#[doc(hidden)]
impl Host {
    pub const AT_REST: Duration = Self::IDLE_CPU_PER_INTERVAL;
}

#[doc(hidden)]
impl Simulation {
    pub fn put_on_host(&mut self, host: HostId, places: &[NodeIndex]) {
        self.assign_to_host(host, places);
    }

    pub fn leave_to_nodes(&mut self, host: HostId, share: f64) {
        self.set_cpu_share(host, share);
    }

    pub fn worked(&self, host: HostId) -> Duration {
        self.cpu_time_used(host)
    }

    pub fn neighbours(&mut self, place: NodeIndex, neighbours: &[NodeIndex]) {
        self.set_neighbours(place, neighbours);
    }

    pub fn skew(&mut self, place: NodeIndex, milliseconds: i64) {
        self.set_clock_skew(place, milliseconds);
    }

    pub fn drift(&mut self, place: NodeIndex, millionths: i32) {
        self.set_clock_drift(place, millionths);
    }

    pub fn slow(&mut self, place: NodeIndex, work: Duration) {
        self.set_processing_delay(place, work);
    }

    pub fn clone_disk(&mut self, of: NodeIndex, seeds: &[NodeIndex]) -> NodeIndex {
        self.start_from_disk_copy(of, seeds)
    }

    pub fn swap(&mut self, one: NodeIndex, other: NodeIndex) {
        self.swap_addresses(one, other);
    }

    pub fn advertise(&mut self, place: NodeIndex, address: SocketAddr) {
        self.restart_advertising(place, address);
    }

    pub fn occupy(&mut self, place: NodeIndex, name: &str, config: Config, seeds: &[NodeIndex]) -> NodeIndex {
        self.start_at_address_of(place, name, config, seeds)
    }

    pub fn reclaim(&mut self, place: NodeIndex) {
        self.reclaim_address(place);
    }

    pub fn check(&mut self) {
        self.enable_checker();
    }

    pub fn broken(&self) -> Option<&Violation> {
        self.first_violation()
    }

    pub fn encrypt(&mut self, keys: Option<Keyring>, accepts_plain: bool) {
        self.set_encryption(keys, accepts_plain);
    }

    pub fn capture(&mut self) {
        self.enable_capture();
    }

    pub fn keep_trace(&mut self) {
        self.enable_trace();
    }

    pub fn places(&self) -> Vec<NodeIndex> {
        self.node_indices()
    }

    pub fn received(&self, place: NodeIndex) -> u64 {
        self.received_bytes(place)
    }

    pub fn is_equal(&self) -> bool {
        self.has_converged()
    }

    pub fn until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> Option<Duration> {
        self.run_until(limit, done)
    }

    pub fn until_each(
        &mut self,
        places: &[NodeIndex],
        limit: Duration,
        holds: impl Fn(&Gossiper) -> bool,
    ) -> Vec<Duration> {
        self.run_until_each(places, limit, holds)
    }

    pub fn start_acquainted(&mut self, count: usize, config: &Config) -> Vec<NodeIndex> {
        self.start_with_known_members(count, config)
    }
}

#[doc(hidden)]
impl Network {
    pub fn impose(&mut self, rule: Rule) -> RuleId {
        self.add_rule(rule)
    }

    pub fn lift(&mut self, rule: RuleId) {
        self.remove_rule(rule);
    }

    pub fn part(&mut self, one: &[NodeIndex], other: &[NodeIndex]) {
        self.partition(one, other);
    }
}

#[doc(hidden)]
impl Scenario {
    pub fn drop_impossible(&mut self) {
        self.drop_invalid_steps();
    }
}

#[doc(hidden)]
impl Action {
    pub fn may_sever(&self) -> bool {
        self.may_disconnect_topology()
    }
}
