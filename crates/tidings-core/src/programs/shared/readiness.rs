//! Decides when a node's store is complete enough to be read and written (SK8).

use super::announcement::Mark;
use super::survey::Survey;
use crate::protocol::lifecycle::join_progress::JoinStage;
use crate::types::shared::store::SharedStore;
use crate::types::time::Moment;

#[derive(Debug)]
pub(super) struct Readiness {
    is_ready: bool,
    is_holder: bool,
    is_provisional: bool,
    /// Whether a saved map could not be loaded, which shows that the cluster is not new.
    has_lost_map: bool,
    /// Whether this node has merged a whole snapshot of a ready holder, or is a holder that has no room for one.
    pub has_whole_copy: bool,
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

/// What a review knows, apart from the peers' announcements.
#[derive(Debug, Clone, Copy)]
pub(super) struct Evidence {
    pub join_stage: JoinStage,
    /// Whether a holder may exist that this node does not see.
    pub may_miss_holder: bool,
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
            has_whole_copy: false,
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

    pub(super) fn is_ready_holder(&self) -> bool {
        self.is_ready && self.is_holder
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

    /// Returns whether the mark has changed.
    pub(super) fn on_confirmation(&mut self) -> bool {
        std::mem::take(&mut self.is_provisional)
    }

    /// Returns whether anything has changed that readers see. A holder's readiness is final.
    pub(super) fn review(&mut self, survey: &Survey, store: &SharedStore, evidence: Evidence) -> bool {
        // Without peers, writes are acknowledged unconfirmed, so later nodes have to wait for them.
        self.is_provisional &= !survey.live.is_empty();
        let previous = (self.is_ready, self.is_holder, self.doubt.take());
        self.is_ready = self.is_ready_holder()
            || match self.completeness(survey, store, evidence) {
                Completeness::Whole => true,
                Completeness::Unknown => false,
                Completeness::NoCopy => {
                    self.doubt = self.find_doubt(survey, store);
                    self.doubt.is_none()
                }
            };
        self.is_holder |= self.is_ready && !store.is_empty();
        // The reason why a node is not ready names its peers.
        !self.is_ready || (self.is_ready, self.is_holder, self.doubt) != previous
    }

    fn completeness(&self, survey: &Survey, store: &SharedStore, evidence: Evidence) -> Completeness {
        if evidence.join_stage == JoinStage::Joining {
            return Completeness::Unknown;
        }
        if self.has_whole_copy {
            return Completeness::Whole;
        }
        if evidence.join_stage == JoinStage::Contacted {
            return Completeness::Unknown;
        }
        let has_same_store = |digest| digest == Some(store.digest()) || planted!(ReadyWithoutWaiting);
        if self.is_holder && survey.holders().all(|holder| has_same_store(holder.header.digest)) {
            return Completeness::Whole;
        }
        let may_have_map = survey.holders().next().is_some()
            || !survey.absent_holders.is_empty() && !planted!(IgnoresAbsentHolders)
            || evidence.may_miss_holder
            || evidence.join_stage == JoinStage::Alone && self.founder_waits_until.is_some();
        if may_have_map { Completeness::Unknown } else { Completeness::NoCopy }
    }

    fn find_doubt(&self, survey: &Survey, store: &SharedStore) -> Option<Doubt> {
        if self.has_lost_map || survey.live.iter().any(|peer| peer.header.has_lost_map) {
            return Some(Doubt::LostMap);
        }
        (self.silent_seeds.is_some() && store.is_empty()).then_some(Doubt::SilentSeeds)
    }
}
