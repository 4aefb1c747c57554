//! Checks the recorded history of a test run against the guarantees in `docs/guarantees.md`.
//!
//! Gossip takes time, so an answer cannot be compared with the truth at one instant. For each answer,
//! `observer_knowledge` finds the *horizon*: the time up to which the agent must have received the owner's
//! changes. The answer must match what the owner could have published at some moment since then, which
//! `instance_truth` works out. A fault stops the horizon from advancing but never moves it back, so an answer
//! that was right before a fault and is right after it must also be right during it.
//!
//! `staleness` decides whether a delay explains a violation, and `findings` classifies it as wrong, stuck or late.

use std::collections::BTreeMap;
use std::mem;

use crate::results::finding_class::FindingClass;
use crate::results::run_history::ClusterCondition::Stall;
use crate::results::run_history::{History, LookupInterface, Node};
use crate::results::time_set::{ElapsedSecs, Span};
use bounds::{REPAIR_SECS, SETTLING_SECS};
use cluster_model::ClusterModel;
use findings::{Explanation, FindingTracker, Question};

pub(crate) mod bounds;
mod cluster_model;
mod data_volume;
mod deadlines;
mod findings;
mod gossip_path;
mod instance_truth;
mod key_reads;
mod link_capacity;
mod lookup_availability;
mod observer_knowledge;
mod resource_usage;
mod rules;
mod service_lookups;
mod sleep;
mod staleness;
#[cfg(test)]
mod tests;
mod topic_messages;
mod transfer_backlog;

pub(crate) use findings::Finding;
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
    explanation: Explanation,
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
    /// How often each rule was checked. If a count is low, a run without findings proves little.
    pub(crate) check_counts: BTreeMap<Rule, usize>,
    pub(crate) findings: Vec<Finding>,
    pub(crate) answers: BTreeMap<AnswerSource, AnswerCount>,
    total_check_count: usize,
    /// The violations that are not part of a finding yet.
    violations: Vec<(Rule, Violation)>,
    tracker: FindingTracker,
}

impl CheckResults {
    /// Counts one check of `rule`. If `holds` is false, also records the violation that `make_violation`
    /// returns.
    fn record_check(&mut self, rule: Rule, holds: bool, make_violation: impl FnOnce() -> Violation) {
        self.total_check_count += 1;
        *self.check_counts.entry(rule).or_default() += 1;
        if !holds {
            self.violations.push((rule, make_violation()));
        }
    }

    /// Runs the checks of one answer to `question`. Violations continue the question's finding, and their absence
    /// ends it.
    fn track(&mut self, question: Question, time: ElapsedSecs, check: impl FnOnce(&mut Self)) {
        let earlier_count = self.violations.len();
        check(self);
        self.tracker.record_answer(question, time, self.violations.split_off(earlier_count));
    }

    /// Counts one answer, which is judged if `check` applies any rule to it.
    fn record_answer(&mut self, source: AnswerSource, check: impl FnOnce(&mut Self)) {
        let checks_before = self.total_check_count;
        check(self);
        let count = self.answers.entry(source).or_default();
        count.recorded += 1;
        count.judged += usize::from(self.total_check_count > checks_before);
    }

    pub(crate) fn worst_class(&self) -> Option<FindingClass> {
        self.findings.iter().map(|finding| finding.class).max()
    }

    pub(crate) fn has_open_finding(&self, history: &History) -> bool {
        self.findings.iter().any(|finding| finding.is_open(history))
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
    results.findings = mem::take(&mut results.tracker).finish(mem::take(&mut results.violations));
    results
}

/// Returns the reason why a run with nothing wrong or stuck proves too little to pass, if there is one.
pub(crate) fn why_inconclusive(history: &History, results: &CheckResults) -> Option<String> {
    let stalls = history.times(Stall);
    let stalled_secs: f64 = stalls.move_ends(REPAIR_SECS).spans().map(Span::secs).sum();
    if stalls.overlaps(Span::at(history.ended_at).extend_into_past(SETTLING_SECS))
        || stalled_secs > MAX_STALLED_SHARE * history.ended_at
    {
        return Some("the test machine kept stalling".to_owned());
    }
    if results.has_open_finding(history) {
        return Some("a late result was still missing at the end, and may be stuck".to_owned());
    }
    let is_neglected = |source: &AnswerSource| {
        let AnswerCount { recorded, judged } = results.answers.get(source).copied().unwrap_or_default();
        2 * judged <= recorded
    };
    AnswerSource::all()
        .find(is_neglected)
        .map(|source| format!("at most half of the answers of {source:?} were judged"))
}
