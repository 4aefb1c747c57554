//! Checks whether a peer's process has ended, and if so marks the peer as unreachable without waiting for the
//! `patience`.
//!
//! The idea comes from Falcon (Leners et al. 2011): the peer's operating system knows whether the process
//! exists, so there is no need to guess from a timeout. Falcon asks a spy on the peer's machine, whereas this
//! module asks the network stack. A verdict needs all of the following:
//!
//! - A [watch connection](super::watch_connections) to the peer was closed, here or at another node.
//! - The peer's machine refuses both a TCP connection and a UDP datagram from this node. TCP alone would not
//!   do, because a paused process behind a firewall that rejects TCP looks the same as a dead one.
//! - A probe gets no response.
//! - A second node has also found the ports closed, unless no other node is live.
//!
//! Every node checks for itself, so a wrong report alone cannot make a node unreachable.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::failure::detection::FailureDetection;
use crate::protocol::failure::watch_connections::Incarnation;
use crate::state::event::UnreachableCause;
use crate::state::phi_accrual::MIN_PROBE_SPACING;
use crate::state::trouble::CrashEvidence;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The maximum number of peers that are checked at a time. If more crash together, the phi detector finds the
/// rest, because it needs less traffic for each.
const MAX_CONCURRENT_CHECKS: usize = 8;
/// The time within which a check must reach its verdict. The same peer is not checked again meanwhile.
const CHECK_LIFETIME: Duration = Duration::from_secs(1);

/// A request that the driver find out whether a peer's gossip ports are closed. See
/// [`Gossiper::poll_port_check`](crate::Gossiper::poll_port_check).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortCheck {
    /// The address to test, over both UDP and TCP.
    pub address: SocketAddr,
    pub(crate) id: NodeId,
    started_at: Moment,
}

/// The reason for checking whether a peer has crashed.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CrashHint {
    /// This node's watch connection to the peer was closed.
    WatchClosed,
    /// The given node reports that the peer's ports are closed.
    ReportedBy(NodeId),
}

/// The recent checks of peers that may have crashed.
#[derive(Debug, Default)]
pub(crate) struct CrashChecks {
    recent: BTreeMap<NodeId, CrashCheck>,
}

#[derive(Debug)]
struct CrashCheck {
    peer: Incarnation,
    stage: CheckStage,
    started_at: Moment,
    probe_times_out_at: Moment,
    needs_confirmation: bool,
    evidence: CrashEvidence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CheckStage {
    /// The driver has yet to be asked to test the ports at this address.
    Queued(SocketAddr),
    TestingPorts,
    PortsClosed,
    Finished,
}

impl CrashCheck {
    /// Returns when the verdict is due, or `None` if evidence other than the probe's timeout is missing.
    fn verdict_due_at(&self) -> Option<Moment> {
        let is_confirmed = !self.needs_confirmation || self.evidence.confirmed_by.is_some();
        (self.stage == CheckStage::PortsClosed && is_confirmed).then_some(self.probe_times_out_at)
    }
}

impl CrashChecks {
    /// Returns when the next verdict is due, if any check is complete apart from its probe.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.recent.values().filter_map(CrashCheck::verdict_due_at).min()
    }

    /// Returns the next test of a peer's ports that the driver should run.
    pub(crate) fn poll_port_check(&mut self) -> Option<PortCheck> {
        self.recent.values_mut().find_map(|check| {
            let CheckStage::Queued(address) = check.stage else { return None };
            check.stage = CheckStage::TestingPorts;
            Some(PortCheck { address, id: check.peer.id, started_at: check.started_at })
        })
    }

    /// Records that `port_check` found the ports closed. Returns the peer to report to other nodes, or `None`
    /// if its check has ended in the meantime.
    pub(crate) fn on_ports_closed(&mut self, port_check: PortCheck, now: Moment) -> Option<Incarnation> {
        self.expire(now);
        let check = self.recent.get_mut(&port_check.id)?;
        if check.started_at != port_check.started_at || check.stage != CheckStage::TestingPorts {
            return None;
        }
        check.stage = CheckStage::PortsClosed;
        // The test has just measured the round trip. The usual timeout is inflated if the peer stalled recently.
        let timeout = (2 * now.since(check.started_at)).max(MIN_PROBE_SPACING);
        check.probe_times_out_at = check.probe_times_out_at.min(check.started_at + timeout);
        Some(check.peer)
    }

    /// Ends the check of the node `id` if it began no later than `sent_at`, when this node sent a probe that
    /// `id` has now answered. Other messages prove nothing, because they may predate the crash.
    pub(super) fn on_probe_answered(&mut self, id: NodeId, sent_at: Moment) {
        if let Some(check) = self.recent.get_mut(&id).filter(|check| check.started_at <= sent_at) {
            check.stage = CheckStage::Finished;
        }
    }

    fn expire(&mut self, now: Moment) {
        self.recent.retain(|_, check| now.since(check.started_at) < CHECK_LIFETIME);
    }
}

impl FailureDetection<'_> {
    /// Adds `hint` to the evidence that `peer` has crashed, and starts a check unless one is running.
    pub(crate) fn on_crash_hint(&mut self, peer: Incarnation, hint: CrashHint, probe_timeout: Duration) {
        if !self.allows_crash_verdict(peer) {
            return;
        }
        let Some(address) = self.contacts.routable_address(self.cluster, self.config.reach, peer.id) else {
            return;
        };
        let now = self.now.moment;
        let checks = &mut self.detector.crash_checks;
        checks.expire(now);
        if !checks.recent.contains_key(&peer.id) && checks.recent.len() < MAX_CONCURRENT_CHECKS {
            let check = CrashCheck {
                peer,
                stage: CheckStage::Queued(address),
                started_at: now,
                probe_times_out_at: now + probe_timeout,
                needs_confirmation: self.cluster.live_members().len() > 1,
                evidence: CrashEvidence::default(),
            };
            checks.recent.insert(peer.id, check);
            self.outbox.probe_targets.push(peer.id);
        }
        let Some(check) = checks.recent.get_mut(&peer.id).filter(|check| check.peer == peer) else { return };
        match hint {
            CrashHint::WatchClosed => check.evidence.was_watch_closed = true,
            CrashHint::ReportedBy(reporter) => {
                if let Some(endpoint) = self.cluster.endpoint(reporter) {
                    check.evidence.confirmed_by.get_or_insert_with(|| endpoint.name().clone());
                }
            }
        }
    }

    /// Marks each peer as unreachable whose crash check has gathered all the required evidence.
    pub(crate) fn convict_crashed_nodes(&mut self) {
        let now = self.now.moment;
        self.detector.crash_checks.expire(now);
        let is_due = |check: &&mut CrashCheck| check.verdict_due_at().is_some_and(|due_at| due_at <= now);
        while let Some(check) = self.detector.crash_checks.recent.values_mut().find(is_due) {
            check.stage = CheckStage::Finished;
            let CrashCheck { peer, started_at, .. } = *check;
            let evidence = check.evidence.clone();
            if self.allows_crash_verdict(peer) {
                self.mark_unreachable(peer.id, started_at, self.config.threshold, UnreachableCause::Attempts);
                self.update_trouble(peer.id, |trouble| {
                    if let Some(outage) = &mut trouble.outage {
                        outage.crash = Some(evidence);
                    }
                });
            }
        }
    }

    /// Returns whether `peer` could be marked as unreachable now. Flap damping does not apply, because a process
    /// that has ended cannot flap.
    fn allows_crash_verdict(&self, peer: Incarnation) -> bool {
        peer.is_live_in(self.cluster)
            && self.contacts.can_gossip_with(peer.id)
            && !self.detector.are_verdicts_suspended(self.now.moment)
    }
}
