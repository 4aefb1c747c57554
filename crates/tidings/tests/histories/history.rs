//! What a history consists of, how a seed generates one, and how a failing one is reduced.

use std::fmt;

use tidings_core::Rng;

/// The nodes of a cluster, and what happens to them. Nodes are called `n0`, `n1` and so on.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    pub nodes: Vec<NodeSpec>,
    /// Every node has the first so many nodes as its seeds.
    pub seed_count: usize,
    pub delay_millis: u64,
    pub steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeSpec {
    pub machine: u8,
    pub has_disk: bool,
}

/// An event at a node. A step that is impossible, such as a write at a stopped node, does nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    Start(usize),
    Crash(usize),
    Leave(usize),
    /// Pauses the node for eight seconds.
    Sleep(usize),
    /// Disconnects the node's machine.
    Unplug(usize),
    Heal,
    LoseDisk(usize),
    BackUpDisk(usize),
    RestoreDisk(usize),
    DamageStore(usize),
    /// Moves the node's clock for its next start.
    ShiftClock {
        node: usize,
        minutes: i64,
    },
    Remove {
        at: usize,
        node: usize,
    },
    Found(usize),
    Write(usize),
    /// Imports a key, as a deployment does.
    Push(usize),
    Count {
        node: usize,
        counters: usize,
    },
    Publish(usize),
    Wait {
        millis: u64,
    },
}

impl History {
    pub(crate) fn generate(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let node_count = 2 + rng.random_below(4);
        let mut machine = 0;
        let mut nodes = Vec::new();
        for _ in 0..node_count {
            machine += u8::from(nodes.is_empty() || rng.random_ratio(2, 3));
            nodes.push(NodeSpec { machine, has_disk: rng.random_ratio(2, 3) });
        }
        // A seed that starts late is silent until then.
        let mut steps = Vec::from_iter((0..node_count).filter(|_| rng.random_ratio(9, 10)).map(Step::Start));
        steps.push(Step::Wait { millis: 25_000 });
        for _ in 0..4 + rng.random_below(10) {
            steps.extend(random_episode(&mut rng, node_count));
            steps.push(random_wait(&mut rng));
        }
        let seed_count = 1 + rng.random_below(node_count);
        Self { nodes, seed_count, delay_millis: *rng.pick(&[0, 1, 20, 100]).unwrap(), steps }
    }

    /// Drops every step without which the history still `fails`.
    pub(crate) fn reduce(mut self, fails: impl Fn(&Self) -> bool) -> Self {
        loop {
            let step_count = self.steps.len();
            for index in (0..step_count).rev() {
                let mut shorter = self.clone();
                shorter.steps.remove(index);
                if fails(&shorter) {
                    self = shorter;
                }
            }
            if self.steps.len() == step_count {
                return self;
            }
        }
    }
}

fn random_wait(rng: &mut Rng) -> Step {
    Step::Wait { millis: *rng.pick(&[0, 100, 300, 1_000, 3_000, 12_000, 25_000, 25_000, 70_000]).unwrap() }
}

fn random_episode(rng: &mut Rng, node_count: usize) -> Vec<Step> {
    let node = rng.random_below(node_count);
    let other = rng.random_below(node_count);
    let stop = if rng.random_ratio(1, 2) { Step::Crash(node) } else { Step::Leave(node) };
    let restart = |change| vec![stop, change, Step::Start(node)];
    match rng.random_below(25) {
        0..=3 => vec![Step::Write(node), Step::Publish(node)],
        4 => vec![Step::Push(node)],
        5..=6 => vec![Step::Count { node, counters: *rng.pick(&[1, 1, 1, 200]).unwrap() }],
        7..=9 => restart(random_wait(rng)),
        10 => restart(Step::LoseDisk(node)),
        11 => restart(Step::RestoreDisk(node)),
        12 => restart(Step::DamageStore(node)),
        13 => restart(Step::ShiftClock { node, minutes: *rng.pick(&[-90, -1, 1, 90]).unwrap() }),
        14 => vec![stop, Step::BackUpDisk(node), Step::Start(node)],
        15 => vec![stop],
        16 => vec![Step::Start(node)],
        17 => vec![Step::Sleep(node)],
        18..=19 => vec![Step::Unplug(node)],
        20 => vec![Step::Heal],
        21 => vec![stop, random_wait(rng), Step::Remove { at: other, node }],
        22 => vec![Step::Found(node)],
        // The only source of a new node fails during the download.
        23 => vec![
            Step::Write(other),
            Step::Crash(node),
            Step::LoseDisk(node),
            Step::Start(node),
            Step::Crash(other),
            Step::Wait { millis: 25_000 },
            Step::Remove { at: node, node: other },
        ],
        _ => (0..node_count).map(Step::Crash).chain([Step::Start(node)]).collect(),
    }
}

impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, NodeSpec { machine, has_disk }) in self.nodes.iter().enumerate() {
            let disk = if *has_disk { "has a disk" } else { "has no disk" };
            let role = if index < self.seed_count { ", and is a seed" } else { "" };
            writeln!(f, "  n{index} runs on machine {machine}, {disk}{role}")?;
        }
        writeln!(f, "  datagrams take {} ms", self.delay_millis)?;
        self.steps.iter().try_for_each(|step| writeln!(f, "  {step:?}"))
    }
}
