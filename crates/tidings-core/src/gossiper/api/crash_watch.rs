//! The public methods of the crash watch.

use crate::gossiper::Gossiper;
use crate::protocol::failure::crash_check::PortCheck;
use crate::state::trouble::CrashEvidence;
use crate::types::node_name::NodeName;
use crate::types::time::Time;

/// # Crash watch
///
/// With [`Config::crash_watch`](crate::Config::crash_watch), a node keeps idle streams to the two nodes next
/// to it on the ring of ids. When such a stream closes, the node asks the driver whether the peer's ports are
/// closed too.
impl Gossiper {
    /// Returns the next address whose ports the driver should test, or `None` if there is none.
    ///
    /// Call [`handle_ports_closed`](Self::handle_ports_closed) if, within a second, the machine at that
    /// address refuses both an empty UDP datagram (ICMP port unreachable) and a TCP connection. After any
    /// other result, such as a timeout, do nothing.
    #[must_use]
    pub fn poll_port_check(&mut self) -> Option<PortCheck> {
        self.detector.crash_checks.poll_port_check()
    }

    /// Reports that both UDP and TCP were refused at the address of `check`.
    pub fn handle_ports_closed(&mut self, now: Time, check: PortCheck) {
        self.begin_call(now);
        self.report_closed_ports(now, check);
        self.end_call(now);
    }

    /// Returns the evidence that the process of the node `name` has ended. Returns `None` unless that node is
    /// unreachable and the crash watch was the reason.
    #[must_use]
    pub fn crash_evidence(&self, name: &NodeName) -> Option<&CrashEvidence> {
        self.detection_rules(self.rounds.now).outage(name.id())?.crash.as_ref()
    }

    /// Returns the live nodes to which this node has an established watch connection, sorted by name.
    #[must_use]
    pub fn watched_nodes(&self) -> Vec<NodeName> {
        let live_peers = self.watches.watched_peers().filter(|peer| peer.is_live_in(&self.cluster));
        let endpoints = live_peers.filter_map(|peer| self.cluster.endpoint(peer.id));
        let mut names: Vec<_> = endpoints.map(|endpoint| endpoint.name().clone()).collect();
        names.sort_unstable();
        names.dedup();
        names
    }
}
