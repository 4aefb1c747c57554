//! What the protocol tells the programs on it: requests, topics, queries, and what nodes say of themselves.
//!
//! Each of them stands in keys of the nodes' states. [`ProgramKey::parse`] says which program a key belongs to.

use std::collections::BTreeMap;

use super::Gossiper;
use crate::programs::query::QueryEntry;
use crate::programs::request::{self, RequestsState};
use crate::programs::topic::Topic;
use crate::state::event::EventKind;
use crate::state::owner::{StateChange, WriteBatch};
use crate::state::replica::KeyChange;
use crate::types::entry::Key;
use crate::types::name::NodeId;
use crate::types::time::Time;
use crate::types::version::{Generation, Version};
use crate::wire::message::Body;
use crate::wire::transport::{Envelope, RejectedMessageError};

/// The program that a reserved key belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ProgramKey<'a> {
    /// What the node says of itself.
    Description,
    /// What the node published on a topic.
    Topic(Topic),
    /// What the node asks all nodes, in this slot.
    Query(u8),
    /// What the node asks an owner.
    Request,
    /// What the node answers to the requester of this name.
    RequestOutcomes(&'a str),
}

impl<'a> ProgramKey<'a> {
    /// `None` if the key belongs to the protocol itself, or to a later release.
    fn parse(key: &'a Key) -> Option<Self> {
        match key.as_str() {
            Key::DESCRIPTION_KEY => Some(Self::Description),
            text if text.starts_with(Key::TOPIC_PREFIX) => Topic::from_key(key).map(Self::Topic),
            text if text.starts_with(Key::QUERY_PREFIX) => QueryEntry::parse_slot(key).map(Self::Query),
            text if text.starts_with(Key::REQUEST_PREFIX) => Some(Self::Request),
            text => text.strip_prefix(Key::ACK_PREFIX).map(Self::RequestOutcomes),
        }
    }
}

/// Corrects `write`, which waits for the disk, where it tells of writes of this `life` that have other versions now.
pub(super) fn remap_outcome_versions(
    write: &mut WriteBatch,
    life: Generation,
    moved: &BTreeMap<Version, Version>,
) {
    for (key, entry) in write.iter_mut() {
        if let Some(ProgramKey::RequestOutcomes(_)) = ProgramKey::parse(key) {
            entry.value =
                entry.value.take().map(|value| request::remap_acknowledged_versions(value, life, moved));
        }
    }
}

impl Gossiper {
    /// These keys of `id` changed. Users hear of theirs, and programs of theirs.
    pub(super) fn dispatch_changes(&mut self, now: Time, id: NodeId, changes: Vec<KeyChange>) {
        for (key, value, version) in changes {
            if !key.is_reserved() {
                let kind = match value {
                    Some(value) => EventKind::Set { key, value, version },
                    None => EventKind::Deleted { key, version },
                };
                self.emit_event(now, id, kind);
                continue;
            }
            match ProgramKey::parse(&key) {
                Some(ProgramKey::Description) => self.programs.descriptions.record_change(id),
                Some(ProgramKey::Topic(topic)) => self.programs.topics.record_publication(id, topic),
                Some(ProgramKey::Query(slot)) => self.program_kernel(now).on_query_entry_changed(id, slot),
                Some(ProgramKey::Request) => {
                    self.program_kernel(now).on_request_entry_changed(id, value.as_ref());
                }
                Some(ProgramKey::RequestOutcomes(to)) => {
                    self.program_kernel(now).on_acknowledgement_changed(id, to, value.as_ref());
                }
                None => {}
            }
        }
    }

    /// `id` is new here, or in a new life, and had state up to version `max` then.
    pub(super) fn notify_programs_of_incarnation(&mut self, id: NodeId, max: Version) {
        self.programs.topics.on_remote_incarnation(&self.cluster, id, max);
        let parts = self.program_context::<RequestsState>();
        parts.state.on_remote_incarnation(parts.cluster, parts.own_replica, id, max);
    }

    /// Takes a message for a program.
    pub(super) fn dispatch_program_message(
        &mut self,
        received: &Envelope,
        body: Body,
    ) -> Result<(), RejectedMessageError> {
        if let Body::Reply(part) = &body {
            return self.program_kernel(received.now).receive_reply(received, part);
        }
        if let Body::Receipt(receipt) = body {
            return self.program_kernel(received.now).receive_receipt(received, receipt);
        }
        Err(RejectedMessageError::Unsolicited)
    }

    /// Writes that were to be saved are lost.
    pub(super) fn notify_programs_of_lost_writes(&mut self, now: Time) {
        let parts = self.program_context::<RequestsState>();
        parts.state.on_writes_lost(parts.cluster, parts.own_replica, now.moment);
    }

    /// This node leaves.
    pub(super) fn shut_down_programs(&mut self, now: Time) {
        self.program_kernel(now).withdraw_all_requests();
        self.program_kernel(now).end_all_queries();
        let write = self.programs.topics.clean_shutdown_write(self.own_state().staged_replica(), now.moment);
        if !write.is_empty() {
            self.stage_write(now, StateChange::DurableWrite(write));
        }
    }
}
