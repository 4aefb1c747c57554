//! Builds the node's [`Status`], including its warnings, from the core and the driver's statistics.
//!
//! [`DriverStats`] holds what only the driver knows, such as traffic counters and I/O errors.
//! [`DriverStateView`] combines those statistics with the core for read-only inspection.

mod state_transfer_warnings;
mod state_usage;
mod unsupported_peers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::internal::SimulatorHooks;
use tidings_core::{ContestedName, Gossiper, Member, MemberState, NodeId, NodeName, Time, UnresponsiveNodes};
use tidings_services::NodeDescription;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::diagnostics::runtime_stalls::StallDetector;
use crate::diagnostics::seed_contacts::SeedContactAttempts;
use crate::diagnostics::socket_errors::SocketErrors;
use crate::diagnostics::status::{BlockedStream, Contact, DiskHealth, StateSize, Status, Traffic};
use crate::error::format_node_names;
use crate::membership::life_cycle_state::LifeCycle;
use crate::readers::watch_queues::WatchQueues;
use crate::seeds::ResolvedSeeds;
use crate::services::shared_directory::SharedDirectory;
use crate::shared::warnings::SharedWarnings;
use crate::transport::recent_message_drops::{DROP_WARNING_WINDOW, DropCounts, RecentMessageDrops};

/// The number of gossip rounds after which a node should have heard of all running nodes. From then on, the
/// status warns about former members that are still missing.
const ROUNDS_BEFORE_MISSING_NODES_WARNING: u64 = 10;
/// The number of consecutive late gossip rounds that triggers a warning.
const LATE_ROUNDS_BEFORE_WARNING: u32 = 5;
/// The number of gossip intervals without contact after which a node counts as silent: still live, but not
/// responding.
const SILENT_AFTER_INTERVALS: u32 = 3;
/// The maximum number of node names that one warning lists.
const MAX_LISTED_NAMES: usize = 5;

/// The warning for a node that gets no response from any other node.
pub(crate) const ISOLATION_WARNING: &str = "no other node is responding: check this machine's network, and \
     that the gossip port is open for UDP in both directions";

/// Read-only access to the core and the driver's statistics at one instant, as passed to `Command::Inspect`
/// closures.
pub(crate) struct DriverStateView<'a> {
    pub(crate) core: &'a Gossiper,
    pub(crate) now: Time,
    pub(crate) stats: &'a DriverStats,
}

/// The counters, errors and flags that the driver records for the node's status.
#[derive(Debug, Default)]
pub(crate) struct DriverStats {
    pub(crate) sent: Traffic,
    pub(crate) received: Traffic,
    pub(crate) shared_directory: Arc<SharedDirectory>,
    pub(crate) runtime_stalls: StallDetector,
    pub(crate) watch_queues: WatchQueues,
    /// The queues of the watches that follow members and service keys as lookups see them.
    pub(crate) lookup_watch_queues: WatchQueues,
    pub(crate) life_cycle: LifeCycle,
    /// The number of datagrams and streams that the driver dropped, by reason.
    pub(crate) drop_counts: BTreeMap<&'static str, u64>,
    /// The damaged files that were moved aside at startup.
    pub(crate) quarantined_files: Vec<PathBuf>,
    /// Whether the node recovered its state from damaged files at startup.
    pub(crate) recovered_from_damage: bool,
    /// Whether a used data directory had no saved state at startup.
    pub(crate) was_state_missing: bool,
    /// The error of the last save of the node's state. `None` if that save succeeded.
    pub(crate) state_save_error: Option<String>,
    /// The start time of a save that has been running for so long that the disk counts as hung. `None`
    /// otherwise.
    pub(crate) disk_hung_since: Option<Instant>,
    /// The error of the last save of the peers' addresses and names. `None` if that save succeeded.
    pub(crate) peers_save_error: Option<String>,
    /// The resolved addresses of the seeds or the neighbours. `None` if none are configured.
    pub(crate) seeds: Option<watch::Receiver<ResolvedSeeds>>,
    /// The record of which gossip exchanges with seeds were answered.
    pub(crate) seed_attempts: SeedContactAttempts,
    /// The nodes that were members before this node restarted, and that it has not heard of since the
    /// restart.
    pub(crate) missing_previous_members: Vec<NodeName>,
    /// The nodes that had left just before this node restarted, or that only its peers remember. They can be
    /// missing, but no start waits for them.
    pub(crate) previously_departed: BTreeSet<NodeName>,
    /// The missing workers that were removed with another one of their machine.
    pub(crate) removed_workers: BTreeSet<NodeName>,
    /// Whether the data directory named any member at startup.
    pub(crate) has_loaded_members: bool,
    /// The other nodes that save their keys and peers. A node's own description of that ends when it leaves.
    pub(crate) nodes_with_disk: BTreeSet<NodeName>,
    /// Whether the data directory listed other nodes at startup, and they have not all been removed since.
    pub(crate) remembers_peers: bool,
    /// The seed addresses whose nodes have left or were removed, in this run or an earlier one.
    pub(crate) gone_seeds: BTreeSet<SocketAddr>,
    /// Whether this node has concluded that all other members of its cluster are gone, before it had joined.
    pub(crate) is_last_member: bool,
    /// Whether the cluster is known to have other nodes. If so, this node does not count as joined merely
    /// because all of its seeds are its own addresses.
    pub(crate) expects_other_nodes: bool,
    /// Whether a seed has answered once any port of its host has.
    pub(crate) are_seeds_hosts: bool,
    /// Whether something has happened that can change which seeds count as silent.
    pub(crate) has_seed_news: bool,
    /// Samples of the drop counters over the last few minutes, so that warnings cover only recent drops.
    pub(crate) recent_message_drops: RecentMessageDrops,
    /// The sender and arrival time of the last rejected datagram, by reason for the rejection.
    pub(crate) last_rejected_senders: BTreeMap<&'static str, (SocketAddr, Instant)>,
    /// Recent errors from sending datagrams.
    pub(crate) send_errors: SocketErrors,
    /// Recent errors from accepting streams.
    pub(crate) accept_errors: SocketErrors,
    /// Whether a transport that the application supplied replaces UDP and TCP.
    pub(crate) has_custom_transport: bool,
    /// Whether the custom transport lacks support for streams. If so, failed streams are not reported.
    pub(crate) transport_lacks_streams: bool,
    /// The warning that this machine has lost the node's address. `None` while the machine has the address.
    pub(crate) lost_address_warning: Option<String>,
    /// The warnings that the application added to the status, by subject.
    pub(crate) custom_warnings: BTreeMap<String, Vec<String>>,
    pub(crate) shared_warnings: SharedWarnings,
    /// The number of events that the driver has emitted since the start.
    pub(crate) emitted_event_count: u64,
    /// The fingerprints of this node's keys, primary key first. Empty if the node does not encrypt.
    pub(crate) key_fingerprints: Vec<String>,
    /// The error of the last save of the key file. `None` if that save succeeded.
    pub(crate) keyring_save_error: Option<String>,
    /// Whether the encryption keys changed while the key file was being written, so that they must be saved
    /// again.
    pub(crate) keyring_changed_during_save: bool,
    /// Whether the node exchanges unencrypted traffic although it has keys.
    pub(crate) accepts_plaintext: bool,
    /// The fingerprint of a key that another node claims to use and this node lacks, if any.
    pub(crate) unknown_peer_key_fingerprint: Option<String>,
    /// When the last datagram arrived that showed a peer with another encryption key, or with none.
    pub(crate) last_key_mismatch_at: Option<Instant>,
    /// The peers for which this node has already logged that it rejects their gossip updates.
    pub(crate) rejected_update_log: state_transfer_warnings::RejectedUpdateLog,
    pub(crate) full_state_log: state_usage::FullStateLog,
}

impl DriverStats {
    /// Returns whether the node sends and accepts only encrypted traffic.
    pub(crate) fn is_encrypted(&self) -> bool {
        !self.key_fingerprints.is_empty() && !self.accepts_plaintext
    }

    /// Increments the counter of datagrams and streams that were dropped for `reason`.
    pub(crate) fn record_dropped_message(&mut self, reason: &'static str) {
        *self.drop_counts.entry(reason).or_default() += 1;
    }

    /// Records the fingerprint of a peer's encryption key, if the datagram is a key hint (a message that
    /// names the key its sender uses). A node without keys uses this to report which key the other nodes
    /// have.
    pub(crate) fn record_peer_key_fingerprint(&mut self, bytes: &[u8]) {
        if let &[_, 3, byte_0, byte_1, byte_2, byte_3] = bytes {
            self.unknown_peer_key_fingerprint =
                Some(format!("{:08x}", u32::from_be_bytes([byte_0, byte_1, byte_2, byte_3])));
        }
    }

    pub(crate) fn had_key_mismatch_within(&self, window: Duration) -> bool {
        self.last_key_mismatch_at.is_some_and(|at| at.elapsed() < window)
    }

    /// Records `from` as the sender of the latest datagram that was rejected for `reason`.
    pub(crate) fn record_rejected_sender(&mut self, reason: &'static str, from: SocketAddr) {
        self.last_rejected_senders.insert(reason, (from, Instant::now()));
    }

    /// Returns text to append to a warning, which names the sender of the last datagram that was rejected for
    /// `reason`. The text is empty if no such datagram arrived recently.
    fn format_last_rejected_sender(&self, reason: &str) -> String {
        let last_sender = self
            .last_rejected_senders
            .get(reason)
            .filter(|(_, rejected_at)| rejected_at.elapsed() < DROP_WARNING_WINDOW);
        last_sender.map(|(from, _)| format!(" (most recently from {from})")).unwrap_or_default()
    }

    /// Samples the dropped-message counters, and logs when this node starts or stops rejecting another node's
    /// updates. The driver calls this in every iteration of its event loop.
    pub(crate) fn sample_drops_and_log_rejected_updates(&mut self, core: &Gossiper) {
        let mut recent_drops = std::mem::take(&mut self.recent_message_drops);
        recent_drops.sample_if_due(|| self.total_drop_counts(core));
        self.recent_message_drops = recent_drops;
        self.rejected_update_log.log_rejection_changes(core);
    }

    /// Returns the drop counts of the driver and the core combined, by reason.
    pub(crate) fn total_drop_counts(&self, core: &Gossiper) -> DropCounts {
        let mut dropped = self.drop_counts.clone();
        for (reason, count) in core.drop_counts() {
            *dropped.entry(reason).or_default() += count;
        }
        dropped
    }
}

impl DriverStateView<'_> {
    pub(crate) fn status(&self) -> Status {
        Status { digest: format!("{:016x}", self.core.state_hash()), ..self.status_without_digest() }
    }

    pub(crate) fn status_without_digest(&self) -> Status {
        let count_members = |wanted_state| {
            let counts = self.core.member_counts();
            counts.into_iter().find(|(state, _)| *state == wanted_state).map_or(0, |(_, count)| count)
        };
        let unresponsive = self.core.unresponsive_nodes(self.now.moment);
        let dropped = self.stats.total_drop_counts(self.core);
        let mut blocked_streams = Vec::new();
        if !self.stats.transport_lacks_streams {
            for (address, end) in self.core.blocked_streams(self.now.moment) {
                blocked_streams.push(BlockedStream { address, end });
            }
        }
        Status {
            name: self.core.name().clone(),
            cluster: self.core.config().cluster.clone(),
            gossip: self.core.address(),
            generation: self.core.generation(),
            live: count_members(MemberState::Live),
            silent: unresponsive.nodes.len(),
            unreachable: count_members(MemberState::Unreachable),
            departed: count_members(MemberState::Departed),
            digest: String::new(),
            own_state: self.state_size(&[self.core.name().id()]),
            cluster_state: self.state_size(self.core.node_ids()),
            converged: self.core.is_converged() && self.has_joined() && !self.state().is_cut_off(),
            lag: self.core.lag(self.now.moment),
            joined: self.has_joined(),
            joining: !self.has_joined() && self.core.is_joining(),
            encrypted: self.stats.is_encrypted(),
            unencrypted: if self.stats.accepts_plaintext {
                self.nodes_without_primary_key()
            } else {
                Vec::new()
            },
            rounds: self.core.heartbeat().0,
            mode: self.core.config().mode,
            repairs: self.core.repair_count(),
            write_limit: self.core.write_limit(),
            disk: self.disk_health(),
            sent: self.stats.sent,
            received: self.stats.received,
            warnings: self.warnings(&unresponsive, &dropped, &blocked_streams),
            dropped,
            blocked_streams,
            watched: self.core.watched_nodes(),
        }
    }

    /// Returns, for each other node, the time since the last contact and for how long the node has been
    /// suspected.
    pub(crate) fn contacts(&self) -> BTreeMap<NodeName, Contact> {
        let now = self.now.moment;
        let unresponsive = self.core.unresponsive_nodes(self.now.moment);
        let interval = self.core.config().interval;
        let to_contact =
            |(name, (quiet_for, since_failed_probe)): (NodeName, (Duration, Option<Duration>))| {
                let is_suspected = unresponsive.nodes.binary_search(&name).is_ok();
                // Without a failed probe, the suspicion dates from when the node began to count as silent.
                let suspected_for = since_failed_probe
                    .unwrap_or_else(|| quiet_for.saturating_sub(SILENT_AFTER_INTERVALS * interval));
                (name, Contact { quiet: quiet_for, suspected_for: is_suspected.then_some(suspected_for) })
            };
        self.core.contact_ages(now).into_iter().map(to_contact).collect()
    }

    fn state_size(&self, owners: &[NodeId]) -> StateSize {
        let mut size = StateSize::default();
        for replica in owners.iter().filter_map(|&owner| self.core.replica(owner)) {
            size.keys += replica.entries().len();
            size.bytes += replica.bytes();
        }
        size
    }

    fn disk_health(&self) -> DiskHealth {
        match (
            &self.stats.state_save_error,
            self.stats.quarantined_files.is_empty() && !self.stats.was_state_missing,
        ) {
            _ if !self.core.config().durable => DiskHealth::None,
            _ if self.stats.disk_hung_since.is_some() => DiskHealth::Failing,
            (Some(_), _) => DiskHealth::Failing,
            (None, false) => DiskHealth::Damaged,
            (None, true) if self.stats.recovered_from_damage => DiskHealth::Recovered,
            (None, true) => DiskHealth::Well,
        }
    }

    fn warnings(
        &self,
        unresponsive: &UnresponsiveNodes,
        dropped: &BTreeMap<&'static str, u64>,
        blocked_streams: &[BlockedStream],
    ) -> Vec<String> {
        let mut warnings: Vec<String> =
            self.isolation_warning().into_iter().chain(self.silent_nodes_warning(unresponsive)).collect();
        if self.stats.has_custom_transport {
            warnings.extend(self.stats.send_errors.transport_error_warnings("send to"));
            warnings.extend(self.stats.accept_errors.transport_error_warnings("accept streams at"));
        } else {
            match &self.stats.lost_address_warning {
                Some(warning) => warnings.push(warning.clone()),
                None => warnings.extend(self.stats.send_errors.send_error_warnings(self.core.address())),
            }
            warnings.extend(self.stats.accept_errors.accept_error_warnings());
        }
        warnings.extend(self.stats.runtime_stalls.warning());
        warnings.extend(self.late_rounds_warning());
        warnings.extend(self.starvation_warning());
        warnings.extend(self.network_link_warnings(unresponsive));
        warnings.extend(self.missing_nodes_warning());
        warnings.extend(unsupported_peers::unsupported_peers_warning(self.core, self.now.moment));
        warnings.extend(self.core.contested_names(self.now.moment).iter().map(describe_contested_name));
        warnings.extend(self.rejected_datagram_warnings(dropped));
        warnings.extend(self.key_mismatch_warning(dropped));
        warnings.extend(self.slow_join_warning());
        warnings.extend(self.lag_warning());
        warnings.extend(state_transfer_warnings::rejected_update_warnings(self.core));
        warnings.extend(self.blocked_streams_warning(blocked_streams));
        warnings.extend(state_usage::full_state_warning(self.core, self.now.moment));
        if let Some(limit) = self.core.write_limit().filter(|_| self.core.is_throttling_writes()) {
            warnings.push(format!(
                "the cluster is producing more updates than gossip can spread, so this node's writes are \
                 limited to {limit} bytes per gossip interval for now: write less, or raise the `datagram` \
                 and `rumor_bytes` settings"
            ));
        }
        for path in &self.stats.quarantined_files {
            warnings.push(format!(
                "a damaged file in the data directory was moved to {}, and the keys saved in that file are \
                 lost: check the disk, then write the keys again",
                path.display()
            ));
        }
        if let Some(error) = &self.stats.keyring_save_error {
            warnings.push(format!(
                "cannot write the key file ({error}): save the current encryption keys in that file, or \
                 this node will revert to its previous encryption keys when it restarts"
            ));
        }
        if let Some(hung_since) = self.stats.disk_hung_since {
            warnings.push(format!(
                "the disk has not responded for {} s, so writes are blocked: check the disk and file system \
                 of the data directory",
                hung_since.elapsed().as_secs()
            ));
        } else if let Some(error) = &self.stats.state_save_error {
            warnings.push(format!(
                "cannot save this node's state to the data directory ({error}), so writes are refused: \
                 check the disk and its free space"
            ));
        } else if let Some(error) = &self.stats.peers_save_error {
            warnings.push(format!(
                "cannot save the addresses of the other nodes to the data directory ({error}): check the \
                 disk and its free space"
            ));
        }
        warnings.extend(self.stats.shared_warnings.current(self.core));
        warnings.extend(self.stats.custom_warnings.values().flatten().cloned());
        warnings
    }

    /// Returns a warning if several gossip rounds in a row started late, which suggests an overloaded
    /// machine.
    fn late_rounds_warning(&self) -> Option<String> {
        let rounds = self.core.late_rounds();
        if rounds < LATE_ROUNDS_BEFORE_WARNING {
            return None;
        }
        Some(format!(
            "this node's last {rounds} gossip rounds started late: check whether this machine is \
             overloaded, throttled or short of memory"
        ))
    }

    fn starvation_warning(&self) -> Option<String> {
        self.core.is_starved().then(|| {
            "this node cannot get CPU time, or its peers answer late, so it sends few probes and may take minutes \
             to detect a failed node: give this machine or its peers more CPU time"
                .to_owned()
        })
    }

    /// Returns a warning that lists the live nodes that do not respond, if there are any.
    fn silent_nodes_warning(&self, unresponsive: &UnresponsiveNodes) -> Option<String> {
        if unresponsive.nodes.is_empty() {
            return None;
        }
        if unresponsive.is_alone {
            return Some(ISOLATION_WARNING.into());
        }
        let [(_, live_count), ..] = self.core.member_counts();
        let silent_count = unresponsive.nodes.len();
        let (listed, unlisted) = unresponsive.nodes.split_at(silent_count.min(MAX_LISTED_NAMES));
        let names = listed.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let names = if unlisted.is_empty() {
            names
        } else {
            format!("{names} and {}", format_count_of_others(unlisted.len()))
        };
        let (verb, subject_runs, object_pronoun) = if silent_count == 1 {
            ("is", "it is running", "it")
        } else {
            ("are", "they are running", "them")
        };
        // If some other node still responds, this machine's own network works.
        let network = if silent_count + 1 < live_count {
            format!("the network to {object_pronoun}")
        } else {
            "this machine's network".to_owned()
        };
        Some(format!("{names} {verb} not responding: check that {subject_runs}, and check {network}"))
    }

    /// Returns the members from before this node's restart of which it has learned nothing since.
    pub(crate) fn missing_members(&self) -> Vec<NodeName> {
        if self.core.knows_all_recent_members() {
            return Vec::new();
        }
        let remembered = self.stats.missing_previous_members.iter();
        let mut missing: BTreeSet<_> =
            remembered.filter(|name| self.core.address_and_generation(name).is_none()).collect();
        if !missing.is_empty() {
            for forgotten in self.core.forgotten_nodes(self.now.moment) {
                missing.remove(&forgotten.name);
            }
        }
        missing.into_iter().cloned().collect()
    }

    /// Returns a warning about members from before this node's restart that are unknown now, for example
    /// because they did not come back after a power cut.
    fn missing_nodes_warning(&self) -> Option<String> {
        if self.core.heartbeat().0 < ROUNDS_BEFORE_MISSING_NODES_WARNING {
            return None;
        }
        let missing: Vec<_> = self.missing_members().iter().map(ToString::to_string).collect();
        let known_count: usize = self.core.member_counts().iter().map(|(_, count)| count).sum();
        (!missing.is_empty()).then(|| {
            format!(
                "{} {} in the cluster before this node started, but {} now missing: check that {}",
                missing.join(", "),
                if missing.len() == 1 { "was" } else { "were" },
                if missing.len() == 1 { "is" } else { "are" },
                // If this node knows no other node, it is most likely the one that is cut off.
                if known_count > 1 {
                    "each missing node is running, or remove the nodes that were shut down permanently"
                } else {
                    "this machine can reach the other nodes, or remove those that were shut down permanently"
                }
            )
        })
    }

    /// Returns warnings about links that carry datagrams in only one direction, or that have a reduced path
    /// MTU.
    fn network_link_warnings(&self, unresponsive: &UnresponsiveNodes) -> Vec<String> {
        let mut warnings = Vec::new();
        if let [first_node, rest @ ..] = unresponsive.one_way.as_slice() {
            let (others_suffix, verb_phrase) = match rest.len() {
                0 => (String::new(), "is running, but does"),
                count => (format!(" and {}", format_count_of_others(count)), "are running, but do"),
            };
            warnings.push(format!(
                "{first_node}{others_suffix} {verb_phrase} not respond to this node: allow UDP traffic on \
                 the gossip port in both directions between the machines"
            ));
        }
        if let [(first_node, max_bytes), ..] = self.core.reduced_path_mtus(self.now.moment).as_slice() {
            warnings.push(format!(
                "datagrams larger than {max_bytes} bytes do not reach {first_node}: lower the `datagram` \
                 setting to fit the smallest MTU on the network path"
            ));
        }
        warnings
    }

    /// Returns the live nodes that lack this node's primary key, and therefore cannot decrypt its traffic.
    pub(crate) fn nodes_without_primary_key(&self) -> Vec<NodeName> {
        let Some(primary_key) = self.stats.key_fingerprints.first() else { return Vec::new() };
        let descriptions = self.core.descriptions();
        let has_primary_key = |name: &NodeName| {
            descriptions.get(name).is_some_and(|description| {
                NodeDescription::from_value(description).keys.contains(primary_key)
            })
        };
        let nodes_without_key = self.core.members(self.now.moment).into_iter().filter(|member| {
            member.standing == MemberState::Live && !member.is_self && !has_primary_key(&member.name)
        });
        nodes_without_key.map(|member| member.name).collect()
    }

    /// Returns a warning if this node and a live peer cannot decrypt each other's traffic with their current
    /// keys. Call it right after the keys have changed, while those peers still count as live.
    pub(crate) fn key_lockout_warning(&self) -> Option<String> {
        let own_keys = &self.stats.key_fingerprints;
        let primary_key = own_keys.first()?;
        let descriptions = self.core.descriptions();
        let is_incompatible = |name: &NodeName| {
            let keys = descriptions.get(name).map(NodeDescription::from_value).unwrap_or_default().keys;
            keys.first().is_some_and(|peer_key| !own_keys.contains(peer_key) || !keys.contains(primary_key))
        };
        let members = self.core.members(self.now.moment).into_iter();
        let live_peers = members.filter(|member| member.standing == MemberState::Live && !member.is_self);
        let nodes: Vec<_> = live_peers.map(|member| member.name).filter(is_incompatible).collect();
        (!nodes.is_empty()).then(|| {
            format!(
                "with the keys in its key file, this node can no longer communicate with {}: unless they \
                 are about to get the same keys, copy the key file from one of them, and reload again",
                format_node_names(&nodes)
            )
        })
    }

    /// Returns whether the node `name` is live, and reports that it cannot save its state.
    pub(crate) fn has_failing_disk(&self, name: &NodeName) -> bool {
        let is_live = |member: &Member| member.name == *name && member.standing == MemberState::Live;
        self.core.description_of(name).is_some_and(|value| NodeDescription::from_value(&value).disk_failing)
            && self.core.members(self.now.moment).iter().any(is_live)
    }

    /// Returns a warning if this node and its peers disagree about encryption: a peer uses a key that this
    /// node lacks, or only one side encrypts.
    fn key_mismatch_warning(&self, dropped: &BTreeMap<&'static str, u64>) -> Option<String> {
        let recent_drop_count = |reason| {
            self.stats
                .recent_message_drops
                .recent_drop_count(reason, dropped.get(reason).copied().unwrap_or(0))
        };
        let own_keys = self.stats.key_fingerprints.join(", ");
        // This node may have received the key since the other node reported it.
        let peer_key = self.stats.unknown_peer_key_fingerprint.as_deref();
        // Only a datagram clears the fingerprint, and a lone node may get none.
        let peer_key = peer_key.filter(|_| self.stats.had_key_mismatch_within(DROP_WARNING_WINDOW));
        let has_peer_key =
            peer_key.is_some_and(|key| self.stats.key_fingerprints.iter().any(|own_key| own_key == key));
        if recent_drop_count("encrypted") > 0 {
            let key_suffix = peer_key
                .map(|key| format!(" (fingerprint of their encryption key: {key})"))
                .unwrap_or_default();
            return Some(format!(
                "the other nodes encrypt their traffic, but this node has no encryption key: start this \
                 node with a copy of their key file{key_suffix}"
            ));
        }
        if !has_peer_key && (peer_key.is_some() || recent_drop_count("key") > 0) {
            let peer_key = peer_key.unwrap_or("unknown");
            return Some(format!(
                "other nodes use an encryption key that this node does not have (their fingerprint: \
                 {peer_key}; this node's: {own_keys}): give all nodes the same key file"
            ));
        }
        (recent_drop_count("plain") > 0).then(|| {
            let sender_suffix = self.stats.format_last_rejected_sender("plain");
            format!(
                "rejected unencrypted datagrams{sender_suffix}: if the sender belongs to this cluster, \
                 start the sender with the cluster's key file"
            )
        })
    }

    /// Returns warnings about datagrams that this node rejected in the last few minutes, and about other
    /// nodes that reject this one.
    fn rejected_datagram_warnings(&self, dropped: &BTreeMap<&'static str, u64>) -> Vec<String> {
        let cluster = &self.core.config().cluster;
        let recent_drop_count = |reason| {
            self.stats
                .recent_message_drops
                .recent_drop_count(reason, dropped.get(reason).copied().unwrap_or(0))
        };
        let mut warnings = Vec::new();
        let mut warn_if_dropped = |reason, format_warning: &dyn Fn(u64, String) -> String| {
            if recent_drop_count(reason) > 0 {
                warnings.push(format_warning(
                    recent_drop_count(reason),
                    self.stats.format_last_rejected_sender(reason),
                ));
            }
        };
        warn_if_dropped("cluster", &|count, sender_suffix| {
            format!(
                "rejected {count} datagrams with a different cluster name{sender_suffix}: if the sender \
                 belongs to this cluster, set its cluster name to {cluster:?}"
            )
        });
        warn_if_dropped("version", &|count, sender_suffix| {
            format!(
                "rejected {count} datagrams with an unsupported protocol version{sender_suffix}: run the \
                 same release on all nodes"
            )
        });
        warn_if_dropped("unbelievable", &|count, sender_suffix| {
            format!(
                "rejected {count} datagrams with implausible timestamps{sender_suffix}: check the clocks of \
                 this machine and of the sender"
            )
        });
        warn_if_dropped("flood", &|count, sender_suffix| {
            format!(
                "dropped {count} datagrams{sender_suffix}, because the sender exceeded its rate limit: \
                 check why the sender is sending so many"
            )
        });
        if self.core.has_seen_duplicate_name() && recent_drop_count("own_name") > 0 {
            warnings.push(format!(
                "another process is using the node name {}: give each node a unique name",
                self.core.name()
            ));
        }
        if self.core.is_generation_refused() {
            warnings.push(
                "another node rejects this node, because this machine's clock is more than a day ahead: \
                 correct this machine's clock"
                    .into(),
            );
        }
        warnings
    }
}

/// Formats a count as "1 other" or "7 others".
fn format_count_of_others(count: usize) -> String {
    format!("{count} other{}", if count == 1 { "" } else { "s" })
}

/// Describes the processes that keep trying to take a running node's name, for the status and the log.
pub(crate) fn describe_contested_name(contested: &ContestedName) -> String {
    let ContestedName { name, claimant, .. } = contested;
    format!(
        "a process at {claimant} keeps trying to start under the name of the running node {name}, and will replace \
         that node and its keys if {name} stops: stop that process, or give it another name and an empty data \
         directory"
    )
}
