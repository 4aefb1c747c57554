//! Sends the name queries (WHO) with which `Node::join` examines an address, and routes the replies back.
//!
//! The queries bypass the core and carry no state, so an address that fails the checks merges no clusters.

use std::net::SocketAddr;

use tidings_core::internal::{Body, HeartbeatState, MessageParts, NameHolder, ProcessId, Sender};
use tidings_core::{Generation, Heartbeat, Message, NodeId, Version};
use tokio::sync::mpsc;

use crate::driver::Driver;
use crate::transport::peer_streams::ENCRYPTED_PREFIX_BYTE;

/// A query that asks the node at `address` which process holds the name with the id `subject`.
#[derive(Debug, Clone)]
pub(crate) struct JoinProbe {
    pub address: SocketAddr,
    pub subject: NodeId,
    /// A random id that stays the same when the query is repeated, so that a slow reply still counts.
    pub exchange_id: u32,
    pub replies: mpsc::Sender<JoinProbeReply>,
}

/// What came back for a [`JoinProbe`].
#[derive(Debug)]
pub(crate) enum JoinProbeReply {
    /// The id of the responding node, and its answer.
    Answer(NodeId, NameHolder),
    /// The query itself arrived at this node.
    Echo,
    /// The responder uses the encryption key with this fingerprint, which this node lacks.
    UnknownKey(String),
}

impl Driver {
    /// Sends `probe`, and keeps it so that its reply can be delivered.
    pub(crate) async fn send_join_probe(&mut self, probe: JoinProbe) {
        // A heartbeat of zero says that the sender only checks the name, and does not claim it.
        let heartbeat = HeartbeatState { generation: Generation(1), heartbeat: Heartbeat(0) };
        let message = Message::new(
            Sender { id: probe.subject, heartbeat, max: Version(0) },
            probe.exchange_id,
            Body::NameQuery(ProcessId(probe.exchange_id.into())),
        );
        self.transmitter().send_message(probe.address, &message).await;
        self.replies
            .join_probes
            .retain(|other| !other.replies.is_closed() && other.exchange_id != probe.exchange_id);
        self.replies.join_probes.push(probe);
    }

    /// Delivers `message` to the join probe that it belongs to. Returns whether there is such a probe.
    pub(crate) fn deliver_join_reply(&self, message: &Message) -> bool {
        let reply = if let Body::NameQueryResponse(holder) = message.body() {
            JoinProbeReply::Answer(message.sender().id, *holder)
        } else if let Body::NameQuery(_) = message.body() {
            JoinProbeReply::Echo
        } else {
            return false;
        };
        let Some(probe) =
            self.replies.join_probes.iter().find(|probe| probe.exchange_id == message.exchange())
        else {
            return false;
        };
        // Only the first reply is needed.
        let _ = probe.replies.try_send(reply);
        true
    }

    /// Notifies the join probes of the address `from` if `datagram` hints at a key that this node lacks.
    pub(crate) fn deliver_join_key_hint(&self, datagram: &[u8], from: SocketAddr) {
        let [ENCRYPTED_PREFIX_BYTE, 3, fingerprint @ ..] = datagram else { return };
        let Ok(fingerprint) = fingerprint.try_into().map(u32::from_be_bytes) else { return };
        for probe in self.replies.join_probes.iter().filter(|probe| probe.address == from) {
            let fingerprint = format!("{fingerprint:08x}");
            if self
                .encryptor
                .as_ref()
                .is_none_or(|encryptor| !encryptor.fingerprints().contains(&fingerprint))
            {
                let _ = probe.replies.try_send(JoinProbeReply::UnknownKey(fingerprint));
            }
        }
    }
}
