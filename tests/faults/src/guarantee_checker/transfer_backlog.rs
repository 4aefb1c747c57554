//! The times at which bulk data may rightly be in transit, given its size and the best available link.
//!
//! Data passes two queues: it leaves its owner, and it reaches an observer from the fastest host that can have
//! it. The deadlines for keys, messages and readiness stand still while either queue is busy. A bad link
//! therefore excuses nothing if a good one leads around it.

use super::bounds::{PUSH_SECS, REPAIR_SECS};
use super::cluster_model::ClusterModel;
use super::data_volume::Transfer;
use super::link_capacity::Bottleneck;
use crate::fault_plan::SHORT_GRACE_SECS;
use crate::results::run_history::ClusterCondition::{MessageBurst, ShortRetention};
use crate::results::run_history::{HOSTS, Node};
use crate::results::time_set::{ElapsedSecs, Span, TimeSet};

/// The resolution with which a queue is simulated, in seconds.
const STEP_SECS: f64 = 0.1;

impl ClusterModel<'_> {
    /// Returns the times at which no other node can have all the data of the host `owner` yet.
    pub(super) fn upload_backlog(&self, owner: Node) -> TimeSet {
        let timeline = &self.nodes[&owner];
        let mut transfers: Vec<_> = self.volumes[&owner].writes().collect();
        transfers.extend(self.whole_states(owner, timeline.restarts().spans().map(|restart| restart.start)));
        transfers.extend(self.catch_ups(owner, &timeline.isolated.union(&timeline.paused)));
        let limited = self.capacity.limited_at(Bottleneck::Link(owner));
        // Messages could expire, so nobody waits for a turn once they are part of the backlog.
        let bursts = self.history.times(MessageBurst(owner)).intersection(&limited);
        let rest_of_limit = |burst: Span| Some(Span { start: burst.start, ..limited.span_at(burst.start)? });
        let without_turns: TimeSet = bursts.spans().filter_map(rest_of_limit).collect();
        let rate_at = |time| {
            let peers =
                self.nodes.iter().filter(|&(&node, peer)| node != owner && peer.process.contains(time));
            let (relaying, others): (Vec<_>, Vec<_>) = peers.partition(|(_, peer)| {
                peer.dependable_source.contains(time) && !without_turns.contains(time)
            });
            let copy_count = others.len() + relaying.len().min(1);
            self.capacity.rate_at(Bottleneck::Link(owner), time) / copy_count.max(1) as f64
        };
        self.busy_times(&limited, &transfers, rate_at, |time| self.volumes[&owner].state_bytes(time))
    }

    /// Returns the times at which the data of `owner`, or for `None` the cluster's state, may be on its way to
    /// `observer`. The data of all hosts shares that way.
    pub(super) fn download_backlog(&self, observer: Node, owner: Option<Node>) -> TimeSet {
        let timeline = &self.nodes[&observer];
        let peers = || HOSTS.into_iter().filter(|&host| host != observer);
        let mut transfers = Vec::new();
        for peer in peers() {
            let peer_times = &self.nodes[&peer];
            transfers.extend(self.volumes[&peer].writes());
            let starts =
                timeline.process.spans().chain(peer_times.process.spans()).map(|process| process.start);
            transfers.extend(self.whole_states(peer, starts));
            let held_back = timeline
                .isolated
                .symmetric_difference(&peer_times.isolated)
                .union(&timeline.paused)
                .union(&peer_times.paused)
                .union(&self.upload_backlogs[&peer]);
            transfers.extend(self.catch_ups(peer, &held_back));
        }
        // A joiner need not catch up with later writes.
        let reset_bytes = |time| {
            peers()
                .filter(|_| timeline.serving.contains(time))
                .map(|peer| self.volumes[&peer].state_bytes(time))
                .sum()
        };
        let limited = self.any_bad_link.intersection(&timeline.process);
        self.busy_times(&limited, &transfers, |time| self.best_rate(observer, owner, time), reset_bytes)
    }

    /// Returns the times at which some third host has good links to both nodes, and can pass on any update.
    pub(super) fn relay_times(&self, observer: Node, owner: Node) -> TimeSet {
        let through = |relay: Node| {
            let timeline = &self.nodes[&relay];
            let hops = [
                Bottleneck::Path { from: owner, to: relay },
                Bottleneck::Link(relay),
                Bottleneck::Path { from: relay, to: observer },
            ];
            timeline
                .dependable_source
                .minus(&timeline.isolated.symmetric_difference(&self.nodes[&observer].isolated))
                .minus(&hops.into_iter().map(|hop| self.capacity.limited_at(hop)).collect())
        };
        HOSTS.into_iter().filter(|&host| host != observer && host != owner).map(through).collect()
    }

    /// Returns the rate from the fastest host that must have the data. If there is no such host, the data may
    /// be only on the slowest one.
    fn best_rate(&self, observer: Node, owner: Option<Node>, time: ElapsedSecs) -> f64 {
        let is_isolated = |node: Node| self.nodes[&node].isolated.contains(time);
        let has_data = |&source: &Node| {
            let timeline = &self.nodes[&source];
            let times = if Some(source) == owner { &timeline.active } else { &timeline.dependable_source };
            times.contains(time) && is_isolated(source) == is_isolated(observer)
        };
        let rate_from = |source: Node| {
            let first_hop =
                owner.map(|from| self.capacity.rate_at(Bottleneck::Path { from, to: source }, time));
            self.capacity.rate_between(source, observer, time).min(first_hop.unwrap_or(f64::INFINITY))
        };
        let peers = || HOSTS.into_iter().filter(|&host| host != observer);
        let best = peers().filter(has_data).map(rate_from).reduce(f64::max);
        best.unwrap_or_else(|| peers().map(rate_from).fold(f64::INFINITY, f64::min))
    }

    fn whole_states(&self, owner: Node, times: impl Iterator<Item = ElapsedSecs>) -> Vec<Transfer> {
        times.map(|at| Transfer { at, bytes: self.volumes[&owner].state_bytes(at) }).collect()
    }

    /// Returns what a peer needs of `owner` at the end of each span in which the data was `held_back`.
    fn catch_ups(&self, owner: Node, held_back: &TimeSet) -> Vec<Transfer> {
        let volume = &self.volumes[&owner];
        let restarts = self.nodes[&owner].restarts();
        let catch_up = |span: Span| {
            let bytes = if self.may_need_reset(span) || restarts.overlaps(span) {
                volume.state_bytes(span.end)
            } else {
                volume.bytes_written(span.extend_into_past(PUSH_SECS))
            };
            Transfer { at: span.end, bytes }
        };
        held_back.spans().map(catch_up).collect()
    }

    /// Returns whether a node that lagged throughout `lag` may have missed a tombstone that is now collected.
    fn may_need_reset(&self, lag: Span) -> bool {
        lag.secs() + PUSH_SECS > SHORT_GRACE_SECS && !self.history.spans_for(ShortRetention).is_empty()
    }

    /// Simulates a queue of `transfers` during the `limited` times, and returns when it is not empty. A backlog
    /// that outlasts the tombstones is followed by `reset_bytes`.
    fn busy_times(
        &self,
        limited: &TimeSet,
        transfers: &[Transfer],
        rate_at: impl Fn(ElapsedSecs) -> f64,
        reset_bytes: impl Fn(ElapsedSecs) -> f64,
    ) -> TimeSet {
        let mut busy = Vec::new();
        for span in limited.spans() {
            let mut time = span.start;
            let mut queued_bytes = 0.0;
            let mut empty_at = time;
            // A transfer may not have begun yet when its link becomes slow.
            let mut queued_until = time - REPAIR_SECS;
            while time < span.end.min(self.history.ended_at) {
                let step = Span { start: time, end: time + STEP_SECS };
                time = step.end;
                let rate = rate_at(step.start);
                if rate.is_infinite() {
                    queued_bytes = 0.0;
                    empty_at = time;
                    queued_until = time - REPAIR_SECS;
                    continue;
                }
                let arrivals =
                    transfers.iter().filter(|transfer| (queued_until..time).contains(&transfer.at));
                queued_bytes += arrivals.map(|transfer| transfer.bytes).sum::<f64>();
                queued_until = time;
                if queued_bytes > 0.0 {
                    busy.push(step);
                }
                queued_bytes -= rate * STEP_SECS;
                if queued_bytes <= 0.0 {
                    let needs_reset = self.may_need_reset(Span { start: empty_at, end: time });
                    queued_bytes = if needs_reset { reset_bytes(time) } else { 0.0 };
                    empty_at = time;
                }
            }
        }
        busy.into_iter().collect()
    }
}
