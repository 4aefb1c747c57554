//! Gathers what decides the node's state (docs/readiness.md), and passes the result on to the core.

use std::net::SocketAddr;

use tidings_core::internal::{ContactState, is_same_machine};
use tidings_core::{Heartbeat, Member, UnresponsiveNodes};
use tidings_services::{Isolation, LookupState, decide_state};

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::Driver;
use crate::error::Error;
use crate::membership::life_cycle_state::LifeCycle;
use crate::node::Node;
use crate::services::shared_directory::WAKE_SETTLING_TIME;

/// The last round in which a new founder, or a member that has restarted, only searches for its cluster.
const SEARCH_ROUNDS: Heartbeat = Heartbeat(5);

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
        let missing_count = self.expected_missing_count();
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
    pub(crate) fn expected_missing_count(&self) -> usize {
        self.missing_members().iter().filter(|name| !self.stats.previously_departed.contains(*name)).count()
    }

    /// Returns whether a missing member may run on another machine. Its own address is unknown.
    fn misses_other_machine(&self) -> bool {
        let is_unexplained = |address: &SocketAddr| {
            !is_same_machine(address.ip(), self.core.address().ip())
                && !self.core.expected_peers().any(|peer| is_same_machine(peer.ip, address.ip()))
        };
        self.expected_missing_count() > 0
            && self.stats.life_cycle.remembered_addresses.iter().any(is_unexplained)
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
        let misses_other_machine = view.misses_other_machine();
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
        if is_state_due {
            let is_cut_off =
                DriverStateView { core: &self.core, now, stats: &self.stats }.state().is_cut_off();
            self.core.set_contact(now, ContactState { is_cut_off, misses_other_machine });
            self.stats.shared_directory.set_cut_off(is_cut_off);
        }
    }
}
