//! Compares what the nodes answer with what has happened to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
use std::time::Duration;

use tidings::services::LookupState;
use tokio::time::Instant;

use crate::cluster::name;
use crate::history::{History, Step};
use crate::process::{Answers, GAP, Names};

/// The time after which all nodes have noticed a fault or its end.
const SETTLING_TIME: Duration = Duration::from_secs(20);
/// The time within which a node notices that it is cut off.
const CUT_OFF_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Promise {
    /// Rule 1: a node that loses all other machines at once is cut off, and forgets none of them.
    CutOffNodeKnowsIt,
    /// Rule 1: a node that wakes does not take the keys of peers that still run.
    WakingNodeKeepsItsRing,
    /// Rule 2: a new run denies no instance or shared key that a running node had at its start.
    NoDenial,
    /// Rule 2: a node serves no store that consists only of recent writes.
    WholeStore,
    /// Rule 2: a node accepts writes and pushes exactly if it answers reads.
    WritesFollowReads,
    /// Rule 3: a member that restarts without its peers keeps serving.
    LoneRestartServes,
    /// Rule 4: a confirmed write is on another machine, if the cluster has one.
    SecondCopy,
    /// Rule 5: a run without saved state denies no count that a running node had at its start.
    CountsAreHandedOver,
    /// After healing, every wait ends, and all nodes have all instances, keys, counts and messages.
    Agreement,
}

#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub promise: Promise,
    description: String,
}

pub(crate) struct Checker {
    history: History,
    started_at: Instant,
    runs: BTreeMap<usize, Run>,
    disks: Vec<Disk>,
    unplugged: BTreeSet<u8>,
    /// The last start, stop, sleep or change of the network.
    changed_at: Instant,
    /// The last time at which a node slept or the network changed.
    disturbed_at: Instant,
    /// The keys that were written to an empty store, or restored. Every whole store has one of them.
    first_keys: Names,
    keys_by_machine: BTreeMap<u8, Names>,
    /// Whether a store may be damaged or partial.
    may_have_lost_store: bool,
    /// Every change of an answer, for comparing two runs and for debugging.
    pub trace: String,
}

/// What the checker knows about a running node.
struct Run {
    /// When the node started or last woke.
    awake_since: Instant,
    answers: Answers,
    answering_since: Option<Instant>,
    has_saved_state: bool,
    /// The nodes that this run cannot fail to find, with their answers at its start.
    witnesses: BTreeMap<usize, Answers>,
    /// When the node lost all other machines, and the nodes that it lost.
    lost_contact: Option<(Instant, Names)>,
    /// Whether the node was a member in its last run, and has been unable to reach any node in this one.
    is_lone_restart: bool,
    /// The node's writes that only another machine may confirm.
    guarded_keys: Names,
    /// The messages that the node has to get, with their publishers.
    owed_messages: BTreeMap<String, usize>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Disk {
    has_state: bool,
    /// Whether the last run had a whole store and a running peer when it ended.
    shows_membership: bool,
}

impl Checker {
    pub(crate) fn new(history: &History) -> Self {
        let now = Instant::now();
        Self {
            history: history.clone(),
            started_at: now,
            runs: BTreeMap::new(),
            disks: vec![Disk::default(); history.nodes.len()],
            unplugged: BTreeSet::new(),
            changed_at: now,
            disturbed_at: now - SETTLING_TIME,
            first_keys: Names::new(),
            keys_by_machine: BTreeMap::new(),
            may_have_lost_store: false,
            trace: String::new(),
        }
    }

    pub(crate) fn on_start(&mut self, node: usize, started_at: Instant) {
        let is_calm = self.unplugged.is_empty() && self.disturbed_at + SETTLING_TIME <= started_at;
        // A node finds its seeds, and is found by the peers that still take its last run for live.
        let is_witness = |other: usize, run: &Run| {
            let is_expected = run.answers.instances.as_ref().is_some_and(|nodes| nodes.contains(&name(node)));
            (other < self.history.seed_count || is_expected && !run.answers.is_cut_off())
                && run.answering_since.is_some_and(|since| since + SETTLING_TIME <= started_at)
        };
        let witnesses = self.runs.iter().filter(|(other, run)| is_calm && is_witness(**other, run));
        let run = Run {
            awake_since: started_at,
            answers: Answers::default(),
            answering_since: None,
            has_saved_state: self.disks[node].has_state,
            witnesses: witnesses.map(|(other, run)| (*other, run.answers.clone())).collect(),
            lost_contact: None,
            is_lone_restart: self.disks[node].shows_membership,
            guarded_keys: Names::new(),
            owed_messages: BTreeMap::new(),
        };
        self.runs.insert(node, run);
        self.note_change(Step::Start(node));
    }

    /// Takes in a step that is about to happen, or has just happened.
    pub(crate) fn on_step(&mut self, step: Step) {
        let contacts: BTreeMap<_, _> =
            self.runs.keys().map(|&node| (node, self.settled_neighbours(node))).collect();
        match step {
            Step::Crash(node) | Step::Leave(node) => {
                let has_state = self.history.nodes[node].has_disk;
                let is_whole = self.runs.remove(&node).is_some_and(|run| run.answers.keys.is_some());
                let shows_membership = has_state && is_whole && !contacts[&node].is_empty();
                self.disks[node] = Disk { has_state, shows_membership };
                for run in self.runs.values_mut() {
                    run.witnesses.remove(&node);
                    run.owed_messages.retain(|_, publisher| *publisher != node);
                }
                // A node that is still downloading may be left with a part.
                self.may_have_lost_store |= self.runs.values().any(|run| run.answers.keys.is_none());
            }
            Step::Unplug(node) => drop(self.unplugged.insert(self.machine(node))),
            Step::Heal => self.unplugged.clear(),
            Step::LoseDisk(node) => self.disks[node] = Disk::default(),
            Step::RestoreDisk(node) => self.disks[node].shows_membership = false,
            Step::DamageStore(node) => {
                self.disks[node].shows_membership = false;
                self.may_have_lost_store = true;
            }
            _ => {}
        }
        if matches!(step, Step::Sleep(_) | Step::Unplug(_) | Step::Heal | Step::Found(_)) {
            self.disturbed_at = Instant::now();
            self.runs.values_mut().for_each(|run| run.witnesses.clear());
        }
        if matches!(step, Step::Crash(_) | Step::Unplug(_)) {
            for (node, mut lost) in contacts {
                lost.retain(|peer| self.is_remote(node, peer));
                if !lost.is_empty() && !self.reaches_other_machine(node) {
                    self.runs.entry(node).and_modify(|run| run.lost_contact = Some((Instant::now(), lost)));
                }
            }
        }
        self.note_change(step);
    }

    /// Drops the expectations that rested on a node's isolation.
    fn note_change(&mut self, step: Step) {
        self.changed_at = Instant::now();
        let _ = writeln!(self.trace, "{:7.1?} {step:?}", self.started_at.elapsed());
        for node in Vec::from_iter(self.runs.keys().copied()) {
            let has_contact = self.reaches_other_machine(node) || matches!(step, Step::Remove { .. });
            let has_neighbour = self.neighbours(node).next().is_some();
            let run = self.runs.get_mut(&node).unwrap();
            run.lost_contact.take_if(|_| has_contact);
            run.is_lone_restart &= !has_neighbour;
            if matches!(step, Step::Leave(_) | Step::Remove { .. }) {
                run.guarded_keys.clear();
            }
        }
    }

    pub(crate) fn on_wake(
        &mut self,
        node: usize,
        expected_ring: &Names,
        ring: &Names,
    ) -> Result<(), Violation> {
        self.on_step(Step::Sleep(node));
        self.runs.get_mut(&node).unwrap().awake_since = Instant::now();
        let Some(peer) = expected_ring.difference(ring).next() else { return Ok(()) };
        self.violation(Promise::WakingNodeKeepsItsRing, format_args!("n{node} takes the keys of {peer}"))
    }

    /// Takes in a write or a push that began at `began_at`, after which the node has `stored_keys`.
    pub(crate) fn on_write(
        &mut self,
        node: usize,
        key: &str,
        is_accepted: bool,
        began_at: Instant,
        stored_keys: &Names,
    ) -> Result<(), Violation> {
        let has_other_machine = self.settled_neighbours(node).iter().any(|peer| self.is_remote(node, peer));
        let run = self.runs.get_mut(&node).unwrap();
        if is_accepted && (has_other_machine || run.lost_contact.is_some()) {
            run.guarded_keys.insert(key.to_owned());
        }
        let answers_reads = run.answers.keys.is_some();
        if is_accepted && stored_keys.len() == 1 {
            self.first_keys.insert(key.to_owned());
        }
        // A node that is not ready may become so while the write waits.
        if is_accepted == answers_reads || is_accepted && Instant::now() > began_at {
            return Ok(());
        }
        let verb = if is_accepted { "accepts" } else { "refuses" };
        self.violation(Promise::WritesFollowReads, format_args!("n{node} {verb} {key}"))
    }

    pub(crate) fn on_restore(&mut self, key: &str) {
        self.first_keys.insert(key.to_owned());
    }

    pub(crate) fn on_publish(&mut self, publisher: usize, message: &str) {
        let mut subscribers = self.settled_neighbours(publisher);
        subscribers.insert(name(publisher));
        for (_, run) in self.runs.iter_mut().filter(|(node, _)| subscribers.contains(&name(**node))) {
            run.owed_messages.insert(message.to_owned(), publisher);
        }
    }

    /// Checks the answers of the nodes that are awake.
    pub(crate) fn check(&mut self, all_answers: Vec<(usize, Answers)>) -> Result<(), Violation> {
        let nodes = Vec::from_iter(all_answers.iter().map(|(node, _)| *node));
        for (node, answers) in all_answers {
            self.keys_by_machine
                .entry(self.machine(node))
                .or_default()
                .extend(answers.stored_keys.iter().cloned());
            let run = self.runs.get_mut(&node).unwrap();
            if answers.instances.is_some() {
                run.answering_since.get_or_insert_with(Instant::now);
            }
            if answers != run.answers {
                let _ = writeln!(self.trace, "{:7.1?}   n{node} {answers:?}", self.started_at.elapsed());
                run.answers = answers;
            }
        }
        for node in nodes {
            self.check_contact(node)?;
            self.check_denials(node)?;
            self.check_store(node)?;
        }
        Ok(())
    }

    fn check_contact(&self, node: usize) -> Result<(), Violation> {
        let Run { answers, lost_contact, is_lone_restart, awake_since, .. } = &self.runs[&node];
        if let Some((since, lost)) = lost_contact
            && since.elapsed() >= CUT_OFF_TIME
            && !(answers.is_cut_off() && answers.members.is_superset(lost))
        {
            let Answers { state, members, .. } = answers;
            let description =
                format_args!("n{node} has lost {lost:?}, but is {state:?} and knows {members:?}");
            return self.violation(Promise::CutOffNodeKnowsIt, description);
        }
        if *is_lone_restart
            && awake_since.elapsed() >= CUT_OFF_TIME
            && (answers.keys.is_none() || answers.counts.is_none())
        {
            return self.violation(Promise::LoneRestartServes, format_args!("n{node} answers {answers:?}"));
        }
        Ok(())
    }

    fn check_denials(&self, node: usize) -> Result<(), Violation> {
        let Run { answers, witnesses, has_saved_state, .. } = &self.runs[&node];
        for (&witness, known) in witnesses.iter().filter(|_| !answers.is_flagged()) {
            let instance = Some(Names::from([name(witness)]));
            let counts = if *has_saved_state { &None } else { &known.counts };
            for (promise, expected, found) in [
                (Promise::NoDenial, &instance, &answers.instances),
                (Promise::NoDenial, &known.keys, &answers.keys),
                (Promise::CountsAreHandedOver, counts, &answers.counts),
            ] {
                if let Some((expected, found)) = expected.as_ref().zip(found.as_ref())
                    && let Some(denied) = expected.difference(found).next()
                {
                    return self
                        .violation(promise, format_args!("n{node} denies {denied}, which n{witness} has"));
                }
            }
        }
        Ok(())
    }

    fn check_store(&self, node: usize) -> Result<(), Violation> {
        let Run { answers, guarded_keys, .. } = &self.runs[&node];
        if let Some(keys) =
            answers.keys.as_ref().filter(|keys| !keys.is_empty() && keys.is_disjoint(&self.first_keys))
        {
            return self.violation(Promise::WholeStore, format_args!("n{node} serves only {keys:?}"));
        }
        for key in answers.confirmed_keys.intersection(guarded_keys) {
            let mut others =
                self.keys_by_machine.iter().filter(|(machine, _)| **machine != self.machine(node));
            if !others.any(|(_, keys)| keys.contains(key)) {
                return self
                    .violation(Promise::SecondCopy, format_args!("only the machine of n{node} has {key}"));
            }
        }
        Ok(())
    }

    /// Returns whether the nodes are right to wait for a restore, because none may have a whole store.
    pub(crate) fn may_need_restore(&self) -> bool {
        self.may_have_lost_store && self.runs.values().all(|run| run.answers.keys.is_none())
    }

    pub(crate) fn check_agreement(&self) -> Result<(), Violation> {
        let all_nodes = Some(self.runs.keys().copied().map(name).collect());
        let first = &self.runs[&0].answers;
        for (node, Run { answers, owed_messages, .. }) in &self.runs {
            let has_messages = answers.messages.contains(GAP)
                || owed_messages.keys().all(|message| answers.messages.contains(message));
            if answers.state != LookupState::Normal
                || answers.instances != all_nodes
                || answers.keys.is_none()
                || answers.counts.is_none()
                || (&answers.keys, &answers.counts) != (&first.keys, &first.counts)
                || !has_messages
            {
                return self.violation(
                    Promise::Agreement,
                    format_args!("n{node} has {answers:?}, and n0 {first:?}"),
                );
            }
        }
        Ok(())
    }

    /// Returns the nodes that `node` reaches and routes to, unless something has just changed.
    pub(crate) fn settled_neighbours(&self, node: usize) -> Names {
        let routed = self.runs[&node]
            .answers
            .instances
            .as_ref()
            .filter(|_| self.changed_at.elapsed() >= SETTLING_TIME);
        self.neighbours(node)
            .map(name)
            .filter(|peer| routed.is_some_and(|nodes| nodes.contains(peer)))
            .collect()
    }

    fn neighbours(&self, node: usize) -> impl Iterator<Item = usize> {
        self.runs.keys().copied().filter(move |&other| {
            let machines = [self.machine(node), self.machine(other)];
            other != node
                && (machines[0] == machines[1] || !machines.iter().any(|one| self.unplugged.contains(one)))
        })
    }

    fn reaches_other_machine(&self, node: usize) -> bool {
        self.neighbours(node).any(|other| self.machine(other) != self.machine(node))
    }

    fn is_remote(&self, node: usize, peer: &str) -> bool {
        (0..self.disks.len()).any(|other| name(other) == peer && self.machine(other) != self.machine(node))
    }

    fn machine(&self, node: usize) -> u8 {
        self.history.nodes[node].machine
    }

    fn violation(&self, promise: Promise, description: fmt::Arguments<'_>) -> Result<(), Violation> {
        Err(Violation {
            promise,
            description: format!("after {:.1?}, {description}", self.started_at.elapsed()),
        })
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.promise, self.description)
    }
}
