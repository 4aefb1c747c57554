//! What a node shows of itself, and what its status says.

mod transfer_warnings;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Event, Gossiper, MemberState, NodeName, Time, UnresponsiveNodes};
use tidings_services::NodeDescription;
use tokio::sync::{broadcast, watch};
use tokio::time::Instant;

use crate::recent_drops::{DropCounts, RecentDrops, WARNING_WINDOW};
use crate::seeds::ResolvedSeeds;
use crate::seeds::attempts::SeedAttempts;
use crate::socket_errors::SocketErrors;
use crate::status::{BlockedStream, Contact, DiskHealth, Status, Traffic};

/// After this many rounds, a node should know all nodes that run.
const MISSING_NODE_WARNING_ROUNDS: u64 = 10;
/// After how many late rounds in a row there is a warning.
const LATE_ROUNDS_THRESHOLD: u32 = 5;
/// After how many intervals without a sign of life a node is silent.
const SILENT_AFTER_INTERVALS: u32 = 3;
/// How many silent nodes a warning names at most.
const MAX_LISTED_NAMES: usize = 5;

/// What to say if no other node answers.
pub(crate) const ISOLATION_WARNING: &str =
    "no other node answers: check this machine's network, and that UDP gets through both ways";

/// A node as its driver shows it to questions.
pub(crate) struct DriverView<'a> {
    pub(crate) core: &'a Gossiper,
    pub(crate) now: Time,
    pub(crate) stats: &'a DriverStats,
    pub(crate) events: &'a broadcast::Sender<Arc<Event>>,
}

/// What the driver counts and notes for the status.
#[derive(Debug, Default)]
pub(crate) struct DriverStats {
    pub(crate) sent: Traffic,
    pub(crate) received: Traffic,
    /// Signals each event that may concern services.
    pub(crate) service_changes: watch::Sender<()>,
    pub(crate) dropped: BTreeMap<&'static str, u64>,
    /// `quarantined_files` are the damaged files that were set aside at the start. `recovered_from_damage` says that the node recovered
    /// its state from damaged files.
    pub(crate) quarantined_files: Vec<PathBuf>,
    pub(crate) recovered_from_damage: bool,
    /// Why the state could not be saved the last time, and why the addresses and names of other nodes could not.
    pub(crate) state_save_error: Option<String>,
    /// Since when the disk has not answered, if that is long.
    pub(crate) disk_hung_since: Option<Instant>,
    pub(crate) peers_save_error: Option<String>,
    /// The addresses of the seeds or the neighbours. `None` if there are none.
    pub(crate) seeds: Option<watch::Receiver<ResolvedSeeds>>,
    /// The exchanges with them.
    pub(crate) seed_attempts: SeedAttempts,
    /// The nodes that were there before this one started, and of which nothing is known since.
    pub(crate) missing_previous_members: Vec<NodeName>,
    /// Whether there are others, so that a node whose seeds lead to itself alone has not joined yet.
    pub(crate) expects_others: bool,
    /// The counters of what was refused, as they were in the last minutes.
    pub(crate) recent_drops: RecentDrops,
    /// Who sent the last datagram that was refused, by the reason, and when it came.
    pub(crate) last_rejected_senders: BTreeMap<&'static str, (SocketAddr, Instant)>,
    /// The datagrams that this machine did not send, and the streams that it did not accept.
    pub(crate) send_errors: SocketErrors,
    pub(crate) accept_errors: SocketErrors,
    /// Whether a transport of the user takes the place of UDP and TCP, and whether it has no streams, so that a missing one
    /// is no fault.
    pub(crate) has_custom_transport: bool,
    pub(crate) transport_lacks_streams: bool,
    /// What is wrong if this machine has lost the address of this node.
    pub(crate) lost_address_warning: Option<String>,
    /// What users have the status say, by subject.
    pub(crate) custom_warnings: BTreeMap<String, Vec<String>>,
    /// How many events were told.
    pub(crate) emitted_event_count: u64,
    /// The fingerprints of this node's keys. The first one seals. Empty if the node does not encrypt.
    pub(crate) key_fingerprints: Vec<String>,
    /// Why the keys could not be saved the last time, and whether they changed while they were saved.
    pub(crate) keyring_save_error: Option<String>,
    pub(crate) keys_changed_during_save: bool,
    /// Whether the node also speaks without encryption.
    pub(crate) accepts_plaintext: bool,
    /// The key that another node said is in use there, if this node does not have it.
    pub(crate) unknown_peer_key: Option<String>,
    /// The rejected owners that the log has named.
    pub(crate) rejection_log: transfer_warnings::RejectionLog,
}

impl DriverStats {
    /// Counts something that was dropped, by its `reason`.
    pub(crate) fn count_drop(&mut self, reason: &'static str) {
        *self.dropped.entry(reason).or_default() += 1;
    }

    /// Takes an encrypted datagram at a node that has no keys. It may say which key the other nodes use.
    pub(crate) fn record_key_hint(&mut self, bytes: &[u8]) {
        if let &[_, 3, a, b, c, d] = bytes {
            self.unknown_peer_key = Some(format!("{:08x}", u32::from_be_bytes([a, b, c, d])));
        }
    }

    /// Notes who sent a datagram that was refused.
    pub(crate) fn record_rejected_sender(&mut self, reason: &'static str, from: SocketAddr) {
        self.last_rejected_senders.insert(reason, (from, Instant::now()));
    }

    /// Who sent the last datagram that was refused for `reason`, in words to follow others. Empty if none came lately.
    fn last_sender_suffix(&self, reason: &str) -> String {
        let last = self.last_rejected_senders.get(reason).filter(|(_, at)| at.elapsed() < WARNING_WINDOW);
        last.map(|(from, _)| format!(", the last one from {from}")).unwrap_or_default()
    }

    /// Notes the counters of what was refused. The driver calls this after all that happens.
    pub(crate) fn update_from_core(&mut self, core: &Gossiper) {
        let mut recent = std::mem::take(&mut self.recent_drops);
        recent.sample_if_due(|| self.total_drop_counts(core));
        self.recent_drops = recent;
        self.rejection_log.update(core);
    }

    /// All that was refused, by the driver and by the core.
    pub(crate) fn total_drop_counts(&self, core: &Gossiper) -> DropCounts {
        let mut dropped = self.dropped.clone();
        for (reason, times) in core.drop_counts() {
            *dropped.entry(reason).or_default() += times;
        }
        dropped
    }
}

impl DriverView<'_> {
    pub(crate) fn status(&self) -> Status {
        let count = |wanted| {
            self.core.member_counts().into_iter().find(|(standing, _)| *standing == wanted).map_or(0, |c| c.1)
        };
        let silence = self.core.unresponsive_nodes(self.now.moment);
        let dropped = self.stats.total_drop_counts(self.core);
        let blocked = self.core.blocked_streams(self.now.moment).into_iter();
        let blocked = blocked.filter(|_| !self.stats.transport_lacks_streams);
        let blocked_streams: Vec<_> = blocked.map(|(address, end)| BlockedStream { address, end }).collect();
        Status {
            name: self.core.name().clone(),
            cluster: self.core.config().cluster.clone(),
            gossip: self.core.address(),
            generation: self.core.generation(),
            live: count(MemberState::Live),
            silent: silence.nodes.len(),
            unreachable: count(MemberState::Unreachable),
            departed: count(MemberState::Departed),
            digest: format!("{:016x}", self.core.state_hash()),
            converged: self.core.is_converged() && self.has_joined(),
            lag: self.core.lag(self.now.moment),
            joined: self.has_joined(),
            joining: !self.has_joined() && self.core.is_joining(),
            encrypted: !self.stats.key_fingerprints.is_empty() && !self.stats.accepts_plaintext,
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
            warnings: self.warnings(&silence, &dropped, &blocked_streams),
            dropped,
            blocked_streams,
        }
    }

    /// The last contact with each other node.
    pub(crate) fn contacts(&self) -> BTreeMap<NodeName, Contact> {
        let now = self.now.moment;
        let silence = self.core.unresponsive_nodes(self.now.moment);
        let interval = self.core.config().interval;
        let contact = |(name, (quiet, failed)): (NodeName, (Duration, Option<Duration>))| {
            let is_suspected = silence.nodes.binary_search(&name).is_ok();
            // Without a failed attempt, its silence speaks against it.
            let since = failed.unwrap_or_else(|| quiet.saturating_sub(SILENT_AFTER_INTERVALS * interval));
            (name, Contact { quiet, suspected_for: is_suspected.then_some(since) })
        };
        self.core.contact_ages(now).into_iter().map(contact).collect()
    }

    fn disk_health(&self) -> DiskHealth {
        match (&self.stats.state_save_error, self.stats.quarantined_files.is_empty()) {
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
        silence: &UnresponsiveNodes,
        dropped: &BTreeMap<&'static str, u64>,
        blocked: &[BlockedStream],
    ) -> Vec<String> {
        let mut warnings: Vec<String> =
            self.isolation_warning().into_iter().chain(self.silent_nodes_warning(silence)).collect();
        if self.stats.has_custom_transport {
            warnings.extend(self.stats.send_errors.transport_warnings("send to"));
            warnings.extend(self.stats.accept_errors.transport_warnings("accept streams at"));
        } else {
            match &self.stats.lost_address_warning {
                Some(lost) => warnings.push(lost.clone()),
                None => warnings.extend(self.stats.send_errors.send_warnings(self.core.address())),
            }
            warnings.extend(self.stats.accept_errors.accept_warnings());
        }
        warnings.extend(self.late_rounds_warning());
        warnings.extend(self.link_warnings(silence));
        warnings.extend(self.missing_nodes_warning());
        warnings.extend(self.rejected_datagram_warnings(dropped));
        warnings.extend(self.key_mismatch_warning(dropped));
        warnings.extend(self.join_warning());
        warnings.extend(transfer_warnings::rejection_warnings(self.core));
        warnings.extend(self.stream_warning(blocked));
        if let Some(limit) = self.core.write_limit().filter(|_| self.core.is_throttling_writes()) {
            warnings.push(format!(
                "the cluster receives more updates than it can process: this node may write only {limit} bytes per interval for \
                 now; write less, or raise `datagram` and `rumor_bytes`"
            ));
        }
        for path in &self.stats.quarantined_files {
            warnings.push(format!(
                "a damaged file was set aside as {}, and the keys in it are lost: check the disk, and write them again",
                path.display()
            ));
        }
        if let Some(error) = &self.stats.keyring_save_error {
            warnings.push(format!(
                "the key file can't be written ({error}): write the present keys into it, or the node has the former ones after a restart"
            ));
        }
        if let Some(since) = self.stats.disk_hung_since {
            warnings.push(format!(
                "the disk has not answered for {} s, and writes wait for it: check the disk and its file system",
                since.elapsed().as_secs()
            ));
        } else if let Some(error) = &self.stats.state_save_error {
            warnings.push(format!(
                "the state cannot be saved ({error}), and writes are refused: check the disk and its free space"
            ));
        } else if let Some(error) = &self.stats.peers_save_error {
            warnings.push(format!(
                "the addresses of others cannot be saved ({error}): check the disk and its free space"
            ));
        }
        warnings.extend(self.stats.custom_warnings.values().flatten().cloned());
        warnings
    }

    /// A warning that this machine does not give the node its turn in time.
    fn late_rounds_warning(&self) -> Option<String> {
        let rounds = Some(self.core.late_rounds()).filter(|rounds| *rounds >= LATE_ROUNDS_THRESHOLD)?;
        Some(format!(
            "the last {rounds} gossip rounds of this node began late: check whether its machine is overloaded, throttled or \
             short of memory"
        ))
    }

    /// A warning about live nodes that do not answer.
    fn silent_nodes_warning(&self, silence: &UnresponsiveNodes) -> Option<String> {
        if silence.nodes.is_empty() {
            return None;
        }
        if silence.is_alone {
            return Some(ISOLATION_WARNING.into());
        }
        let [(_, live), ..] = self.core.member_counts();
        let silent = silence.nodes.len();
        let (first, rest) = silence.nodes.split_at(silent.min(MAX_LISTED_NAMES));
        let names = first.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let names =
            if rest.is_empty() { names } else { format!("{names} and {}", format_others(rest.len())) };
        let (verb, they, them) =
            if silent == 1 { ("does", "it runs", "it") } else { ("do", "they run", "them") };
        // If others answer, this machine's network works.
        let network = if silent + 1 < live {
            format!("the network to {them}")
        } else {
            "this machine's network".to_owned()
        };
        Some(format!("{names} {verb} not answer: check whether {they}, and {network}"))
    }

    /// A warning about nodes that were there before this one started and are unknown now, perhaps since a power cut.
    fn missing_nodes_warning(&self) -> Option<String> {
        if self.stats.missing_previous_members.is_empty()
            || self.core.heartbeat().0 < MISSING_NODE_WARNING_ROUNDS
        {
            return None;
        }
        let now = self.now.moment;
        let known: BTreeSet<_> = self.core.members(now).into_iter().map(|member| member.name).collect();
        let gone: BTreeSet<_> =
            self.core.forgotten_nodes(now).into_iter().map(|forgotten| forgotten.name).collect();
        let is_missing = |name: &&NodeName| !known.contains(*name) && !gone.contains(*name);
        let missing: Vec<_> =
            self.stats.missing_previous_members.iter().filter(is_missing).map(ToString::to_string).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "{} {} there before this node started, and {} not there now: see whether {}",
                missing.join(", "),
                if missing.len() == 1 { "was" } else { "were" },
                if missing.len() == 1 { "is" } else { "are" },
                // A node that nobody answers is most likely itself the one that is apart.
                if known.len() > 1 {
                    "it runs, or remove it if it is gone for good"
                } else {
                    "this machine reaches the others"
                }
            )
        })
    }

    /// Warnings about links that carry datagrams only one way, or only small ones.
    fn link_warnings(&self, silence: &UnresponsiveNodes) -> Vec<String> {
        let mut warnings = Vec::new();
        if let [first, rest @ ..] = silence.one_way.as_slice() {
            let (more, run) = match rest.len() {
                0 => (String::new(), "runs, but does"),
                number => (format!(" and {}", format_others(number)), "run, but do"),
            };
            warnings.push(format!(
                "{first}{more} {run} not answer this node: let UDP through both ways between the machines"
            ));
        }
        if let [(first, size), ..] = self.core.reduced_path_mtus(self.now.moment).as_slice() {
            warnings.push(format!(
                "datagrams of more than {size} bytes do not get to {first}: set `datagram` to what all networks on the way carry"
            ));
        }
        warnings
    }

    /// The live nodes that can't open what this node encrypts.
    pub(crate) fn nodes_without_primary_key(&self) -> Vec<NodeName> {
        let Some(own) = self.stats.key_fingerprints.first() else { return Vec::new() };
        let about = self.core.descriptions();
        let opens = |name: &NodeName| {
            about.get(name).is_some_and(|about| NodeDescription::from_value(about).keys.contains(own))
        };
        let live =
            self.core.members(self.now.moment).into_iter().filter(|member| {
                member.standing == MemberState::Live && !member.is_self && !opens(&member.name)
            });
        live.map(|member| member.name).collect()
    }

    /// A warning if others encrypt in another way than this node: with keys that it does not have, or not at all.
    fn key_mismatch_warning(&self, dropped: &BTreeMap<&'static str, u64>) -> Option<String> {
        let times =
            |reason| self.stats.recent_drops.recent_count(reason, dropped.get(reason).copied().unwrap_or(0));
        let own = self.stats.key_fingerprints.join(", ");
        // The key may have come since.
        let theirs = self.stats.unknown_peer_key.as_deref();
        let has_it = theirs.is_some_and(|key| self.stats.key_fingerprints.iter().any(|own| own == key));
        if times("encrypted") > 0 {
            let which = theirs.map(|key| format!(" (key: {key})")).unwrap_or_default();
            return Some(format!(
                "the other nodes encrypt what they send, and this node has no key: give it their key file{which}"
            ));
        }
        if !has_it && (theirs.is_some() || times("key") > 0) {
            let theirs = theirs.unwrap_or("unknown");
            return Some(format!(
                "other nodes use a key that this node does not have ({theirs}; here: {own}): give all nodes the same key file"
            ));
        }
        (times("plain") > 0).then(|| {
            let last = self.stats.last_sender_suffix("plain");
            format!(
                "datagrams without encryption were refused{last}: if that node is of this cluster, give it the key file"
            )
        })
    }

    /// Warnings about what was refused in the last minutes, by this node or by others.
    fn rejected_datagram_warnings(&self, dropped: &BTreeMap<&'static str, u64>) -> Vec<String> {
        let cluster = &self.core.config().cluster;
        let times =
            |reason| self.stats.recent_drops.recent_count(reason, dropped.get(reason).copied().unwrap_or(0));
        let mut warnings = Vec::new();
        let mut warn = |reason, text: &dyn Fn(u64, String) -> String| {
            if times(reason) > 0 {
                warnings.push(text(times(reason), self.stats.last_sender_suffix(reason)));
            }
        };
        warn("cluster", &|times, last| {
            format!(
                "{times} datagrams of another cluster were refused{last}: if they were meant for this one, give all nodes \
                 the cluster name {cluster:?}"
            )
        });
        warn("version", &|times, last| {
            format!(
                "{times} datagrams of another protocol version were refused{last}: run the same release on all nodes"
            )
        });
        warn("unbelievable", &|times, last| {
            format!(
                "{times} datagrams had impossible times{last}: check the clocks of this and the other machines"
            )
        });
        warn("flood", &|times, last| {
            format!(
                "{times} datagrams were dropped, since their source sends too many{last}: check that node"
            )
        });
        if self.core.has_seen_duplicate_name() && times("own_name") > 0 {
            warnings.push(format!(
                "another process uses the name {}: give each node a name of its own",
                self.core.name()
            ));
        }
        if self.core.is_generation_refused() {
            warnings.push(
                "another node refuses this one, since its clock is more than a day ahead: set this machine's clock"
                    .into(),
            );
        }
        warnings
    }
}

/// "1 other", or "7 others".
fn format_others(number: usize) -> String {
    format!("{number} other{}", if number == 1 { "" } else { "s" })
}
