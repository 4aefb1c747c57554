//! S14: of two processes with one name, the one that replaced the other stays.

use tidings_core::{Body, Generation, Gossiper, Message, Moment, Namesake};

use super::{Checker, Promise};
use crate::node::Place;

/// What other nodes told a process, before it began, of the one that had its name until then.
#[derive(Debug, Default)]
pub(super) struct Predecessor {
    was_live: bool,
    was_gone: bool,
    /// Whether the process has begun to take part, and whether it gave way since.
    has_begun: bool,
    has_ended: bool,
}

impl Predecessor {
    fn is_replaced(&self) -> bool {
        self.was_gone && !self.was_live
    }
}

impl Checker {
    /// A node is about to be told `message`.
    pub(super) fn hears_of_its_name(&mut self, place: Place, message: &Message) {
        let Body::Namesake(namesake) = &message.body else { return };
        let before = &mut self.view(place).before;
        if !before.has_begun {
            before.was_live |= matches!(namesake, Namesake::At(_));
            before.was_gone |= matches!(namesake, Namesake::Gone(_));
        }
    }

    /// S14: a process that replaced one which was gone gives way to none in an earlier incarnation.
    pub(super) fn look_at_name(&mut self, now: Moment, place: Place, core: &Gossiper) {
        let view = self.view(place);
        let begins = core.has_begun() && !std::mem::replace(&mut view.before.has_begun, core.has_begun());
        if begins && view.before.is_replaced() {
            self.count("replacements");
        }
        let view = self.view(place);
        let ends = core.conflict().is_some_and(|conflict| !conflict.at_start) && !view.before.has_ended;
        let Some(id) = view.me.filter(|_| ends) else { return };
        view.before.has_ended = true;
        let is_replacement = view.before.is_replaced();
        let own = core.generation();
        let generation = |other: &Place| self.views.get(other.0)?.own.map(|own| own.generation);
        let others = self.ghost(id).into_iter().flat_map(|ghost| &ghost.running);
        let latest: Option<Generation> = others.filter(|other| **other != place).filter_map(generation).max();
        if is_replacement && latest.is_some_and(|latest| latest < own) {
            self.break_promise(
                Promise::S14,
                now,
                place,
                format_args!("gives way to the process that it replaced"),
            );
        }
    }
}
