//! Gathers what decides the node's state (docs/readiness.md), and passes the result on to the core.

use std::cell::LazyCell;
use std::net::IpAddr;
use std::time::Duration;

use tidings_core::internal::{ContactState, is_same_machine};
use tidings_core::{Heartbeat, Member, MemberState, NodeId, NodeName, Time, UnresponsiveNodes};
use tidings_services::{Isolation, LookupState, NodeDescription, decide_state};

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::Driver;
use crate::driver::own_description::publish_own_description;
use crate::error::Error;
use crate::membership::life_cycle_state::{LifeCycle, MAX_TAKEOVER_DELAY, has_state_of};
use crate::node::Node;
use crate::services::shared_directory::WAKE_SETTLING_TIME;

/// How long a new founder, or a member that has restarted, only searches for its cluster.
const SEARCH_INTERVALS: u32 = 5;
const SEARCH_ROUNDS: Heartbeat = Heartbeat(SEARCH_INTERVALS as u64);
/// The round from which a starting node tells its machine that it misses another. An ordinary restart has ended by then.
const ANNOUNCEMENT_ROUND: Heartbeat = Heartbeat(3);

/// The node's state, and what the node knows that it lacks.
#[derive(Debug, Clone)]
pub struct LifeCycleStatus {
    /// The state that all features follow.
    pub state: LookupState,
    /// Whether the node has the members' keys.
    pub has_joined: bool,
    /// The members from before the restart whose state has not arrived.
    pub missing: Vec<String>,
}

impl LifeCycleStatus {
    /// Returns whether the node has joined, and misses no member.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.has_joined && self.missing.is_empty()
    }

    /// Returns whether the node is neither starting nor cut off.
    #[must_use]
    pub fn is_in_contact(&self) -> bool {
        self.state != LookupState::Starting && !self.state.is_cut_off()
    }

    /// Returns whether `name` is a missing member, in any letter case.
    #[must_use]
    pub fn is_missing(&self, name: &str) -> bool {
        self.missing.iter().any(|missing| missing.eq_ignore_ascii_case(name))
    }
}

/// Returns the state of `node`.
pub async fn life_cycle(node: &Node) -> Result<LifeCycleStatus, Error> {
    node.inspect_state(|view| LifeCycleStatus {
        state: view.state(),
        has_joined: view.has_joined(),
        missing: view.missing_members().iter().map(NodeName::to_string).collect(),
    })
    .await
}

/// Returns whether no other node could ever confirm the shared writes of `node`.
pub async fn is_only_participant(node: &Node) -> Result<bool, Error> {
    node.inspect_state(|view| {
        let has_peers = view.core.shared_status().is_some_and(|status| status.has_peers);
        !has_peers && view.has_joined() && view.expected_missing_count() == 0
    })
    .await
}

/// Returns whether `node` expects a member on another machine, even one that is down.
pub async fn expects_other_machine(node: &Node) -> Result<bool, Error> {
    node.inspect_state(|view| {
        view.core.expected_peers().any(|peer| view.is_elsewhere(peer.ip)) || view.misses_other_machine()
    })
    .await
}

/// Returns whether a live peer on the machine of `node` knows that the cluster has no other machine.
pub async fn are_other_machines_gone(node: &Node) -> Result<bool, Error> {
    node.inspect_state(|view| {
        let members = view.core.members(view.now.moment);
        let is_local =
            |peer: &&Member| peer.standing == MemberState::Live && !view.is_elsewhere(peer.address.ip());
        let mut descriptions =
            members.iter().filter(is_local).filter_map(|peer| view.core.description_of(&peer.name));
        descriptions.any(|value| NodeDescription::from_value(&value).misses_machine == Some(false))
    })
    .await
}

/// Tells a `node` that remembers no peers whether it misses another machine. That ends when it meets one.
pub async fn set_misses_other_machine(node: &Node, misses_other_machine: bool) -> Result<(), Error> {
    node.run_in_driver(move |driver, _| {
        driver.stats.life_cycle.is_told_of_other_machine = misses_other_machine;
        driver.stats.life_cycle.reviewed_round = None;
    })
    .await
}

/// Returns for how long a cluster that `node` does not know may still contact it, or `None` if it has yet to join one.
pub async fn time_left_for_contact(node: &Node) -> Result<Option<Duration>, Error> {
    node.inspect_state(|view| {
        let joined_at = view.stats.life_cycle.joined_at.filter(|_| !view.lacks_other_machines())?;
        Some((joined_at + view.core.config().interval * SEARCH_INTERVALS).since(view.now.moment))
    })
    .await
}

impl DriverStateView<'_> {
    /// Returns the node's state. This is cheap while the node is in contact.
    pub(crate) fn state(&self) -> LookupState {
        let now = self.now.moment;
        let isolation = if self.stats.life_cycle.contact_history.has_silence(now, self.core.config().interval)
        {
            self.isolation(self.core.members(now).iter(), &self.core.unresponsive_nodes(now))
        } else {
            self.isolation(std::iter::empty(), &UnresponsiveNodes::default())
        };
        decide_state(self.core.has_left(), self.has_joined(), &isolation)
    }

    pub(crate) fn isolation<'a>(
        &self,
        members: impl Iterator<Item = &'a Member>,
        unresponsive: &UnresponsiveNodes,
    ) -> Isolation {
        let now = self.now.moment;
        let LifeCycle { contact_history, has_restarted_alone, .. } = &self.stats.life_cycle;
        let has_just_woken = self.core.doubts_peer_after_waking(WAKE_SETTLING_TIME, now);
        let mut isolation = contact_history.isolation(
            members,
            unresponsive,
            has_just_woken,
            now,
            self.core.config().interval,
        );
        let missing_count = self.expected_missing_count().max(self.misses_other_machine().into());
        if !self.has_joined() {
            isolation.missing_count = if *has_restarted_alone { missing_count.max(1) } else { 0 };
        } else if missing_count > 0
            && !self.core.expected_peers().any(|peer| peer.is_live && contact_history.counts(peer.ip))
        {
            isolation.missing_count = missing_count;
        }
        isolation
    }

    /// Returns the number of missing members that had not left before this node's restart.
    fn expected_missing_count(&self) -> usize {
        self.missing_members().iter().filter(|name| !self.stats.previously_departed.contains(*name)).count()
    }

    fn is_elsewhere(&self, ip: IpAddr) -> bool {
        !is_same_machine(ip, self.core.address().ip())
    }

    /// Returns the IP addresses of the peers on other machines whose keys have arrived.
    fn met_machines(&self) -> impl Iterator<Item = IpAddr> {
        let awaited = LazyCell::new(|| {
            Vec::from_iter(self.core.lag_by_owner(self.now.moment).keys().map(NodeName::id))
        });
        let has_keys = move |id| has_state_of(self.core, id) && !awaited.contains(&id);
        let peers = self.core.expected_peers();
        peers.filter(move |peer| self.is_elsewhere(peer.ip) && has_keys(peer.id)).map(|peer| peer.ip)
    }

    /// Returns whether a member may run on a machine that this node has not met since its start.
    fn misses_other_machine(&self) -> bool {
        self.remembers_unmet_machine() || self.is_told_of_missing_machine()
    }

    /// Returns whether this node has no memory of its own, and a node of its machine misses another machine.
    pub(crate) fn is_told_of_missing_machine(&self) -> bool {
        let LifeCycle { has_run_before, has_met_other_machine, peers_missing_a_machine, .. } =
            &self.stats.life_cycle;
        !has_run_before && !has_met_other_machine && !peers_missing_a_machine.is_empty()
    }

    /// Returns whether this node has met only its own machine, which cannot give it the keys of the others.
    pub(crate) fn lacks_other_machines(&self) -> bool {
        self.misses_other_machine() && self.met_machines().next().is_none()
    }

    /// Returns whether this node knows other machines only from its own, which may be cut off. It must forget nobody then.
    fn awaits_first_contact(&self) -> bool {
        !self.stats.life_cycle.has_heard_other_machine
            && self.core.expected_peers().any(|peer| peer.is_neighbour && self.is_elsewhere(peer.ip))
    }

    fn remembers_unmet_machine(&self) -> bool {
        let LifeCycle { remembered_addresses, is_told_of_other_machine, .. } = &self.stats.life_cycle;
        *is_told_of_other_machine
            || remembered_addresses.iter().any(|address| self.is_elsewhere(address.ip()))
                && self.expected_missing_count() > 0
    }

    /// Returns what this node tells its own machine about the others. Only one that `saves_peers` can rule them out.
    fn missing_machine_announcement(&self, saves_peers: bool) -> Option<bool> {
        if self.remembers_unmet_machine() && self.lacks_other_machines() {
            return (self.has_joined() || self.core.heartbeat() >= ANNOUNCEMENT_ROUND).then_some(true);
        }
        let LifeCycle { has_run_before, has_met_other_machine, has_met_worker, .. } = self.stats.life_cycle;
        let knows_machines = saves_peers && (has_run_before || has_met_other_machine) && self.has_joined();
        let is_elsewhere = || self.core.expected_peers().any(|peer| self.is_elsewhere(peer.ip));
        (has_met_worker && knows_machines && !is_elsewhere()).then_some(false)
    }

    /// Returns whether this node is the only one that its cluster has, as far as it can tell.
    pub(crate) fn is_only_member(&self) -> bool {
        (self.has_joined() || self.has_nobody_to_contact()) && self.core.expected_peers().next().is_none()
    }

    /// Returns how long the peers may take to announce the takeovers that this node needs, or `None` if it needs none.
    pub(crate) fn time_until_takeovers_are_known(&self) -> Option<Duration> {
        let is_worker = |name: &NodeName| {
            self.core.description_of(name).is_some_and(|value| NodeDescription::from_value(&value).python)
        };
        // The workers of a machine read each other's saved counts.
        let shares_directory = |peer: &Member| {
            !self.is_elsewhere(peer.address.ip()) && is_worker(&peer.name) && is_worker(self.core.name())
        };
        let LifeCycle { has_run_before, joined_at, .. } = self.stats.life_cycle;
        let now = self.now.moment;
        let members = self.core.members(now);
        let mut peers =
            members.iter().filter(|member| !member.is_self && member.standing == MemberState::Live);
        if has_run_before && is_worker(self.core.name()) || peers.all(shares_directory) {
            return None;
        }
        let delay = if has_run_before { Duration::ZERO } else { MAX_TAKEOVER_DELAY };
        Some((joined_at.unwrap_or(now) + delay).since(now))
    }

    /// Returns whether this node has been a member, and no node has answered its search.
    fn has_searched_in_vain(&self) -> bool {
        self.core.heartbeat() > SEARCH_ROUNDS
            && !self.stats.expects_other_nodes
            && !self.core.is_joining()
            && !self.core.expected_peers().any(|peer| peer.is_live)
            && (self.stats.remembers_peers
                || self.core.shared_status().is_some_and(|status| status.is_holder))
    }
}

impl Node {
    /// Waits while this node searches before it founds a cluster, unless it has found one.
    pub(crate) async fn wait_out_search(&self) -> Result<(), Error> {
        let next_pause = |view: &DriverStateView<'_>| {
            let is_searching = view.stats.life_cycle.is_searching && view.has_nobody_to_contact();
            (is_searching && !view.has_joined() && !view.core.is_joining())
                .then(|| view.core.config().interval / 10)
        };
        while let Some(pause) = self.inspect_state(next_pause).await? {
            self.runtime().sleep(pause).await?;
        }
        Ok(())
    }
}

impl Driver {
    /// Brings the life cycle up to date after the join, after a change of the members, and once in every round.
    pub(crate) fn review_life_cycle_if_due(&mut self) {
        let now = self.clock.now();
        let round = self.core.heartbeat();
        self.stats.life_cycle.is_searching &= round <= SEARCH_ROUNDS || self.core.is_joining();
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        let LifeCycle { joined_at, reviewed_round, reviewed_counts, .. } = self.stats.life_cycle;
        let has_joined = view.has_joined();
        let is_state_due = reviewed_round != Some(round) || has_joined && joined_at.is_none();
        if !is_state_due && reviewed_counts == Some(self.core.member_counts()) {
            return;
        }
        self.forget_missing_machines_that_are_back(now);
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        let misses_other_machine = view.misses_other_machine();
        let announcement = view.missing_machine_announcement(self.own_description.disk);
        let is_alone = !has_joined && view.has_searched_in_vain();
        let life_cycle = &mut self.stats.life_cycle;
        life_cycle.reviewed_round = Some(round);
        life_cycle.reviewed_counts = Some(self.core.member_counts());
        life_cycle.joined_at = joined_at.or(has_joined.then_some(now.moment));
        life_cycle.has_restarted_alone |= is_alone;
        let own_ip = self.core.address().ip();
        life_cycle.contact_history.review_peers(
            own_ip,
            self.core.expected_peers(),
            misses_other_machine,
            now.moment,
            self.core.config().interval,
        );
        if std::mem::replace(&mut life_cycle.misses_other_machine, misses_other_machine)
            != misses_other_machine
            || is_state_due
        {
            let view = DriverStateView { core: &self.core, now, stats: &self.stats };
            let is_cut_off = view.state().is_cut_off();
            let may_be_cut_off = is_cut_off || has_joined && view.awaits_first_contact();
            self.core.set_contact(now, ContactState { is_cut_off: may_be_cut_off, misses_other_machine });
            self.stats.shared_directory.set_cut_off(is_cut_off);
        }
        if self.own_description.misses_machine != announcement {
            self.own_description.misses_machine = announcement;
            publish_own_description(&mut self.core, now, &self.own_description);
        }
    }

    fn forget_missing_machines_that_are_back(&mut self, now: Time) {
        let is_expected =
            |id: &NodeId| self.core.member_state(*id).is_some_and(|state| state != MemberState::Departed);
        self.stats.life_cycle.peers_missing_a_machine.retain(is_expected);
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        if view.remembers_unmet_machine() || !self.stats.life_cycle.has_met_other_machine {
            let met: Vec<_> = view.met_machines().collect();
            let life_cycle = &mut self.stats.life_cycle;
            life_cycle.has_met_other_machine |= !met.is_empty();
            life_cycle.is_told_of_other_machine &= met.is_empty();
            life_cycle
                .remembered_addresses
                .retain(|address| !met.iter().any(|ip| is_same_machine(*ip, address.ip())));
        }
    }
}
