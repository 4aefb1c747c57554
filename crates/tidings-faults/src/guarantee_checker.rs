//! Checks the recorded history of a test run against the guarantees in `docs/guarantees.md`.
//!
//! Gossip takes time, so an answer cannot be compared with the truth at one instant. For each answer,
//! `observer_knowledge` finds the *horizon*: the time up to which the agent must have received the owner's
//! changes. The answer must match what the owner could have published at some moment since then, which
//! `instance_truth` works out. A fault stops the horizon from advancing but never moves it back, so an answer
//! that was right before a fault and is right after it must also be right during it.

use std::collections::BTreeMap;

use crate::run_history::ClusterCondition::Stall;
use crate::run_history::{History, LookupInterface, Node};
use crate::time_set::{ElapsedSecs, Span};
use bounds::{REPAIR_SECS, SETTLING_SECS};
use cluster_model::ClusterModel;

pub(crate) mod bounds;
mod cluster_model;
mod data_volume;
mod gossip_path;
mod instance_truth;
mod key_reads;
mod link_capacity;
mod lookup_availability;
mod observer_knowledge;
mod resource_usage;
mod rules;
mod service_lookups;
#[cfg(test)]
mod tests;
mod topic_messages;
mod transfer_backlog;

pub(crate) use resource_usage::resource_trends;
pub(crate) use rules::Rule;

/// The share of a run that stalls of the test machine may keep from being judged in full.
const MAX_STALLED_SHARE: f64 = 0.25;

/// An agent's response or observed behaviour that contradicts a [`Rule`].
#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub(crate) time: ElapsedSecs,
    /// The agent that gave the wrong answer.
    pub(crate) observer: Node,
    /// The node that the wrong answer was about.
    pub(crate) subject: Node,
    pub(crate) description: String,
}

/// The result for one rule: how often it was checked, and the violations found.
#[derive(Debug, Default)]
pub(crate) struct RuleResult {
    /// The number of times that the rule was checked. If this count is low, a run without violations proves
    /// little.
    pub(crate) check_count: usize,
    pub(crate) violations: Vec<Violation>,
}

/// The interface that gave an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum AnswerSource {
    Lookup(LookupInterface),
    Route,
    KeyRead,
    KeyEvents,
}

impl AnswerSource {
    fn all() -> impl Iterator<Item = Self> {
        let other_lookups = [LookupInterface::ConsulAgent, LookupInterface::Events];
        let lookups = LookupInterface::CLUSTER_WIDE.into_iter().chain(other_lookups).map(Self::Lookup);
        lookups.chain([Self::Route, Self::KeyRead, Self::KeyEvents])
    }
}

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct AnswerCount {
    pub(crate) recorded: usize,
    /// The number of answers to which at least one rule applied.
    pub(crate) judged: usize,
}

/// The results of checking a history.
#[derive(Debug, Default)]
pub(crate) struct CheckResults {
    pub(crate) rules: BTreeMap<Rule, RuleResult>,
    pub(crate) answers: BTreeMap<AnswerSource, AnswerCount>,
    total_check_count: usize,
}

impl CheckResults {
    /// Counts one check of `rule`. If `holds` is false, also records the violation that `make_violation`
    /// returns.
    fn record_check(&mut self, rule: Rule, holds: bool, make_violation: impl FnOnce() -> Violation) {
        self.total_check_count += 1;
        let result = self.rules.entry(rule).or_default();
        result.check_count += 1;
        if !holds {
            result.violations.push(make_violation());
        }
    }

    /// Counts one answer, which is judged if `check` applies any rule to it.
    fn record_answer(&mut self, source: AnswerSource, check: impl FnOnce(&mut Self)) {
        let checks_before = self.total_check_count;
        check(self);
        let count = self.answers.entry(source).or_default();
        count.recorded += 1;
        count.judged += usize::from(self.total_check_count > checks_before);
    }

    pub(crate) fn violations(&self) -> impl Iterator<Item = &Violation> {
        self.rules.values().flat_map(|result| &result.violations)
    }
}

/// Checks all answers, subscriptions and resource samples of a run.
pub(crate) fn check_history(history: &History) -> CheckResults {
    let model = &ClusterModel::new(history);
    let mut results = CheckResults::default();
    service_lookups::check_lookups(model, &mut results);
    lookup_availability::check_routes(model, &mut results);
    key_reads::check_key_reads(model, &mut results);
    topic_messages::check_subscriptions(model, &mut results);
    resource_usage::check_resource_usage(model.history, &mut results);
    results
}

/// Returns the reason why a run without violations proves too little to be called clean, if there is one.
pub(crate) fn why_inconclusive(history: &History, results: &CheckResults) -> Option<String> {
    let stalls = history.times(Stall);
    let stalled_secs: f64 = stalls.move_ends(REPAIR_SECS).spans().map(Span::secs).sum();
    if stalls.overlaps(Span::at(history.ended_at).extend_into_past(SETTLING_SECS))
        || stalled_secs > MAX_STALLED_SHARE * history.ended_at
    {
        return Some("the test machine kept stalling".to_owned());
    }
    let is_neglected = |source: &AnswerSource| {
        let AnswerCount { recorded, judged } = results.answers.get(source).copied().unwrap_or_default();
        2 * judged <= recorded
    };
    AnswerSource::all()
        .find(is_neglected)
        .map(|source| format!("at most half of the answers of {source:?} were judged"))
}
