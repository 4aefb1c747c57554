//! S14: of two processes with one name, the one that replaced the other stays.

use tidings_core::{Body, Generation, Gossiper, Message, Moment, NameHolder};

use super::{Checker, Promise};
use crate::node::NodeIndex;

/// What other nodes told a process, before it began, of the one that had its name until then.
#[derive(Debug, Default)]
pub(super) struct NameTakeover {
    predecessor_was_live: bool,
    predecessor_was_gone: bool,
    /// Whether the process has begun to take part, and whether it gave way since.
    has_started: bool,
    has_yielded_name: bool,
}

impl NameTakeover {
    fn is_replacement(&self) -> bool {
        self.predecessor_was_gone && !self.predecessor_was_live
    }
}

impl Checker {
    /// A node is about to be told `message`.
    pub(super) fn record_name_check_reply(&mut self, place: NodeIndex, message: &Message) {
        let Body::Namesake(namesake) = &message.body else { return };
        let before = &mut self.node_record_mut(place).name_takeover;
        if !before.has_started {
            before.predecessor_was_live |= matches!(namesake, NameHolder::At(_));
            before.predecessor_was_gone |= matches!(namesake, NameHolder::Gone(_));
        }
    }

    /// S14: a process that replaced one which was gone gives way to none in an earlier incarnation.
    pub(super) fn check_replacement_keeps_name(&mut self, now: Moment, place: NodeIndex, core: &Gossiper) {
        let view = self.node_record_mut(place);
        let begins =
            core.has_started() && !std::mem::replace(&mut view.name_takeover.has_started, core.has_started());
        if begins && view.name_takeover.is_replacement() {
            self.count_coverage("replacements");
        }
        let view = self.node_record_mut(place);
        let ends = core.name_conflict().is_some_and(|conflict| !conflict.at_start)
            && !view.name_takeover.has_yielded_name;
        let Some(id) = view.node_id.filter(|_| ends) else { return };
        view.name_takeover.has_yielded_name = true;
        let is_replacement = view.name_takeover.is_replacement();
        let own = core.generation();
        let generation =
            |other: &NodeIndex| self.node_records.get(other.0)?.own_heartbeat.map(|own| own.generation);
        let others = self.owner_history(id).into_iter().flat_map(|ghost| &ghost.running_processes);
        let latest: Option<Generation> = others.filter(|other| **other != place).filter_map(generation).max();
        if is_replacement && latest.is_some_and(|latest| latest < own) {
            self.record_violation(
                Promise::S14,
                now,
                place,
                format_args!("gives way to the process that it replaced"),
            );
        }
    }
}
