//! The departure of this node: it is announced, and a node that stays confirms it.
//!
//! A message may get lost, and a node that answers may be leaving, too. So the departure is over once a node that stays
//! holds it, together with all departures that this node may have confirmed before. In this way, what a leaving node
//! confirmed is handed on, and each chain ends at a node that stays.

use std::net::SocketAddr;
use std::time::Duration;

use super::Gossiper;
use super::addresses::Routes;
use crate::gossiper::farewell::Farewell;
use crate::protocol::peers::contacts::Contacts;
use crate::protocol::peers::pending::Exchange;
use crate::state::cluster::Cluster;
use crate::state::cluster::recent::{self, Item};
use crate::state::event::EventKind;
use crate::state::owner::Step;
use crate::state::phi::LEAST_APART;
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
const TOLD: usize = 4;
/// How long the last writes may take to be on disk.
const SAVING: Duration = Duration::from_millis(2_500);
/// Shortest and longest time for which a departure is announced. Between these limits, it is two intervals.
const ANNOUNCED: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(5));

impl Gossiper {
    /// Borrows what the confirmation of a departure may change.
    pub(super) fn departure(&mut self) -> Departure<'_> {
        Departure {
            config: &self.config,
            cluster: &self.cluster,
            contacts: &self.contacts,
            routes: Routes {
                now: self.clock.now,
                config: &self.config,
                cluster: &self.cluster,
                contacts: &self.contacts,
                displaced: &self.displaced,
                paths: &self.paths,
            },
            farewell: &mut self.farewell,
            rng: &mut self.rng,
        }
    }

    /// Withdraws this node's requests, and announces that it leaves. The announcement begins when the last writes are
    /// on disk, or when the disk has been [late](Self::handle_persist_late) with them for 2.5 seconds. It ends when a node
    /// that stays has confirmed it. [`has_left`](Self::has_left) says when that is done.
    /// It takes eight seconds at most, without the time that this node slept.
    pub fn leave(&mut self, now: Time) {
        self.enter(now);
        if self.farewell.is_none() {
            self.end_programs(now);
            // No other node knows of a life that has not begun.
            let until = now.moment + SAVING;
            let is_confirmed = !self.has_begun();
            let next = Moment::NEVER;
            let wait = LEAST_APART;
            self.farewell = Some(Farewell { until, next, wait, is_confirmed, nearest: None });
            self.depart_if_ready(now);
        }
        self.settle(now);
    }

    /// Whether the departure is over: the node may stop now.
    #[must_use]
    pub fn has_left(&self) -> bool {
        let is_over = |farewell: &Farewell| {
            farewell.is_confirmed || self.clock.now >= farewell.until && !self.waits_for_a_slow_disk()
        };
        self.farewell.as_ref().is_some_and(is_over)
    }

    /// Whether nobody was told of the departure yet, since a disk that fails or is late has to save the last writes.
    fn waits_for_a_slow_disk(&self) -> bool {
        self.has_begun() && !self.cluster.own().has_departed() && self.owner.saving.is_slow()
    }

    /// Departs without the last writes, if the disk had enough time for them.
    pub(super) fn depart_without_disk(&mut self, now: Time) {
        let is_due = self.farewell.as_ref().is_some_and(|farewell| now.moment >= farewell.until);
        if is_due && self.waits_for_a_slow_disk() {
            self.owner.saving.give_up();
            self.depart_if_ready(now);
        }
    }

    /// Whether a node that stays has confirmed the departure of this one, or no node is left to confirm it.
    #[must_use]
    pub fn is_departure_confirmed(&self) -> bool {
        self.farewell.as_ref().is_some_and(|farewell| farewell.is_confirmed)
    }

    /// When the next step of the departure is due.
    pub(super) fn farewell_due(&self) -> Option<Moment> {
        self.farewell.as_ref().map(|farewell| farewell.next.min(farewell.until))
    }

    /// Writes that this node departs, if it is time. It is the last write, so that no other one comes after the
    /// departure.
    pub(super) fn depart_if_ready(&mut self, now: Time) {
        if !self.is_present()
            || self.farewell.is_none()
            || self.owner.saving.has_waiting()
            || self.cluster.own().has_departed()
        {
            return;
        }
        // This entry does not go to disk, so that the next life does not begin as departed.
        let entry = Entry::new(Some(Value::from(b"")), Version(0));
        let version = self.cluster.own().replica().next_version();
        self.commit(now, version, &Step::Write(vec![(Key::departed(), entry)]));
        self.end_ephemeral(now, self.cluster.me());
        self.say(now, self.cluster.me(), EventKind::Departed);
        let span = (2 * self.config.interval).clamp(ANNOUNCED.0, ANNOUNCED.1);
        if let Some(farewell) = &mut self.farewell {
            farewell.until = now.moment + span;
            farewell.next = now.moment;
        }
        self.announce_departure(now);
    }

    /// Tells some nodes that this one leaves, and asks them whether they hold that, if it is time.
    pub(super) fn announce_departure(&mut self, now: Time) {
        let Some(farewell) = self.farewell.as_mut().filter(|farewell| farewell.next <= now.moment) else {
            return;
        };
        let least = self.round_trips.smoothed().unwrap_or_default().max(farewell.wait);
        farewell.next = now.moment + least;
        farewell.wait = farewell.wait * 3 / 2;
        let told = self.departure().whom_to_tell();
        if told.is_empty()
            && let Some(farewell) = &mut self.farewell
        {
            farewell.is_confirmed = true;
        }
        if let Some(farewell) = self.farewell.as_mut().filter(|_| flaw!(Unconfirmed)) {
            farewell.is_confirmed = true;
        }
        for (address, with) in told {
            self.begin_exchange(now, address, with);
        }
    }
}

/// Chooses whom to tell of this node's departure, and judges their answers.
pub(super) struct Departure<'a> {
    config: &'a Config,
    cluster: &'a Cluster,
    contacts: &'a Contacts,
    routes: Routes<'a>,
    farewell: &'a mut Option<Farewell>,
    rng: &'a mut Rng,
}

impl Departure<'_> {
    /// Gives the departure `span` more time, since this node slept for as long: it told nobody meanwhile.
    pub(super) fn extend_departure(&mut self, span: Duration) {
        let has_departed = self.cluster.own().has_departed();
        if let Some(farewell) = self.farewell.as_mut().filter(|_| has_departed) {
            farewell.until = farewell.until + span;
        }
    }

    /// Nodes that may stay, to tell them of the departure. These are live nodes. If there are none, they are
    /// unreachable nodes, and addresses at which no node is known.
    fn whom_to_tell(&mut self) -> Vec<(SocketAddr, Option<NodeId>)> {
        let mut ids = self.routes.partners().into_owned();
        let is_alone = ids.is_empty();
        if is_alone {
            ids = self.contacts.among(self.cluster, MemberState::Unreachable).into_owned();
        }
        self.rng.shuffle(&mut ids);
        let nearest = self.farewell.as_ref().and_then(|farewell| farewell.nearest);
        if let Some(place) = nearest.and_then(|(_, id)| ids.iter().position(|other| *other == id)) {
            ids.swap(0, place);
        }
        let known = ids.into_iter().filter_map(|id| Some((self.routes.address_to_try(id)?, Some(id))));
        let mut told: Vec<_> = known.take(TOLD).collect();
        if is_alone {
            let gone = self.cluster.roll(MemberState::Departed).iter();
            let gone: Vec<_> = gone.filter_map(|&id| Some(self.cluster.endpoint(id)?.address())).collect();
            let mut others = [self.contacts.seeds(), self.contacts.remembered()].concat();
            others
                .retain(|address| !gone.contains(address) && told.iter().all(|(known, _)| known != address));
            self.rng.shuffle(&mut others);
            told.extend(others.into_iter().take(TOLD).map(|address| (address, None)));
        }
        told
    }

    /// `sender` answered. The departure is over if `sender` stays, and holds this departure and those of other nodes.
    pub(super) fn hear_confirmation(&mut self, sender: &DigestEntry, exchange: &Exchange, ack: &Ack) {
        if self.farewell.is_none() || !self.cluster.own().has_departed() {
            return;
        }
        // The exchange may have begun before the departure.
        let own = self.cluster.own();
        let is_old = exchange.generation != own.generation() || exchange.max < own.max_version();
        let stays = self.cluster.standing(sender.id) == Some(MemberState::Live);
        let is_of_the_gone = |line: &DigestEntry| {
            line.id == self.cluster.me() || self.cluster.standing(line.id) == Some(MemberState::Departed)
        };
        let lacks_none = exchange.tells_departures
            && size::has_all_lines(ack, self.config.datagram)
            && ack.cookie.is_none()
            && !ack.lines.iter().any(is_of_the_gone);
        let holds_it = ack.summary == self.cluster.summary() || lacks_none;
        let is_confirmed = !is_old && stays && holds_it;
        let held =
            ack.lines.iter().find(|line| line.id == self.cluster.me()).map_or(exchange.max, |line| line.max);
        if let Some(farewell) = self.farewell.as_mut().filter(|_| stays) {
            farewell.is_confirmed |= is_confirmed;
            farewell.nearest = farewell.nearest.max(Some((held, sender.id)));
        }
    }

    /// Whether `syn` names all nodes that departed lately. If it lacks one, the answer does not say who holds that.
    pub(super) fn tells_departures(&self, syn: &Syn) -> bool {
        let young = recent::young_for(self.cluster.endpoints().len());
        let news = self.cluster.recent().newest_first();
        let mut gone = news
            .take_while(|item| item.round + young > self.cluster.round())
            .filter(|item| self.cluster.standing(item.id) == Some(MemberState::Departed));
        let is_marked = |item: &Item| item.is_new() && syn.marks.as_ref().is_some_and(|marks| marks.is_whole);
        let is_told = |item: &Item| {
            item.id == self.cluster.me() || is_marked(item) || syn.lines.iter().any(|line| line.id == item.id)
        };
        self.farewell.is_some() && gone.all(is_told)
    }
}
