//! What a node knows of all services, and which instances it names to whom.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tidings_core::{Member, MemberState, NodeName, NodeState, Silence};

use crate::about::About;
use crate::instance::{Instance, answers, instances};
use crate::label::Label;
use crate::near::{Callers, Portion, Within, divide, whole};
use crate::registration::Registration;

/// What a node knows of the services of its cluster. Whoever names instances asks it, so that all name the same ones.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Directory {
    instances: Arc<[Instance]>,
    has_joined: bool,
    /// The services whose instances are not known yet.
    pending: BTreeSet<Label>,
    nodes: BTreeMap<NodeName, Seat>,
    /// The zone of this node, and how many live nodes there are in each zone, and in all.
    zone: Option<String>,
    callers: BTreeMap<String, usize>,
    live: usize,
}

/// What counts of a node here.
#[derive(Debug, Clone, PartialEq)]
struct Seat {
    zone: Option<String>,
    has_left: bool,
    /// Whether this node lost contact with it when it lost contact with all others.
    is_out_of_sight: bool,
}

/// Who asks for instances. What is said of an instance depends on what they do with it:
///
/// | the instance | `Caller` | `Balancer` | `Monitor` | `Reader` |
/// |---|---|---|---|---|
/// | is live | yes | yes | yes | yes |
/// | is doubtful, and no other is live | yes | yes | yes | yes |
/// | is doubtful, and this node lost contact with all others at once | no | yes | yes | yes |
/// | is doubtful, and others are live | no | no | yes | yes |
/// | fails, or is in maintenance | no | no | yes | yes |
/// | belongs to a node that has left | no | no | no | yes |
/// | is at an address that another node has taken | no | no | no | yes |
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Asker {
    /// Sends requests to any of them.
    Caller,
    /// Finds out for itself which of them answer, as `HAProxy` does.
    Balancer,
    /// Wants to know which ones fail, as Prometheus does.
    Monitor,
    /// Wants to see what is known.
    Reader,
}

/// Why no instance is named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
#[non_exhaustive]
pub enum Unnamed {
    /// The node has not joined its cluster yet. Others may have instances that it does not know. Or the service is
    /// [pending](Directory::is_pending).
    #[error(
        "the node has not joined its cluster yet, or the instances of the service are still being discovered"
    )]
    Unknown,
    /// No node has registered such a service.
    #[error("no such service is registered")]
    NoSuchService,
    /// There are instances, and none that was asked for is live.
    #[error("no instance that was asked for is live")]
    NoneLive,
}

/// Nodes that were last heard of within this time were lost at once.
const AT_ONCE: Duration = Duration::from_secs(30);
/// From how many other nodes on it is likelier that this one is cut off than that all of them crashed at once. A smaller
/// cluster may have lost a zone.
const MANY: usize = 3;

impl Directory {
    /// What the node knows that has these `nodes`, and that heard nothing of those in `silence`. `about` has the zones of
    /// nodes. `has_joined` says whether it knows all nodes.
    #[must_use]
    pub fn new(
        nodes: &[NodeState],
        silence: &Silence,
        about: &BTreeMap<NodeName, About>,
        has_joined: bool,
    ) -> Self {
        let out_of_sight = out_of_sight(nodes, silence);
        let mut new = Self { instances: instances(nodes, silence).into(), has_joined, ..Self::default() };
        new.pending = pending_services(nodes, &new.instances);
        for NodeState { member, .. } in nodes {
            let zone = about.get(&member.name).and_then(|about| about.zone.clone());
            if answers(member, silence) {
                new.live += 1;
                if let Some(zone) = &zone {
                    *new.callers.entry(zone.clone()).or_default() += 1;
                }
            }
            if member.is_self {
                new.zone.clone_from(&zone);
            }
            let has_left = member.standing == MemberState::Departed;
            let is_out_of_sight = out_of_sight.contains(&member.name);
            new.nodes.insert(member.name.clone(), Seat { zone, has_left, is_out_of_sight });
        }
        new
    }

    /// The instances of all services, live or not, sorted by service, ID and node.
    #[must_use]
    pub fn instances(&self) -> &Arc<[Instance]> {
        &self.instances
    }

    /// Whether the node has joined its cluster. Before that, there may be instances that it does not know.
    #[must_use]
    pub fn has_joined(&self) -> bool {
        self.has_joined
    }

    /// Whether a node has [announced](Registration::pending_key) that it is still finding out which instances `service` has,
    /// and no node has registered any. A lookup then fails with [`Unnamed::Unknown`] instead of denying that the service exists.
    #[must_use]
    pub fn is_pending(&self, service: &Label) -> bool {
        self.pending.contains(service)
    }

    /// The zone of an instance: its own one, or else that of its node.
    #[must_use]
    pub fn zone_of<'a>(&'a self, instance: &'a Instance) -> Option<&'a str> {
        let of_node = || self.nodes.get(&instance.node)?.zone.as_deref();
        instance.zone.as_deref().or_else(of_node)
    }

    /// Whether `within` lets an instance be chosen. If it stands for no certain zone, it does.
    #[must_use]
    pub fn is_within(&self, instance: &Instance, within: &Within) -> bool {
        match within {
            Within::Zone(zone) => self.zone_of(instance) == Some(zone),
            Within::Near | Within::Any => true,
        }
    }

    /// Those instances of `service`, or of all services, that `to` is told of, and that `fits` takes. There is at least
    /// one.
    ///
    /// # Errors
    /// There is none: [`Unnamed`] says why.
    pub fn named(
        &self,
        to: Asker,
        service: Option<&Label>,
        fits: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<&Instance>, Unnamed> {
        let is_of = |one: &&Instance| service.is_none_or(|service| one.service == *service);
        let all: Vec<_> = self.instances.iter().filter(is_of).collect();
        // A part of what there is tells a monitor that the rest is gone.
        if !self.has_joined && to == Asker::Monitor {
            return Err(Unnamed::Unknown);
        }
        let mut named: Vec<_> = all.iter().copied().filter(|one| fits(one)).collect();
        let live: BTreeSet<_> = named.iter().filter(|one| one.is_live).map(|one| &one.service).collect();
        named.retain(|one| {
            let seat = self.nodes.get(&one.node);
            let is_last = one.is_doubtful && !live.contains(&one.service);
            match to {
                Asker::Caller => one.is_live || is_last,
                Asker::Balancer => {
                    let is_out_of_sight = seat.is_some_and(|seat| seat.is_out_of_sight);
                    one.is_live || is_last || one.is_doubtful && is_out_of_sight
                }
                Asker::Monitor => !one.is_displaced && !seat.is_some_and(|seat| seat.has_left),
                Asker::Reader => true,
            }
        });
        if !named.is_empty() {
            Ok(named)
        } else if !self.has_joined || service.is_some_and(|service| self.is_pending(service)) {
            Err(Unnamed::Unknown)
        } else if all.is_empty() {
            Err(Unnamed::NoSuchService)
        } else {
            Err(Unnamed::NoneLive)
        }
    }

    /// The instances of `service` to which this node's requests go, and which part of them each takes. [`Portion::draw`]
    /// chooses one of these portions.
    ///
    /// # Errors
    /// There is none: [`Unnamed`] says why.
    pub fn portions(
        &self,
        service: &Label,
        within: &Within,
        fits: impl Fn(&Instance) -> bool,
    ) -> Result<Vec<Portion<'_>>, Unnamed> {
        let fits = |one: &Instance| self.is_within(one, within) && fits(one);
        let named = self.named(Asker::Caller, Some(service), fits)?;
        if *within != Within::Near {
            return Ok(vec![whole(named, self.live)]);
        }
        let callers = Callers { own: self.zone.as_deref(), zones: &self.callers, all: self.live };
        Ok(divide(named.into_iter().map(|one| (self.zone_of(one), one)).collect(), callers))
    }
}

/// The nodes with which this one lost contact at once, if it has none with any other node. If they are many, its own network
/// is the likelier cause, and they most likely run.
fn out_of_sight(nodes: &[NodeState], silence: &Silence) -> BTreeSet<NodeName> {
    let others = || nodes.iter().map(|state| &state.member).filter(|member| !member.is_self);
    if others().any(|member| answers(member, silence)) {
        return BTreeSet::new();
    }
    let lost = || others().filter(|member| member.standing != MemberState::Departed);
    // The later a node was heard of, the longer it takes until it is forgotten. One that is taken for live was heard of
    // just now.
    let left = |member: &Member| member.forgotten_in.unwrap_or(Duration::MAX);
    let last = lost().map(left).max().unwrap_or_default();
    let at_once = lost().filter(|member| left(member).saturating_add(AT_ONCE) >= last);
    let names: BTreeSet<_> = at_once.map(|member| member.name.clone()).collect();
    if names.len() >= MANY { names } else { BTreeSet::new() }
}

/// The services that are marked as pending and have no instances. Nodes that have left count for neither.
fn pending_services(nodes: &[NodeState], instances: &[Instance]) -> BTreeSet<Label> {
    let present = || nodes.iter().filter(|state| state.member.standing != MemberState::Departed);
    let keys = present().flat_map(|state| state.entries.keys());
    let mut pending: BTreeSet<_> =
        keys.filter_map(|key| Registration::pending_service(key.as_str())).collect();
    if !pending.is_empty() {
        let names: BTreeSet<_> = present().map(|state| &state.member.name).collect();
        for instance in instances.iter().filter(|instance| names.contains(&instance.node)) {
            pending.remove(&instance.service);
        }
    }
    pending
}
