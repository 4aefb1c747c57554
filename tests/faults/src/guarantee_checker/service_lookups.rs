//! Checks what each lookup says about each instance.

use std::collections::{BTreeMap, BTreeSet};

use super::bounds::{MASS_FAILURE_SECS, recovery_secs};
use super::cluster_model::ClusterModel;
use super::deadlines::DueTimes;
use super::findings::{Explanation, Question, QuestionSubject};
use super::instance_truth::{InstanceTruth, KnownOutage};
use super::observer_knowledge::Knowledge;
use super::sleep::Sleep;
use super::staleness::{LatestAnswers, MissedChange, RecentAnswers};
use super::{AnswerSource, CheckResults, Rule, Violation, lookup_availability};
use crate::cluster::service_layout::CheckKind;
use crate::results::run_history::ClusterCondition::{MaybeRenewed, Registered, Replaced};
use crate::results::run_history::{ListedHealth, Lookup, LookupInterface, Node, Port};
use crate::results::time_set::{ElapsedSecs, Span, TimeSet};

pub(super) fn check_lookups(model: &ClusterModel<'_>, results: &mut CheckResults) {
    let was_registered = |port: &Port| !model.history.spans_for(Registered(*port)).is_empty();
    let registered: Vec<_> = model.instances.iter().filter(|(port, _)| was_registered(port)).collect();
    let mut checker = LookupChecker {
        model,
        seen_live: BTreeSet::new(),
        seen_expired_at: BTreeMap::new(),
        latest: LatestAnswers::default(),
    };
    for lookup in
        model.history.lookups.iter().filter(|lookup| model.is_under_test(lookup.observer, lookup.time))
    {
        let is_expected = |truth: &InstanceTruth| {
            let owner = truth.instance.node;
            lookup.service.is_none_or(|service| service == truth.instance.service)
                && (lookup.interface != LookupInterface::ConsulAgent || owner == lookup.observer)
                // A dead pod's instances disappear once its address is reused.
                && (!owner.is_pod() || model.nodes[&owner].running.covers(lookup.time))
        };
        let expected: Vec<_> =
            registered.iter().filter(|(_, truth)| is_expected(truth)).map(|(port, _)| **port).collect();
        let source = AnswerSource::Lookup(lookup.interface);
        let question =
            model.question(lookup.observer, lookup.time, source, QuestionSubject::Service(lookup.service));
        results.record_answer(source, |results| {
            results.track(question, lookup.time.end, |results| {
                let is_unusable = |port| checker.is_unusable_in_catalog(question, port);
                lookup_availability::check_lookup(model, lookup, &expected, is_unusable, results);
            });
            if let Ok(answer) = &lookup.answer {
                checker.check_answer(lookup, question, answer, &expected, results);
            }
        });
    }
}

struct LookupChecker<'a> {
    model: &'a ClusterModel<'a>,
    /// The instances that each observer has listed as live since they last had a reason not to be.
    seen_live: BTreeSet<(Node, Port)>,
    /// When the event stream of each observer last showed an instance as failing after its final heartbeat.
    seen_expired_at: BTreeMap<(Node, Port), ElapsedSecs>,
    latest: LatestAnswers<Option<ListedHealth>>,
}

/// What one lookup says about one instance.
struct Listing<'a> {
    model: &'a ClusterModel<'a>,
    lookup: &'a Lookup,
    port: Port,
    /// `None` if the answer does not have the instance.
    health: Option<ListedHealth>,
    previous: Option<RecentAnswers<Option<ListedHealth>>>,
    truth: &'a InstanceTruth,
    knowledge: Knowledge,
}

impl LookupChecker<'_> {
    /// Returns whether the last catalogue of the process that answers `question` had no usable instance on `port`.
    fn is_unusable_in_catalog(&self, question: Question, port: Port) -> bool {
        let source = AnswerSource::Lookup(LookupInterface::HttpCatalog);
        self.latest
            .get(Question { source, about: QuestionSubject::Instance(port), ..question })
            .is_some_and(is_unusable)
    }

    fn check_answer(
        &mut self,
        lookup: &Lookup,
        question: Question,
        answer: &BTreeMap<Port, ListedHealth>,
        expected: &[Port],
        results: &mut CheckResults,
    ) {
        let observer = lookup.observer;
        let missing = expected.iter().filter(|port| !answer.contains_key(port));
        for &port in answer.keys().chain(missing) {
            let Some(truth) = self.model.instances.get(&port) else {
                let description =
                    format!("{observer} returns an instance on port {port}, which was never registered");
                let violation = Violation {
                    time: lookup.time.end,
                    observer,
                    subject: observer,
                    description,
                    explanation: Explanation::Impossible,
                };
                results.record_check(Rule::RegistrationsSurvive, false, || violation);
                continue;
            };
            let knowledge = if lookup.interface == LookupInterface::Events {
                self.model.replica_knowledge(observer, truth.instance.node, lookup.time)
            } else {
                self.model.knowledge(observer, truth.instance.node, lookup.time)
            };
            let question = Question { about: QuestionSubject::Instance(port), ..question };
            let health = answer.get(&port).copied();
            let previous = self.latest.replace(question, health, lookup.time.end);
            let listing = Listing { model: self.model, lookup, port, health, previous, truth, knowledge };
            let is_expected = expected.contains(&port);
            results.track(question, lookup.time.end, |results| {
                if is_expected {
                    self.check_listed(&listing, results);
                }
                if lookup.interface == LookupInterface::Events {
                    self.check_stays_expired(&listing, results);
                }
                if lookup.interface != LookupInterface::ConsulAgent {
                    self.check_not_live(&listing, results);
                    if is_expected {
                        self.check_healthy(&listing, answer.len(), results);
                    }
                }
            });
        }
    }

    /// Checks that an instance is not live once the observer must know that it, or its node, has failed. Only
    /// a node's failure or a check without results leaves the instance as a fallback.
    fn check_not_live(&self, listing: &Listing<'_>, results: &mut CheckResults) {
        let Listing { lookup, truth, knowledge, .. } = listing;
        let knows_nodes = lookup.interface != LookupInterface::Events;
        for &KnownOutage { rule, ref times, detection_secs } in &truth.certainly_out {
            let change = listing.last_change(times, detection_secs);
            if times.covers(knowledge.window) && rule != Rule::UncheckedServiceNotLive {
                listing.require(rule, is_unusable, &change, "it is out of service", results);
            } else if times.covers(if knows_nodes { knowledge.withdrawal_window() } else { knowledge.window })
            {
                let deadlines = if knows_nodes { &knowledge.path.withdrawals } else { change.deadlines };
                let change = MissedChange { deadlines, ..change };
                listing.require(rule, is_not_live, &change, "it cannot be passing its check", results);
            }
        }
        if !knows_nodes {
            return;
        }
        self.check_not_live_after_sleep(listing, results);
        if let Some((rule, change)) = knowledge.node_failure() {
            listing.require(rule, is_not_live, &change, "its node cannot be answering", results);
        }
        if self.has_noticed_address_reuse(lookup, truth.instance.node) {
            listing.record(
                Rule::ReplacedNodeNotReturned,
                is_unusable(listing.health),
                || Explanation::Delay(DueTimes::missed_at(lookup.time.start, MASS_FAILURE_SECS)),
                "another node has its address",
                results,
            );
        }
    }

    /// Checks that an instance is not live if it, or its node, has been down ever since the observer woke.
    fn check_not_live_after_sleep(&self, listing: &Listing<'_>, results: &mut CheckResults) {
        let Listing { lookup, truth, knowledge, .. } = listing;
        let Some(sleep) = Sleep::before(self.model, lookup, truth.instance.node) else { return };
        if knowledge.path.owner_silent.covers(sleep.awake)
            || truth.certainly_out.iter().any(|outage| outage.times.covers(sleep.awake))
        {
            listing.record(
                Rule::FailureDuringSleepNotLive,
                is_not_live(listing.health) || sleep.has_outdated_source(listing.port),
                || Explanation::Impossible,
                "it has been down since before the agent woke",
                results,
            );
        }
    }

    /// Checks that an event stream does not go back to before an instance's TTL expired for good. An agent
    /// that has shown the expiry knows of it, however far back its horizon is.
    fn check_stays_expired(&mut self, listing: &Listing<'_>, results: &mut CheckResults) {
        let Listing { lookup, port, health, truth, .. } = *listing;
        if truth.instance.check != CheckKind::Ttl || health.is_none() {
            return;
        }
        let process = &self.model.nodes[&lookup.observer].process;
        let seen_at = self.seen_expired_at.get(&(lookup.observer, port));
        if seen_at.is_some_and(|&start| process.covers(Span { start, end: lookup.time.end })) {
            let holds = health != Some(ListedHealth::Live);
            listing.record(
                Rule::ExpiredTtlStaysExpired,
                holds,
                || Explanation::Impossible,
                "its TTL was shown to have expired",
                results,
            );
        }
        let renewals = self.model.history.spans_for(MaybeRenewed(port));
        if health == Some(ListedHealth::Failing)
            && renewals.iter().all(|renewed| renewed.end < lookup.time.start)
        {
            self.seen_expired_at.insert((lookup.observer, port), lookup.time.end);
        }
    }

    fn has_noticed_address_reuse(&self, lookup: &Lookup, owner: Node) -> bool {
        let window = lookup.time.extend_into_past(MASS_FAILURE_SECS);
        let observer = &self.model.nodes[&lookup.observer];
        let mut replacements = self.model.history.spans_for(Replaced(owner)).iter();
        replacements.any(|replaced| replaced.start <= window.start && window.end <= replaced.end)
            && observer.active.covers(window)
            && !observer.isolated.overlaps(window)
    }

    /// Checks that a complete list has every instance that the observer must know to be registered.
    fn check_listed(&self, listing: &Listing<'_>, results: &mut CheckResults) {
        let Listing { lookup, truth, knowledge, .. } = listing;
        let owner = truth.instance.node;
        // As in Consul, the catalogue has no nodes that have left.
        let may_have_left = lookup.interface == LookupInterface::ConsulHealth
            && self.model.nodes[&owner]
                .departed
                .overlaps(self.model.replica_knowledge(lookup.observer, owner, lookup.time).window);
        if !lookup.interface.lists_unusable_instances()
            || truth.maybe_absent.overlaps(knowledge.window)
            || may_have_left
        {
            return;
        }
        let is_fetched = knowledge.is_inherited && owner != lookup.observer;
        let rule = if is_fetched {
            Rule::ReadyAgentHasFullState
        } else if self.model.nodes[&owner].restarts().overlaps(knowledge.window) {
            Rule::RestartKeepsKeys
        } else {
            Rule::RegistrationsSurvive
        };
        let mut change = listing.last_change(&truth.maybe_absent, 0.0);
        if lookup.interface == LookupInterface::ConsulHealth {
            change.at = change.at.max(self.model.nodes[&owner].departed.last_change(lookup.time.start));
            change.deadlines = &knowledge.path.updates;
        }
        listing.require(
            rule,
            |health| health.is_some(),
            &change,
            "it is registered and may not be removed",
            results,
        );
    }

    /// Checks that a healthy instance is live, or at least not called failing if its node is out of contact.
    fn check_healthy(&mut self, listing: &Listing<'_>, answer_len: usize, results: &mut CheckResults) {
        let Listing { lookup, truth, knowledge, .. } = listing;
        if listing.health.is_none() && lookup.interface.lists_unusable_instances() {
            return; // `check_listed` judges an absence from these.
        }
        let seen_key = (lookup.observer, listing.port);
        if !knowledge.is_in_contact || truth.maybe_not_passing.overlaps(knowledge.window) {
            self.seen_live.remove(&seen_key);
            if listing.names_failures() && !truth.maybe_failing.overlaps(knowledge.window) {
                listing.require(
                    Rule::HealthyInstanceNotFailing,
                    |health| health != Some(ListedHealth::Failing),
                    &listing.last_change(&truth.maybe_failing, recovery_secs(truth.instance)),
                    "it has failed no check",
                    results,
                );
            }
            return;
        }
        // DNS marks a whole answer if any of its instances is doubtful.
        let may_share_mark = lookup.interface == LookupInterface::Dns && answer_len > 1;
        let is_live = listing.health == Some(ListedHealth::Live)
            || (listing.health == Some(ListedHealth::Doubtful) && may_share_mark);
        let was_live = self.seen_live.contains(&seen_key);
        let rule = if self.model.nodes[&truth.instance.node].smooth_restarts.overlaps(knowledge.window) {
            Rule::PlannedRestartKeepsInstancesLive
        } else if was_live {
            Rule::HealthyInstanceStaysLive
        } else {
            Rule::RecoveredInstanceIsLive
        };
        let change = listing.last_change(&truth.maybe_not_passing, recovery_secs(truth.instance));
        let explain = || listing.explain(&change, |health| !is_unusable(health));
        listing.record(rule, is_live, explain, "it is healthy and reachable", results);
        if is_live {
            self.seen_live.insert(seen_key);
        }
    }
}

fn is_not_live(health: Option<ListedHealth>) -> bool {
    health != Some(ListedHealth::Live)
}

fn is_unusable(health: Option<ListedHealth>) -> bool {
    !matches!(health, Some(ListedHealth::Live | ListedHealth::Doubtful))
}

impl Listing<'_> {
    fn names_failures(&self) -> bool {
        matches!(self.lookup.interface, LookupInterface::HttpCatalog | LookupInterface::Events)
    }

    /// Returns the last start or end of the `times` before this answer.
    fn last_change(&self, times: &TimeSet, detection_secs: f64) -> MissedChange<'_> {
        self.knowledge.missed_update(times.last_change(self.lookup.time.start), detection_secs)
    }

    fn explain(
        &self,
        change: &MissedChange<'_>,
        shows_change: fn(Option<ListedHealth>) -> bool,
    ) -> Explanation {
        let may_be_doubt = match self.health {
            Some(ListedHealth::Live | ListedHealth::Failing) => false,
            // A failed instance that turns doubtful has become usable again.
            Some(ListedHealth::Doubtful) => !self.names_failures() || shows_change(self.health),
            Some(ListedHealth::NotLive) => !self.names_failures(),
            None => !self.lookup.interface.lists_unusable_instances(),
        };
        if may_be_doubt && self.contradicts_catalog(shows_change) {
            Explanation::Impossible
        } else if may_be_doubt {
            Explanation::Delay(change.deadlines.missed_at(self.lookup.time.start, change.detection_secs))
        } else {
            change.explain(self.lookup.time, self.knowledge.observer_started_at, self.previous, shows_change)
        }
    }

    /// Returns whether the agent's catalogue rules out doubt as the reason why this answer omits an instance, or falls
    /// back on it.
    fn contradicts_catalog(&self, shows_change: fn(Option<ListedHealth>) -> bool) -> bool {
        let Lookup { observer, time, .. } = *self.lookup;
        // A verdict about a peer can be corrected between two polls of the catalogue, but hardly twice in a row.
        let may_be_brief_verdict = is_unusable(self.health)
            && observer != self.truth.instance.node
            && !self.knowledge.is_inherited
            && self.previous.is_none_or(|previous| previous.latest() != self.health);
        !shows_change(self.health)
            && !may_be_brief_verdict
            && self.model.catalog_always(observer, time, |catalog| {
                let health = catalog.get(&self.port).copied();
                health != Some(ListedHealth::Doubtful) && shows_change(health)
            })
    }

    /// Checks that this answer shows `change`.
    fn require(
        &self,
        rule: Rule,
        shows_change: fn(Option<ListedHealth>) -> bool,
        change: &MissedChange<'_>,
        reason: &str,
        results: &mut CheckResults,
    ) {
        self.record(rule, shows_change(self.health), || self.explain(change, shows_change), reason, results);
    }

    fn record(
        &self,
        rule: Rule,
        holds: bool,
        explain: impl FnOnce() -> Explanation,
        reason: &str,
        results: &mut CheckResults,
    ) {
        results.record_check(rule, holds, || {
            let Lookup { observer, interface, time, .. } = *self.lookup;
            let instance = self.truth.instance;
            let health = match self.health {
                Some(ListedHealth::Live) => "live",
                Some(ListedHealth::Doubtful) => "doubtful",
                Some(ListedHealth::Failing) => "failing",
                Some(ListedHealth::NotLive) => "not live",
                None => "absent",
            };
            let description = format!(
                "{observer} reports {} {} of {} as {health} over {interface:?}, although {reason}",
                instance.service, self.port, instance.node
            );
            Violation {
                time: time.end,
                observer,
                subject: instance.node,
                description,
                explanation: explain(),
            }
        });
    }
}
