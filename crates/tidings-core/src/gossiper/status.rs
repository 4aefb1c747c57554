//! Answers to users and drivers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use super::Gossiper;
use crate::protocol::failure::unresponsive::UnresponsiveNodes;
use crate::state::cluster::endpoint::EndpointState;
use crate::types::config::Config;
use crate::types::entry::Key;
use crate::types::name::{NodeId, NodeName};
use crate::types::snapshot::{Member, MemberState, NodeState, Snapshot, VersionedValue};
use crate::types::time::Moment;
use crate::types::version::{Generation, Heartbeat, Version};

impl Gossiper {
    /// How many of the last rounds, in a row, began late by an eighth of an interval or more. The driver did not call in
    /// time: its machine may be overloaded, throttled or short of memory.
    #[must_use]
    pub fn late_rounds(&self) -> u32 {
        self.detector.local_health.consecutive_late_rounds()
    }

    /// The configuration.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// This node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        self.cluster.own_endpoint().name()
    }

    /// Where others reach this node.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.cluster.own_endpoint().address()
    }

    /// Addresses of other nodes, the live ones first, at most `most`.
    #[must_use]
    pub fn peer_addresses(&self, most: usize) -> Vec<SocketAddr> {
        let mut peers = Vec::new();
        for roll in [self.cluster.live_members(), self.cluster.members_in(MemberState::Unreachable)] {
            let mut ids = roll.to_vec();
            ids.sort_unstable();
            peers.extend(ids.iter().filter_map(|&id| Some(self.cluster.endpoint(id)?.address())));
        }
        peers.truncate(most);
        peers
    }

    /// The node whose message showed that `name` is back, if that came back lately. It may be `name` itself.
    #[must_use]
    pub fn recovery_reporter(&self, name: &NodeName) -> Option<NodeName> {
        let through = self.detector.recent_contacts.recovery_reporter(name.id())?;
        Some(self.cluster.endpoint(through)?.name().clone())
    }

    /// Where a node gossips, and its known incarnation.
    #[must_use]
    pub fn address_and_generation(&self, name: &NodeName) -> Option<(SocketAddr, Generation)> {
        let endpoint = self.cluster.endpoint(name.id())?;
        Some((endpoint.address(), endpoint.generation()))
    }

    /// The live nodes that answer no node at `now`. A running node is listed by chance as rarely as one is marked as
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

    /// Nodes that only smaller datagrams reach than configured, with the largest size in bytes that does.
    #[must_use]
    pub fn reduced_path_mtus(&self, now: Moment) -> Vec<(NodeName, usize)> {
        let narrow = self.path_mtus.reduced_mtus(self.config.datagram, now);
        narrow.filter_map(|(id, size)| Some((self.cluster.endpoint(id)?.name().clone(), size))).collect()
    }

    /// The next node that is known to be at another address than before. There is no event for that.
    pub fn poll_address_change(&mut self) -> Option<NodeName> {
        loop {
            let id = self.cluster.unreported_address_changes.pop_first()?;
            if let Some(endpoint) = self.cluster.endpoint(id) {
                return Some(endpoint.name().clone());
            }
        }
    }

    /// This node's generation.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.cluster.own_endpoint().generation()
    }

    /// This node's heartbeat: how many rounds it has lived.
    #[must_use]
    pub fn heartbeat(&self) -> Heartbeat {
        self.cluster.own_endpoint().heartbeat
    }

    /// The version of this node's newest write that shows.
    #[must_use]
    pub fn own_version(&self) -> Version {
        self.cluster.own_endpoint().max_version()
    }

    /// Whether a key of this node shows the write of this `version`.
    #[must_use]
    pub fn is_write_visible(&self, version: Version) -> bool {
        let before = Version(version.0.saturating_sub(1));
        let next = self.cluster.own_endpoint().replica().entries_after(before).next();
        next.is_some_and(|(_, entry)| entry.version == version)
    }

    /// Whether this node and others hold the same. That is so if the last exchanges with min(live peers, 8) different
    /// nodes found nothing to send either way, and nothing changed here since.
    #[must_use]
    pub fn is_converged(&self) -> bool {
        let live = |id: &&NodeId| self.cluster.member_state(**id) == Some(MemberState::Live);
        let needed = self.routes().gossip_partners().len().min(8);
        self.cluster.in_sync_peers().iter().filter(live).take(needed).count() == needed
    }

    /// How long ago an exchange last left this node with all that the other node had. In a healthy cluster this is some
    /// intervals, whatever is written. It keeps growing if more is written than exchanges carry. It is zero if there is
    /// no node to ask.
    #[must_use]
    pub fn lag(&self, now: Moment) -> Duration {
        if self.routes().gossip_partners().is_empty() {
            Duration::ZERO
        } else {
            now.since(self.schedule.last_caught_up_at)
        }
    }

    /// Whether this node has fetched the state of an informed node, or has founded a cluster that others take part in.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.joining.has_joined()
    }

    /// Whether a node ever answered at the address `seed`, or a live node is known to be there.
    #[must_use]
    pub fn has_seed_answered(&self, seed: SocketAddr) -> bool {
        let is_there = |id: &NodeId| self.cluster.endpoint(*id).is_some_and(|known| known.address() == seed);
        self.contacts.seed_answered_at(seed).is_some() || self.cluster.live_members().iter().any(is_there)
    }

    /// How long ago a node last answered at the address `seed`. `None` if none ever did.
    #[must_use]
    pub fn time_since_seed_answered(&self, seed: SocketAddr, now: Moment) -> Option<Duration> {
        self.contacts.seed_answered_at(seed).map(|at| now.since(at))
    }

    /// Whether the address `seed` led back to this node lately.
    #[must_use]
    pub fn is_self_seed(&self, seed: SocketAddr) -> bool {
        seed == self.address() || self.contacts.is_blocked(seed)
    }

    /// How many nodes are live, unreachable and departed, this one included.
    #[must_use]
    pub fn member_counts(&self) -> [(MemberState, usize); 3] {
        let departed = usize::from(self.cluster.own_endpoint().has_departed());
        [
            (MemberState::Live, self.cluster.live_members().len() + 1 - departed),
            (MemberState::Unreachable, self.cluster.members_in(MemberState::Unreachable).len()),
            (MemberState::Departed, self.cluster.members_in(MemberState::Departed).len() + departed),
        ]
    }

    /// How many messages, or parts of them, were refused, by the reason.
    #[must_use]
    pub fn drop_counts(&self) -> &BTreeMap<&'static str, u64> {
        &self.outbox.drop_counts
    }

    /// Whether another node refuses this node's generation as too high, and none is known to accept it. Then this
    /// machine's clock is ahead of the others'.
    #[must_use]
    pub fn is_generation_refused(&self) -> bool {
        self.owner.is_generation_refused()
    }

    /// How many bytes of keys and values this node may write in an interval. There is a limit while the cluster gets
    /// more updates than it can spread, and `None` otherwise. See [`Config::flow_control`].
    #[must_use]
    pub fn write_limit(&self) -> Option<u64> {
        self.flow_control.own_quota().map(|share| share.limit.into())
    }

    /// Whether that limit made a write wait lately.
    #[must_use]
    pub fn is_throttling_writes(&self) -> bool {
        self.flow_control.is_throttled()
    }

    /// How many repairs this node has made: pulls beside the rounds, of state that a push showed to be missing, and of
    /// nodes that no other node could introduce.
    #[must_use]
    pub fn repair_count(&self) -> u64 {
        self.schedule.repair_count
    }

    /// How many seeds there are, without this node.
    #[must_use]
    pub fn seed_count(&self) -> usize {
        self.contacts.usable_seeds().len()
    }

    /// The nodes known, sorted by name.
    #[must_use]
    pub fn members(&self, now: Moment) -> Vec<Member> {
        let mut members: Vec<_> =
            self.cluster.endpoints().ids().iter().filter_map(|&id| self.member(id, now)).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        members
    }

    /// One node, with its keys.
    #[must_use]
    pub fn state(&self, name: &NodeName, now: Moment) -> Option<NodeState> {
        self.state_with_prefix(name, "", now)
    }

    /// One node, with those of its keys that begin with `prefix`.
    #[must_use]
    pub fn state_with_prefix(&self, name: &NodeName, prefix: &str, now: Moment) -> Option<NodeState> {
        self.node_state(name.id(), prefix, now)
    }

    /// All nodes, with their keys.
    #[must_use]
    pub fn snapshot(&self, now: Moment) -> Snapshot {
        self.snapshot_with_prefix("", now)
    }

    /// All nodes, with those of their keys that begin with `prefix`.
    #[must_use]
    pub fn snapshot_with_prefix(&self, prefix: &str, now: Moment) -> Snapshot {
        let ids = self.cluster.endpoints().ids().iter();
        let mut nodes: Vec<_> = ids.filter_map(|&id| self.node_state(id, prefix, now)).collect();
        nodes.sort_by(|a, b| a.member.name.cmp(&b.member.name));
        Snapshot { nodes }
    }

    /// How long ago each other node last showed that it runs, and how long ago the first attempt on it after that failed.
    #[must_use]
    pub fn contact_ages(&self, now: Moment) -> BTreeMap<NodeName, (Duration, Option<Duration>)> {
        let others = self.cluster.endpoints().ids().iter().filter(|id| **id != self.cluster.local_id());
        let contact = |&id: &NodeId| {
            let endpoint = self.cluster.endpoint(id)?;
            let failed = self
                .detection_rules(now)
                .suspicion(id)
                .map(|suspicion| now.since(suspicion.first_failure_at));
            Some((endpoint.name().clone(), (now.since(endpoint.heartbeat_history.last_contact_at), failed)))
        };
        others.filter_map(contact).collect()
    }

    /// What `owner` shows under `key`, and in which of its incarnations. The value's remaining time to live counts from
    /// the last call that gave this node the time.
    #[must_use]
    pub fn value(&self, owner: &NodeName, key: &str) -> Option<(Generation, VersionedValue)> {
        let replica = self.cluster.endpoint(owner.id())?.replica();
        let entry = replica.entry(key).filter(|_| !key.starts_with(Key::RESERVED_PREFIX))?;
        let shown = VersionedValue::from_entry(entry, self.schedule.now)?;
        Some((replica.generation(), shown))
    }

    /// A hash over all state held of live nodes: names, generations, versions, keys and values, but no heartbeats. If
    /// two nodes have the same hash, they hold the same.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.cluster.content_hash(|| self.hash_contents())
    }

    fn hash_contents(&self) -> u64 {
        let mut live: Vec<&EndpointState> =
            self.cluster.live_members().iter().filter_map(|&id| self.cluster.endpoint(id)).collect();
        if !self.cluster.own_endpoint().has_departed() {
            live.push(self.cluster.own_endpoint());
        }
        live.sort_by(|a, b| a.name().cmp(b.name()));
        let mut hash = Sha256::new_with_prefix(b"tidings contents");
        let mut counted = |bytes: &[u8]| {
            hash.update((bytes.len() as u64).to_be_bytes());
            hash.update(bytes);
        };
        for endpoint in live {
            let replica = endpoint.replica();
            counted(endpoint.name().as_str().as_bytes());
            counted(&replica.generation().0.to_be_bytes());
            counted(&replica.max_version().0.to_be_bytes());
            for (key, entry) in replica.entries() {
                let Some(value) = &entry.value else { continue };
                counted(key.as_str().as_bytes());
                counted(&entry.version.0.to_be_bytes());
                counted(value.as_bytes());
            }
        }
        let digest: [u8; 32] = hash.finalize().into();
        u64::from_be_bytes(*digest.first_chunk().expect("32 bytes hold 8"))
    }

    fn node_state(&self, id: NodeId, prefix: &str, now: Moment) -> Option<NodeState> {
        let member = self.member(id, now)?;
        let entries = self.cluster.endpoint(id)?.replica().entries_with_prefix(prefix);
        let shown = entries
            .filter(|(key, _)| !key.is_reserved())
            .filter_map(|(key, entry)| Some((key.clone(), VersionedValue::from_entry(entry, now)?)));
        Some(NodeState {
            member,
            entries: shown.collect(),
            suspected: self.detection_rules(now).phi_breakdown(id),
        })
    }

    pub(super) fn member(&self, id: NodeId, now: Moment) -> Option<Member> {
        let endpoint = self.cluster.endpoint(id)?;
        let is_self = id == self.cluster.local_id();
        let own = if endpoint.has_departed() { MemberState::Departed } else { MemberState::Live };
        let standing = if is_self { own } else { self.cluster.member_state(id)? };
        let phi = self
            .detection_rules(now)
            .phi_breakdown(id)
            .map_or(0.0, |suspected| suspected.silence.max(suspected.attempts));
        Some(Member {
            name: endpoint.name().clone(),
            address: endpoint.address(),
            generation: endpoint.generation(),
            heartbeat: endpoint.heartbeat,
            standing,
            phi,
            keys: endpoint.replica().user_key_count(),
            max_version: endpoint.max_version(),
            is_self,
            forgotten_in: self.retention_rules().time_until_forgotten(id, now),
        })
    }
}
