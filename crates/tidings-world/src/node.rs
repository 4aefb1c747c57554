//! One simulated machine: a core, a disk, clocks, and what the node told its user.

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

use crate::hosts::SchedulingState;

/// The number of a node in a simulation, from 0 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeIndex(pub usize);

/// What is left on the disk of a node that crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskAfterCrash {
    /// All that was saved.
    Kept,
    /// Nothing.
    Lost,
    /// The state before the last save, because the last one was torn.
    Torn,
    /// An old copy, up to eight saves back, as if a backup was restored.
    Stale,
    /// All that was saved, without the tombstones. They were collected, which takes a version.
    Collected,
}

/// What happens to datagrams that come in while a node is paused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PausedDelivery {
    /// They wait, as for a process that is stopped.
    Wait,
    /// They are lost, as for a machine that is suspended.
    AreLost,
}

/// A request, with its outcome or the reason why there is none.
pub type RequestAnswer = (RequestId, Result<RequestOutcome, UnansweredReason>);

/// A pause of a node.
#[derive(Debug)]
pub(crate) struct PauseState {
    pub(crate) delivery: PausedDelivery,
    /// The datagrams that wait, each with the address that it came from.
    pub(crate) queued_datagrams: Vec<(SocketAddr, Vec<u8>)>,
}

/// One machine.
#[derive(Debug)]
pub(crate) struct SimNode {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) seal: MessageCodec,
    /// What encrypts its datagrams, if the cluster has keys.
    pub(crate) encryption: Option<DatagramCipher>,
    /// The address of the node, and the address that it tells others, if that differs.
    pub(crate) address: SocketAddr,
    pub(crate) advertised_address: Option<SocketAddr>,
    /// How many bytes of datagrams came in.
    pub(crate) received_bytes: u64,
    pub(crate) seeds: Vec<NodeIndex>,
    /// The only nodes that it gossips with, if it has neighbours.
    pub(crate) neighbours: Option<Vec<NodeIndex>>,
    /// The running core. `None` while the node is down.
    pub(crate) core: Option<Gossiper>,
    /// The digest of the core, if it was asked for since the core last ran.
    pub(crate) cached_digest: OnceLock<u64>,
    /// What the disk holds, and what it held before. The latest of these is last.
    pub(crate) disk: Option<SavedState>,
    pub(crate) earlier_disk_states: VecDeque<SavedState>,
    /// What is being saved.
    pub(crate) pending_save: Option<SaveRequest>,
    /// Whether all saves fail, and whether they take no end.
    pub(crate) disk_is_broken: bool,
    pub(crate) disk_hangs: bool,
    /// How far its wall clock is ahead, in milliseconds.
    pub(crate) clock_skew_ms: i64,
    /// How much too fast all its clocks run, in millionths.
    pub(crate) clock_drift_ppm: i32,
    /// How long it takes for each message, and until when it is busy.
    pub(crate) processing_delay: Duration,
    pub(crate) busy_until: Moment,
    /// What it has to do, if it shares a host with others.
    pub(crate) scheduling: SchedulingState,
    /// Whether it ended because another process has its name.
    pub(crate) has_yielded_name: bool,
    /// The number of its present start. What belongs to an earlier start comes too late.
    pub(crate) boot_count: u32,
    /// When it wakes next. A wake-up at any other time is stale.
    pub(crate) next_timer_at: Moment,
    /// Its pause, if it is paused.
    pub(crate) pause: Option<PauseState>,
    /// The events that it told, each with its time.
    pub(crate) events: Vec<(Moment, Event)>,
    /// The answers to its requests.
    pub(crate) request_answers: Vec<RequestAnswer>,
}

impl NodeIndex {
    /// The address at which the node of this place starts.
    #[must_use]
    pub fn address(self) -> SocketAddr {
        let place = u32::try_from(self.0).expect("a simulation has fewer nodes than that");
        (Ipv4Addr::from(0x0a00_0001 + place), 8434).into()
    }

    /// Its IPv6 address, if the node has one.
    #[must_use]
    pub fn address_v6(self) -> SocketAddr {
        (Ipv6Addr::from(FIRST_IPV6_ADDRESS + self.0 as u128), 8434).into()
    }

    /// Its address of the same family as `other`.
    pub(crate) fn address_in_family_of(self, other: SocketAddr) -> SocketAddr {
        if other.is_ipv4() { self.address() } else { self.address_v6() }
    }

    /// The place whose node starts at `address`.
    pub(crate) fn from_default_address(address: SocketAddr) -> Option<Self> {
        let place = match address {
            SocketAddr::V4(v4) => u128::from(u32::from(*v4.ip()).checked_sub(0x0a00_0001)?),
            SocketAddr::V6(v6) => u128::from(*v6.ip()).checked_sub(FIRST_IPV6_ADDRESS)?,
        };
        Some(Self(usize::try_from(place).ok()?))
    }
}

/// The first IPv6 address: fd00::1.
const FIRST_IPV6_ADDRESS: u128 = (0xfd << 120) + 1;

/// How many earlier states of a disk are kept.
const MAX_EARLIER_DISK_STATES: usize = 8;

const MILLION: i128 = 1_000_000;

/// What the wall clock shows when a simulation starts, in milliseconds since 1970: 2027-01-15.
const START_WALL_CLOCK_MS: u64 = 1_800_000_000_000;

impl SimNode {
    /// The running core, to be changed.
    pub(crate) fn core_mut(&mut self) -> Option<&mut Gossiper> {
        self.cached_digest.take();
        self.core.as_mut()
    }

    /// The digest of the running core. Tests ask after each step, and in their builds a core hashes all state each time.
    pub(crate) fn digest(&self) -> Option<u64> {
        self.core.as_ref().map(|core| *self.cached_digest.get_or_init(|| core.state_hash()))
    }

    /// The time on this machine when it is `now` in the world.
    pub(crate) fn local_time(&self, now: Moment) -> Time {
        let moment = self.local_moment(now);
        let passed = moment.since(Moment::default());
        let wall = (WallClock(START_WALL_CLOCK_MS) + passed).0.saturating_add_signed(self.clock_skew_ms);
        Time { moment, wall: WallClock(wall) }
    }

    /// What the monotonic clock of this machine shows when it is `now` in the world.
    pub(crate) fn local_moment(&self, now: Moment) -> Moment {
        Moment::from_micros(
            now.as_micros() + now.as_micros() / 1_000 * i64::from(self.clock_drift_ppm) / 1_000,
        )
    }

    /// The time in the world when the monotonic clock of this machine shows `moment`, and no earlier.
    pub(crate) fn to_global_moment(&self, moment: Moment) -> Moment {
        if self.clock_drift_ppm == 0 || moment == Moment::NEVER {
            return moment;
        }
        let shown = i128::from(moment.as_micros());
        let drift = i128::from(self.clock_drift_ppm);
        let micros = i64::try_from(shown * MILLION / (MILLION + drift)).unwrap_or(i64::MAX);
        let mut world = Moment::from_micros(micros);
        while self.local_moment(world) < moment {
            world = world + Duration::from_micros(1);
        }
        world
    }

    /// Changes the disk as `disk` says. Returns whether something is lost.
    pub(crate) fn apply_disk_outcome(&mut self, disk: DiskAfterCrash) -> bool {
        match disk {
            DiskAfterCrash::Kept => {}
            DiskAfterCrash::Lost => self.disk = None,
            DiskAfterCrash::Torn => self.disk = self.earlier_disk_states.pop_back(),
            DiskAfterCrash::Stale => self.disk = self.earlier_disk_states.pop_front(),
            DiskAfterCrash::Collected => {
                if let Some(saved) = &mut self.disk {
                    saved.gc = saved.max;
                    saved.max = Version(saved.max.0 + 1);
                    saved.entries.retain(|(_, entry)| entry.value.is_some());
                }
            }
        }
        !matches!(disk, DiskAfterCrash::Kept | DiskAfterCrash::Collected)
    }

    /// Puts `saved` on the disk, and keeps what was there.
    pub(crate) fn write_to_disk(&mut self, saved: SavedState) {
        if let Some(before) = self.disk.replace(saved) {
            self.earlier_disk_states.push_back(before);
            if self.earlier_disk_states.len() > MAX_EARLIER_DISK_STATES {
                self.earlier_disk_states.pop_front();
            }
        }
    }

    /// How long something on a stream waits for a paused node before it is tried again.
    pub(crate) const PAUSED_STREAM_RETRY_DELAY: Duration = Duration::from_millis(50);

    /// After how long a driver says that the disk is late, again and again.
    pub(crate) const SAVE_OVERDUE_INTERVAL: Duration = Duration::from_millis(250);

    /// How long a save takes.
    pub(crate) const SAVE_DURATION: Duration = Duration::from_millis(2);
}
