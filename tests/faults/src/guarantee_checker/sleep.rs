//! What an agent must know once it has slept: it trusts no peer until that peer has answered and its updates have
//! arrived (`docs/readiness.md`). Whatever waited in its sockets is old knowledge, and excuses nothing.

use super::bounds::{SCHEDULING_SECS, SILENCE_SECS};
use super::cluster_model::ClusterModel;
use crate::results::run_history::{ListedHealth, Lookup, LookupInterface, Node, Port};
use crate::results::time_set::Span;

/// The last sleep of an agent before it computed an answer about another node's instance.
pub(super) struct Sleep<'a> {
    model: &'a ClusterModel<'a>,
    observer: Node,
    owner: Node,
    pause: Span,
    /// From the earliest time at which the agent can have woken, to the end of the request.
    pub(super) awake: Span,
}

impl<'a> Sleep<'a> {
    /// A request that was sent during a pause is answered after it. One that was sent before the agent had stopped
    /// may have an answer from that time, however late it arrives.
    pub(super) fn before(model: &'a ClusterModel<'a>, lookup: &Lookup, owner: Node) -> Option<Self> {
        let Lookup { observer, time, .. } = *lookup;
        let timeline = &model.nodes[&observer];
        let precedes_answer = |pause: &Span| {
            pause.start + SCHEDULING_SECS <= time.start && pause.end - SCHEDULING_SECS <= time.end
        };
        let pause = timeline.sleeps.spans().take_while(precedes_answer).last()?;
        let awake = Span { start: pause.end - SCHEDULING_SECS, end: time.end };
        let is_same_process = timeline.process.covers(Span { end: time.end, ..pause });
        (is_same_process && owner != observer).then_some(Self { model, observer, owner, pause, awake })
    }

    /// Returns whether the agent can have heard since it woke that the instance on `port` is live, because the
    /// node that it relies on said so too.
    ///
    /// That node is the owner. Only an incarnation that is new to the agent is taken on the word of any peer.
    pub(super) fn has_outdated_source(&self, port: Port) -> bool {
        let known = self.model.knowledge(self.observer, self.owner, Span::at(self.pause.start));
        let incarnation = self.model.nodes[&self.owner].incarnation_at(self.awake.end);
        let was_known = !known.is_inherited
            && incarnation.is_some_and(|incarnation| incarnation.process.start <= known.window.start);
        let since = if was_known { self.awake.start } else { self.awake.start - SILENCE_SECS };
        self.model.history.lookups.iter().any(|lookup| {
            let is_source =
                if was_known { lookup.observer == self.owner } else { lookup.observer != self.observer };
            is_source
                && lookup.interface != LookupInterface::Events
                && since <= lookup.time.end
                && lookup.time.start <= self.awake.end
                && lookup.answer.as_ref().is_ok_and(|answer| answer.get(&port) == Some(&ListedHealth::Live))
        })
    }
}
