//! The timelines that the rules share, derived from the conditions that a run recorded.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::AnswerSource;
use super::bounds::{
    HARMLESS_PAUSE_SECS, LOST_MEMBER_WAIT_SECS, MASS_FAILURE_SECS, PUSH_SECS, REPAIR_SECS, SCHEDULING_SECS,
    SLEEP_SECS,
};
use super::data_volume::DataVolume;
use super::findings::{Question, QuestionSubject};
use super::gossip_path::GossipPath;
use super::instance_truth::InstanceTruth;
use super::link_capacity::LinkCapacity;
use super::observer_knowledge::{InheritedKnowledge, Store};
use crate::results::run_history::ClusterCondition::{
    Ballast, CutOff, Degraded, Departed, Isolated, LowLimits, MessageBurst, PacketLoss, Paused,
    PlannedRestart, Process, Running, Seedless, Stall, Throttled,
};
use crate::results::run_history::{HOSTS, History, ListedHealth, Lookup, LookupInterface, Node, Port};
use crate::results::time_set::{DISTANT_FUTURE, ElapsedSecs, Span, TimeSet};

/// One process of an agent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Incarnation {
    pub(super) process: Span,
    /// When the process first answered a lookup, or [`DISTANT_FUTURE`] if it never did.
    pub(super) ready_at: ElapsedSecs,
}

impl Incarnation {
    /// Returns the time from the start until the process was ready or had exited.
    pub(super) fn startup(self) -> Span {
        Span { start: self.process.start, end: self.ready_at.min(self.process.end) }
    }
}

/// The instances that an agent listed as live in its last answer before a partition isolated it.
pub(super) struct LastView {
    pub(super) at: ElapsedSecs,
    pub(super) isolated_at: ElapsedSecs,
    pub(super) live: BTreeSet<Port>,
}

impl LastView {
    fn before(history: &History, node: Node, isolated_at: ElapsedSecs) -> Option<Self> {
        let is_recent_catalog = |lookup: &&Lookup| {
            lookup.observer == node
                && lookup.interface == LookupInterface::HttpCatalog
                && isolated_at - PUSH_SECS < lookup.time.start
                && lookup.time.end < isolated_at
        };
        let lookup = history.lookups.iter().rfind(is_recent_catalog)?;
        let live = lookup.answer.as_ref().ok()?.iter().filter(|&(_, &health)| health == ListedHealth::Live);
        Some(Self { at: lookup.time.start, isolated_at, live: live.map(|(&port, _)| port).collect() })
    }
}

pub(super) struct NodeTimeline {
    pub(super) incarnations: Vec<Incarnation>,
    pub(super) process: TimeSet,
    pub(super) running: TimeSet,
    /// The agent is ready, and has not been told to stop.
    pub(super) serving: TimeSet,
    /// The agent is serving, and gets processor time.
    pub(super) active: TimeSet,
    pub(super) paused: TimeSet,
    /// The pauses after which other nodes may rightly call the node unreachable.
    pub(super) long_pauses: TimeSet,
    /// The pauses after which the agent must doubt its peers. A stall may have delayed the signals or their record.
    pub(super) sleeps: TimeSet,
    pub(super) departed: TimeSet,
    /// The planned restarts that other nodes must not notice, each from the stop signal until the agent is ready.
    pub(super) smooth_restarts: TimeSet,
    pub(super) isolated: TimeSet,
    /// A partition certainly separates the node from all others.
    pub(super) alone: TimeSet,
    pub(super) last_views_before_isolation: Vec<LastView>,
    /// The agent is active, and keeps up with all data that its links can carry. An agent with low limits may
    /// reject filler keys.
    pub(super) dependable_source: TimeSet,
}

impl NodeTimeline {
    fn new(history: &History, node: Node, answer_times: &[ElapsedSecs]) -> Self {
        let process = history.times(Process(node));
        let to_incarnation = |process: Span| {
            let answers =
                answer_times.iter().copied().filter(|&time| process.start < time && time < process.end);
            Incarnation { process, ready_at: answers.fold(DISTANT_FUTURE, f64::min) }
        };
        let incarnations: Vec<_> = process.spans().map(to_incarnation).collect();
        let running = history.times(Running(node));
        let serving = running.minus(&incarnations.iter().map(|incarnation| incarnation.startup()).collect());
        let paused = history.times(Paused(node));
        let other_hosts = HOSTS.into_iter().filter(|&host| host != node);
        let others_isolated = other_hosts.map(|host| history.times(Isolated(host))).collect();
        let active = serving.minus(&paused).minus(&history.times(Stall));
        let maybe_rejecting =
            history.times(LowLimits(node)).intersection(&history.times_on_any_host(Ballast));
        let isolations = history.spans_for(Isolated(node)).iter();
        Self {
            incarnations,
            process,
            running,
            smooth_restarts: smooth_restarts(history, node, &serving, &active),
            dependable_source: active.minus(&maybe_rejecting),
            active,
            serving,
            long_pauses: paused.longer_than(HARMLESS_PAUSE_SECS),
            sleeps: paused.minus(&history.times(Stall)).longer_than(SLEEP_SECS),
            paused,
            departed: history.times(Departed(node)),
            isolated: history.times(Isolated(node)),
            alone: history.times(CutOff(node)).minus(&others_isolated),
            last_views_before_isolation: isolations
                .filter_map(|span| LastView::before(history, node, span.start))
                .collect(),
        }
    }

    /// Returns the last process that had started by `time`.
    pub(super) fn incarnation_at(&self, time: ElapsedSecs) -> Option<Incarnation> {
        self.incarnations.iter().rfind(|incarnation| incarnation.process.start <= time).copied()
    }

    /// Returns the time from each restart until the agent was ready.
    pub(super) fn restarts(&self) -> TimeSet {
        self.incarnations.iter().skip(1).map(|incarnation| incarnation.startup()).collect()
    }
}

/// Returns the planned restarts of `node` that were as short as a harmless pause. The node must have been running
/// normally before, because failed probes and overdue checks add to the pause.
fn smooth_restarts(history: &History, node: Node, serving: &TimeSet, active: &TimeSet) -> TimeSet {
    let planned = history.times(PlannedRestart(node));
    let disturbances = [PacketLoss, Stall].map(|condition| history.times(condition));
    let disturbed: TimeSet = disturbances
        .into_iter()
        .chain([history.times(Isolated(node)), history.times(Degraded(node))])
        .collect();
    let is_smooth = |gap: &Span| {
        planned.overlaps(*gap)
            && gap.secs() <= HARMLESS_PAUSE_SECS
            && active.covers(Span { start: gap.start - REPAIR_SECS, end: gap.start - SCHEDULING_SECS })
            && !disturbed.overlaps(gap.extend_into_past(REPAIR_SECS))
    };
    serving.complement().spans().filter(is_smooth).collect()
}

/// What was true during a run, in the form that the rules need.
pub(super) struct ClusterModel<'a> {
    pub(super) history: &'a History,
    pub(super) nodes: BTreeMap<Node, NodeTimeline>,
    pub(super) instances: BTreeMap<Port, InstanceTruth>,
    pub(super) stalls: TimeSet,
    /// Packets are being lost, or some link is slow or degraded.
    pub(super) any_bad_link: TimeSet,
    pub(super) capacity: LinkCapacity,
    /// By host.
    pub(super) volumes: BTreeMap<Node, DataVolume>,
    /// The result of `upload_backlog` for each host.
    pub(super) upload_backlogs: BTreeMap<Node, TimeSet>,
    /// The result of `download_backlog` for each node and the whole cluster's state.
    pub(super) state_backlogs: BTreeMap<Node, TimeSet>,
    /// By node: the last established member stopped or went out of its reach while an agent was joining.
    /// Starting agents then know that a cluster exists, so they do not form one of their own yet.
    pub(super) cold_start_deferred: BTreeMap<Node, TimeSet>,
    /// Pods have recently died, which they do in groups.
    pub(super) mass_failures: TimeSet,
    /// A fault somewhere in the cluster may keep a push from reaching every node.
    pub(super) push_unreliable: TimeSet,
    paths: RefCell<BTreeMap<(Node, Node), Rc<GossipPath>>>,
    /// By observer, owner and the bits of the observer's start time.
    pub(super) inherited_knowledge: RefCell<BTreeMap<(Store, Node, Node, u64), InheritedKnowledge>>,
}

impl<'a> ClusterModel<'a> {
    pub(super) fn new(history: &'a History) -> Self {
        let nodes = node_timelines(history);
        let stalls = history.times(Stall);
        let capacity = LinkCapacity::new(history);
        let any_bad_link = history.times(PacketLoss).union(&capacity.limited_anywhere());
        let pods = nodes.iter().filter(|(node, _)| node.is_pod()).flat_map(|(_, pod)| pod.running.spans());
        let mass_failures: TimeSet =
            pods.map(|life| Span { start: life.end, end: life.end + MASS_FAILURE_SECS }).collect();
        let node_faults = nodes.iter().map(|(node, timeline)| {
            // Pushes are relayed, and a pod is a relay only while it exists.
            let expected =
                if node.is_pod() { timeline.process.clone() } else { TimeSet::default().complement() };
            expected.minus(&timeline.active).union(&timeline.isolated)
        });
        let load = [Ballast, MessageBurst, Throttled].map(|condition| history.times_on_any_host(condition));
        let faults: TimeSet =
            node_faults.chain(load).chain([any_bad_link.clone(), mass_failures.clone()]).collect();
        let mut model = Self {
            history,
            cold_start_deferred: nodes
                .keys()
                .map(|&node| (node, deferred_cold_starts(history, &nodes, node)))
                .collect(),
            nodes,
            instances: BTreeMap::new(),
            stalls,
            any_bad_link,
            capacity,
            volumes: HOSTS.map(|host| (host, DataVolume::new(history, host))).into(),
            upload_backlogs: BTreeMap::new(),
            state_backlogs: BTreeMap::new(),
            mass_failures,
            push_unreliable: faults.move_ends(REPAIR_SECS),
            paths: RefCell::default(),
            inherited_knowledge: RefCell::default(),
        };
        model.upload_backlogs = HOSTS.map(|host| (host, model.upload_backlog(host))).into();
        model.state_backlogs =
            model.nodes.keys().map(|&node| (node, model.download_backlog(node, None))).collect();
        model.instances =
            history.instances.keys().map(|&port| (port, InstanceTruth::new(&model, port))).collect();
        model
    }

    /// Returns the times at which packets between two nodes are dropped, or their connections broken.
    pub(super) fn lossy_times(&self, node: Node, peer: Node) -> TimeSet {
        [PacketLoss, Degraded(node), Degraded(peer)]
            .into_iter()
            .map(|condition| self.history.times(condition))
            .collect()
    }

    pub(super) fn path(&self, observer: Node, owner: Node) -> Rc<GossipPath> {
        let mut paths = self.paths.borrow_mut();
        let path = paths.entry((observer, owner));
        Rc::clone(path.or_insert_with(|| Rc::new(GossipPath::new(self, observer, owner))))
    }

    pub(super) fn question(
        &self,
        observer: Node,
        request: Span,
        source: AnswerSource,
        about: QuestionSubject,
    ) -> Question {
        let incarnations = &self.nodes[&observer].incarnations;
        let incarnation =
            incarnations.partition_point(|incarnation| incarnation.process.start <= request.start);
        Question { observer, incarnation, source, about }
    }

    /// Returns whether the observer's catalogue was asked within a second of `request`, and either refused to answer
    /// or satisfied `condition` each time. Unlike other interfaces, it shows what the agent doubts.
    pub(super) fn catalog_always(
        &self,
        observer: Node,
        request: Span,
        condition: impl Fn(&BTreeMap<Port, ListedHealth>) -> bool,
    ) -> bool {
        let is_nearby = |lookup: &&Lookup| {
            lookup.observer == observer
                && lookup.interface == LookupInterface::HttpCatalog
                && (lookup.time.end - request.end).abs() < 1.0
        };
        let mut nearby = self.history.lookups.iter().filter(is_nearby).peekable();
        nearby.peek().is_some() && nearby.flat_map(|lookup| &lookup.answer).all(condition)
    }

    /// Returns whether one process answered a request to `observer`. A process
    /// answers for itself until it exits, also while it starts and stops.
    pub(super) fn is_under_test(&self, observer: Node, request: Span) -> bool {
        let timeline = &self.nodes[&observer];
        request.end <= self.history.ended_at && timeline.process.covers(request)
    }
}

fn deferred_cold_starts(history: &History, nodes: &BTreeMap<Node, NodeTimeline>, observer: Node) -> TimeSet {
    let (with_seeds, seedless): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|&(&node, _)| history.spans_for(Seedless(node)).is_empty());
    let joined: TimeSet = with_seeds.iter().map(|(_, timeline)| timeline.serving.clone()).collect();
    // A restarted agent without seeds answers at once, but is established only if it has met a member.
    let seedless_lives = seedless.iter().flat_map(|(_, timeline)| timeline.serving.spans());
    let established: TimeSet = seedless_lives
        .map(|life| Span { start: joined.first_stretch_end(life.start, PUSH_SECS), ..life })
        .chain(joined.spans())
        .collect();
    let separated = |peer: &NodeTimeline| peer.isolated.symmetric_difference(&nodes[&observer].isolated);
    let joining = |peer: &NodeTimeline| peer.running.minus(&peer.serving);
    let any_joining: TimeSet = nodes.values().map(joining).collect();
    let joining_within_reach: TimeSet =
        nodes.values().map(|peer| joining(peer).minus(&separated(peer))).collect();
    let serving_within_reach = nodes.values().map(|peer| peer.serving.minus(&separated(peer))).collect();
    let out_of_reach = established.intersection(&serving_within_reach).complement();
    established
        .complement()
        .spans()
        .filter(|gap| any_joining.contains(gap.start))
        .chain(out_of_reach.spans().filter(|gap| joining_within_reach.contains(gap.start)))
        .map(|gap| Span { end: gap.end.min(gap.start + LOST_MEMBER_WAIT_SECS), ..gap })
        .collect()
}

fn node_timelines(history: &History) -> BTreeMap<Node, NodeTimeline> {
    let mut answer_times: BTreeMap<_, _> = HOSTS.into_iter().map(|host| (host, Vec::new())).collect();
    for &condition in history.condition_spans.keys() {
        if let Process(node) = condition {
            answer_times.entry(node).or_default();
        }
    }
    for lookup in &history.lookups {
        if lookup.answer.is_ok() && LookupInterface::CLUSTER_WIDE.contains(&lookup.interface) {
            answer_times.entry(lookup.observer).or_default().push(lookup.time.end);
        }
    }
    answer_times.into_iter().map(|(node, times)| (node, NodeTimeline::new(history, node, &times))).collect()
}
