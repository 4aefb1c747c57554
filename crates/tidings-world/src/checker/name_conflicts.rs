//! Checks promise S14: when two processes have the same node name, the one that replaced the other keeps the
//! name.
//!
//! At startup, a process asks its peers whether its name is in use. It is a replacement if peers reported the
//! previous holder of the name as gone, and none reported that holder as live.

use tidings_core::internal::{Body, MessageParts, NameHolder};
use tidings_core::{Generation, Gossiper, Message, Moment};

use super::{Checker, Promise};
use crate::sim_node::NodeIndex;

/// What peers told a starting process about the previous process with the same node name, and whether the
/// starting process kept the name.
#[derive(Debug, Default)]
pub(super) struct NameTakeoverRecord {
    predecessor_reported_live: bool,
    predecessor_reported_gone: bool,
    /// Whether the process has finished checking that its node name is free, and has started to gossip.
    has_finished_name_check: bool,
    has_lost_name_conflict: bool,
}

impl NameTakeoverRecord {
    fn replaces_gone_predecessor(&self) -> bool {
        self.predecessor_reported_gone && !self.predecessor_reported_live
    }
}

impl Checker {
    /// Records `message` if it replies to a starting node's question whether its name is in use. Called just
    /// before `message` is delivered.
    pub(super) fn record_name_check_reply(&mut self, node_index: NodeIndex, message: &Message) {
        let Body::NameQueryResponse(name_holder) = message.body() else { return };
        let takeover = &mut self.node_observations_mut(node_index).name_takeover;
        if !takeover.has_finished_name_check {
            takeover.predecessor_reported_live |= matches!(name_holder, NameHolder::At(_));
            takeover.predecessor_reported_gone |= matches!(name_holder, NameHolder::Gone(_));
        }
    }

    /// Checks promise S14: if a process took over the name of a node that was gone, it never gives that name
    /// up to an earlier incarnation.
    pub(super) fn check_replacement_keeps_name(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
    ) {
        let record = self.node_observations_mut(node_index);
        if core.has_started() && !record.name_takeover.has_finished_name_check {
            record.name_takeover.has_finished_name_check = true;
            if record.name_takeover.replaces_gone_predecessor() {
                self.increment_coverage_counter("replacements");
            }
        }
        let record = self.node_observations_mut(node_index);
        let has_just_yielded = core.name_conflict().is_some_and(|conflict| !conflict.at_start)
            && !record.name_takeover.has_lost_name_conflict;
        let Some(id) = record.node_id.filter(|_| has_just_yielded) else { return };
        record.name_takeover.has_lost_name_conflict = true;
        let replaces_gone_predecessor = record.name_takeover.replaces_gone_predecessor();
        let own_generation = core.generation();
        let process_generation = |process: &NodeIndex| {
            self.node_observations
                .get(process.0)?
                .last_checked_heartbeat
                .map(|heartbeat| heartbeat.generation)
        };
        let processes = self.owner_history(id).into_iter().flat_map(|history| &history.running_processes);
        let latest_rival_generation: Option<Generation> =
            processes.filter(|process| **process != node_index).filter_map(process_generation).max();
        if replaces_gone_predecessor
            && latest_rival_generation
                .is_some_and(|latest_rival_generation| latest_rival_generation < own_generation)
        {
            self.record_violation(
                Promise::S14,
                now,
                node_index,
                format_args!("the node gave up its name to the older process that it had replaced"),
            );
        }
    }
}
