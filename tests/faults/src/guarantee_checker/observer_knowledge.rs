//! What an agent must know about another node at the time of an answer.
//!
//! A running agent learns through its [`GossipPath`]. A new agent starts with what the least informed of its
//! possible sources knew, because the test cannot see which one it asked.

use std::rc::Rc;

use super::Rule;
use super::bounds::{CRASH_WATCH_SECS, PUSH_SECS, SCHEDULING_SECS};
use super::cluster_model::{ClusterModel, Incarnation};
use super::deadlines::Deadlines;
use super::gossip_path::GossipPath;
use super::staleness::MissedChange;
use crate::results::run_history::Node;
use crate::results::time_set::{DISTANT_PAST, ElapsedSecs, Span};

/// The time after which starting agents that reach only each other may form a cluster of their own.
const MIN_COLD_START_SECS: f64 = 5.0;

/// What an answer is read from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Store {
    Replica,
    /// The replica, with the changes of health that have overtaken it.
    Lookups,
}

/// What a new agent must have received about an owner by the time that it is ready.
#[derive(Debug, Clone, Copy)]
pub(super) struct InheritedKnowledge {
    update_horizon: ElapsedSecs,
    silence_horizon: ElapsedSecs,
    is_in_contact: bool,
}

impl InheritedKnowledge {
    const NOTHING: Self =
        Self { update_horizon: DISTANT_PAST, silence_horizon: DISTANT_PAST, is_in_contact: false };
}

/// What an observer must know about an owner when it answers one request.
pub(super) struct Knowledge {
    /// From the horizon to the end of the request. The answer must reflect the owner's state at some moment
    /// of this window.
    pub(super) window: Span,
    /// Whether the observer has no reason to doubt the owner.
    pub(super) is_in_contact: bool,
    /// Whether the observer started so recently that it relies on the state that it fetched then.
    pub(super) is_inherited: bool,
    /// If the owner has been silent since this time, the observer must have noticed.
    silence_horizon: ElapsedSecs,
    pub(super) observer_started_at: ElapsedSecs,
    request: Span,
    store: Store,
    pub(super) path: Rc<GossipPath>,
}

impl Knowledge {
    /// Returns whether the observer must have some state of the owner.
    pub(super) fn is_owner_remembered(&self) -> bool {
        self.window.start > DISTANT_PAST
    }

    /// Returns the deadlines that the `window` results from.
    pub(super) fn deadlines(&self) -> &Deadlines {
        if self.store == Store::Lookups { &self.path.health } else { &self.path.updates }
    }

    /// Describes an update of the owner. An observer that has forgotten the owner since has to receive it again.
    pub(super) fn missed_update(&self, published_at: ElapsedSecs, detection_secs: f64) -> MissedChange<'_> {
        let at = published_at.max(self.path.forgettable.last_change(self.request.start));
        MissedChange { at, detection_secs, deadlines: self.deadlines() }
    }

    /// Returns the rule by which none of the owner's instances may be live, if there is one, and its cause.
    pub(super) fn node_failure(&self) -> Option<(Rule, MissedChange<'_>)> {
        let path = &self.path;
        let now = self.request.start;
        let silence = Span { start: self.silence_horizon, end: self.request.end };
        let (rule, at, deadlines) = if path.owner_silent.covers(silence) {
            (Rule::SilentNodeNotLive, path.owner_silent.last_change(now), &path.silence)
        } else if path.crash_known.covers(self.request) {
            (
                Rule::CrashedNodeNotLive,
                path.crash_known.last_change(now) - CRASH_WATCH_SECS,
                &path.prompt_verdicts,
            )
        } else if self.has_noticed_cut(self.request) {
            (Rule::CutOffNodeNotLive, path.cut.last_change(now), &path.silence)
        } else if path.rejected.covers(self.request) {
            (Rule::RejectedNodeNotLive, path.rejected.last_change(now) - PUSH_SECS, &path.prompt_verdicts)
        } else {
            return None;
        };
        Some((rule, MissedChange { at, detection_secs: 0.0, deadlines }))
    }

    /// Returns a window such that an instance that was out of service throughout it must not be live. This
    /// can be shorter than `window`, because an observer must distrust a state that a partition has outdated.
    pub(super) fn withdrawal_window(&self) -> Span {
        let cut_ends = self.path.cut.spans().map(|cut| cut.end);
        let noticed_cut_ends =
            cut_ends.filter(|&end| end <= self.request.start && self.has_noticed_cut(Span::at(end)));
        let own_horizon = noticed_cut_ends.fold(self.path.withdrawals.horizon(self.request.start), f64::max);
        let horizon = if own_horizon >= self.observer_started_at { own_horizon } else { DISTANT_PAST };
        Span { start: self.window.start.max(horizon), end: self.request.end }
    }

    fn has_noticed_cut(&self, request: Span) -> bool {
        let horizon = self.path.silence.horizon(request.start);
        horizon >= self.observer_started_at && self.path.cut.covers(Span { start: horizon, end: request.end })
    }
}

impl ClusterModel<'_> {
    /// Returns what the lookups and routes of `observer` must reflect.
    pub(super) fn knowledge(&self, observer: Node, owner: Node, request: Span) -> Knowledge {
        let mut knowledge = self.knowledge_by(Store::Lookups, observer, owner, request);
        // A node that was away is not live again before its whole state has arrived (guarantee 8).
        let replica_window = self.replica_knowledge(observer, owner, request).window;
        knowledge.is_in_contact &= !knowledge.path.owner_away.overlaps(replica_window);
        // Health notices only amend a replica. An agent that rejected the owner when it started has none yet.
        if replica_window.start <= DISTANT_PAST && knowledge.path.maybe_rejected.overlaps(replica_window) {
            knowledge.window = replica_window;
        }
        knowledge
    }

    /// Returns what the observer's replica must hold. Key reads and key events see the replica.
    pub(super) fn replica_knowledge(&self, observer: Node, owner: Node, request: Span) -> Knowledge {
        self.knowledge_by(Store::Replica, observer, owner, request)
    }

    fn knowledge_by(&self, store: Store, observer: Node, owner: Node, request: Span) -> Knowledge {
        let path = self.path(observer, owner);
        let incarnation =
            self.nodes[&observer].incarnation_at(request.start).expect("the observer has started");
        let observer_started_at = incarnation.process.start;
        let deadlines = if store == Store::Lookups { &path.health } else { &path.updates };
        let mut update_horizon = deadlines.horizon(request.start);
        let mut silence_horizon = path.silence.horizon(request.start);
        let is_inherited = update_horizon < observer_started_at;
        let mut is_in_contact = true;
        if is_inherited {
            let inherited = self.inherited_knowledge(store, observer, owner, incarnation);
            update_horizon = inherited.update_horizon;
            is_in_contact = inherited.is_in_contact;
            if silence_horizon < observer_started_at {
                silence_horizon = inherited.silence_horizon;
            }
        }
        let mut window = Span { start: update_horizon, end: request.end };
        if path.forgettable.overlaps(window) {
            window.start = DISTANT_PAST;
        }
        is_in_contact &= !path.out_of_contact.overlaps(window);
        Knowledge {
            window,
            is_in_contact,
            is_inherited,
            silence_horizon,
            observer_started_at,
            request,
            store,
            path,
        }
    }

    fn inherited_knowledge(
        &self,
        store: Store,
        observer: Node,
        owner: Node,
        incarnation: Incarnation,
    ) -> InheritedKnowledge {
        let cache_key = (store, observer, owner, incarnation.process.start.to_bits());
        if let Some(&inherited) = self.inherited_knowledge.borrow().get(&cache_key) {
            return inherited;
        }
        let inherited = self.least_knowledge_of_sources(store, observer, owner, incarnation);
        self.inherited_knowledge.borrow_mut().insert(cache_key, inherited);
        inherited
    }

    fn least_knowledge_of_sources(
        &self,
        store: Store,
        observer: Node,
        owner: Node,
        incarnation: Incarnation,
    ) -> InheritedKnowledge {
        let startup = incarnation.startup();
        let mut least = InheritedKnowledge {
            update_horizon: startup.start,
            silence_horizon: startup.start,
            is_in_contact: true,
        };
        if observer == owner {
            return least;
        }
        let sources = self.possible_sources(observer, startup);
        if sources.is_empty() || self.may_start_without_state(observer, startup) {
            return InheritedKnowledge::NOTHING;
        }
        for source in sources.into_iter().filter(|&source| source != owner) {
            let knowledge = if store == Store::Replica {
                self.replica_knowledge(source, owner, Span::at(startup.start))
            } else {
                self.knowledge(source, owner, Span::at(startup.start))
            };
            least.update_horizon = least.update_horizon.min(knowledge.window.start);
            least.silence_horizon = least.silence_horizon.min(knowledge.silence_horizon);
            least.is_in_contact &= knowledge.is_in_contact;
        }
        if self.path(observer, owner).maybe_rejected.overlaps(startup) {
            least.update_horizon = DISTANT_PAST;
        }
        least
    }

    /// Returns the nodes from which `observer` may have fetched the state. A node that started later is left
    /// out, because it can only pass on what one of these knew.
    fn possible_sources(&self, observer: Node, startup: Span) -> Vec<Node> {
        let is_possible = |source: Node| {
            let timeline = &self.nodes[&source];
            source != observer
                && timeline
                    .process
                    .span_at(startup.start)
                    .is_some_and(|process| process.start < startup.start)
                && !timeline.paused.delay_starts(SCHEDULING_SECS).covers(startup)
                && !self.path(observer, source).blocked.covers(startup)
        };
        self.nodes.keys().copied().filter(|&source| is_possible(source)).collect()
    }

    fn may_start_without_state(&self, observer: Node, startup: Span) -> bool {
        let mut others = self.nodes.iter().filter(|&(&node, _)| node != observer);
        startup.secs() >= MIN_COLD_START_SECS
            && self.nodes[&observer].isolated.overlaps(startup)
            && others.any(|(_, other)| other.restarts().intersection(&other.isolated).overlaps(startup))
    }
}
