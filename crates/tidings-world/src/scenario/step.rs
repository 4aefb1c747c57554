//! The steps of a scenario, and the actions that they perform: writes, node faults and network faults.
//!
//! These types define the `[[step]]` tables of a scenario file. The methods of [`Action`] classify actions
//! for validation and for the checker's assumptions.

use std::num::NonZeroU32;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::serde_duration;
use crate::checker::LinkEffect;
use crate::{DiskAfterCrash, NodeIndex};
use crate::{LinkFault, Links, PerMille, Rule, StreamFault};

/// An action in a scenario, together with its start time, duration and repetition.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// When the action first happens, measured from the start of the simulation.
    #[serde(with = "serde_duration")]
    pub at: Duration,
    /// How long each occurrence of a fault lasts. `None` means until the end of the fault phase.
    /// Instantaneous actions have no duration.
    #[serde(
        default,
        rename = "for",
        with = "serde_optional_duration",
        skip_serializing_if = "Option::is_none"
    )]
    pub lasts: Option<Duration>,
    /// The time between repetitions, or `None` if the action happens once. A step repeats until the end of
    /// the phase (fault phase or load phase) in which it starts.
    #[serde(default, with = "serde_optional_duration", skip_serializing_if = "Option::is_none")]
    pub every: Option<Duration>,
    /// The action to perform.
    #[serde(flatten)]
    pub action: Action,
}

impl Step {
    /// Returns the time of the step's first occurrence, followed by the times of its repetitions before
    /// `end`.
    pub(super) fn occurrence_times(&self, end: Duration) -> impl Iterator<Item = Duration> + use<> {
        let period = self.every.filter(|period| !period.is_zero());
        let next_time = move |time: &Duration| Some(*time + period?).filter(|time| *time < end);
        std::iter::successors(Some(self.at), next_time)
    }
}

/// A write, node fault or network fault that a scenario [`Step`] performs.
///
/// Nodes are numbered from 0 in the order in which they first start, and shares are fractions from 0 to 1. An
/// action does nothing if its node is in the wrong state, for example down for a write or running for a
/// restart. [`Outcome::idle`](super::Outcome::idle) lists the steps that never had an effect.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case", deny_unknown_fields)]
#[allow(missing_docs)] // Each variant's comment describes its fields.
pub enum Action {
    /// A node sets a key to `value`, or to an incompressible value of `bytes` bytes.
    Set { node: usize, key: String, value: Option<String>, bytes: Option<usize> },
    /// A node sets several keys atomically, under one version.
    SetMany { node: usize, keys: Vec<String>, bytes: Option<usize> },
    /// A node sets a key to a value that expires after `ttl`. If `ephemeral` is true, the value also
    /// disappears when the node leaves or restarts.
    SetFor {
        node: usize,
        key: String,
        #[serde(default, with = "serde_optional_duration", skip_serializing_if = "Option::is_none")]
        ttl: Option<Duration>,
        #[serde(default)]
        ephemeral: bool,
    },
    /// A node deletes one of its keys.
    Delete { node: usize, key: String },
    /// A node asks `owner` to set or delete a key, and waits up to `wait` for the outcome. `expected` is a
    /// compare-and-set precondition on the key.
    Request {
        node: usize,
        owner: usize,
        key: String,
        #[serde(default)]
        delete: bool,
        #[serde(default)]
        expected: WritePrecondition,
        #[serde(default, with = "serde_optional_duration", skip_serializing_if = "Option::is_none")]
        ttl: Option<Duration>,
        #[serde(default)]
        ephemeral: bool,
        #[serde(with = "serde_duration")]
        wait: Duration,
    },
    /// A node publishes a message of `bytes` bytes to a topic.
    Publish { node: usize, topic: String, bytes: Option<usize> },
    /// A new subscriber to `topic` starts at a node. It receives future messages, and past messages that are
    /// at most `since` old. It stops when its node crashes, unless it is moved to another node.
    Subscribe {
        node: usize,
        topic: String,
        #[serde(default, with = "serde_optional_duration", skip_serializing_if = "Option::is_none")]
        since: Option<Duration>,
    },
    /// Moves all subscribers of `node` to node `to`, where they resume reading. This also works after `node`
    /// has crashed.
    MoveSubscribers { node: usize, to: usize },
    /// A node leaves the cluster gracefully.
    Leave { node: usize },
    /// A node's process dies, while its machine keeps running. It restarts at the end of the fault phase,
    /// unless `stays` is true.
    Crash {
        node: usize,
        #[serde(default)]
        stays: bool,
    },
    /// A node's whole machine stops, so that no kernel closes its connections or refuses new ones. The node
    /// restarts at the end of the fault phase, unless `stays` is true.
    LoseMachine {
        node: usize,
        #[serde(default)]
        stays: bool,
    },
    /// A node that is down restarts, with its disk in the condition `disk`.
    Restart { node: usize, disk: DiskAfterCrash },
    /// All nodes crash at once, and restart in random order. The restarts are spread over the duration
    /// `within`.
    MassRestart {
        disk: DiskAfterCrash,
        #[serde(with = "serde_duration")]
        within: Duration,
    },
    /// A node is paused for the duration of the step. Its incoming datagrams are queued, or dropped if
    /// `lossy` is true.
    Pause { node: usize, lossy: bool },
    /// A node becomes slow: handling each message takes the duration `work`.
    Slow {
        node: usize,
        #[serde(with = "serde_duration")]
        work: Duration,
    },
    /// Other processes take over the CPU, so that the nodes get only a fraction (`left`) of their usual
    /// capacity. All nodes share one host, which usually provides four times what they need when idle.
    Overload { left: f64 },
    /// A node's wall clock jumps by `by` seconds, backwards if the value is negative.
    Clock { node: usize, by: i64 },
    /// A node's disk stops working: its saves fail if this step's index in the scenario is even, and hang if
    /// it is odd.
    BreakDisk { node: usize },
    /// A new node joins the cluster.
    Join {},
    /// A new node joins with `bytes` as its `max_bytes` limit. At the end of the fault phase, it restarts
    /// with the same limit as the other nodes.
    JoinWithLimit { bytes: NonZeroU32 },
    /// An operator at node `by` removes `node` from the cluster. This has no effect if node `by` considers
    /// `node` live.
    Remove { node: usize, by: usize },
    /// A second process starts at another address with the same name as `node`.
    Namesake { node: usize },
    /// Two nodes crash, and restart at each other's addresses.
    Swap { one: usize, other: usize },
    /// A node crashes, and a node of another cluster starts at its address, with this cluster's nodes as its
    /// seeds.
    Stranger { node: usize },
    /// A node crashes permanently, and a new node of this cluster starts at its address under another name.
    Successor { node: usize },
    /// `count` new nodes join, and crash permanently after `lifetime`, like short-lived pods.
    Wave {
        count: usize,
        #[serde(with = "serde_duration")]
        lifetime: Duration,
    },
    /// The fraction `share` of all datagrams is lost.
    Loss { share: f64 },
    /// The fraction `share` of the datagrams of `nodes` is lost. `way` selects outgoing datagrams, incoming
    /// ones, or both.
    LossAt {
        nodes: Vec<usize>,
        share: f64,
        #[serde(default)]
        way: LossDirection,
    },
    /// Datagrams on all links are lost in bursts. With each datagram, a burst starts with the probability
    /// `begins` or stops with the probability `ends`. During a burst, the fraction `loss` is lost.
    Bursts { begins: f64, ends: f64, loss: f64 },
    /// The fraction `share` of all datagrams is delivered twice.
    Duplicates { share: f64 },
    /// The fraction `share` of all datagrams is delayed by a random time of up to `most`.
    Hold {
        share: f64,
        #[serde(with = "serde_duration")]
        most: Duration,
    },
    /// The fraction `share` of all datagrams is corrupted.
    Damage { share: f64 },
    /// Datagrams larger than `bytes` are lost, as on a path with a small MTU.
    Largest { bytes: usize },
    /// Each link is limited to `bytes` bytes per second, for streams and datagrams together.
    Bandwidth { bytes: NonZeroU32 },
    /// The network is partitioned, so that nodes on different `sides` cannot reach each other. A node that is
    /// not listed in any side still reaches all nodes.
    Split { sides: Vec<Vec<usize>> },
    /// The links from the nodes in `from` to the nodes in `to` are cut. The reverse direction keeps working.
    OneWay { from: Vec<usize>, to: Vec<usize> },
    /// The initial nodes are arranged in a ring, and links are cut so that each reaches only the nodes at
    /// most `reach` positions away.
    Ring { reach: usize },
    /// All streams suffer the given `fault`. Datagrams are unaffected.
    Streams { fault: StreamFaultKind },
    /// The open streams of `node`, or by default of all nodes, are reset while the nodes keep running.
    ResetConnections { node: Option<usize> },
    /// All nodes run with the crash watch, apart from those in `except`. This applies to the whole
    /// run, so the step must be at time zero.
    CrashWatch {
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        except: Vec<usize>,
    },
}

/// The compare-and-set precondition of a change request: which revision the key must have for its owner to
/// grant the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WritePrecondition {
    /// There is no precondition.
    #[default]
    Any,
    /// The key must still have the revision that the requester currently sees. If the requester does not see
    /// the key, there is no precondition.
    Seen,
    /// The key must have a revision that never existed, so the request always conflicts.
    Never,
}

/// The direction in which a node loses datagrams in [`Action::LossAt`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LossDirection {
    /// Both outgoing and incoming datagrams are lost.
    #[default]
    Both,
    /// Only the datagrams that the node sends are lost.
    Out,
    /// Only the datagrams that are sent to the node are lost.
    In,
}

/// A stream fault that a scenario can inject with [`Action::Streams`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StreamFaultKind {
    /// Every attempt to open a stream is refused.
    Refused,
    /// Streams open, but never deliver any data.
    Stalled,
    /// Each message on a stream is delayed by 700 ms.
    Slow,
    /// Streams break after their first message.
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
    /// All names that [`name`](Self::name) can return, in alphabetical order.
    pub const NAMES: [&'static str; 49] = [
        "broken disks",
        "bursts of losses",
        "clock jumps ahead",
        "clock jumps back",
        "connection resets",
        "corruptions",
        "crash watches",
        "crashes",
        "cut streams",
        "deletes",
        "duplications",
        "joins",
        "joins with a lower limit",
        "leaves",
        "losses",
        "lossy nodes",
        "lost machines",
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

    /// Returns the name under which the action is counted in coverage reports.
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
            Self::LoseMachine { .. } => "lost machines",
            Self::ResetConnections { .. } => "connection resets",
            Self::CrashWatch { .. } => "crash watches",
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
    /// Returns the network rules that the action adds to a cluster of `node_count` initial nodes. The list is
    /// empty for actions that affect nodes rather than links.
    pub(super) fn link_rules(&self, node_count: usize) -> Vec<Rule> {
        let on_all_links = |fault| vec![Rule { links: Links::All, fault }];
        let cut = |links| Rule { links, fault: LinkFault::Cut };
        let to_indices = |numbers: &[usize]| numbers.iter().copied().map(NodeIndex).collect::<Vec<_>>();
        match self {
            Self::Loss { share } => on_all_links(LinkFault::Loss(to_per_mille(*share))),
            Self::LossAt { nodes: lossy_nodes, share, way: direction } => {
                let lossy_nodes = to_indices(lossy_nodes);
                let fault = LinkFault::Loss(to_per_mille(*share));
                let outgoing = Rule { links: Links::FromAny(lossy_nodes.iter().copied().collect()), fault };
                let incoming = Rule { links: Links::ToAny(lossy_nodes.into_iter().collect()), fault };
                match direction {
                    LossDirection::Both => vec![outgoing, incoming],
                    LossDirection::Out => vec![outgoing],
                    LossDirection::In => vec![incoming],
                }
            }
            Self::Bursts { begins, ends, loss } => {
                let begins = to_per_mille(*begins);
                let ends = to_per_mille(*ends);
                let loss = to_per_mille(*loss);
                on_all_links(LinkFault::Bursts { begins, ends, loss })
            }
            Self::Duplicates { share } => on_all_links(LinkFault::Duplicates(to_per_mille(*share))),
            Self::Hold { share, most: max_delay } => {
                on_all_links(LinkFault::Hold { share: to_per_mille(*share), most: *max_delay })
            }
            Self::Damage { share } => on_all_links(LinkFault::Damage(to_per_mille(*share))),
            Self::Largest { bytes } => on_all_links(LinkFault::Largest(*bytes)),
            // The network itself limits the bandwidth. This no-op rule only marks all links as faulty for the
            // checker.
            Self::Bandwidth { .. } => on_all_links(LinkFault::Loss(PerMille(0))),
            Self::Streams { fault } => on_all_links(LinkFault::Streams(fault.to_stream_fault())),
            Self::OneWay { from, to } => vec![cut(Links::from_to(to_indices(from), to_indices(to)))],
            Self::Ring { reach } => vec![cut(Links::BeyondRing { reach: *reach, nodes: node_count })],
            Self::Split { sides } => {
                let later_sides =
                    |side_index: usize| sides.iter().skip(side_index + 1).flat_map(|side| to_indices(side));
                let isolate_side = |(side_index, side): (usize, &Vec<usize>)| {
                    cut(Links::between(to_indices(side), later_sides(side_index)))
                };
                sides.iter().enumerate().map(isolate_side).collect()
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
            Self::LoseMachine { .. } | Self::ResetConnections { .. } | Self::CrashWatch { .. } => Vec::new(),
            Self::Namesake { .. } | Self::Swap { .. } | Self::Stranger { .. } | Self::Remove { .. } => {
                Vec::new()
            }
        }
    }
}

impl Action {
    /// Returns the number of value bytes that the action makes the node at `node_index` write. Only plain
    /// sets and publications count.
    pub(super) fn bytes_written_by(&self, node_index: NodeIndex) -> usize {
        if let Self::Set { node, bytes, .. } = self
            && *node == node_index.0
        {
            return bytes.unwrap_or(8);
        }
        if let Self::Publish { node, bytes, .. } = self
            && *node == node_index.0
        {
            return bytes.unwrap_or(8);
        }
        if let Self::SetMany { node, keys, bytes } = self
            && *node == node_index.0
        {
            return keys.len() * bytes.unwrap_or(8);
        }
        0
    }

    /// Returns whether the action may permanently disconnect a topology in which nodes gossip only with their
    /// neighbours.
    #[must_use]
    pub fn may_disconnect_topology(&self) -> bool {
        let stays_down =
            matches!(self, Self::Crash { stays: true, .. } | Self::LoseMachine { stays: true, .. });
        // Neighbours are configured by address, so an address change breaks the link.
        let changes_address = matches!(self, Self::Swap { .. } | Self::Successor { .. });
        let adds_node = self.is_join() || matches!(self, Self::Namesake { .. } | Self::Wave { .. });
        stays_down || changes_address || adds_node || matches!(self, Self::Leave { .. })
    }

    pub(super) fn is_stream_fault(&self) -> bool {
        matches!(self, Self::Streams { .. } | Self::ResetConnections { .. })
    }

    pub(super) fn is_join(&self) -> bool {
        matches!(self, Self::Join {} | Self::JoinWithLimit { .. })
    }

    /// Returns the number of nodes that the action adds to the simulation.
    pub(super) fn added_node_count(&self) -> usize {
        if let Self::Wave { count, .. } = self {
            return *count;
        }
        let adds_replacement =
            matches!(self, Self::Namesake { .. } | Self::Stranger { .. } | Self::Successor { .. });
        usize::from(self.is_join() || adds_replacement)
    }

    /// Returns whether the action is a fault that lasts for some time, as opposed to an instantaneous event.
    pub(super) fn can_have_duration(&self) -> bool {
        let stops_node =
            matches!(self, Self::Leave { .. } | Self::Crash { .. } | Self::Swap { .. } | Self::Remove { .. });
        let is_restart_or_clock_jump =
            matches!(self, Self::Restart { .. } | Self::MassRestart { .. } | Self::Clock { .. });
        let is_subscription = matches!(self, Self::Subscribe { .. } | Self::MoveSubscribers { .. });
        !(self.is_write()
            || self.added_node_count() > 0
            || stops_node
            || is_restart_or_clock_jump
            || matches!(
                self,
                Self::LoseMachine { .. } | Self::ResetConnections { .. } | Self::CrashWatch { .. }
            )
            || is_subscription)
    }

    /// Returns the numbers of all nodes that the action refers to.
    pub(super) fn referenced_nodes(&self) -> Vec<usize> {
        match self {
            Self::Set { node, .. } | Self::SetMany { node, .. } | Self::Delete { node, .. } => vec![*node],
            Self::SetFor { node, .. } | Self::Successor { node } | Self::LoseMachine { node, .. } => {
                vec![*node]
            }
            Self::ResetConnections { node } => node.iter().copied().collect(),
            Self::Leave { node } | Self::Crash { node, .. } | Self::Restart { node, .. } => vec![*node],
            Self::Pause { node, .. } | Self::Slow { node, .. } | Self::Clock { node, .. } => vec![*node],
            Self::BreakDisk { node } | Self::Namesake { node } | Self::Stranger { node } => vec![*node],
            Self::Swap { one: first, other: second } | Self::Remove { node: first, by: second } => {
                vec![*first, *second]
            }
            Self::Request { node, owner, .. } => vec![*node, *owner],
            Self::Publish { node, .. } | Self::Subscribe { node, .. } => vec![*node],
            Self::MoveSubscribers { node, to } => vec![*node, *to],
            Self::Split { sides } => sides.concat(),
            Self::OneWay { from, to } => [from.as_slice(), to].concat(),
            Self::LossAt { nodes, .. } | Self::CrashWatch { except: nodes } => nodes.clone(),
            Self::MassRestart { .. } | Self::Join {} | Self::Loss { .. } | Self::Bursts { .. } => Vec::new(),
            Self::Duplicates { .. } | Self::Hold { .. } | Self::Damage { .. } => Vec::new(),
            Self::Largest { .. } | Self::Ring { .. } | Self::Streams { .. } => Vec::new(),
            Self::Overload { .. } | Self::Bandwidth { .. } | Self::JoinWithLimit { .. } => Vec::new(),
            Self::Wave { .. } => Vec::new(),
        }
    }

    /// Returns whether the action sets or deletes a key, publishes a message, or requests a change from
    /// another node.
    #[must_use]
    pub fn is_write(&self) -> bool {
        let is_set = matches!(self, Self::Set { .. } | Self::SetMany { .. } | Self::SetFor { .. });
        is_set || matches!(self, Self::Delete { .. } | Self::Request { .. } | Self::Publish { .. })
    }

    /// Returns whether the action is too mild to get a running node marked as unreachable. Losing up to 10%
    /// of datagrams, or delaying them by up to `max_harmless_delay`, counts as mild.
    pub(super) fn is_harmless_to_failure_detection(&self, max_harmless_delay: Duration) -> bool {
        let loss_share = if let Self::Loss { share } = self { *share } else { 1.0 };
        let max_delay =
            if let Self::Hold { most: max_delay, .. } = self { *max_delay } else { Duration::MAX };
        let stops_node = matches!(
            self,
            Self::Leave { .. } | Self::Crash { .. } | Self::LoseMachine { .. } | Self::Restart { .. }
        );
        let is_harmless = matches!(self, Self::Join {} | Self::Duplicates { .. } | Self::CrashWatch { .. });
        let is_subscription = matches!(self, Self::Subscribe { .. } | Self::MoveSubscribers { .. });
        let is_churn = matches!(self, Self::Successor { .. } | Self::Wave { .. });
        self.is_write()
            || is_subscription
            || stops_node
            || is_churn
            || is_harmless
            || self.is_stream_fault()
            || loss_share <= 0.1
            || max_delay <= max_harmless_delay
    }

    /// Returns how the action's [link rules](Self::link_rules) affect failure detection.
    pub(super) fn link_effect(&self, max_harmless_delay: Duration) -> LinkEffect {
        if self.is_harmless_to_failure_detection(max_harmless_delay) {
            LinkEffect::Harmless
        } else if self.adds_no_delay() {
            LinkEffect::Loses
        } else {
            LinkEffect::Delays
        }
    }

    /// Returns whether the action delays neither messages nor nodes.
    pub(super) fn adds_no_delay(&self) -> bool {
        !matches!(self, Self::Hold { .. } | Self::Pause { .. } | Self::Slow { .. } | Self::Overload { .. })
            && !matches!(self, Self::Bandwidth { .. })
    }
}

/// Converts a fraction from 0 to 1 into thousandths, the unit that the network uses.
#[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss)] // The value is clamped to the range first.
fn to_per_mille(fraction: f64) -> PerMille {
    PerMille((fraction.clamp(0.0, 1.0) * 1_000.0) as u16)
}

/// Serde support for optional durations written as text. Fields must skip serialising `None`.
pub(super) mod serde_optional_duration {
    use std::time::Duration;

    use serde::{Deserializer, Serializer};

    use super::serde_duration;

    pub(crate) fn serialize<S: Serializer>(
        duration: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serde_duration::serialize(&duration.unwrap_or_default(), serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        serde_duration::deserialize(deserializer).map(Some)
    }
}
