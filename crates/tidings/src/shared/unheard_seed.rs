//! Keeps a node that knows of no shared key from taking its cluster for new, until its seeds and those of its live
//! peers have answered (docs/protocol/shared-keys.md, SK6). The conclusion is final for this run of the node.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use tidings_core::{Heartbeat, MemberState, NodeId, SharedError, Time};
use tidings_services::NodeDescription;

use crate::diagnostics::status_builder::DriverStateView;
use crate::driver::Driver;
use crate::driver::own_description::publish_own_description;
use crate::membership::join_status::UnheardSeeds;
use crate::membership::life_cycle_state::has_state_of;

/// The round in which a node that has not joined first publishes its silent seeds. Those that run have answered by then.
const FIRST_PUBLISH_ROUND: Heartbeat = Heartbeat(3);
/// The number of seeds that a node names, and of addresses that it contacts at once.
const MAX_SEEDS: usize = 16;
/// The cluster size up to which each new member makes a node try its silent seeds again at once.
const MAX_MEMBERS_FOR_RETRY: usize = 32;
const SEPARATOR: &str = ", ";

/// The state of a node that has yet to conclude whether its cluster is new.
#[derive(Debug, Default)]
pub(crate) struct SeedCheck {
    /// The round of the last review, and whether only the seeds then kept the node from being ready.
    reviewed_in: Option<(Heartbeat, bool)>,
    /// The number of members, and the silent addresses, at the last retry.
    retried_with: (usize, BTreeSet<SocketAddr>),
    /// The nodes that have answered, but whose own state had not arrived by then.
    strangers: BTreeSet<NodeId>,
}

impl Driver {
    pub(crate) fn begin_seed_check(&mut self) {
        self.seed_check = Some(SeedCheck::default());
        self.core.set_silent_seeds(self.clock.now(), Some(Vec::new()));
    }

    pub(crate) fn end_seed_check(&mut self) {
        self.seed_check = None;
        self.core.set_silent_seeds(self.clock.now(), None);
        self.publish_unheard_seeds(&[]);
    }

    pub(crate) fn on_peer_answered(&mut self, peer: NodeId) {
        if let Some(check) = self.seed_check.as_mut().filter(|check| check.strangers.len() < MAX_SEEDS) {
            check.strangers.extend(Some(peer).filter(|id| !has_state_of(&self.core, *id)));
        }
    }

    pub(crate) fn review_seeds_if_due(&mut self) {
        let Some(check) = &mut self.seed_check else { return };
        let Err(obstacle) = self.core.check_shared_ready() else { return self.end_seed_check() };
        let awaits_only_seeds = matches!(obstacle, SharedError::SilentSeeds { .. });
        let circumstances = Some((self.core.heartbeat(), awaits_only_seeds));
        let has_news = std::mem::take(&mut self.stats.has_seed_news);
        if std::mem::replace(&mut check.reviewed_in, circumstances) == circumstances && !has_news {
            return;
        }
        check.strangers.retain(|id| !has_state_of(&self.core, *id));
        let has_strangers = !check.strangers.is_empty();
        if self.core.shared_status().is_some_and(|status| status.is_holder)
            || awaits_only_seeds
                && self.core.descriptions().values().any(|value| NodeDescription::from_value(value).founder)
        {
            return self.end_seed_check();
        }
        let now = self.clock.now();
        self.publish_seed_aliases(now);
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        let UnheardSeeds { mut names, addresses } = view.unheard_seeds();
        names.truncate(MAX_SEEDS);
        if names.is_empty() {
            // A seed has not really answered until it is known whether it has the keys. Peers rely on this too.
            self.stats.has_seed_news = has_strangers
                || self.core.may_miss_shared_holder()
                || self.core.expected_peers().any(|peer| peer.is_live && !has_state_of(&self.core, peer.id));
            if self.stats.has_seed_news || matches!(obstacle, SharedError::NotReady { .. }) {
                return;
            }
        } else if self.core.has_joined() {
            self.retry_seeds(now, addresses);
        }
        if self.core.has_joined() || self.core.heartbeat() >= FIRST_PUBLISH_ROUND {
            self.publish_unheard_seeds(&names);
        }
        if names.is_empty() && awaits_only_seeds {
            let view = DriverStateView { core: &self.core, now, stats: &self.stats };
            let Some(seed) = unheard_seed_of_peer(&view) else { return self.end_seed_check() };
            names.push(seed);
        }
        self.core.set_silent_seeds(self.clock.now(), Some(names));
    }

    /// Finds out at once whether a new member is a seed whose name did not resolve, or that has a second address.
    fn retry_seeds(&mut self, now: Time, addresses: BTreeSet<SocketAddr>) {
        let member_count = self.core.member_counts().iter().map(|(_, count)| count).sum();
        let Some(check) = self.seed_check.as_mut().filter(|_| member_count <= MAX_MEMBERS_FOR_RETRY) else {
            return;
        };
        let previous = std::mem::replace(&mut check.retried_with, (member_count, addresses));
        if previous.0 != member_count {
            self.contact_points.is_node_isolated.request_lookups();
        }
        if previous != check.retried_with {
            for address in check.retried_with.1.iter().take(MAX_SEEDS) {
                self.core.handle_join(now, *address);
            }
        }
    }

    fn publish_seed_aliases(&mut self, now: Time) {
        let view = DriverStateView { core: &self.core, now, stats: &self.stats };
        let aliases: Vec<_> = view.seed_aliases().into_iter().take(MAX_SEEDS).collect();
        if aliases != self.own_description.seed_aliases {
            self.own_description.seed_aliases = aliases;
            publish_own_description(&mut self.core, now, &self.own_description);
        }
    }

    fn publish_unheard_seeds(&mut self, names: &[String]) {
        let seeds = (!names.is_empty()).then(|| names.join(SEPARATOR));
        if seeds != self.own_description.unheard_seed {
            self.own_description.unheard_seed = seeds;
            publish_own_description(&mut self.core, self.clock.now(), &self.own_description);
        }
    }
}

/// Returns a seed that has never answered a live peer, with the name of that peer. Call it once this node's own seeds
/// have answered.
fn unheard_seed_of_peer(view: &DriverStateView<'_>) -> Option<String> {
    let members = view.core.members(view.now.moment);
    // A peer may hear of a seed later than this node.
    let mut heard: BTreeSet<_> = members.iter().map(|member| member.address.to_string()).collect();
    if let Some(seeds) = &view.stats.seeds {
        heard.extend(seeds.borrow().seeds.iter().map(|(name, _)| name.clone()));
    }
    let descriptions = view.core.descriptions();
    let mut peers = members
        .iter()
        .filter(|member| member.standing == MemberState::Live && member.name != *view.core.name());
    peers.find_map(|peer| {
        let seeds = NodeDescription::from_value(descriptions.get(&peer.name)?).unheard_seed?;
        let seed = seeds.split(SEPARATOR).find(|seed| !heard.contains(*seed))?;
        Some(format!("{seed}, which is a seed of {}", peer.name))
    })
}
