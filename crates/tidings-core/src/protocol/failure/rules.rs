//! What the rules of failure detection read, and the rules that others build upon: how often a node is heard of, who helps,
//! and what is tried again.

use std::borrow::Cow;
use std::time::Duration;

use crate::protocol::failure::detector::Detector;
use crate::protocol::peers::contacts::Contacts;
use crate::state::cluster::Cluster;
use crate::state::evidence::{ENOUGH, Suspicion};
use crate::types::config::{Config, Mode};
use crate::types::name::NodeId;
use crate::types::snapshot::MemberState;
use crate::types::time::Moment;

/// All that the rules of failure detection read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rules<'a> {
    pub now: Moment,
    pub config: &'a Config,
    pub cluster: &'a Cluster,
    pub contacts: &'a Contacts,
    pub detector: &'a Detector,
}

/// How many nodes are asked for help.
pub(crate) const HELPERS: usize = 8;
/// After how many failed probes a node is probed seldom, and all helpers are asked again.
pub(super) const MOST: u32 = 16;
/// From how many suspected nodes on what is done about each has to be little, as all others do it, too.
const MANY: usize = 16;
/// For how many intervals a node is without contact before it is silent, or alone.
pub(super) const SILENT: u32 = 3;
/// The least and the most nodes that a node probes in an interval to find those that run.
pub(super) const LOOKS: (u32, u32) = (4, 64);
/// The least and the most suspected nodes that may be probed again in a round.
const RETRIES: (usize, usize) = (8, 32);

impl<'a> Rules<'a> {
    /// The live nodes that this one may gossip with.
    pub(super) fn partners(&self) -> Cow<'a, [NodeId]> {
        self.contacts.among(self.cluster, MemberState::Live)
    }

    /// The evidence against `id`.
    pub(crate) fn suspicion(&self, id: NodeId) -> Option<&'a Suspicion> {
        if self.detector.suspected.is_empty() {
            return None; // As mostly, and without a search.
        }
        self.cluster.endpoint(id)?.pulse.suspicion.as_deref()
    }

    // How often a node is heard of.

    /// S of `id`: the phi that its silence gives.
    pub(crate) fn silence(&self, id: NodeId) -> f64 {
        self.cluster.endpoint(id).map_or(0.0, |endpoint| endpoint.pulse.silence(self.now, self.floor()))
    }

    /// The interval at which heartbeats of one node can be expected. It is the interval of the rounds, or longer if
    /// many nodes share the heartbeats that come in. A push brings no answer, which would have some, too.
    pub(crate) fn floor(&self) -> Duration {
        self.floor_among(self.cluster.live().len())
    }

    /// The same, if this many nodes are live.
    pub(crate) fn floor_among(&self, live: usize) -> Duration {
        self.spacing(live, self.detector.supply)
    }

    /// How far apart the heartbeats of each of `live` nodes are, if `supply` heartbeats of all of them come in during
    /// 256 rounds.
    fn spacing(&self, live: usize, supply: u32) -> Duration {
        let rounds = (256 * live).div_ceil(supply as usize).max(1);
        self.config.interval * u32::try_from(rounds).unwrap_or(u32::MAX)
    }

    /// The same, if as many come in as can.
    pub(super) fn least_spacing(&self) -> Duration {
        self.spacing(self.cluster.live().len(), most_heads(self.config))
    }

    /// Whether so few nodes are live that each is heard of every three intervals.
    pub(super) fn hears_of_all(&self) -> bool {
        self.least_spacing() <= SILENT * self.config.interval
    }

    /// The latest time at which silence alone will have marked `id` as unreachable. This node may have reckoned with
    /// half as many heartbeats when it last looked at `id`. It looks again once in three times the spacing of
    /// heartbeats. After a pause, it first waits until it may mark nodes as unreachable again.
    pub(crate) fn silent_until(&self, id: NodeId) -> Option<Moment> {
        let pulse = &self.cluster.endpoint(id)?.pulse;
        let fewest = (self.detector.supply / 2).max(least_heads(self.config));
        let widest = self.spacing(self.cluster.live().len(), fewest);
        let enough = pulse.silent_until(self.config.threshold, widest).max(self.detector.hold_until);
        let damped = self.damped_until(id, pulse.last_contact).map_or(enough, |until| enough.max(until));
        Some(damped + 3 * widest)
    }

    // Who is probed, and by whom.

    /// When the next suspected node is to be probed again.
    pub(crate) fn next_retry(&self) -> Option<Moment> {
        self.detector.suspected.iter().filter_map(|&id| self.retry_of(id)).min()
    }

    /// When `id` is to be probed again, while it is live. That goes on even when the failed ones amount to all that one node
    /// may say, since an answer ends what others may have made of them.
    pub(super) fn retry_of(&self, id: NodeId) -> Option<Moment> {
        if self.detector.retries == 0 {
            return None; // As for most of the time if many are suspected, and without a search.
        }
        self.suspicion(id)?.next.filter(|_| self.cluster.standing(id) == Some(MemberState::Live))
    }

    /// How many suspected nodes may be probed again in a round.
    pub(crate) fn retries(&self) -> u32 {
        let most = if self.is_among_few() { 2 * RETRIES.1 } else { RETRIES.1 };
        u32::try_from(self.detector.suspected.len().clamp(RETRIES.0, most)).expect("sixty-four at most")
    }

    /// After how many failed probes `id` is probed seldom. If many nodes are suspected, its helpers decide: they go on until
    /// more would add nothing to the evidence, and other nodes leave it at one.
    pub(super) fn often(&self, id: NodeId) -> u32 {
        match self.suspects_many() {
            false => MOST,
            true if self.helps_with(id) => self.enough(id),
            true => 1,
        }
    }

    /// After how many failed probes this node has all the weight against `id` that it may have.
    fn enough(&self, id: NodeId) -> u32 {
        let cap = self.cap(id, self.suspicion(id).map_or(self.now, |known| known.first));
        let weight = self.detector.probe_loss.weight();
        (ENOUGH..MOST).find(|failed| f64::from(*failed) * weight >= cap).unwrap_or(MOST)
    }

    /// Whether so many nodes are suspected that something befell the cluster, and not a node.
    pub(crate) fn suspects_many(&self) -> bool {
        self.detector.suspected.len() >= MANY && !flaw!(Unrelenting)
    }

    /// Whether hardly any of the nodes answers that this one searched for lately. The fewer are left, the more falls to each.
    fn is_among_few(&self) -> bool {
        self.detector.looks >= LOOKS.1 / 2 && self.detector.strain.halved() == 0
    }

    /// Some live nodes that answer here and stand around `id` on the ring of ids. All of them, if there are few. Nodes
    /// that know the same cluster choose the same helpers.
    pub(super) fn helpers(&self, id: NodeId) -> Vec<NodeId> {
        let live = self.partners();
        if live.len() <= HELPERS {
            return live.iter().copied().filter(|&other| other != id).collect();
        }
        let may_help = |other| self.is_unsuspected(other) && self.contacts.allows(other);
        crate::protocol::rumor::ring::some_around(self.cluster.endpoints().ids(), id, may_help, HELPERS)
    }

    /// Whether others ask this node for help with `id`.
    fn helps_with(&self, id: NodeId) -> bool {
        let me = self.cluster.me();
        let may_help = |other| other == me || self.is_unsuspected(other);
        crate::protocol::rumor::ring::some_around(self.cluster.endpoints().ids(), id, may_help, HELPERS)
            .contains(&me)
    }

    /// Whether `id` is live, and no probe of this node's own has failed since the last contact.
    pub(crate) fn is_unsuspected(&self, id: NodeId) -> bool {
        self.cluster.standing(id) == Some(MemberState::Live) && !self.detector.suspected_here.contains(&id)
    }

    // Whether the fault is this node's own.

    /// How long this node has had contact with no other one, though it asked and there are several.
    pub(super) fn alone_for(&self) -> Duration {
        let asks = !self.detector.suspected_here.is_empty() && self.partners().len() > 1;
        if asks { self.now.since(self.detector.company.heard_at()) } else { Duration::ZERO }
    }

    /// Whether the silence of each other node is enough to mark it as unreachable. A node that only pushes asks nobody, and
    /// has nothing else to go by.
    pub(super) fn all_are_silent(&self) -> bool {
        let live = self.cluster.live();
        live.len() > 1 && live.iter().all(|id| self.silence(*id) >= self.config.threshold)
    }

    /// Whether this machine lately refused to send this node's datagrams.
    pub(super) fn fails_to_send(&self) -> bool {
        let unsent_at = self.detector.company.unsent_at();
        unsent_at.is_some_and(|at| self.now.since(at) < SILENT * self.config.interval)
    }
}

/// The most heartbeats that can come in during 256 rounds.
pub(super) fn most_heads(config: &Config) -> u32 {
    256 * u32::try_from(config.fanout * config.heads).unwrap_or(u32::MAX)
}

/// Lower bound for the expected supply of heartbeats. Without it, a node that receives no heartbeats would never
/// mark any node as unreachable. It is lower in the mode push: a leaf of a star hears of the others only when its
/// hub happens to push to it.
pub(super) fn least_heads(config: &Config) -> u32 {
    most_heads(config) / if config.mode == Mode::Push { 16 } else { 4 }
}
