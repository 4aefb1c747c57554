//! The state of one simulated node: its core, disk, clocks and address, and the events that it has emitted.
//!
//! Everything except the core and its pending work survives a crash, so that the node can be restarted.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::{
    Config, Event, Gossiper, MessageCodec, Moment, NodeId, NodeName, RequestId, RequestOutcome, SaveRequest,
    SavedState, Time, UnansweredReason, Version, WallClock,
};
use tidings_encryption::DatagramCipher;

use crate::host_cpu_scheduler::NodeSchedulingState;
use crate::shared_keys::SharedDisk;

/// The zero-based index of a node within a simulation. It stays the same across restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub usize);

/// The condition of a crashed node's disk when the node restarts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskAfterCrash {
    /// The disk holds everything that was saved.
    Kept,
    /// The disk is empty.
    Lost,
    /// The disk holds the state before the last save, as if that save was torn.
    Torn,
    /// The disk holds a state up to eight saves old, as if a backup was restored.
    Stale,
    /// The disk holds everything that was saved except the tombstones, as if they were garbage-collected. As
    /// in a real collection, the node's version advances by one.
    Collected,
}

/// The treatment of datagrams that arrive while a node is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PausedDelivery {
    /// The datagrams are queued until the node resumes, as for a stopped process.
    Wait,
    /// The datagrams are dropped, as for a suspended machine.
    AreLost,
}

/// The id of a change request, with its outcome or the reason why it was not answered.
pub type RequestAnswer = (RequestId, Result<RequestOutcome, UnansweredReason>);

/// The state of a node while it is paused.
#[derive(Debug)]
pub(crate) struct PauseState {
    pub(crate) delivery: PausedDelivery,
    /// The datagrams that arrived during the pause, each with its source address.
    pub(crate) queued_datagrams: Vec<(SocketAddr, Vec<u8>)>,
}

/// One simulated machine that runs a node, including the state that outlives the node's process.
#[derive(Debug)]
pub(crate) struct SimNode {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) codec: MessageCodec,
    /// The cipher for the node's datagrams, or `None` if the node runs without encryption keys.
    pub(crate) datagram_cipher: Option<DatagramCipher>,
    /// The address at which the node sends and receives.
    pub(crate) address: SocketAddr,
    /// The address that the node advertises to its peers, or `None` if it advertises `address`.
    pub(crate) advertised_address: Option<SocketAddr>,
    /// The total size of the datagrams that have arrived at the node's address, in bytes.
    pub(crate) received_bytes: u64,
    pub(crate) seeds: Vec<NodeIndex>,
    /// The only peers that the node gossips with, or `None` if it gossips with all nodes.
    pub(crate) neighbours: Option<Vec<NodeIndex>>,
    /// The node's protocol state machine (its core), or `None` while the node is down.
    pub(crate) core: Option<Gossiper>,
    /// Whether the whole machine is down, so that no kernel refuses connections and datagrams.
    pub(crate) is_machine_down: bool,
    /// The core's state hash, cached until the core is next borrowed mutably.
    pub(crate) cached_state_hash: OnceLock<u64>,
    /// The state on the node's disk, or `None` if the disk is empty.
    pub(crate) state_on_disk: Option<SavedState>,
    /// The previous states of the disk, oldest first, for simulating torn writes and restored backups.
    pub(crate) earlier_disk_states: VecDeque<SavedState>,
    /// The save that the core has requested and the disk has not completed yet.
    pub(crate) pending_save: Option<SaveRequest>,
    pub(crate) shared_disk: SharedDisk,
    /// Whether every save fails.
    pub(crate) disk_is_broken: bool,
    /// Whether saves hang instead of completing.
    pub(crate) disk_hangs: bool,
    /// How far the node's wall clock is ahead of the simulation's, in milliseconds. Negative if it is behind.
    pub(crate) clock_skew_ms: i64,
    /// How much too fast the node's clocks run, in parts per million. Negative if they run slow.
    pub(crate) clock_drift_ppm: i32,
    /// The time that the node needs to handle each message.
    pub(crate) processing_delay: Duration,
    /// When the node finishes handling its current message.
    pub(crate) busy_until: Moment,
    /// The node's pending work, if it shares a host's processors with other nodes.
    pub(crate) cpu_scheduling: NodeSchedulingState,
    /// Whether the node exited because another process has its name.
    pub(crate) has_lost_name_conflict: bool,
    /// The number of times that the node has booted. Queued events from an earlier boot are ignored.
    pub(crate) boot_count: u32,
    /// When the node's timer fires next. A timer event for any other time is stale and is ignored.
    pub(crate) next_timer_at: Moment,
    /// The state of the current pause, or `None` if the node is not paused.
    pub(crate) pause: Option<PauseState>,
    /// All events that the node has emitted, each with its time.
    pub(crate) emitted_events: Vec<(Moment, Event)>,
    /// The outcomes of the change requests that the node has issued.
    pub(crate) change_request_outcomes: Vec<RequestAnswer>,
}

impl NodeIndex {
    /// Returns the default IPv4 address of the node with this index.
    #[must_use]
    pub fn address(self) -> SocketAddr {
        let offset = u32::try_from(self.0).expect("a node index fits into an IPv4 address");
        (Ipv4Addr::from(0x0a00_0001 + offset), 8434).into()
    }

    /// Returns the default IPv6 address of the node with this index.
    #[must_use]
    pub fn address_v6(self) -> SocketAddr {
        (Ipv6Addr::from(FIRST_IPV6_ADDRESS + self.0 as u128), 8434).into()
    }

    /// Returns the node's default address in the same address family as `other_address`.
    pub(crate) fn address_in_family_of(self, other_address: SocketAddr) -> SocketAddr {
        if other_address.is_ipv4() { self.address() } else { self.address_v6() }
    }

    /// Returns the index of the node whose default address is `address`. That node does not have to exist.
    pub(crate) fn from_default_address(address: SocketAddr) -> Option<Self> {
        let offset = match address {
            SocketAddr::V4(v4) => u128::from(u32::from(*v4.ip()).checked_sub(0x0a00_0001)?),
            SocketAddr::V6(v6) => u128::from(*v6.ip()).checked_sub(FIRST_IPV6_ADDRESS)?,
        };
        Some(Self(usize::try_from(offset).ok()?))
    }
}

/// The IPv6 address of the node with index 0, which is fd00::1.
const FIRST_IPV6_ADDRESS: u128 = (0xfd << 120) + 1;

/// The number of previous disk states that each node keeps.
const MAX_EARLIER_DISK_STATES: usize = 8;

const MILLION: i128 = 1_000_000;

/// The wall-clock time at which every simulation starts (2027-01-15), in milliseconds since the Unix epoch.
const START_WALL_CLOCK_MS: u64 = 1_800_000_000_000;

impl SimNode {
    /// Returns the core for modification and invalidates its cached state hash. Returns `None` while the node
    /// is down.
    pub(crate) fn core_mut(&mut self) -> Option<&mut Gossiper> {
        self.cached_state_hash.take();
        self.core.as_mut()
    }

    /// Returns the core's state hash, or `None` while the node is down. The hash is cached because tests
    /// request it after every step, and in test builds the core hashes its entire state on each call.
    pub(crate) fn state_hash(&self) -> Option<u64> {
        self.core.as_ref().map(|core| *self.cached_state_hash.get_or_init(|| core.state_hash()))
    }

    /// Converts the simulation time `now` to this node's monotonic and wall-clock time, applying drift and
    /// skew.
    pub(crate) fn local_time(&self, now: Moment) -> Time {
        let moment = self.local_monotonic_time(now);
        let elapsed = moment.since(Moment::default());
        let wall_ms = (WallClock(START_WALL_CLOCK_MS) + elapsed).0.saturating_add_signed(self.clock_skew_ms);
        Time { moment, wall: WallClock(wall_ms) }
    }

    /// Converts the simulation time `now` to this node's monotonic clock, applying drift.
    pub(crate) fn local_monotonic_time(&self, now: Moment) -> Moment {
        Moment::from_micros(
            now.as_micros() + now.as_micros() / 1_000 * i64::from(self.clock_drift_ppm) / 1_000,
        )
    }

    /// Returns the simulation time at which this node's monotonic clock reaches `moment`, rounded up.
    pub(crate) fn to_simulation_moment(&self, moment: Moment) -> Moment {
        if self.clock_drift_ppm == 0 || moment == Moment::NEVER {
            return moment;
        }
        let local_micros = i128::from(moment.as_micros());
        let drift_ppm = i128::from(self.clock_drift_ppm);
        let micros = i64::try_from(local_micros * MILLION / (MILLION + drift_ppm)).unwrap_or(i64::MAX);
        let mut global_moment = Moment::from_micros(micros);
        while self.local_monotonic_time(global_moment) < moment {
            global_moment = global_moment + Duration::from_micros(1);
        }
        global_moment
    }

    /// Changes the disk's contents to the condition `outcome`, as a crash would leave them. Returns whether
    /// saved data was lost.
    pub(crate) fn apply_crash_to_disk(&mut self, outcome: DiskAfterCrash) -> bool {
        self.shared_disk.apply_crash(outcome);
        match outcome {
            DiskAfterCrash::Kept => {}
            DiskAfterCrash::Lost => self.state_on_disk = None,
            DiskAfterCrash::Torn => self.state_on_disk = self.earlier_disk_states.pop_back(),
            DiskAfterCrash::Stale => self.state_on_disk = self.earlier_disk_states.pop_front(),
            DiskAfterCrash::Collected => {
                if let Some(saved) = &mut self.state_on_disk {
                    saved.gc = saved.max;
                    saved.max = Version(saved.max.0 + 1);
                    saved.entries.retain(|(_, entry)| entry.value.is_some());
                }
            }
        }
        !matches!(outcome, DiskAfterCrash::Kept | DiskAfterCrash::Collected)
    }

    /// Writes `saved` to the disk, and adds the previous contents to `earlier_disk_states`.
    pub(crate) fn write_to_disk(&mut self, saved: SavedState) {
        if let Some(previous_state) = self.state_on_disk.replace(saved) {
            self.earlier_disk_states.push_back(previous_state);
            if self.earlier_disk_states.len() > MAX_EARLIER_DISK_STATES {
                self.earlier_disk_states.pop_front();
            }
        }
    }

    /// The delay before a stream event or the result of a save is retried for a paused node.
    pub(crate) const PAUSED_STREAM_RETRY_DELAY: Duration = Duration::from_millis(50);

    /// How often the simulator reminds a node's core that a save is still hanging.
    pub(crate) const OVERDUE_SAVE_REMINDER_INTERVAL: Duration = Duration::from_millis(250);

    /// The time that a healthy disk needs for one save.
    pub(crate) const SAVE_DURATION: Duration = Duration::from_millis(2);
}
