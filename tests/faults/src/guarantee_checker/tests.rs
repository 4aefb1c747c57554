//! Unit tests for the checker: small synthetic histories that show what each rule flags, and what it accepts.

use super::Rule::*;
use super::*;
use crate::cluster::service_layout::{CheckKind, Instance, Service};
use crate::results::run_history::ClusterCondition::{self, *};
use crate::results::run_history::{HOSTS, ListedHealth, Lookup, Outage, Port};
use crate::results::time_set::{DISTANT_FUTURE, TimeSet};

mod availability;
mod bad_links;
mod classes;
mod delivery;
mod failed_instances;
mod healthy_instances;
mod sleep;
mod whole_runs;

const OBSERVER: Node = HOSTS[0];
const OWNER: Node = HOSTS[1];
const BYSTANDER: Node = HOSTS[2];
const PORT: Port = 1;
/// The time of the answer under test, which is also the end of the history.
const NOW: ElapsedSecs = 200.0;

const LIVE: Option<ListedHealth> = Some(ListedHealth::Live);
const DOUBTFUL: Option<ListedHealth> = Some(ListedHealth::Doubtful);
const FAILING: Option<ListedHealth> = Some(ListedHealth::Failing);
const NOT_LIVE: Option<ListedHealth> = Some(ListedHealth::NotLive);
const ABSENT: Option<ListedHealth> = None;

#[derive(Debug, PartialEq)]
enum Verdict {
    Accepted,
    Breaks(Rule),
}

use Verdict::*;

/// Returns the span from `start_ago` to `end_ago` seconds before [`NOW`].
fn ago(start_ago: f64, end_ago: f64) -> Span {
    Span { start: NOW - start_ago, end: NOW - end_ago }
}

/// Returns the span that began `start_ago` seconds before [`NOW`], and never ends.
fn since(start_ago: f64) -> Span {
    Span { start: NOW - start_ago, end: DISTANT_FUTURE }
}

/// A history in which five hosts run, and [`OWNER`] has one healthy instance, unless a method changes that.
#[derive(Clone)]
struct Scenario {
    instance: Instance,
    conditions: Vec<(ClusterCondition, Span)>,
    outages: Vec<(Node, Span)>,
    /// The node whose last process never becomes ready.
    unready: Option<Node>,
}

impl Scenario {
    fn new() -> Self {
        let instance = Instance::plain(OWNER, Service::Web, CheckKind::Http);
        Self {
            instance,
            conditions: vec![(Registered(PORT), since(NOW))],
            outages: Vec::new(),
            unready: None,
        }
    }

    fn with_instance(mut self, edit: impl FnOnce(&mut Instance)) -> Self {
        edit(&mut self.instance);
        self
    }

    fn with(mut self, condition: ClusterCondition, span: Span) -> Self {
        self.conditions.push((condition, span));
        self
    }

    fn out(self, outage: Outage, span: Span) -> Self {
        self.with(MaybeOut(PORT, outage), span).with(Out(PORT, outage), span)
    }

    /// Kills the agent of `node` for `span`.
    fn down(mut self, node: Node, span: Span) -> Self {
        self.outages.push((node, span));
        self
    }

    fn cut_off(self, node: Node, span: Span) -> Self {
        self.cut_off_one_way(node, span).with(OutgoingBlocked, span)
    }

    fn cut_off_one_way(self, node: Node, span: Span) -> Self {
        self.with(Isolated(node), span).with(CutOff(node), span).with(IncomingBlocked, span)
    }

    fn never_ready(self, node: Node) -> Self {
        Self { unready: Some(node), ..self }
    }

    fn history(&self) -> History {
        let mut history = History { ended_at: NOW, ..History::default() };
        history.instances.insert(PORT, self.instance);
        for &(condition, span) in &self.conditions {
            history.condition_spans.entry(condition).or_default().push(span);
        }
        for host in HOSTS {
            let outages = self.outages.iter().filter(|(node, _)| *node == host).map(|&(_, span)| span);
            let processes = [since(NOW)].into_iter().collect::<TimeSet>().minus(&outages.collect());
            for process in processes.spans() {
                history.add_span(Process(host), process.start, process.end);
                history.add_span(Running(host), process.start, process.end);
                if self.unready != Some(host) || process.end < NOW {
                    history.lookups.push(Lookup {
                        observer: host,
                        interface: LookupInterface::Dns,
                        service: Some(Service::Green),
                        time: Span::at(process.start + 0.1),
                        answer: Ok(BTreeMap::new()),
                    });
                }
            }
        }
        history
    }

    fn history_with_lookup(
        &self,
        interface: LookupInterface,
        answer: Result<Option<ListedHealth>, &str>,
    ) -> History {
        let answer = answer.map(|health| health.map(|health| (PORT, health)).into_iter().collect());
        let mut history = self.history();
        history.lookups.push(Lookup {
            observer: OBSERVER,
            interface,
            service: Some(Service::Web),
            time: Span::at(NOW),
            answer: answer.map_err(str::to_owned),
        });
        history
    }

    /// Judges an answer of [`OBSERVER`] that lists the instance with `health`.
    fn lists(&self, interface: LookupInterface, health: Option<ListedHealth>) -> Verdict {
        judge(&self.history_with_lookup(interface, Ok(health)))
    }

    fn catalog_lists(&self, health: Option<ListedHealth>) -> Verdict {
        self.lists(LookupInterface::HttpCatalog, health)
    }

    fn fails(&self, interface: LookupInterface) -> Verdict {
        judge(&self.history_with_lookup(interface, Err("503")))
    }
}

/// Returns the last rule that `history` breaks.
fn judge(history: &History) -> Verdict {
    check_history(history).findings.iter().map(|finding| finding.rule).max().map_or(Accepted, Breaks)
}
