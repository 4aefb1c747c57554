//! Checks S14 (replacements stay): when two processes have the same node name, the one that replaced the
//! other keeps it.
//!
//! A process is a replacement if, during its startup name check, peers reported the previous holder as gone
//! and none reported it as live.

use tidings_core::{Body, Generation, Gossiper, Message, Moment, NameHolder};

use super::{Checker, Promise};
use crate::node::NodeIndex;

/// The replies that a starting process received about the previous holder of its name, and the outcome for
/// that process.
#[derive(Debug, Default)]
pub(super) struct NameTakeover {
    predecessor_was_live: bool,
    predecessor_was_gone: bool,
    /// Whether the process has finished its name check and started to gossip.
    has_started: bool,
    has_yielded_name: bool,
}

impl NameTakeover {
    fn is_replacement(&self) -> bool {
        self.predecessor_was_gone && !self.predecessor_was_live
    }
}

impl Checker {
    /// Records a reply to a starting node's name check, just before `message` is delivered. Ignores other
    /// messages.
    pub(super) fn record_name_check_reply(&mut self, node_index: NodeIndex, message: &Message) {
        let Body::Namesake(name_holder) = &message.body else { return };
        let takeover = &mut self.node_record_mut(node_index).name_takeover;
        if !takeover.has_started {
            takeover.predecessor_was_live |= matches!(name_holder, NameHolder::At(_));
            takeover.predecessor_was_gone |= matches!(name_holder, NameHolder::Gone(_));
        }
    }

    /// Checks S14 (replacements stay): a process that replaced one that was gone never yields its name to an
    /// earlier incarnation.
    pub(super) fn check_replacement_keeps_name(
        &mut self,
        now: Moment,
        node_index: NodeIndex,
        core: &Gossiper,
    ) {
        let record = self.node_record_mut(node_index);
        if core.has_started() && !record.name_takeover.has_started {
            record.name_takeover.has_started = true;
            if record.name_takeover.is_replacement() {
                self.count_coverage("replacements");
            }
        }
        let record = self.node_record_mut(node_index);
        let has_just_yielded = core.name_conflict().is_some_and(|conflict| !conflict.at_start)
            && !record.name_takeover.has_yielded_name;
        let Some(id) = record.node_id.filter(|_| has_just_yielded) else { return };
        record.name_takeover.has_yielded_name = true;
        let is_replacement = record.name_takeover.is_replacement();
        let own_generation = core.generation();
        let process_generation = |process: &NodeIndex| {
            self.node_records.get(process.0)?.own_heartbeat.map(|heartbeat| heartbeat.generation)
        };
        let processes = self.owner_history(id).into_iter().flat_map(|history| &history.running_processes);
        let latest_rival_generation: Option<Generation> =
            processes.filter(|process| **process != node_index).filter_map(process_generation).max();
        if is_replacement
            && latest_rival_generation
                .is_some_and(|latest_rival_generation| latest_rival_generation < own_generation)
        {
            self.record_violation(
                Promise::S14,
                now,
                node_index,
                format_args!("gives way to the process that it replaced"),
            );
        }
    }
}
