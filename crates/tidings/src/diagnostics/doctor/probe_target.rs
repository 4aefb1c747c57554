//! One address that a diagnosis probes: the replies received so far, and which probes are still due.

use std::net::SocketAddr;

use tidings_core::internal::{ConnectivityResponse, NameHolder, Sender};
use tidings_core::{Generation, NodeId, NodeName};

use super::diagnosis::{AddressDiagnosis, ClockDifference, StreamDiagnosis};

/// The kinds of datagram that a diagnosis sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeKind {
    /// Asks which node is at the address. All releases answer this probe.
    IdentifyNode,
    /// Like `IdentifyNode`, but sent unencrypted although this node has encryption keys.
    IdentifyNodeInPlaintext,
    /// Asks the target whether it knows of a process that already uses this node's name.
    CheckNameConflict,
    /// Checks whether a datagram of this many bytes arrives. The reply also carries the responder's clock and
    /// the source address that it saw.
    CheckDatagramSize(usize),
}

/// An address that is being probed, with the results so far.
#[derive(Debug)]
pub(super) struct ProbeTarget {
    pub address: SocketAddr,
    /// Whether the address belongs to a seed. Other addresses only get `IdentifyNode` probes.
    pub is_seed: bool,
    /// Whether this node's socket supports the IP version of the address.
    pub is_ip_version_supported: bool,
    /// Whether probes to the address came back to the socket that sent them.
    pub routes_back_to_self: bool,
    /// The node that answered at the address. `None` until one has answered.
    pub responder: Option<Sender>,
    /// The responder's report on which process uses this node's name. `None` until that probe is answered.
    pub name_conflict_reply: Option<NameHolder>,
    pub diagnostic_reply: Option<ConnectivityResponse>,
    pub clock_difference: Option<ClockDifference>,
    /// The size of the largest `CheckDatagramSize` probe that was answered, in bytes.
    pub largest_answered_probe_bytes: usize,
    pub stream_diagnosis: StreamDiagnosis,
    /// Whether the stream check is finished, because the stream was answered or closed.
    pub is_stream_check_done: bool,
    pub unknown_key_fingerprint: Option<String>,
    pub is_plaintext_only: bool,
    pub send_error: Option<String>,
}

/// The size, in bytes, of the small probe that asks for the responder's clock and for the source address that
/// the responder sees. The reply is never larger than the probe.
const SMALL_PROBE_BYTES: usize = 150;
/// The datagram sizes, in bytes, to try if a probe of the node's maximum datagram size goes unanswered. The
/// first is about the smallest size that a node can be configured with.
const FALLBACK_PROBE_SIZES: [usize; 10] = [550, 600, 700, 800, 900, 1_000, 1_100, 1_200, 1_400, 4_000];
/// The number of retry ticks after which an unanswered datagram of the maximum size counts as lost. Smaller
/// sizes are tried from then on.
const TICKS_BEFORE_SMALLER_PROBES: u32 = 2;
/// The number of retry ticks after which a node that has answered no `CheckDatagramSize` probe is assumed not
/// to support that kind of probe.
const MAX_SIZE_PROBE_TICKS: u32 = 5;
/// The number of retry ticks after which a node that has not answered is also probed without encryption. The
/// plaintext probe is delayed because it triggers a warning on a target that has encryption keys.
const TICKS_BEFORE_PLAINTEXT_PROBE: u32 = 6;

impl ProbeTarget {
    pub(super) fn for_seed(address: SocketAddr) -> Self {
        Self { is_seed: true, ..Self::for_name_conflict(address) }
    }

    /// Creates a target for an address at which another process may be using this node's name.
    pub(super) fn for_name_conflict(address: SocketAddr) -> Self {
        Self {
            address,
            is_seed: false,
            is_ip_version_supported: true,
            routes_back_to_self: false,
            responder: None,
            name_conflict_reply: None,
            diagnostic_reply: None,
            clock_difference: None,
            largest_answered_probe_bytes: 0,
            stream_diagnosis: StreamDiagnosis::Silent,
            is_stream_check_done: false,
            unknown_key_fingerprint: None,
            is_plaintext_only: false,
            send_error: None,
        }
    }

    /// Returns the probes to send to this target now. `tick` counts the retry intervals since probing began.
    /// `max_datagram_bytes` is the size of the node's largest datagram.
    pub(super) fn due_probes(
        &self,
        tick: u32,
        local_id: NodeId,
        max_datagram_bytes: usize,
        has_keys: bool,
    ) -> Vec<ProbeKind> {
        if !self.is_ip_version_supported || self.routes_back_to_self {
            return Vec::new();
        }
        let Some(responder) = self.responder else {
            let mut probes = vec![ProbeKind::IdentifyNode];
            if self.is_seed && tick == 0 {
                probes.push(ProbeKind::CheckDatagramSize(max_datagram_bytes));
            }
            if self.is_seed && has_keys && tick >= TICKS_BEFORE_PLAINTEXT_PROBE {
                probes.push(ProbeKind::IdentifyNodeInPlaintext);
            }
            return probes;
        };
        let mut probes = Vec::new();
        if !self.is_seed || self.is_plaintext_only {
            return probes;
        }
        if self.name_conflict_reply.is_none() && responder.id != local_id {
            probes.push(ProbeKind::CheckNameConflict);
        }
        if self.diagnostic_reply.is_none() && tick < MAX_SIZE_PROBE_TICKS {
            probes.push(ProbeKind::CheckDatagramSize(SMALL_PROBE_BYTES));
        }
        if self.diagnostic_reply.is_some() && self.largest_answered_probe_bytes < max_datagram_bytes {
            probes.push(ProbeKind::CheckDatagramSize(max_datagram_bytes));
            let fallback_sizes = FALLBACK_PROBE_SIZES.into_iter().filter(|size| {
                tick >= TICKS_BEFORE_SMALLER_PROBES
                    && (self.largest_answered_probe_bytes + 1..max_datagram_bytes).contains(size)
            });
            probes.extend(fallback_sizes.map(ProbeKind::CheckDatagramSize));
        }
        probes
    }

    /// Returns whether a TCP stream to this target still has to be tested.
    pub(super) fn should_open_stream(&self) -> bool {
        self.is_seed
            && self.is_ip_version_supported
            && !self.routes_back_to_self
            && !self.is_stream_check_done
    }

    /// Returns whether all checks of this target have finished, or cannot succeed.
    pub(super) fn is_done(&self, tick: u32, local_id: NodeId, max_datagram_bytes: usize) -> bool {
        let has_unknown_key = self.unknown_key_fingerprint.is_some() && tick > 1;
        let Some(responder) = self.responder else {
            return !self.is_ip_version_supported || self.routes_back_to_self || has_unknown_key;
        };
        let lacks_size_probes = self.diagnostic_reply.is_none() && tick >= MAX_SIZE_PROBE_TICKS;
        let is_size_checked = self.largest_answered_probe_bytes >= max_datagram_bytes || lacks_size_probes;
        let is_name_checked = responder.id == local_id || self.name_conflict_reply.is_some();
        !self.is_seed
            || self.is_plaintext_only
            || (is_size_checked && is_name_checked && self.is_stream_check_done)
    }

    /// Returns the generation of the node that answered at this address, or `None` unless that node is called
    /// `name`.
    pub(super) fn responder_generation_if_name_matches(&self, name: &NodeName) -> Option<Generation> {
        self.responder
            .filter(|responder| responder.id == name.id())
            .map(|responder| responder.heartbeat.generation)
    }

    pub(super) fn to_diagnosis(&self, is_self: bool) -> AddressDiagnosis {
        AddressDiagnosis {
            address: self.address,
            is_self: is_self || self.routes_back_to_self,
            is_covered: self.is_ip_version_supported,
            answers: self.responder.is_some(),
            unsent: self.send_error.clone(),
            stream: self.stream_diagnosis,
            longest: self.diagnostic_reply.map(|_| self.largest_answered_probe_bytes),
            seen: self.diagnostic_reply.map(|response| response.from),
            clock: self.clock_difference,
            other_key: self.unknown_key_fingerprint.clone(),
            is_plain: self.is_plaintext_only,
        }
    }
}
