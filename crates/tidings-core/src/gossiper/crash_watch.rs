//! Connects the crash watch, which detects a dead process within milliseconds, to the state machine.
//!
//! `protocol::failure::watch_connections` notices that a process may have ended, and
//! `protocol::failure::crash_check` decides whether it has.

use super::Gossiper;
use crate::protocol::failure::crash_check::{CrashHint, PortCheck};
use crate::protocol::failure::watch_connections::{Incarnation, WatchHandler};
use crate::protocol::rumor::RumorClass;
use crate::types::digest_entry::DigestEntry;
use crate::types::snapshot::MemberState;
use crate::types::time::Time;
use crate::wire::message::{Rumor, Sender};
use crate::wire::transport::{DatagramMetadata, StreamId};

/// A node that has discovered more nodes than this in the last round opens no watch connection, because the
/// cluster is still starting and its successor on the ring is about to change.
const MAX_NEW_NODES_WHILE_CONNECTING: u32 = 16;

impl Gossiper {
    pub(super) fn watch_handler(&mut self) -> WatchHandler<'_> {
        WatchHandler {
            cluster: &self.cluster,
            address_book: &self.paths.address_book,
            watches: &mut self.watches,
            streams: &mut self.transfers.streams,
            outbox: &mut self.outbox,
        }
    }

    /// Returns whether this node watches its peers and lets them watch it. A leaving node does neither.
    pub(super) fn is_crash_watch_active(&self) -> bool {
        self.config.crash_watch && self.is_active() && !self.lifecycle.is_leaving()
    }

    fn may_open_watch(&self) -> bool {
        self.is_crash_watch_active()
            && self.detector.local_health.backoff_level() == 0
            && self.rounds.new_node_counts.last_round <= MAX_NEW_NODES_WHILE_CONNECTING
    }

    /// Adapts the watch connections to the current members. Runs once per round.
    pub(super) fn maintain_watches(&mut self, now: Time) {
        if self.is_crash_watch_active() {
            self.watch_handler().begin_round();
        }
        if self.may_open_watch()
            && let Some(successor) = self.watch_handler().poll_successor_probe()
        {
            self.send_probe(now, successor, self.config.datagram);
        }
    }

    /// Handles an ACK in which `sender` says that it accepts watch connections.
    pub(super) fn on_watch_offered(&mut self, sender: Sender) {
        if self.may_open_watch()
            && let Some(address) = self.routes().stream_address(sender.id)
        {
            self.watch_handler().connect_if_successor(sender, address);
        }
    }

    /// Starts a crash check if the closed `stream` was an established watch connection.
    pub(super) fn on_watch_closed(&mut self, now: Time, stream: StreamId) {
        let is_inbound = self.watches.is_inbound(stream);
        let Some(peer) = self.watches.remove(stream) else { return };
        // Only an outbound connection proves that the peer's ports were open. A peer behind a NAT can connect
        // to this node while the gateway refuses everything that is sent to the peer's address.
        if !is_inbound || self.paths.sends_from_advertised_address(peer.id) {
            self.check_for_crash(now, peer, CrashHint::WatchClosed);
        }
    }

    /// Handles a rumor whose sender has found the ports of the node in `crashed` closed.
    pub(super) fn receive_crash_report(&mut self, received: &DatagramMetadata, crashed: DigestEntry) {
        let reporter = received.sender.id;
        if reporter != crashed.id && self.cluster.member_state(reporter) == Some(MemberState::Live) {
            let peer = Incarnation { id: crashed.id, generation: crashed.generation };
            self.check_for_crash(received.now, peer, CrashHint::ReportedBy(reporter));
        }
    }

    fn check_for_crash(&mut self, now: Time, peer: Incarnation, hint: CrashHint) {
        // A port that a NAT chose for one UDP flow refuses all other traffic, even while the peer is running.
        let has_nat_port = self.routes().stream_address(peer.id) != self.routes().sendable_address(peer.id);
        if !self.is_crash_watch_active() || has_nat_port {
            return;
        }
        let probe_timeout = self.paths.rtt_estimator.response_timeout(Some(peer.id), self.config.interval);
        self.detection_handler(now).on_crash_hint(peer, hint, probe_timeout);
        if planted!(SkipsPortCheck)
            && let Some(check) = self.poll_port_check()
        {
            self.report_closed_ports(now, check);
        }
    }

    /// Records the result of `check`, and sends it to other nodes. The report does not wait for this node's
    /// probe to time out, so that the probes of all nodes run at the same time.
    pub(super) fn report_closed_ports(&mut self, now: Time, check: PortCheck) {
        let Some(peer) = self.detector.crash_checks.on_ports_closed(check, now.moment) else { return };
        if !self.is_crash_watch_active() || !peer.is_live_in(&self.cluster) {
            return;
        }
        let crashed = Some(self.cluster.digest_entry(peer.id));
        for target in
            self.rumor_handler().evidence_broadcast_targets().into_iter().filter(|&target| target != peer.id)
        {
            let rumor = Rumor { crashed, ..Rumor::default() };
            self.rumor_handler().send_rumor(now, target, RumorClass::MembershipAndKeys, rumor);
        }
    }
}
