//! Decides when a node's map is complete enough to be read and written (SK6).

use std::collections::BTreeMap;

use super::SharedRecord;
use super::announcement::{Incarnation, Mark, endorses, incarnation};
use super::map::SharedMap;
use super::survey::Survey;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::types::key_value::Value;
use crate::types::node_name::NodeId;
use crate::types::time::Moment;

/// The number of unready keepers that a holder watches at a time. One ready keeper makes all others ready.
const MAX_ENDORSEMENTS: usize = 16;

#[derive(Debug)]
pub(super) struct Readiness {
    is_ready: bool,
    is_holder: bool,
    is_provisional: bool,
    /// Whether a saved map could not be loaded, which shows that the cluster is not new.
    has_lost_map: bool,
    /// The map's index when this node became a ready holder.
    pub complete_at: Option<u64>,
    /// Until when a founder without a map expects that an existing cluster may contact it.
    pub founder_waits_until: Option<Moment>,
    /// The seeds that may have the map. Until this is `None`, the node does not take the cluster for new.
    pub silent_seeds: Option<Vec<String>>,
    /// Why this node is not ready, although it knows of no node with a copy.
    pub doubt: Option<Doubt>,
}

/// A sign that the cluster is not new. An import overrides it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    LostMap,
    SilentSeeds,
}

enum Completeness {
    Whole,
    Unknown,
    /// No known node has a copy.
    NoCopy,
}

impl Readiness {
    pub(super) fn new(is_holder: bool, has_lost_map: bool, founder_waits_until: Moment) -> Self {
        Self {
            is_ready: false,
            is_holder,
            is_provisional: false,
            has_lost_map,
            complete_at: None,
            founder_waits_until: Some(founder_waits_until),
            silent_seeds: None,
            doubt: None,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn is_holder(&self) -> bool {
        self.is_holder
    }

    pub(super) fn has_lost_map(&self) -> bool {
        self.has_lost_map && !self.is_holder
    }

    pub(super) fn mark(&self) -> Option<Mark> {
        self.is_holder.then_some(Mark { is_provisional: self.is_provisional })
    }

    pub(super) fn on_own_write(&mut self) {
        self.is_provisional |= !self.is_holder;
        self.is_holder = true;
    }

    pub(super) fn on_saved_map(&mut self) {
        self.is_holder = true;
    }

    /// Returns whether the readiness has changed. That of a holder is final, unless its map overflows.
    pub(super) fn review(&mut self, survey: &Survey<'_>, map: &SharedMap, is_keeper: bool) -> bool {
        // Without peers, writes are acknowledged unconfirmed, so later nodes have to wait for them.
        self.is_provisional &= !survey.live.is_empty() && survey.working_keepers().next().is_none();
        let was_ready = self.is_ready;
        self.doubt = None;
        self.is_ready = !map.has_overflowed
            && (was_ready && self.is_holder
                || match self.completeness(survey, is_keeper) {
                    Completeness::Whole => true,
                    Completeness::Unknown => false,
                    Completeness::NoCopy => {
                        self.doubt = self.find_doubt(survey, map);
                        self.doubt.is_none()
                    }
                });
        if self.is_ready && !map.is_empty() {
            self.is_holder = true;
            self.complete_at.get_or_insert(map.index());
        }
        self.is_ready != was_ready
    }

    fn completeness(&self, survey: &Survey<'_>, is_keeper: bool) -> Completeness {
        if survey.join_stage == JoinStage::Joining {
            return Completeness::Unknown;
        }
        if survey.keepers().any(|keeper| keeper.is_sealed_as_ready() && keeper.is_copy_whole()) {
            return Completeness::Whole;
        }
        if survey.join_stage == JoinStage::Contacted {
            return Completeness::Unknown;
        }
        if survey.holders().next().is_some() {
            let own = incarnation(survey.cluster.local_id(), survey.cluster.own_endpoint().generation());
            let is_endorsed = is_keeper && survey.holders().all(|holder| endorses(holder.replica, own));
            return if is_endorsed { Completeness::Whole } else { Completeness::Unknown };
        }
        if self.is_holder {
            return Completeness::Whole;
        }
        let may_have_map = survey.keepers().next().is_some()
            || !survey.absent_holders.is_empty()
            || survey.has_rejected_owners
            || survey.join_stage == JoinStage::Alone && self.founder_waits_until.is_some();
        if may_have_map { Completeness::Unknown } else { Completeness::NoCopy }
    }

    fn find_doubt(&self, survey: &Survey<'_>, map: &SharedMap) -> Option<Doubt> {
        if self.has_lost_map || survey.live.iter().any(|peer| peer.header.has_lost_map) {
            return Some(Doubt::LostMap);
        }
        (self.silent_seeds.is_some() && map.is_empty()).then_some(Doubt::SilentSeeds)
    }
}

/// Returns the nodes that a node which is not ready waits for.
pub(super) fn awaited_nodes(survey: &Survey<'_>) -> Vec<NodeId> {
    let keepers = survey.working_keepers().map(|keeper| keeper.id).collect();
    let holders = survey.holders().map(|holder| holder.id).collect();
    [keepers, holders, survey.absent_holders.clone()]
        .into_iter()
        .find(|ids| !ids.is_empty())
        .unwrap_or_default()
}

/// For each unready keeper, the records that it has to publish before this holder endorses it.
#[derive(Debug, Default)]
pub(super) struct Endorsements(BTreeMap<Incarnation, Vec<SharedRecord>>);

impl Endorsements {
    pub(super) fn review(&mut self, survey: &Survey<'_>, map: &SharedMap, is_holder: bool) {
        let mut previous = std::mem::take(&mut self.0);
        // Beside a working keeper, endorsements would only make every holder write whenever a keeper changes.
        if !is_holder || survey.working_keepers().next().is_some() {
            return;
        }
        for keeper in survey.keepers().filter(|keeper| !keeper.is_sealed_as_ready()).take(MAX_ENDORSEMENTS) {
            let incarnation = incarnation(keeper.id, keeper.replica.generation());
            let mut owed = previous.remove(&incarnation).unwrap_or_else(|| map.records().cloned().collect());
            while owed.pop_if(|record| record.is_published_in(keeper.replica)).is_some() {}
            self.0.insert(incarnation, owed);
        }
    }

    pub(super) fn encode(&self) -> Option<Value> {
        let endorsed = self.0.iter().filter(|(_, owed)| owed.is_empty());
        let bytes: Vec<_> = endorsed.flat_map(|(incarnation, _)| *incarnation).collect();
        (!bytes.is_empty()).then(|| bytes.into())
    }
}
