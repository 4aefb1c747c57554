//! The steps of a scenario: what happens at a moment, or for a while.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::span;
use crate::{DiskAfterCrash, NodeIndex};
use crate::{LinkFault, Links, PerMille, Rule, StreamFault};

/// Something that happens in a scenario.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// When it happens first.
    #[serde(with = "span")]
    pub at: Duration,
    /// For how long it lasts each time, if it can last. By default, it lasts to the end of the chaos.
    #[serde(default, rename = "for", with = "lasting", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<Duration>,
    /// The time from one repetition to the next. A step of the chaos is repeated to the end of the chaos, and a write
    /// of the load to the end of the load.
    #[serde(default, with = "lasting", skip_serializing_if = "Option::is_none")]
    pub every: Option<Duration>,
    /// What happens.
    #[serde(flatten)]
    pub action: Action,
}

impl Step {
    /// All times at which it happens before `end`.
    pub(super) fn occurrence_times(&self, end: Duration) -> impl Iterator<Item = Duration> + use<> {
        let every = self.every.filter(|every| !every.is_zero());
        let next = move |at: &Duration| Some(*at + every?).filter(|at| *at < end);
        std::iter::successors(Some(self.at), next)
    }
}

/// What happens in a step. Nodes are numbered from 0 in the order of their first start. If a node is down, or is up
/// already, the step does nothing. The outcome of a run lists the steps that never did anything. Shares are from 0 to 1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
#[allow(missing_docs)] // A field is what its action says.
pub enum Action {
    /// A node sets a key, to `value` or to a value of `bytes` bytes.
    Set { node: usize, key: String, value: Option<String>, bytes: Option<usize> },
    /// A node sets several keys in one version.
    SetMany { node: usize, keys: Vec<String>, bytes: Option<usize> },
    /// A node sets a key until `ttl` is over, or, if the value is ephemeral, until the node's incarnation ends.
    SetFor {
        node: usize,
        key: String,
        #[serde(default, with = "lasting", skip_serializing_if = "Option::is_none")]
        ttl: Option<Duration>,
        #[serde(default)]
        ephemeral: bool,
    },
    /// A node deletes a key.
    Delete { node: usize, key: String },
    /// A node asks an owner to set a key, or to delete it. `expected` says which write the key has to show. The node
    /// waits for the answer for `wait`.
    Request {
        node: usize,
        owner: usize,
        key: String,
        #[serde(default)]
        delete: bool,
        #[serde(default)]
        expected: WritePrecondition,
        #[serde(default, with = "lasting", skip_serializing_if = "Option::is_none")]
        ttl: Option<Duration>,
        #[serde(default)]
        ephemeral: bool,
        #[serde(with = "span")]
        wait: Duration,
    },
    /// A node publishes a message of `bytes` bytes on a topic.
    Publish { node: usize, topic: String, bytes: Option<usize> },
    /// A reader at a node gets what is published on a topic from now on, and what was published in the last `since`. It is
    /// gone when the node crashes, unless it moves.
    Subscribe {
        node: usize,
        topic: String,
        #[serde(default, with = "lasting", skip_serializing_if = "Option::is_none")]
        since: Option<Duration>,
    },
    /// All readers that are at a node, or were when it crashed, go on at another one.
    MoveSubscribers { node: usize, to: usize },
    /// A node leaves.
    Leave { node: usize },
    /// A node crashes. It starts again at the end of the chaos, unless it `stays` down.
    Crash {
        node: usize,
        #[serde(default)]
        stays: bool,
    },
    /// A node that is down starts again.
    Restart { node: usize, disk: DiskAfterCrash },
    /// All nodes crash, and start again within a span.
    MassRestart {
        disk: DiskAfterCrash,
        #[serde(with = "span")]
        within: Duration,
    },
    /// A node stands still as long as the step lasts. Datagrams for it wait, or are lost if `lossy` is true.
    Pause { node: usize, lossy: bool },
    /// A node takes `work` for each message.
    Slow {
        node: usize,
        #[serde(with = "span")]
        work: Duration,
    },
    /// Something else takes the processors, and leaves the nodes this share of them. All nodes run on one host, which has
    /// four times what they need at rest.
    Overload { left: f64 },
    /// The wall clock of a node jumps by `by` seconds.
    Clock { node: usize, by: i64 },
    /// All saves of a node fail.
    BreakDisk { node: usize },
    /// A new node joins.
    Join {},
    /// A new node joins whose `max_bytes` is `bytes`. At the end of the chaos, it restarts with the limit of the others.
    JoinWithLimit { bytes: NonZeroU32 },
    /// The node `by` removes another one, which it takes for gone.
    Remove { node: usize, by: usize },
    /// Another process starts elsewhere under the name of a node.
    Namesake { node: usize },
    /// Two nodes start again at each other's addresses.
    Swap { one: usize, other: usize },
    /// A node crashes, and a node of another cluster starts at its address. The seeds of that node are the nodes of
    /// this cluster.
    Stranger { node: usize },
    /// A node crashes for good, and a new node of this cluster starts at its address under another name.
    Successor { node: usize },
    /// `count` new nodes join, and crash for good after `lifetime`, like short-lived pods.
    Wave {
        count: usize,
        #[serde(with = "span")]
        lifetime: Duration,
    },
    /// A share of all datagrams is lost.
    Loss { share: f64 },
    /// A share of the datagrams of some nodes is lost: those that they send, those that are sent to them, or both.
    LossAt {
        nodes: Vec<usize>,
        share: f64,
        #[serde(default)]
        way: LossDirection,
    },
    /// Losses come in bursts.
    Bursts { begins: f64, ends: f64, loss: f64 },
    /// A share of all datagrams arrives twice.
    Duplicates { share: f64 },
    /// A share of all datagrams is held back.
    Hold {
        share: f64,
        #[serde(with = "span")]
        most: Duration,
    },
    /// A share of all datagrams is damaged.
    Damage { share: f64 },
    /// Datagrams of more bytes are lost.
    Largest { bytes: usize },
    /// Each link carries this many bytes per second.
    Bandwidth { bytes: NonZeroU32 },
    /// Nodes on different sides cannot reach each other. A node on no side is a bridge, which reaches all.
    Split { sides: Vec<Vec<usize>> },
    /// Nothing gets from the nodes in `from` to those in `to`. The way back is open.
    OneWay { from: Vec<usize>, to: Vec<usize> },
    /// Each node reaches only the nodes that are at most `reach` places away on the ring of all nodes.
    Ring { reach: usize },
    /// Streams fail.
    Streams { fault: StreamFaultKind },
}

/// Which write a key has to show before an owner grants a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WritePrecondition {
    /// Any write, or none.
    #[default]
    Any,
    /// The write that the requester sees. If it sees none, any write.
    Seen,
    /// A write that never was.
    Never,
}

/// Which datagrams of a node are lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LossDirection {
    /// Both those that it sends and those that are sent to it.
    #[default]
    Both,
    /// Those that it sends.
    Out,
    /// Those that are sent to it.
    In,
}

/// What goes wrong with streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StreamFaultKind {
    /// No stream can be opened.
    Refused,
    /// Nothing comes through.
    Stalled,
    /// They are slow.
    Slow,
    /// They break after the first message.
    Cut,
}

impl StreamFaultKind {
    pub(super) fn to_stream_fault(self) -> StreamFault {
        match self {
            Self::Refused => StreamFault::Refused,
            Self::Stalled => StreamFault::Stalled,
            Self::Slow => StreamFault::Slow(Duration::from_millis(700)),
            Self::Cut => StreamFault::Broken(1),
        }
    }
}

impl Action {
    /// All names that [`name`](Self::name) can return.
    pub const NAMES: [&'static str; 46] = [
        "broken disks",
        "bursts of losses",
        "clock jumps ahead",
        "clock jumps back",
        "corruptions",
        "crashes",
        "cut streams",
        "deletes",
        "duplications",
        "joins",
        "joins with a lower limit",
        "leaves",
        "losses",
        "lossy nodes",
        "mass restarts",
        "moves of subscribers",
        "name clashes",
        "one-way links",
        "overloads",
        "pauses",
        "publications",
        "refused streams",
        "reorderings",
        "removals",
        "requests",
        "restarts with a disk",
        "restarts with a stale disk",
        "restarts with a torn disk",
        "restarts with collected tombstones",
        "restarts without a disk",
        "reused addresses",
        "ring partitions",
        "sets",
        "sets for a time",
        "sets of several keys",
        "slow links",
        "slow nodes",
        "slow streams",
        "small paths",
        "splits",
        "splits into many",
        "stalled streams",
        "subscriptions",
        "successors",
        "swapped addresses",
        "waves of short-lived nodes",
    ];

    /// The name of the action in the coverage of a campaign.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Set { .. } => "sets",
            Self::SetMany { .. } => "sets of several keys",
            Self::SetFor { .. } => "sets for a time",
            Self::Delete { .. } => "deletes",
            Self::Request { .. } => "requests",
            Self::Publish { .. } => "publications",
            Self::Subscribe { .. } => "subscriptions",
            Self::MoveSubscribers { .. } => "moves of subscribers",
            Self::Leave { .. } => "leaves",
            Self::Crash { .. } => "crashes",
            Self::Restart { disk: DiskAfterCrash::Kept, .. } => "restarts with a disk",
            Self::Restart { disk: DiskAfterCrash::Lost, .. } => "restarts without a disk",
            Self::Restart { disk: DiskAfterCrash::Torn, .. } => "restarts with a torn disk",
            Self::Restart { disk: DiskAfterCrash::Stale, .. } => "restarts with a stale disk",
            Self::Restart { disk: DiskAfterCrash::Collected, .. } => "restarts with collected tombstones",
            Self::MassRestart { .. } => "mass restarts",
            Self::Pause { .. } => "pauses",
            Self::Slow { .. } => "slow nodes",
            Self::Overload { .. } => "overloads",
            Self::Clock { by, .. } if *by < 0 => "clock jumps back",
            Self::Clock { .. } => "clock jumps ahead",
            Self::BreakDisk { .. } => "broken disks",
            Self::Join {} => "joins",
            Self::JoinWithLimit { .. } => "joins with a lower limit",
            Self::Remove { .. } => "removals",
            Self::Namesake { .. } => "name clashes",
            Self::Swap { .. } => "swapped addresses",
            Self::Stranger { .. } => "reused addresses",
            Self::Successor { .. } => "successors",
            Self::Wave { .. } => "waves of short-lived nodes",
            Self::Loss { .. } => "losses",
            Self::LossAt { .. } => "lossy nodes",
            Self::Bursts { .. } => "bursts of losses",
            Self::Duplicates { .. } => "duplications",
            Self::Hold { .. } => "reorderings",
            Self::Damage { .. } => "corruptions",
            Self::Largest { .. } => "small paths",
            Self::Bandwidth { .. } => "slow links",
            Self::Split { sides } if sides.len() > 2 => "splits into many",
            Self::Split { .. } => "splits",
            Self::OneWay { .. } => "one-way links",
            Self::Ring { .. } => "ring partitions",
            Self::Streams { fault: StreamFaultKind::Refused } => "refused streams",
            Self::Streams { fault: StreamFaultKind::Stalled } => "stalled streams",
            Self::Streams { fault: StreamFaultKind::Slow } => "slow streams",
            Self::Streams { fault: StreamFaultKind::Cut } => "cut streams",
        }
    }
}

impl Action {
    /// The rules that it brings to a cluster that begins with `nodes` nodes. There are none if it concerns nodes, not
    /// links.
    pub(super) fn link_rules(&self, nodes: usize) -> Vec<Rule> {
        let on_all = |trouble| vec![Rule { links: Links::All, trouble }];
        let cut = |links| Rule { links, trouble: LinkFault::Cut };
        let places = |nodes: &[usize]| nodes.iter().copied().map(NodeIndex).collect::<Vec<_>>();
        match self {
            Self::Loss { share: lost } => on_all(LinkFault::Loss(to_per_mille(*lost))),
            Self::LossAt { nodes: lossy, share: lost, way } => {
                let lossy = places(lossy);
                let trouble = LinkFault::Loss(to_per_mille(*lost));
                let out = Rule { links: Links::FromAny(lossy.iter().copied().collect()), trouble };
                let back = Rule { links: Links::ToAny(lossy.into_iter().collect()), trouble };
                match way {
                    LossDirection::Both => vec![out, back],
                    LossDirection::Out => vec![out],
                    LossDirection::In => vec![back],
                }
            }
            Self::Bursts { begins, ends, loss } => {
                let begins = to_per_mille(*begins);
                let ends = to_per_mille(*ends);
                let loss = to_per_mille(*loss);
                on_all(LinkFault::Bursts { begins, ends, loss })
            }
            Self::Duplicates { share: twice } => on_all(LinkFault::Duplicates(to_per_mille(*twice))),
            Self::Hold { share: held, most } => {
                on_all(LinkFault::Hold { share: to_per_mille(*held), most: *most })
            }
            Self::Damage { share: damaged } => on_all(LinkFault::Damage(to_per_mille(*damaged))),
            Self::Largest { bytes } => on_all(LinkFault::Largest(*bytes)),
            // The network itself limits the bandwidth. This rule only tells the checker that all links are in trouble.
            Self::Bandwidth { .. } => on_all(LinkFault::Loss(PerMille(0))),
            Self::Streams { fault } => on_all(LinkFault::Streams(fault.to_stream_fault())),
            Self::OneWay { from, to } => vec![cut(Links::from_to(places(from), places(to)))],
            Self::Ring { reach } => vec![cut(Links::BeyondRing { reach: *reach, nodes })],
            Self::Split { sides } => {
                let others = |one: usize| sides.iter().skip(one + 1).flat_map(|side| places(side));
                let side = |(one, side): (usize, &Vec<usize>)| cut(Links::between(places(side), others(one)));
                sides.iter().enumerate().map(side).collect()
            }
            Self::Set { .. } | Self::SetMany { .. } | Self::SetFor { .. } => Vec::new(),
            Self::Delete { .. } | Self::Request { .. } | Self::Leave { .. } => Vec::new(),
            Self::Publish { .. } | Self::Subscribe { .. } | Self::MoveSubscribers { .. } => Vec::new(),
            Self::Crash { .. } | Self::Restart { .. } | Self::MassRestart { .. } | Self::Pause { .. } => {
                Vec::new()
            }
            Self::Slow { .. } | Self::Clock { .. } | Self::BreakDisk { .. } | Self::Join {} => Vec::new(),
            Self::Overload { .. } | Self::Successor { .. } | Self::Wave { .. } => Vec::new(),
            Self::JoinWithLimit { .. } => Vec::new(),
            Self::Namesake { .. } | Self::Swap { .. } | Self::Stranger { .. } | Self::Remove { .. } => {
                Vec::new()
            }
        }
    }
}

impl Action {
    /// How many bytes the node at `place` writes by it.
    pub(super) fn bytes_written_by(&self, place: NodeIndex) -> usize {
        if let Self::Set { node, bytes, .. } = self
            && *node == place.0
        {
            return bytes.unwrap_or(8);
        }
        if let Self::Publish { node, bytes, .. } = self
            && *node == place.0
        {
            return bytes.unwrap_or(8);
        }
        if let Self::SetMany { node, keys, bytes } = self
            && *node == place.0
        {
            return keys.len() * bytes.unwrap_or(8);
        }
        0
    }

    /// Whether it may leave nodes without a way to each other, if each of them has only a few neighbours.
    #[must_use]
    pub fn may_disconnect_topology(&self) -> bool {
        let stays = if let Self::Crash { stays, .. } = self { *stays } else { false };
        // Neighbours are known by their addresses.
        let moves = matches!(self, Self::Swap { .. } | Self::Successor { .. });
        let joins = self.is_join() || matches!(self, Self::Namesake { .. } | Self::Wave { .. });
        stays || moves || joins || matches!(self, Self::Leave { .. })
    }

    pub(super) fn is_join(&self) -> bool {
        matches!(self, Self::Join {} | Self::JoinWithLimit { .. })
    }

    /// How many nodes the action adds to the simulation.
    pub(super) fn added_nodes(&self) -> usize {
        if let Self::Wave { count, .. } = self {
            return *count;
        }
        let replaces = matches!(self, Self::Namesake { .. } | Self::Stranger { .. } | Self::Successor { .. });
        usize::from(self.is_join() || replaces)
    }

    /// Whether it can last for a while.
    pub(super) fn can_have_duration(&self) -> bool {
        let ends =
            matches!(self, Self::Leave { .. } | Self::Crash { .. } | Self::Swap { .. } | Self::Remove { .. });
        let starts = matches!(self, Self::Restart { .. } | Self::MassRestart { .. } | Self::Clock { .. });
        let reads = matches!(self, Self::Subscribe { .. } | Self::MoveSubscribers { .. });
        !(self.is_write() || self.added_nodes() > 0 || ends || starts || reads)
    }

    /// All nodes that it names.
    pub(super) fn referenced_nodes(&self) -> Vec<usize> {
        match self {
            Self::Set { node, .. } | Self::SetMany { node, .. } | Self::Delete { node, .. } => vec![*node],
            Self::SetFor { node, .. } | Self::Successor { node } => vec![*node],
            Self::Leave { node } | Self::Crash { node, .. } | Self::Restart { node, .. } => vec![*node],
            Self::Pause { node, .. } | Self::Slow { node, .. } | Self::Clock { node, .. } => vec![*node],
            Self::BreakDisk { node } | Self::Namesake { node } | Self::Stranger { node } => vec![*node],
            Self::Swap { one, other } | Self::Remove { node: one, by: other } => vec![*one, *other],
            Self::Request { node, owner, .. } => vec![*node, *owner],
            Self::Publish { node, .. } | Self::Subscribe { node, .. } => vec![*node],
            Self::MoveSubscribers { node, to } => vec![*node, *to],
            Self::Split { sides } => sides.concat(),
            Self::OneWay { from, to } => [from.as_slice(), to].concat(),
            Self::LossAt { nodes, .. } => nodes.clone(),
            Self::MassRestart { .. } | Self::Join {} | Self::Loss { .. } | Self::Bursts { .. } => Vec::new(),
            Self::Duplicates { .. } | Self::Hold { .. } | Self::Damage { .. } => Vec::new(),
            Self::Largest { .. } | Self::Ring { .. } | Self::Streams { .. } => Vec::new(),
            Self::Overload { .. } | Self::Bandwidth { .. } | Self::JoinWithLimit { .. } => Vec::new(),
            Self::Wave { .. } => Vec::new(),
        }
    }

    /// Whether it writes or publishes, or asks another node to write.
    #[must_use]
    pub fn is_write(&self) -> bool {
        let sets = matches!(self, Self::Set { .. } | Self::SetMany { .. } | Self::SetFor { .. });
        sets || matches!(self, Self::Delete { .. } | Self::Request { .. } | Self::Publish { .. })
    }

    /// Whether it gives no reason to convict a running node, if datagrams are held back for `short` at most.
    pub(super) fn cannot_cause_false_conviction(&self, short: Duration) -> bool {
        let loses = if let Self::Loss { share } = self { *share } else { 1.0 };
        let holds = if let Self::Hold { most, .. } = self { *most } else { Duration::MAX };
        let ends = matches!(self, Self::Leave { .. } | Self::Crash { .. } | Self::Restart { .. });
        let is_beside = matches!(self, Self::Join {} | Self::Duplicates { .. } | Self::Streams { .. });
        let reads = matches!(self, Self::Subscribe { .. } | Self::MoveSubscribers { .. });
        let churns = matches!(self, Self::Successor { .. } | Self::Wave { .. });
        self.is_write() || reads || ends || churns || is_beside || loses <= 0.1 || holds <= short
    }

    /// Whether it delays no messages.
    pub(super) fn adds_no_delay(&self) -> bool {
        !matches!(self, Self::Hold { .. } | Self::Pause { .. } | Self::Slow { .. } | Self::Overload { .. })
            && !matches!(self, Self::Bandwidth { .. })
    }
}

/// A share in thousandths, as the network takes it.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // It is cut to its range.
fn to_per_mille(part: f64) -> PerMille {
    PerMille((part.clamp(0.0, 1.0) * 1_000.0) as u16)
}

mod lasting {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    use super::span;

    pub(super) fn serialize<S: Serializer>(lasts: &Option<Duration>, out: S) -> Result<S::Ok, S::Error> {
        span::serialize(&lasts.unwrap_or_default(), out)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Duration>, D::Error> {
        span::deserialize(input).map(Some)
    }
}
