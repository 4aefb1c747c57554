//! Checks what each lookup says about each instance.

use std::collections::{BTreeMap, BTreeSet};

use super::bounds::MASS_FAILURE_SECS;
use super::cluster_model::ClusterModel;
use super::instance_truth::InstanceTruth;
use super::observer_knowledge::Knowledge;
use super::{AnswerSource, CheckResults, Rule, Violation, lookup_availability};
use crate::run_history::ClusterCondition::{MaybeRenewed, Registered, Replaced};
use crate::run_history::{ListedHealth, Lookup, LookupInterface, Node, Port};
use crate::service_layout::CheckKind;
use crate::time_set::{ElapsedSecs, Span};

pub(super) fn check_lookups(model: &ClusterModel<'_>, results: &mut CheckResults) {
    let was_registered = |port: &Port| !model.history.spans_for(Registered(*port)).is_empty();
    let registered: Vec<_> = model.instances.iter().filter(|(port, _)| was_registered(port)).collect();
    let mut checker = LookupChecker { model, seen_live: BTreeSet::new(), seen_expired_at: BTreeMap::new() };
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
        results.record_answer(AnswerSource::Lookup(lookup.interface), |results| {
            lookup_availability::check_lookup(model, lookup, &expected, results);
            if let Ok(answer) = &lookup.answer {
                checker.check_answer(lookup, answer, &expected, results);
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
}

/// What one lookup says about one instance.
struct Listing<'a> {
    lookup: &'a Lookup,
    port: Port,
    /// `None` if the answer does not have the instance.
    health: Option<ListedHealth>,
    truth: &'a InstanceTruth,
    knowledge: Knowledge,
}

impl LookupChecker<'_> {
    fn check_answer(
        &mut self,
        lookup: &Lookup,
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
                let violation = Violation { time: lookup.time.end, observer, subject: observer, description };
                results.record_check(Rule::RegistrationsSurvive, false, || violation);
                continue;
            };
            let knowledge = if lookup.interface == LookupInterface::Events {
                self.model.replica_knowledge(observer, truth.instance.node, lookup.time)
            } else {
                self.model.knowledge(observer, truth.instance.node, lookup.time)
            };
            let listing = Listing { lookup, port, health: answer.get(&port).copied(), truth, knowledge };
            let is_expected = expected.contains(&port);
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
        }
    }

    /// Checks that an instance is not live once the observer must know that it, or its node, has failed. Only
    /// a node's failure or a check without results leaves the instance as a fallback.
    fn check_not_live(&self, listing: &Listing<'_>, results: &mut CheckResults) {
        let Listing { lookup, truth, knowledge, .. } = listing;
        let is_live = listing.health == Some(ListedHealth::Live);
        let is_usable = is_live || listing.health == Some(ListedHealth::Doubtful);
        let knows_nodes = lookup.interface != LookupInterface::Events;
        for (rule, out) in &truth.certainly_out {
            if out.covers(knowledge.window) && *rule != Rule::UncheckedServiceNotLive {
                listing.record(*rule, !is_usable, "it is out of service", results);
            } else if out.covers(if knows_nodes { knowledge.withdrawal_window() } else { knowledge.window }) {
                listing.record(*rule, !is_live, "it cannot be passing its check", results);
            }
        }
        if !knows_nodes {
            return;
        }
        if self.has_noticed_address_reuse(lookup, truth.instance.node) {
            listing.record(
                Rule::ReplacedNodeNotReturned,
                !is_usable,
                "another node has its address",
                results,
            );
        } else if let Some(rule) = knowledge.node_failure() {
            listing.record(rule, !is_live, "its node cannot be answering", results);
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
            listing.record(Rule::ExpiredTtlStaysExpired, holds, "its TTL was shown to have expired", results);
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
        listing.record(rule, listing.health.is_some(), "it is registered and may not be removed", results);
    }

    /// Checks that a healthy instance is live, or at least not called failing if its node is out of contact.
    fn check_healthy(&mut self, listing: &Listing<'_>, answer_len: usize, results: &mut CheckResults) {
        let Listing { lookup, truth, knowledge, .. } = listing;
        if listing.health.is_none() && lookup.interface.lists_unusable_instances() {
            return; // `check_listed` judges an absence from these.
        }
        let seen_key = (lookup.observer, listing.port);
        if !knowledge.is_health_confirmed() || truth.maybe_not_passing.overlaps(knowledge.window) {
            self.seen_live.remove(&seen_key);
            let names_failures =
                matches!(lookup.interface, LookupInterface::HttpCatalog | LookupInterface::Events);
            if names_failures && !truth.maybe_failing.overlaps(knowledge.window) {
                let holds = listing.health != Some(ListedHealth::Failing);
                listing.record(Rule::HealthyInstanceNotFailing, holds, "it has failed no check", results);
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
        listing.record(rule, is_live, "it is healthy and reachable", results);
        if is_live {
            self.seen_live.insert(seen_key);
        }
    }
}

impl Listing<'_> {
    fn record(&self, rule: Rule, holds: bool, reason: &str, results: &mut CheckResults) {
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
            Violation { time: time.end, observer, subject: instance.node, description }
        });
    }
}
