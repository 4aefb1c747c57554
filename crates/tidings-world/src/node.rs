//! One simulated machine: a core, a disk, clocks, and what the node told its user.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::{
    Config, Event, Gossiper, Moment, NodeId, NodeName, Outcome, RequestId, Save, Saved, Seal, Time,
    Unanswered, Version, WallClock,
};
use tidings_encryption::Datagrams;

use crate::hosts::Desk;

/// The number of a node in a simulation, from 0 on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Place(pub usize);

/// What is left on the disk of a node that crashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Disk {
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
pub enum Arrivals {
    /// They wait, as for a process that is stopped.
    Wait,
    /// They are lost, as for a machine that is suspended.
    AreLost,
}

/// A request, with its outcome or the reason why there is none.
pub type Answer = (RequestId, Result<Outcome, Unanswered>);

/// A pause of a node.
#[derive(Debug)]
pub(crate) struct Pause {
    pub(crate) arrivals: Arrivals,
    /// The datagrams that wait, each with the address that it came from.
    pub(crate) waiting: Vec<(SocketAddr, Vec<u8>)>,
}

/// One machine.
#[derive(Debug)]
pub(crate) struct SimNode {
    pub(crate) name: NodeName,
    pub(crate) id: NodeId,
    pub(crate) config: Config,
    pub(crate) seal: Seal,
    /// What encrypts its datagrams, if the cluster has keys.
    pub(crate) encryption: Option<Datagrams>,
    /// The address of the node, and the address that it tells others, if that differs.
    pub(crate) address: SocketAddr,
    pub(crate) advertised: Option<SocketAddr>,
    /// How many bytes of datagrams came in.
    pub(crate) received: u64,
    pub(crate) seeds: Vec<Place>,
    /// The only nodes that it gossips with, if it has neighbours.
    pub(crate) neighbours: Option<Vec<Place>>,
    /// The running core. `None` while the node is down.
    pub(crate) core: Option<Gossiper>,
    /// The digest of the core, if it was asked for since the core last ran.
    pub(crate) digest: OnceLock<u64>,
    /// What the disk holds, and what it held before. The latest of these is last.
    pub(crate) disk: Option<Saved>,
    pub(crate) backups: VecDeque<Saved>,
    /// What is being saved.
    pub(crate) saving: Option<Save>,
    /// Whether all saves fail, and whether they take no end.
    pub(crate) disk_is_broken: bool,
    pub(crate) disk_hangs: bool,
    /// How far its wall clock is ahead, in milliseconds.
    pub(crate) skew: i64,
    /// How much too fast all its clocks run, in millionths.
    pub(crate) drift: i32,
    /// How long it takes for each message, and until when it is busy.
    pub(crate) work: Duration,
    pub(crate) busy_until: Moment,
    /// What it has to do, if it shares a host with others.
    pub(crate) desk: Desk,
    /// Whether it ended because another process has its name.
    pub(crate) has_given_way: bool,
    /// The number of its present start. What belongs to an earlier start comes too late.
    pub(crate) life: u32,
    /// When it wakes next. A wake-up at any other time is stale.
    pub(crate) wake: Moment,
    /// Its pause, if it is paused.
    pub(crate) paused: Option<Pause>,
    /// The events that it told, each with its time.
    pub(crate) events: Vec<(Moment, Event)>,
    /// The answers to its requests.
    pub(crate) answers: Vec<Answer>,
}

impl Place {
    /// The address at which the node of this place starts.
    #[must_use]
    pub fn address(self) -> SocketAddr {
        let place = u32::try_from(self.0).expect("a simulation has fewer nodes than that");
        (Ipv4Addr::from(0x0a00_0001 + place), 8434).into()
    }

    /// Its IPv6 address, if the node has one.
    #[must_use]
    pub fn address_v6(self) -> SocketAddr {
        (Ipv6Addr::from(NETWORK_V6 + self.0 as u128), 8434).into()
    }

    /// Its address of the same family as `other`.
    pub(crate) fn address_beside(self, other: SocketAddr) -> SocketAddr {
        if other.is_ipv4() { self.address() } else { self.address_v6() }
    }

    /// The place whose node starts at `address`.
    pub(crate) fn usual_at(address: SocketAddr) -> Option<Self> {
        let place = match address {
            SocketAddr::V4(v4) => u128::from(u32::from(*v4.ip()).checked_sub(0x0a00_0001)?),
            SocketAddr::V6(v6) => u128::from(*v6.ip()).checked_sub(NETWORK_V6)?,
        };
        Some(Self(usize::try_from(place).ok()?))
    }
}

/// The first IPv6 address: fd00::1.
const NETWORK_V6: u128 = (0xfd << 120) + 1;

/// How many earlier states of a disk are kept.
const BACKUPS: usize = 8;

const MILLION: i128 = 1_000_000;

/// What the wall clock shows when a simulation starts, in milliseconds since 1970: 2027-01-15.
const BEGINNING: u64 = 1_800_000_000_000;

impl SimNode {
    /// The running core, to be changed.
    pub(crate) fn core_mut(&mut self) -> Option<&mut Gossiper> {
        self.digest.take();
        self.core.as_mut()
    }

    /// The digest of the running core. Tests ask after each step, and in their builds a core hashes all state each time.
    pub(crate) fn digest(&self) -> Option<u64> {
        self.core.as_ref().map(|core| *self.digest.get_or_init(|| core.digest()))
    }

    /// The time on this machine when it is `now` in the world.
    pub(crate) fn time(&self, now: Moment) -> Time {
        let moment = self.moment(now);
        let passed = moment.since(Moment::default());
        let wall = (WallClock(BEGINNING) + passed).0.saturating_add_signed(self.skew);
        Time { moment, wall: WallClock(wall) }
    }

    /// What the monotonic clock of this machine shows when it is `now` in the world.
    pub(crate) fn moment(&self, now: Moment) -> Moment {
        Moment::from_micros(now.as_micros() + now.as_micros() / 1_000 * i64::from(self.drift) / 1_000)
    }

    /// The time in the world when the monotonic clock of this machine shows `moment`, and no earlier.
    pub(crate) fn world(&self, moment: Moment) -> Moment {
        if self.drift == 0 || moment == Moment::NEVER {
            return moment;
        }
        let shown = i128::from(moment.as_micros());
        let drift = i128::from(self.drift);
        let micros = i64::try_from(shown * MILLION / (MILLION + drift)).unwrap_or(i64::MAX);
        let mut world = Moment::from_micros(micros);
        while self.moment(world) < moment {
            world = world + Duration::from_micros(1);
        }
        world
    }

    /// Changes the disk as `disk` says. Returns whether something is lost.
    pub(crate) fn find_disk(&mut self, disk: Disk) -> bool {
        match disk {
            Disk::Kept => {}
            Disk::Lost => self.disk = None,
            Disk::Torn => self.disk = self.backups.pop_back(),
            Disk::Stale => self.disk = self.backups.pop_front(),
            Disk::Collected => {
                if let Some(saved) = &mut self.disk {
                    saved.gc = saved.max;
                    saved.max = Version(saved.max.0 + 1);
                    saved.entries.retain(|(_, entry)| entry.value.is_some());
                }
            }
        }
        !matches!(disk, Disk::Kept | Disk::Collected)
    }

    /// Puts `saved` on the disk, and keeps what was there.
    pub(crate) fn save(&mut self, saved: Saved) {
        if let Some(before) = self.disk.replace(saved) {
            self.backups.push_back(before);
            if self.backups.len() > BACKUPS {
                self.backups.pop_front();
            }
        }
    }

    /// How long something on a stream waits for a paused node before it is tried again.
    pub(crate) const PATIENCE: Duration = Duration::from_millis(50);

    /// After how long a driver says that the disk is late, again and again.
    pub(crate) const LATE: Duration = Duration::from_millis(250);

    /// How long a save takes.
    pub(crate) const SAVING: Duration = Duration::from_millis(2);
}
