//! Applies the rules of `partner_selection.rs` to the current members, and avoids suspected partners.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::protocol::failure::detection_rules::DetectionRules;
use crate::protocol::peers::address_book::AddressBook;
use crate::protocol::peers::partner_selection::{self, PeerCounts, RoundTargets};
use crate::protocol::peers::route_table::RouteTable;
use crate::state::cluster::Cluster;
use crate::types::config::Config;
use crate::types::node_name::NodeId;
use crate::types::rng::Rng;
use crate::types::snapshot::MemberState;

/// Randomly chooses the nodes to gossip with.
pub(crate) struct PartnerChooser<'a> {
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub address_book: &'a AddressBook,
    pub routes: RouteTable<'a>,
    pub detection_rules: DetectionRules<'a>,
    pub round_targets: &'a mut RoundTargets,
    pub rng: &'a mut Rng,
}

impl PartnerChooser<'_> {
    /// Chooses the partners for a round. The first array holds the id of a live node and the id of an
    /// unreachable node. The second holds a peer address remembered from an earlier incarnation, and a seed
    /// address. Any of the four may be absent.
    pub(crate) fn choose_partners(&mut self) -> ([Option<NodeId>; 2], [Option<SocketAddr>; 2]) {
        let contacts = &self.address_book;
        let live_ids = contacts.gossip_partners_in_state(self.cluster, MemberState::Live);
        let unreachable_ids = contacts.gossip_partners_in_state(self.cluster, MemberState::Unreachable);
        // Addresses remembered from an earlier incarnation are used only until a live node is known.
        let is_alone = live_ids.is_empty() && !contacts.has_neighbours();
        let remembered = if is_alone { contacts.remembered_addresses() } else { &[] };
        let seeds = if planted!(StopsContactingSeeds) && !live_ids.is_empty() {
            &[]
        } else {
            contacts.usable_seeds()
        };
        let peer_counts = PeerCounts {
            live: live_ids.len(),
            unreachable: unreachable_ids.len() + remembered.len(),
            seeds: seeds.len(),
            seed_rule: self.config.seed_rule,
        };
        let is_seed = |index: usize| {
            let endpoint = live_ids.get(index).and_then(|&id| self.cluster.endpoint(id));
            endpoint.is_some_and(|endpoint| seeds.contains(&endpoint.address()))
        };
        let partners = partner_selection::choose_partners(self.rng, peer_counts, is_seed);
        let drawn_live = partners.live.and_then(|index| live_ids.get(index));
        let remembered_address =
            partners.unreachable.and_then(|index| remembered.get(index.checked_sub(unreachable_ids.len())?));
        let seed = partners.seed.and_then(|index| seeds.get(index));
        let addresses = [remembered_address.copied(), seed.copied()];
        let last_heartbeat_at = |id| self.cluster.endpoint(id).map(|endpoint| endpoint.heartbeat_authored_at);
        let unreachable_partner =
            partners.unreachable.filter(|index| *index < unreachable_ids.len()).map(|index| {
                partner_selection::choose_unreachable_favouring_recent(
                    self.rng,
                    &unreachable_ids,
                    index,
                    last_heartbeat_at,
                )
            });
        let live_partner = self.detection_rules.overdue_partner().or(drawn_live.copied());
        let live_partner = live_partner.map(|id| self.replace_partner_if_suspected(id));
        self.round_targets.rounds += 1;
        self.round_targets.live += u64::from(partners.live.is_some());
        self.round_targets.unreachable += u64::from(partners.unreachable.is_some());
        self.round_targets.seed += u64::from(partners.seed.is_some());
        ([live_partner, unreachable_partner], addresses)
    }

    /// Returns the randomly chosen partner `drawn`, unless it has failed a probe. In that case, returns a
    /// random unsuspected partner if there is one.
    ///
    /// Suspected nodes are probed outside the regular rounds. If they took up rounds as well, the survivors
    /// of a mass crash would hardly ever gossip with each other.
    pub(crate) fn replace_partner_if_suspected(&mut self, drawn: NodeId) -> NodeId {
        let rules = self.detection_rules;
        if rules.is_unsuspected(drawn) {
            return drawn;
        }
        let unsuspected: Vec<_> =
            self.routes.gossip_partners().iter().copied().filter(|&id| rules.is_unsuspected(id)).collect();
        self.rng.pick(&unsuspected).copied().unwrap_or(drawn)
    }

    /// Returns the addresses of up to `count` random live nodes.
    pub(crate) fn sample_live_addresses(&mut self, count: usize) -> Vec<SocketAddr> {
        let sampled_ids = (0..count).filter_map(|_| self.rng.pick(self.cluster.live_members()).copied());
        let sampled_ids: BTreeSet<NodeId> = sampled_ids.collect();
        sampled_ids.into_iter().filter_map(|id| Some(self.cluster.endpoint(id)?.address())).collect()
    }
}
