//! What the protocol tells the programs on it: requests, topics, queries, and what nodes say of themselves.
//!
//! Each of them stands in keys of the nodes' states. [`Program::of`] says which program a key belongs to.

use std::collections::BTreeMap;

use super::Gossiper;
use crate::programs::query::Question;
use crate::programs::request::{self, Requests};
use crate::programs::topic::Topic;
use crate::state::event::EventKind;
use crate::state::owner::{Step, Write};
use crate::state::replica::Change;
use crate::types::entry::Key;
use crate::types::name::NodeId;
use crate::types::time::Time;
use crate::types::version::{Generation, Version};
use crate::wire::message::Body;
use crate::wire::transport::{Received, Rejected};

/// The program that a reserved key belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Program<'a> {
    /// What the node says of itself.
    Description,
    /// What the node published on a topic.
    Topic(Topic),
    /// What the node asks all nodes, in this slot.
    Query(u8),
    /// What the node asks an owner.
    Request,
    /// What the node answers to the requester of this name.
    Answers(&'a str),
}

impl<'a> Program<'a> {
    /// `None` if the key belongs to the protocol itself, or to a later release.
    fn of(key: &'a Key) -> Option<Self> {
        match key.as_str() {
            Key::ABOUT => Some(Self::Description),
            text if text.starts_with(Key::TOPIC) => Topic::of_key(key).map(Self::Topic),
            text if text.starts_with(Key::QUERY) => Question::slot(key).map(Self::Query),
            text if text.starts_with(Key::REQUEST) => Some(Self::Request),
            text => text.strip_prefix(Key::ACKNOWLEDGED).map(Self::Answers),
        }
    }
}

/// Corrects `write`, which waits for the disk, where it tells of writes of this `life` that have other versions now.
pub(super) fn correct(write: &mut Write, life: Generation, moved: &BTreeMap<Version, Version>) {
    for (key, entry) in write.iter_mut() {
        if let Some(Program::Answers(_)) = Program::of(key) {
            entry.value = entry.value.take().map(|value| request::corrected(value, life, moved));
        }
    }
}

impl Gossiper {
    /// These keys of `id` changed. Users hear of theirs, and programs of theirs.
    pub(super) fn hear_changes(&mut self, now: Time, id: NodeId, changes: Vec<Change>) {
        for (key, value, version) in changes {
            if !key.is_reserved() {
                let kind = match value {
                    Some(value) => EventKind::Set { key, value, version },
                    None => EventKind::Deleted { key, version },
                };
                self.say(now, id, kind);
                continue;
            }
            match Program::of(&key) {
                Some(Program::Description) => self.programs.descriptions.hear(id),
                Some(Program::Topic(topic)) => self.programs.topics.note(id, topic),
                Some(Program::Query(slot)) => self.kernel(now).hear_question(id, slot),
                Some(Program::Request) => self.kernel(now).hear_request(id, value.as_ref()),
                Some(Program::Answers(to)) => self.kernel(now).hear_answers(id, to, value.as_ref()),
                None => {}
            }
        }
    }

    /// `id` is new here, or in a new life, and had state up to version `max` then.
    pub(super) fn see_life_begin(&mut self, id: NodeId, max: Version) {
        self.programs.topics.see_life_begin(&self.cluster, id, max);
        let parts = self.parts::<Requests>();
        parts.data.meet(parts.cluster, parts.own, id, max);
    }

    /// Takes a message for a program.
    pub(super) fn receive_for_programs(&mut self, received: &Received, body: Body) -> Result<(), Rejected> {
        if let Body::Reply(part) = &body {
            return self.kernel(received.now).receive_reply(received, part);
        }
        if let Body::Receipt(receipt) = body {
            return self.kernel(received.now).receive_receipt(received, receipt);
        }
        Err(Rejected::Unsolicited)
    }

    /// Writes that were to be saved are lost.
    pub(super) fn lose_writes_of_programs(&mut self, now: Time) {
        let parts = self.parts::<Requests>();
        parts.data.lose_writes(parts.cluster, parts.own, now.moment);
    }

    /// This node leaves.
    pub(super) fn end_programs(&mut self, now: Time) {
        self.kernel(now).withdraw_requests();
        self.kernel(now).end_queries();
        let write = self.programs.topics.end(self.own_state().own_draft(), now.moment);
        if !write.is_empty() {
            self.take(now, Step::Write(write));
        }
    }
}
