//! Decides when a node's store is complete enough to be read and written (SK8).

use std::collections::BTreeMap;

use super::announcement::Mark;
use super::survey::{Peer, Survey};
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::types::node_name::NodeId;
use crate::types::shared::store::SharedStore;
use crate::types::time::Moment;
use crate::types::version::Generation;

#[derive(Debug)]
pub(super) struct Readiness {
    is_ready: bool,
    is_holder: bool,
    is_provisional: bool,
    /// Whether a saved map could not be loaded, or a part of the store has outlasted its holders. Both show that the
    /// cluster is not new.
    has_lost_map: bool,
    has_seen_settled_holder: bool,
    /// Whether this node has agreed with a peer that the store is empty, in this run or an earlier one.
    pub is_known_empty: bool,
    /// The runs of the holders from which this node has pulled while it was not ready.
    pub pulled_holders: BTreeMap<NodeId, Generation>,
    /// Whether this node has merged a whole snapshot of a ready holder, or is a holder that has no room for one.
    pub has_whole_copy: bool,
    /// Until when a founder without a map expects that an existing cluster may contact it.
    pub founder_waits_until: Option<Moment>,
    /// The seeds that may have the map. Until this is `None`, the node does not take the cluster for new.
    pub silent_seeds: Option<Vec<String>>,
    /// Why this node is not ready, although it knows of no node with a copy.
    pub doubt: Option<Doubt>,
    /// Whether no live node can have the keys for which this node waits.
    pub may_restore: bool,
}

/// A sign that the cluster is not new. A restore overrides it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    LostMap,
    SilentSeeds,
}

/// What a review knows, apart from the peers' announcements.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    pub join_stage: JoinStage,
    /// Whether a holder may exist that this node does not see.
    pub may_miss_holder: bool,
    pub is_cut_off: bool,
    /// Whether an unfinished pull has brought entries.
    pub has_draft: bool,
}

enum Completeness {
    Whole,
    Unknown,
    /// Only nodes that are down have a copy.
    NoLiveCopy,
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
            has_seen_settled_holder: false,
            is_known_empty: false,
            pulled_holders: BTreeMap::new(),
            has_whole_copy: false,
            founder_waits_until: Some(founder_waits_until),
            silent_seeds: None,
            doubt: None,
            may_restore: false,
        }
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_ready
    }

    pub(super) fn is_holder(&self) -> bool {
        self.is_holder
    }

    pub(super) fn is_ready_holder(&self) -> bool {
        self.is_ready && self.is_holder
    }

    pub(super) fn has_lost_map(&self) -> bool {
        self.has_lost_map && !self.is_holder
    }

    pub(super) fn mark(&self, has_disk: bool) -> Option<Mark> {
        self.is_holder.then_some(Mark { is_provisional: self.is_provisional, lacks_disk: !has_disk })
    }

    pub(super) fn on_own_write(&mut self) {
        self.is_provisional |= !self.is_holder;
        self.is_holder = true;
    }

    pub(super) fn on_saved_map(&mut self) {
        self.is_holder = true;
    }

    /// Returns whether the mark has changed.
    pub(super) fn on_confirmation(&mut self) -> bool {
        std::mem::take(&mut self.is_provisional)
    }

    /// Returns whether anything has changed that readers see. A holder's readiness is final.
    pub(super) fn review(&mut self, survey: &Survey, store: &SharedStore, evidence: Evidence) -> bool {
        // Without peers, writes are acknowledged unconfirmed, so later nodes have to wait for them.
        self.is_provisional &= survey.live.iter().any(|peer| survey.is_second_copy(peer));
        self.has_seen_settled_holder |= survey.knows_settled_holder;
        self.is_known_empty &= store.is_empty() && !survey.knows_settled_holder && !self.has_lost_map;
        let previous = (self.is_ready, self.is_holder, self.doubt.take());
        let completeness = self.completeness(survey, store, evidence);
        self.may_restore = matches!(completeness, Completeness::NoLiveCopy | Completeness::NoCopy);
        self.is_ready = match completeness {
            Completeness::Whole => true,
            Completeness::Unknown | Completeness::NoLiveCopy => false,
            Completeness::NoCopy => {
                let has_part = self.has_seen_settled_holder && (!store.is_empty() || evidence.has_draft);
                self.has_lost_map |= has_part && !planted!(ServesPartialStore);
                self.doubt = self.find_doubt(survey, store);
                self.doubt.is_none()
            }
        };
        self.is_holder |= self.is_ready && !store.is_empty();
        if self.is_ready {
            self.is_known_empty |= store.is_empty() && !survey.live.is_empty();
            self.pulled_holders.clear();
        }
        // The reason why a node is not ready names its peers.
        !self.is_ready || (self.is_ready, self.is_holder, self.doubt) != previous
    }

    fn completeness(&self, survey: &Survey, store: &SharedStore, evidence: Evidence) -> Completeness {
        if self.is_ready_holder() {
            return Completeness::Whole;
        }
        let has_saved_store = (self.is_holder || self.is_known_empty) && !planted!(SavedStoreWaitsForJoin);
        if evidence.join_stage == JoinStage::Joining && !(evidence.is_cut_off && has_saved_store) {
            return Completeness::Unknown;
        }
        if self.has_whole_copy {
            return Completeness::Whole;
        }
        if evidence.join_stage == JoinStage::Contacted {
            return Completeness::Unknown;
        }
        let has_store_of = |holder: &Peer| {
            holder.header.digest == Some(store.digest())
                || self.pulled_holders.get(&holder.id) == Some(&holder.generation)
                || planted!(ReadyWithoutWaiting)
        };
        if self.is_holder && survey.holders().all(has_store_of) {
            Completeness::Whole
        } else if survey.holders().next().is_some()
            || evidence.may_miss_holder
            || evidence.join_stage == JoinStage::Alone && self.founder_waits_until.is_some()
        {
            Completeness::Unknown
        } else if survey.absent_holders.is_empty() || planted!(IgnoresAbsentHolders) {
            Completeness::NoCopy
        } else {
            Completeness::NoLiveCopy
        }
    }

    fn find_doubt(&self, survey: &Survey, store: &SharedStore) -> Option<Doubt> {
        if self.has_lost_map || survey.live.iter().any(|peer| peer.header.has_lost_map) {
            return Some(Doubt::LostMap);
        }
        (self.silent_seeds.is_some() && store.is_empty() && !self.is_known_empty)
            .then_some(Doubt::SilentSeeds)
    }
}
