//! The public methods that report on this node's health, for metrics and status pages.
//!
//! None of them changes the node, and a driver works without calling any of them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::gossiper::Gossiper;
use crate::protocol::failure::unresponsive_nodes::UnresponsiveNodes;
use crate::protocol::transfer::needs::rejections::RejectedOwner;
use crate::state::cluster::endpoint_state::EndpointState;
use crate::types::key_value::Key;
use crate::types::node_name::{NodeId, NodeName};
use crate::types::snapshot::MemberState;
use crate::types::state_size::StateSize;
use crate::types::time::Moment;
use crate::types::version::Heartbeat;
use crate::wire::transport::StreamEnd;

/// # Diagnostics
///
/// These read-only methods report on the health of the node and the cluster, for metrics, logs and status
/// pages.
impl Gossiper {
    /// Returns whether this node appears to hold the same state as its peers. That is the case if its latest
    /// exchanges with 8 different live peers (or with all, if there are fewer) found no difference, and its
    /// state has not changed since.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        let is_live = |id: &&NodeId| self.cluster.member_state(**id) == Some(MemberState::Live);
        let required_peers = self.routes().gossip_partners().len().min(8);
        self.cluster.in_sync_peers().iter().filter(is_live).take(required_peers).count() == required_peers
    }

    /// Returns the size of the part of this node's state that counts against `max_keys` and `max_bytes`. That
    /// includes tombstones, but not topic messages, queries, shared keys or the node's description.
    #[must_use]
    pub fn own_state_usage(&self, now: Moment) -> StateSize {
        let replica = self.cluster.own_endpoint().replica();
        let mut exempt = self.topics().state_usage(&self.config, now);
        for prefix in
            [Key::QUERY_PREFIX, Key::NODE_DESCRIPTION_KEY, Key::SHARED_RECORD_PREFIX, Key::SHARED_ROLE_PREFIX]
        {
            for (key, entry) in replica.entries_with_prefix(prefix) {
                exempt.keys += 1;
                exempt.bytes += key.len() + entry.value.as_ref().map_or(0, |value| value.len());
            }
        }
        StateSize {
            keys: replica.entries().len().saturating_sub(exempt.keys),
            bytes: replica.bytes().saturating_sub(exempt.bytes),
        }
    }

    /// Returns the time since this node last finished an exchange holding every update that the peer had, or
    /// zero if there is no peer.
    ///
    /// In a healthy cluster this is a few gossip intervals. It keeps growing if the cluster writes more than
    /// its exchanges can carry.
    #[must_use]
    pub fn lag(&self, now: Moment) -> Duration {
        if self.routes().gossip_partners().is_empty() {
            Duration::ZERO
        } else {
            now.since(self.rounds.last_caught_up_at)
        }
    }

    /// Returns a hash of the state of all live nodes: names, generations, versions, keys and values, but no
    /// heartbeats. Two nodes with the same hash hold the same state.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.cluster.content_hash(|| self.hash_contents())
    }

    /// Returns how many messages, or parts of messages, this node has dropped, keyed by reason.
    #[must_use]
    pub fn drop_counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.outbox.dropped_messages_by_reason
    }

    /// Returns the nodes that still count as live at `now`, but do not respond or whose keys may be out of
    /// date on this node. False positives in this list are as rare as healthy nodes being marked as
    /// unreachable.
    #[must_use]
    pub fn unresponsive_nodes(&self, now: Moment) -> UnresponsiveNodes {
        let rejected = self.rejected_owners().into_iter().map(|owner| owner.name).collect();
        UnresponsiveNodes {
            rejected,
            outdated: self.missing_updates().outdated_owners(now),
            ..self.detection_rules(now).unresponsive_nodes()
        }
    }

    /// Returns two durations for each other node: the time since it last showed that it is running, and the
    /// time since the first failed probe after that (`None` if no probe has failed).
    #[must_use]
    pub fn contact_ages(&self, now: Moment) -> BTreeMap<NodeName, (Duration, Option<Duration>)> {
        let other_ids = self.cluster.endpoints().ids().iter().filter(|id| **id != self.cluster.local_id());
        let contact_age = |&id: &NodeId| {
            let endpoint = self.cluster.endpoint(id)?;
            let since_first_failure = self
                .detection_rules(now)
                .suspicion(id)
                .map(|suspicion| now.since(suspicion.first_failure_at));
            Some((
                endpoint.name().clone(),
                (now.since(endpoint.heartbeat_history.last_contact_at), since_first_failure),
            ))
        };
        other_ids.filter_map(contact_age).collect()
    }

    /// Returns which node reported that the formerly unreachable node `name` was running again. The reporting
    /// node may be `name` itself. Returns `None` if `name` has not recovered recently.
    #[must_use]
    pub fn recovery_reporter(&self, name: &NodeName) -> Option<NodeName> {
        let reporter_id = self.detection_rules(self.rounds.now).recent_recovery(name.id())?.reporter;
        Some(self.cluster.endpoint(reporter_id)?.name().clone())
    }

    /// Returns the nodes whose updates this node or its peers reject as over their limits, sorted by name.
    /// This node's copies of their keys are out of date.
    #[must_use]
    pub fn rejected_owners(&self) -> Vec<RejectedOwner> {
        let rejections = self.transfers.needs.active_rejections(&self.cluster, self.rounds.now);
        let mut owners: Vec<_> = rejections.map(|(owner, _)| owner.clone()).collect();
        owners.sort_by(|left, right| left.name.cmp(&right.name));
        owners
    }

    /// Returns the live nodes whose updates this node knows of and is still waiting for, each with the time
    /// that its updates are taking to arrive. [Rejected owners](Self::rejected_owners) are not included.
    #[must_use]
    pub fn lag_by_owner(&self, now: Moment) -> BTreeMap<NodeName, Duration> {
        let lags = self.transfers.needs.lags(&self.cluster, now);
        lags.filter_map(|(id, lag)| Some((self.cluster.endpoint(id)?.name().clone(), lag))).collect()
    }

    pub(crate) fn awaited_owners(&self) -> impl Iterator<Item = NodeId> {
        self.transfers.needs.awaited_owners()
    }

    /// Returns how much longer the death certificate of node `id` is kept, or `None` if there is no
    /// certificate.
    #[must_use]
    pub fn certificate_ttl(&self, id: NodeId, now: Moment) -> Option<Duration> {
        self.cluster.death_certificates().get(id).map(|stored| stored.certificate.until.since(now))
    }

    /// Returns this node's heartbeat, which counts the gossip rounds of its current incarnation.
    #[must_use]
    pub fn heartbeat(&self) -> Heartbeat {
        self.cluster.own_endpoint().heartbeat
    }

    /// Returns how many consecutive recent rounds started late by an eighth of a gossip interval or more.
    /// Late rounds mean that the driver did not call in time: its machine may be overloaded, throttled or
    /// short of memory.
    #[must_use]
    pub fn late_rounds(&self) -> u32 {
        self.detector.local_health.consecutive_late_rounds()
    }

    /// Returns whether an overload has lasted so long that this node sends hardly any probes beyond its regular
    /// rounds. It then detects failures slowly. Either this node cannot get CPU time, or its peers answer late.
    #[must_use]
    pub fn is_starved(&self) -> bool {
        self.detector.local_health.is_starved()
    }

    /// Returns how many repairs this node has made. A repair is a pull outside the regular rounds. It is sent
    /// when a message reveals that this node lacks some state, or when no peer could supply the name and
    /// address of an unknown node.
    #[must_use]
    pub fn repair_count(&self) -> u64 {
        self.rounds.repair_count
    }

    /// Returns how many bytes of keys and values flow control lets this node write per gossip interval, or
    /// `None` if there is no limit. A limit applies only while the cluster produces more updates than it can
    /// spread. See [`Config::flow_control`](crate::Config::flow_control).
    #[must_use]
    pub fn write_limit(&self) -> Option<u64> {
        self.local.flow_control.own_quota().map(|quota| quota.limit.into())
    }

    /// Returns whether the [write limit](Self::write_limit) has recently delayed a write.
    #[must_use]
    pub fn is_throttling_writes(&self) -> bool {
        self.local.flow_control.is_throttled()
    }

    /// Returns whether a peer refuses this node's generation as too high, and no peer is known to accept it.
    /// This means that this machine's wall clock is ahead of its peers' clocks.
    #[must_use]
    pub fn is_generation_refused(&self) -> bool {
        self.local.owner.is_generation_refused()
    }

    /// Returns whether another process has ever sent a message under this node's name.
    #[must_use]
    pub fn has_seen_duplicate_name(&self) -> bool {
        self.lifecycle.name_check.has_seen_duplicate_name()
    }

    /// Returns the number of seed addresses, not counting those that lead to this node.
    #[must_use]
    pub fn seed_count(&self) -> usize {
        self.paths.address_book.usable_seeds().len()
    }

    /// Returns whether a node has ever responded at the address `seed`, or a live node is known to have that
    /// address.
    #[must_use]
    pub fn has_seed_answered(&self, seed: SocketAddr) -> bool {
        let is_at_seed =
            |id: &NodeId| self.cluster.endpoint(*id).is_some_and(|endpoint| endpoint.address() == seed);
        self.paths.address_book.seed_answered_at(seed).is_some()
            || self.cluster.live_members().iter().any(is_at_seed)
    }

    /// Returns how long ago a node last responded at the address `seed`, or `None` if none ever has.
    #[must_use]
    pub fn time_since_seed_answered(&self, seed: SocketAddr, now: Moment) -> Option<Duration> {
        self.paths.address_book.seed_answered_at(seed).map(|answered_at| now.since(answered_at))
    }

    /// Returns whether `seed` is this node's own address, or has recently led back to this node.
    #[must_use]
    pub fn is_self_seed(&self, seed: SocketAddr) -> bool {
        seed == self.address() || self.paths.address_book.is_blocked_self_address(seed)
    }

    /// Returns the nodes whose path MTU is below the configured datagram size, each with the largest size in
    /// bytes that reaches it.
    #[must_use]
    pub fn reduced_path_mtus(&self, now: Moment) -> Vec<(NodeName, usize)> {
        let reduced_mtus = self.paths.path_mtus.reduced_mtus(self.config.datagram, now);
        reduced_mtus
            .filter_map(|(id, size)| Some((self.cluster.endpoint(id)?.name().clone(), size)))
            .collect()
    }

    /// Returns the addresses to which streams have recently failed, each with the reason. Large state from
    /// these addresses is fetched in datagram-sized pieces instead.
    #[must_use]
    pub fn blocked_streams(&self, now: Moment) -> Vec<(SocketAddr, StreamEnd)> {
        self.transfers.streams.blocked_addresses(now).collect()
    }

    fn hash_contents(&self) -> u64 {
        let mut live_endpoints: Vec<&EndpointState> =
            self.cluster.live_members().iter().filter_map(|&id| self.cluster.endpoint(id)).collect();
        if !self.cluster.own_endpoint().has_departed() {
            live_endpoints.push(self.cluster.own_endpoint());
        }
        live_endpoints.sort_by(|left, right| left.name().cmp(right.name()));
        let mut hasher = Sha256::new_with_prefix(b"tidings contents");
        let mut hash_with_length = |bytes: &[u8]| {
            hasher.update((bytes.len() as u64).to_be_bytes());
            hasher.update(bytes);
        };
        for endpoint in live_endpoints {
            let replica = endpoint.replica();
            hash_with_length(endpoint.name().as_str().as_bytes());
            hash_with_length(&replica.generation().0.to_be_bytes());
            hash_with_length(&replica.max_version().0.to_be_bytes());
            for (key, entry) in replica.entries() {
                let Some(value) = &entry.value else { continue };
                hash_with_length(key.as_str().as_bytes());
                hash_with_length(&entry.version.0.to_be_bytes());
                hash_with_length(value.as_bytes());
            }
        }
        let digest: [u8; 32] = hasher.finalize().into();
        u64::from_be_bytes(*digest.first_chunk().expect("a SHA-256 digest has at least 8 bytes"))
    }
}
