//! F2 of healthy nodes: if both nodes run, and no link between them has faults, neither marks the other one as
//! unreachable.

use std::time::Duration;

use tidings_core::{Moment, NodeId};

use super::Checker;
use crate::network::{Links, RuleId};
use crate::node::NodeIndex;

/// A fault of some links, and when it ended.
#[derive(Debug)]
pub(super) struct LinkFaultRecord {
    rule: RuleId,
    links: Links,
    ended_at: Option<Moment>,
}

impl LinkFaultRecord {
    fn was_active_within(&self, now: Moment, span: Duration) -> bool {
        self.ended_at.is_none_or(|until| now.since(until) < span)
    }

    fn affects_link(&self, one: NodeIndex, other: NodeIndex) -> bool {
        self.links.contains(one, other) || self.links.contains(other, one)
    }
}

impl Checker {
    /// A fault of `links` begins.
    pub(crate) fn on_link_fault_started(&mut self, rule: RuleId, links: Links) {
        self.link_faults.push(LinkFaultRecord { rule, links, ended_at: None });
    }

    /// The fault of one rule ends, or all faults do.
    pub(crate) fn on_link_fault_ended(&mut self, now: Moment, rule: Option<RuleId>) {
        for trouble in &mut self.link_faults {
            if rule.is_none_or(|rule| trouble.rule == rule) {
                trouble.ended_at.get_or_insert(now);
            }
        }
    }

    /// Whether the node at `place` and `id` have both run for `span`, and the links between them had no faults. Faults
    /// on the links of either to fewer than a quarter of all nodes do not count.
    pub(super) fn are_both_undisturbed(
        &self,
        now: Moment,
        place: NodeIndex,
        id: NodeId,
        span: Duration,
    ) -> bool {
        let (Some(me), Some(ghost)) = (self.node_records[place.0].node_id, self.owner_history(id)) else {
            return false;
        };
        let troubles: Vec<_> =
            self.link_faults.iter().filter(|trouble| trouble.was_active_within(now, span)).collect();
        let are_hit = |one: NodeIndex, other: NodeIndex| {
            troubles.iter().any(|trouble| trouble.affects_link(one, other))
        };
        let all = self.owner_histories.values().flat_map(|ghost| &ghost.running_processes).copied();
        let all: Vec<_> = all.collect();
        let is_well =
            |one: NodeIndex| 4 * all.iter().filter(|other| are_hit(one, **other)).count() < all.len();
        self.has_run_undisturbed_for(now, me, span)
            && self.has_run_undisturbed_for(now, id, span)
            && ghost.running_processes.iter().all(|&other| !are_hit(place, other) && is_well(other))
            && is_well(place)
    }
}
