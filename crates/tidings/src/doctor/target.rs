//! An address that is asked, and what has come from there.

use std::net::SocketAddr;

use tidings_core::{CheckResponse, Generation, NameHolder, NodeId, NodeName, Sender};

use super::diagnosis::{AddressDiagnosis, ClockDifference, StreamDiagnosis};

/// A question.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeKind {
    /// Who is there? Each release answers that.
    Identify,
    /// The same without encryption, by a node with keys.
    IdentifyInPlaintext,
    /// Who has this node's name?
    NameConflict,
    /// How does a datagram of this length arrive?
    DatagramSize(usize),
}

/// An address that is asked.
#[derive(Debug)]
pub(super) struct ProbeTarget {
    pub address: SocketAddr,
    /// Whether it is a seed's. Otherwise it is only asked who is there.
    pub is_seed: bool,
    /// Whether this node's socket can send there.
    pub is_ip_version_supported: bool,
    /// Whether questions came back to the socket that they came from.
    pub loops_back: bool,
    /// The node that answers.
    pub responder: Option<Sender>,
    /// What that node knows of the name.
    pub name_check_reply: Option<NameHolder>,
    pub diagnostic_reply: Option<CheckResponse>,
    pub clock_difference: Option<ClockDifference>,
    /// The length of the longest check that was answered.
    pub max_answered_bytes: usize,
    pub stream: StreamDiagnosis,
    /// Whether nothing more is to come on the stream.
    pub has_stream_ended: bool,
    pub unknown_key_fingerprint: Option<String>,
    pub is_plaintext_only: bool,
    pub send_error: Option<String>,
}

/// The length of a question whose answer tells the clock and the address. The answer is not longer in any case.
const SMALL_PROBE_BYTES: usize = 150;
/// Lengths that are tried if the longest does not arrive. The first one is about the least that a node can be told to send.
const FALLBACK_PROBE_SIZES: [usize; 10] = [550, 600, 700, 800, 900, 1_000, 1_100, 1_200, 1_400, 4_000];
/// At which turn a long datagram that was not answered is taken for lost.
const SIZE_FALLBACK_TICK: u32 = 2;
/// At which turn a node that does not say how datagrams arrive is taken for one that can't.
const SIZE_PROBE_GIVE_UP_TICK: u32 = 5;
/// At which turn a node that answers nothing is asked without encryption, too. One with keys warns of that.
const PLAINTEXT_FALLBACK_TICK: u32 = 6;

impl ProbeTarget {
    pub(super) fn for_seed(address: SocketAddr) -> Self {
        Self { is_seed: true, ..Self::for_name_conflict(address) }
    }

    /// Not a seed, but an address at which a node with this node's name may be.
    pub(super) fn for_name_conflict(address: SocketAddr) -> Self {
        Self {
            address,
            is_seed: false,
            is_ip_version_supported: true,
            loops_back: false,
            responder: None,
            name_check_reply: None,
            diagnostic_reply: None,
            clock_difference: None,
            max_answered_bytes: 0,
            stream: StreamDiagnosis::Silent,
            has_stream_ended: false,
            unknown_key_fingerprint: None,
            is_plaintext_only: false,
            send_error: None,
        }
    }

    /// What to ask in this turn. `me` is the id of the node's name, and `full` the length of its longest datagram.
    pub(super) fn due_probes(&self, turn: u32, me: NodeId, full: usize, has_keys: bool) -> Vec<ProbeKind> {
        if !self.is_ip_version_supported || self.loops_back {
            return Vec::new();
        }
        let Some(node) = self.responder else {
            let others = [
                (ProbeKind::DatagramSize(full), turn == 0),
                (ProbeKind::IdentifyInPlaintext, has_keys && turn >= PLAINTEXT_FALLBACK_TICK),
            ];
            let others =
                others.into_iter().filter(|(_, is_due)| *is_due && self.is_seed).map(|(what, _)| what);
            return [ProbeKind::Identify].into_iter().chain(others).collect();
        };
        let mut all = Vec::new();
        if !self.is_seed || self.is_plaintext_only {
            return all;
        }
        if self.name_check_reply.is_none() && node.id != me {
            all.push(ProbeKind::NameConflict);
        }
        if self.diagnostic_reply.is_none() && turn < SIZE_PROBE_GIVE_UP_TICK {
            all.push(ProbeKind::DatagramSize(SMALL_PROBE_BYTES));
        }
        if self.diagnostic_reply.is_some() && self.max_answered_bytes < full {
            all.push(ProbeKind::DatagramSize(full));
            let steps = FALLBACK_PROBE_SIZES.into_iter().filter(|step| {
                turn >= SIZE_FALLBACK_TICK && (self.max_answered_bytes + 1..full).contains(step)
            });
            all.extend(steps.map(ProbeKind::DatagramSize));
        }
        all
    }

    /// Whether to open a stream there.
    pub(super) fn should_open_stream(&self) -> bool {
        self.is_seed && self.is_ip_version_supported && !self.loops_back && !self.has_stream_ended
    }

    /// Whether nothing more is to come from there.
    pub(super) fn is_done(&self, turn: u32, me: NodeId, full: usize) -> bool {
        let has_other_key = self.unknown_key_fingerprint.is_some() && turn > 1;
        let Some(node) = self.responder else {
            return !self.is_ip_version_supported || self.loops_back || has_other_key;
        };
        let is_checked = self.max_answered_bytes >= full
            || self.diagnostic_reply.is_none() && turn >= SIZE_PROBE_GIVE_UP_TICK;
        let is_named = node.id == me || self.name_check_reply.is_some();
        !self.is_seed || self.is_plaintext_only || is_checked && is_named && self.has_stream_ended
    }

    /// The life of the node `name`, if that answers here.
    pub(super) fn generation_if_named(&self, name: &NodeName) -> Option<Generation> {
        self.responder.filter(|node| node.id == name.id()).map(|node| node.head.generation)
    }

    pub(super) fn diagnosis(&self, is_self: bool) -> AddressDiagnosis {
        AddressDiagnosis {
            address: self.address,
            is_self: is_self || self.loops_back,
            is_covered: self.is_ip_version_supported,
            answers: self.responder.is_some(),
            unsent: self.send_error.clone(),
            stream: self.stream,
            longest: self.diagnostic_reply.map(|_| self.max_answered_bytes),
            seen: self.diagnostic_reply.map(|seen| seen.from),
            clock: self.clock_difference,
            other_key: self.unknown_key_fingerprint.clone(),
            is_plain: self.is_plaintext_only,
        }
    }
}
