//! The departure of this node: it is announced, and a node that stays confirms it.
//!
//! A message may get lost, and a node that answers may be leaving, too. So the departure is over once a node that stays
//! holds it, together with all departures that this node may have confirmed before. In this way, what a leaving node
//! confirmed is handed on, and each chain ends at a node that stays.

use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use super::addresses::RouteTable;
use crate::gossiper::leave_state::LeaveState;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::pending_exchanges::PendingExchange;
use crate::state::cluster::Cluster;
use crate::state::cluster::recent_changes::{self, RecentChange};
use crate::state::event::EventKind;
use crate::state::owner::StateChange;
use crate::state::phi::MIN_PROBE_SPACING;
use crate::types::config::Config;
use crate::types::digest_entry::DigestEntry;
use crate::types::entry::{Entry, Key, Value};
use crate::types::name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;
use crate::types::time::{Moment, Time};
use crate::types::version::Version;
use crate::wire::message::{Ack, Syn};
use crate::wire::size;

/// How many nodes are told at a time.
const LEAVE_FANOUT: usize = 4;
/// How long the last writes may take to be on disk.
const FINAL_SAVE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Shortest and longest time for which a departure is announced. Between these limits, it is two intervals.
const ANNOUNCE_DURATION_RANGE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));

impl Gossiper {
    /// Borrows what the confirmation of a departure may change.
    pub(super) fn leave_handler(&mut self) -> LeaveHandler<'_> {
        LeaveHandler {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            routes: RouteTable {
                now: self.schedule.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced_addresses: &self.displaced_addresses,
                path_mtus: &self.path_mtus,
            },
            leave_state: &mut self.leave_state,
            rng: &mut self.rng,
        }
    }

    /// Withdraws this node's requests, and announces that it leaves. The announcement begins when the last writes are
    /// on disk, or when the disk has been [late](Self::handle_persist_late) with them for 2.5 seconds. It ends when a node
    /// that stays has confirmed it. [`has_left`](Self::has_left) says when that is done.
    /// It takes eight seconds at most, without the time that this node slept.
    pub fn leave(&mut self, now: Time) {
        self.begin_call(now);
        if self.leave_state.is_none() {
            self.shut_down_programs(now);
            // No other node knows of a life that has not begun.
            let until = now.moment + FINAL_SAVE_TIMEOUT;
            let is_confirmed = !self.has_started();
            let next = Moment::NEVER;
            let wait = MIN_PROBE_SPACING;
            self.leave_state = Some(LeaveState {
                deadline: until,
                next_announce_at: next,
                retry_delay: wait,
                is_confirmed,
                most_current_peer: None,
            });
            self.commit_leave_if_ready(now);
        }
        self.end_call(now);
    }

    /// Whether the departure is over: the node may stop now.
    #[must_use]
    pub fn has_left(&self) -> bool {
        let is_over = |farewell: &LeaveState| {
            farewell.is_confirmed
                || self.schedule.now >= farewell.deadline && !self.is_leave_blocked_on_disk()
        };
        self.leave_state.as_ref().is_some_and(is_over)
    }

    /// Whether nobody was told of the departure yet, since a disk that fails or is late has to save the last writes.
    fn is_leave_blocked_on_disk(&self) -> bool {
        self.has_started()
            && !self.cluster.own_endpoint().has_departed()
            && self.owner.persistence.is_disk_slow()
    }

    /// Departs without the last writes, if the disk had enough time for them.
    pub(super) fn leave_if_save_timed_out(&mut self, now: Time) {
        let is_due = self.leave_state.as_ref().is_some_and(|farewell| now.moment >= farewell.deadline);
        if is_due && self.is_leave_blocked_on_disk() {
            self.owner.persistence.discard_pending_changes();
            self.commit_leave_if_ready(now);
        }
    }

    /// Whether a node that stays has confirmed the departure of this one, or no node is left to confirm it.
    #[must_use]
    pub fn is_departure_confirmed(&self) -> bool {
        self.leave_state.as_ref().is_some_and(|farewell| farewell.is_confirmed)
    }

    /// When the next step of the departure is due.
    pub(super) fn next_leave_deadline(&self) -> Option<Moment> {
        self.leave_state.as_ref().map(|farewell| farewell.next_announce_at.min(farewell.deadline))
    }

    /// Writes that this node departs, if it is time. It is the last write, so that no other one comes after the
    /// departure.
    pub(super) fn commit_leave_if_ready(&mut self, now: Time) {
        if !self.is_active()
            || self.leave_state.is_none()
            || self.owner.persistence.has_pending_changes()
            || self.cluster.own_endpoint().has_departed()
        {
            return;
        }
        // This entry does not go to disk, so that the next life does not begin as departed.
        let entry = Entry::new(Some(Value::from(b"")), Version(0));
        let version = self.cluster.own_endpoint().replica().next_version();
        self.commit_write(now, version, &StateChange::DurableWrite(vec![(Key::departed_key(), entry)]));
        self.drop_ephemeral_keys(now, self.cluster.local_id());
        self.emit_event(now, self.cluster.local_id(), EventKind::Departed);
        let span = (2 * self.config.interval).clamp(ANNOUNCE_DURATION_RANGE.0, ANNOUNCE_DURATION_RANGE.1);
        if let Some(farewell) = &mut self.leave_state {
            farewell.deadline = now.moment + span;
            farewell.next_announce_at = now.moment;
        }
        self.announce_leave(now);
    }

    /// Tells some nodes that this one leaves, and asks them whether they hold that, if it is time.
    pub(super) fn announce_leave(&mut self, now: Time) {
        let Some(farewell) =
            self.leave_state.as_mut().filter(|farewell| farewell.next_announce_at <= now.moment)
        else {
            return;
        };
        let least = self.round_trips.smoothed_rtt().unwrap_or_default().max(farewell.retry_delay);
        farewell.next_announce_at = now.moment + least;
        farewell.retry_delay = farewell.retry_delay * 3 / 2;
        let told = self.leave_handler().choose_leave_targets();
        if told.is_empty()
            && let Some(farewell) = &mut self.leave_state
        {
            farewell.is_confirmed = true;
        }
        if let Some(farewell) = self.leave_state.as_mut().filter(|_| planted!(SkipsLeaveConfirmation)) {
            farewell.is_confirmed = true;
        }
        for (address, with) in told {
            self.begin_exchange(now, address, with);
        }
    }
}

/// Chooses whom to tell of this node's departure, and judges their answers.
pub(super) struct LeaveHandler<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a AddressBook,
    routes: RouteTable<'a>,
    leave_state: &'a mut Option<LeaveState>,
    rng: &'a mut Rng,
}

impl LeaveHandler<'_> {
    /// Gives the departure `span` more time, since this node slept for as long: it told nobody meanwhile.
    pub(super) fn extend_leave_deadline(&mut self, span: Duration) {
        let has_departed = self.cluster.own_endpoint().has_departed();
        if let Some(farewell) = self.leave_state.as_mut().filter(|_| has_departed) {
            farewell.deadline = farewell.deadline + span;
        }
    }

    /// Nodes that may stay, to tell them of the departure. These are live nodes. If there are none, they are
    /// unreachable nodes, and addresses at which no node is known.
    fn choose_leave_targets(&mut self) -> Vec<(SocketAddr, Option<NodeId>)> {
        let mut ids = self.routes.gossip_partners().into_owned();
        let is_alone = ids.is_empty();
        if is_alone {
            ids = self.contacts.partners_in(self.cluster, MemberState::Unreachable).into_owned();
        }
        self.rng.shuffle(&mut ids);
        let nearest = self.leave_state.as_ref().and_then(|farewell| farewell.most_current_peer);
        if let Some(place) = nearest.and_then(|(_, id)| ids.iter().position(|other| *other == id)) {
            ids.swap(0, place);
        }
        let known = ids.into_iter().filter_map(|id| Some((self.routes.address_to_try(id)?, Some(id))));
        let mut told: Vec<_> = known.take(LEAVE_FANOUT).collect();
        if is_alone {
            let gone = self.cluster.members_in(MemberState::Departed).iter();
            let gone: Vec<_> = gone.filter_map(|&id| Some(self.cluster.endpoint(id)?.address())).collect();
            let mut others = [self.contacts.usable_seeds(), self.contacts.remembered_addresses()].concat();
            others
                .retain(|address| !gone.contains(address) && told.iter().all(|(known, _)| known != address));
            self.rng.shuffle(&mut others);
            told.extend(others.into_iter().take(LEAVE_FANOUT).map(|address| (address, None)));
        }
        told
    }

    /// `sender` answered. The departure is over if `sender` stays, and holds this departure and those of other nodes.
    pub(super) fn check_leave_confirmation(
        &mut self,
        sender: &DigestEntry,
        exchange: &PendingExchange,
        ack: &Ack,
    ) {
        if self.leave_state.is_none() || !self.cluster.own_endpoint().has_departed() {
            return;
        }
        // The exchange may have begun before the departure.
        let own = self.cluster.own_endpoint();
        let is_old =
            exchange.own_generation != own.generation() || exchange.own_max_version < own.max_version();
        let stays = self.cluster.member_state(sender.id) == Some(MemberState::Live);
        let is_of_the_gone = |line: &DigestEntry| {
            line.id == self.cluster.local_id()
                || self.cluster.member_state(line.id) == Some(MemberState::Departed)
        };
        let lacks_none = exchange.includes_departures
            && size::has_all_digest_entries(ack, self.config.datagram)
            && ack.cookie.is_none()
            && !ack.lines.iter().any(is_of_the_gone);
        let holds_it = ack.summary == self.cluster.summary() || lacks_none;
        let is_confirmed = !is_old && stays && holds_it;
        let held = ack
            .lines
            .iter()
            .find(|line| line.id == self.cluster.local_id())
            .map_or(exchange.own_max_version, |line| line.max);
        if let Some(farewell) = self.leave_state.as_mut().filter(|_| stays) {
            farewell.is_confirmed |= is_confirmed;
            farewell.most_current_peer = farewell.most_current_peer.max(Some((held, sender.id)));
        }
    }

    /// Whether `syn` names all nodes that departed lately. If it lacks one, the answer does not say who holds that.
    pub(super) fn lists_recent_departures(&self, syn: &Syn) -> bool {
        let young = recent_changes::propagation_rounds(self.cluster.endpoints().len());
        let news = self.cluster.recent_changes().newest_first();
        let mut gone = news
            .take_while(|item| item.last_change_round + young > self.cluster.round())
            .filter(|item| self.cluster.member_state(item.id) == Some(MemberState::Departed));
        let is_marked = |item: &RecentChange| {
            item.is_new_owner() && syn.marks.as_ref().is_some_and(|marks| marks.is_whole)
        };
        let is_told = |item: &RecentChange| {
            item.id == self.cluster.local_id()
                || is_marked(item)
                || syn.lines.iter().any(|line| line.id == item.id)
        };
        self.leave_state.is_some() && gone.all(is_told)
    }
}
