//! What happens in a cluster, as released programs follow it: a release adds lines here, and changes none.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;
use tidings::{
    Event, EventKind, Events, Generation, Key, Node, NodeName, Notice, Value, Version, Watch,
    diagnostics::StreamEnd, membership::LiveNode, membership::LiveNodes,
    membership::LiveNodesWatcher as Live, membership::UnreachableCause as Cause, topics::WallClock,
};

use super::{Caught, Stored, awaits, gives, lists, tries};

released! {
    #[has(Caught, Clone, PartialEq, Stored)]
    struct Event { at: WallClock, node: NodeName, generation: Generation, kind: EventKind }

    #[has(Caught, Clone, PartialEq, Stored)]
    enum EventKind {
        Joined,
        Live,
        Unreachable { phi: f64, cause: Cause },
        Departed,
        Forgotten { remembered_for: Duration },
        Restarted,
        StreamFailed { address: SocketAddr, end: StreamEnd },
        Set { key: Key, value: Value, version: Version },
        Deleted { key: Key, version: Version }
    }

    #[has(Caught, Copy, Eq, Display, Stored)]
    enum Cause { Silence, Attempts }

    #[has(Caught, Copy, Ord, Display, Stored)]
    enum StreamEnd { Refused, Stalled, Broken }

    #[has(Caught, Clone, PartialEq)]
    enum Notice { Event(Event), Gap { missed: u64 } }

    #[has(Caught)]
    struct Events { .. }

    #[has(Caught)]
    struct Watch { .. }

    #[has(Caught, Clone)]
    struct Live { .. }

    #[has(Caught, Clone, Default, PartialEq, Serialize)]
    struct LiveNodes { .. }

    #[has(Caught, Clone, PartialEq, Serialize)]
    struct LiveNode { name: NodeName, address: SocketAddr, generation: Generation, .. }
}

fn follow(node: &Node, mut events: Events, mut watch: Watch) {
    gives::<Events>(node.events());
    awaits::<Option<Notice>>(events.next());
    tries::<Watch>(node.watch("service/"));
    tries::<Watch>(node.watch(String::new()));
    awaits::<Option<Notice>>(watch.next());
    gives::<Vec<Event>>(watch.take_state());
    gives::<u64>(watch.position());
}

fn live(node: &Node, mut live: Live) {
    tries::<Live>(node.live_nodes());
    gives::<LiveNodes>(live.nodes());
    tries::<LiveNodes>(live.changed());
    let mut most = 0;
    tries::<LiveNodes>(live.wait_for(|nodes: &LiveNodes| {
        most = most.max(nodes.len());
        most > 3
    }));
}

fn live_nodes(nodes: &LiveNodes, one: &LiveNode) {
    gives::<usize>(nodes.len());
    gives::<bool>(nodes.is_empty());
    gives::<Option<&LiveNode>>(nodes.get("ann"));
    lists::<&LiveNode>(nodes.iter());
    for node in nodes {
        gives::<&LiveNode>(node);
    }
    gives::<Option<&Value>>(one.get("color"));
    lists::<(&Key, &Value)>(one.keys_with_prefix("service/"));
    lists::<(&Key, &Value)>(one.keys());
}
