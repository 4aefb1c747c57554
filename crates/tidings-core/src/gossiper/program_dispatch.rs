//! Notifies the programs built on the protocol (requests, topics, queries and node descriptions) of key
//! changes, messages and lifecycle events.
//!
//! Each program stores its shared state in reserved keys. [`ProgramKey::parse`] maps a key to its program.

use std::collections::BTreeMap;

use super::Gossiper;
use crate::programs::query::QueryEntry;
use crate::programs::topic::Topic;
use crate::programs::write_request::{self, RequestsState};
use crate::state::event::EventKind;
use crate::state::owner::{StateChange, WriteBatch};
use crate::state::replica::KeyChange;
use crate::types::key_value::Key;
use crate::types::node_name::NodeId;
use crate::types::time::Time;
use crate::types::version::{Generation, Version};
use crate::wire::message::Body;
use crate::wire::transport::{DatagramMetadata, RejectedMessageError};

/// A parsed reserved key, which identifies the program (a feature built on gossip, such as topics) that uses
/// the key.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ProgramKey<'a> {
    /// The node's description of itself.
    Description,
    /// A key that holds one of the node's publications.
    Publication,
    /// The key that holds the node's sequence numbers on this topic.
    Topic(Topic),
    /// The key that holds the node's query in this numbered slot.
    Query(u8),
    /// A key that holds a change request from the node to another key's owner.
    Request,
    /// The key in which the node reports the outcomes of change requests to the named requester.
    RequestOutcomes(&'a str),
    /// A key that holds the record of a shared key.
    SharedRecord,
    /// A key in which the node states its role for the shared keys.
    SharedRole,
    /// The key in which the node publishes its watermark.
    SharedMarker,
}

impl<'a> ProgramKey<'a> {
    /// Returns the program that `key` belongs to, or `None` if the key belongs to the protocol itself or to a
    /// later release.
    fn parse(key: &'a Key) -> Option<Self> {
        match key.as_str() {
            Key::NODE_DESCRIPTION_KEY => Some(Self::Description),
            Key::SHARED_MARKER_KEY => Some(Self::SharedMarker),
            _ if key.is_publication() => Some(Self::Publication),
            key_text if key_text.starts_with(Key::TOPIC_SEQUENCE_PREFIX) => {
                Topic::from_key(key).map(Self::Topic)
            }
            key_text if key_text.starts_with(Key::QUERY_PREFIX) => {
                QueryEntry::parse_slot(key).map(Self::Query)
            }
            key_text if key_text.starts_with(Key::CHANGE_REQUEST_PREFIX) => Some(Self::Request),
            key_text if key_text.starts_with(Key::SHARED_RECORD_PREFIX) => Some(Self::SharedRecord),
            key_text if key_text.starts_with(Key::SHARED_ROLE_PREFIX) => Some(Self::SharedRole),
            key_text => key_text.strip_prefix(Key::CHANGE_RESPONSE_PREFIX).map(Self::RequestOutcomes),
        }
    }
}

/// Corrects the versions in the request outcomes that the unsaved `write` contains. An outcome tells another
/// node which version its requested change got. That version changes when status writes overtake a slow save.
/// `renumbered_versions` maps the old versions of `generation` to the new ones.
pub(super) fn remap_outcome_versions(
    write: &mut WriteBatch,
    generation: Generation,
    renumbered_versions: &BTreeMap<Version, Version>,
) {
    for (key, entry) in write.iter_mut() {
        if let Some(ProgramKey::RequestOutcomes(_)) = ProgramKey::parse(key) {
            entry.value = entry.value.take().map(|value| {
                write_request::remap_acknowledged_versions(value, generation, renumbered_versions)
            });
        }
    }
}

impl Gossiper {
    /// Reports changed keys of node `id`: user keys become events, and reserved keys go to the feature that
    /// uses them, such as topics or queries.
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
                Some(ProgramKey::Publication) => {
                    if let Some(publication) = &value {
                        self.programs.topics.on_publication_stored(id, publication);
                        if let Some(shared) = &mut self.programs.shared {
                            shared.on_publication(id);
                        }
                    }
                }
                Some(ProgramKey::Topic(topic)) => self.programs.topics.record_publication(id, topic),
                Some(ProgramKey::Query(slot)) => self.program_kernel(now).on_query_entry_changed(id, slot),
                Some(ProgramKey::Request) => {
                    self.program_kernel(now).on_request_entry_changed(id, value.as_ref());
                }
                Some(ProgramKey::RequestOutcomes(requester)) => {
                    self.program_kernel(now).on_acknowledgement_changed(id, requester, value.as_ref());
                }
                Some(ProgramKey::SharedRecord | ProgramKey::SharedRole | ProgramKey::SharedMarker)
                    if id == self.cluster.local_id() => {}
                Some(ProgramKey::SharedRecord) => {
                    if let Some((shared, value)) = self.programs.shared.as_mut().zip(value) {
                        shared.on_record(id, key, value);
                    }
                }
                Some(ProgramKey::SharedRole) => {
                    if let Some(shared) = &mut self.programs.shared {
                        shared.on_announcement(&self.cluster, id);
                    }
                }
                Some(ProgramKey::SharedMarker) => {
                    if let Some(shared) = &mut self.programs.shared {
                        shared.on_marker(id, value.as_ref());
                    }
                }
                None => {}
            }
        }
    }

    /// Tells two features, topics and change requests, about a new incarnation of node `id` (a new or
    /// restarted node). That incarnation's state reaches up to `max_version`.
    pub(super) fn notify_programs_of_incarnation(&mut self, id: NodeId, max_version: Version) {
        self.programs.topics.on_remote_incarnation(&self.cluster, id, max_version);
        let context = self.program_context::<RequestsState>();
        context.state.on_remote_incarnation(context.cluster, context.own_replica, id, max_version);
    }

    /// Passes a query reply or receipt to the query feature, and rejects any other message as unsolicited.
    pub(super) fn dispatch_program_message(
        &mut self,
        received: &DatagramMetadata,
        body: Body,
    ) -> Result<(), RejectedMessageError> {
        if let Body::Reply(part) = &body {
            return self.program_kernel(received.now).receive_reply(received, part);
        }
        if let Body::Receipt(receipt) = body {
            return self.program_kernel(received.now).receive_reply_ack(received, receipt);
        }
        Err(RejectedMessageError::Unsolicited)
    }

    /// Reports a failed save to the change request feature. The failure dropped the writes that waited for
    /// the disk.
    pub(super) fn notify_programs_of_lost_writes(&mut self, now: Time) {
        let context = self.program_context::<RequestsState>();
        context.state.on_writes_lost(context.cluster, context.own_replica, now.moment);
    }

    /// Stops the features built on gossip because this node is leaving: withdraws requests, ends queries and
    /// records a clean shutdown of its topics.
    pub(super) fn shut_down_programs(&mut self, now: Time) {
        self.program_kernel(now).withdraw_all_requests();
        self.program_kernel(now).end_all_queries();
        let write = self.programs.topics.clean_shutdown_write(self.own_state().staged_replica(), now.moment);
        if !write.is_empty() {
            self.stage_write(now, StateChange::DurableWrite(write));
        }
    }
}
