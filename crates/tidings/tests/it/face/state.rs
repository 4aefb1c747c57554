//! How released programs read and write what a cluster knows: a release adds lines here, and changes none.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::{Add, Deref};
use std::str::FromStr;
use std::time::Duration;

use tidings::{
    Generation, Key, KeyError, KeyRecord as Found, Lifetime, Member, MemberState, MemberState as Standing,
    NameError, Node, NodeName, NodeState, Revision, Revision as Stamp, Snapshot, Value, Version,
    VersionedValue as Shown, membership::ForgottenNode as Forgotten, membership::Heartbeat,
    membership::PhiBreakdown as Suspected, membership::RemovedNode as Removed,
    membership::UnresponsiveNodes as Silence, requests::ABSENT_REVISION as NOTHING,
    requests::IncomingRequest as Question, requests::Request, requests::RequestId,
    requests::RequestOutcome as Outcome, topics::WallClock,
};

use super::{Caught, Stored, gives, tries};
use tidings::Error;

released! {
    #[has(
        Caught, Clone, Ord, Hash, Display, Stored, FromStr<Err = NameError>, Deref<Target = str>, AsRef<str>,
        Borrow<str>, PartialEq<str>, PartialEq<&'static str>
    )]
    struct NodeName { .. }

    #[has(
        Caught, Clone, Ord, Hash, Display, Stored, FromStr<Err = KeyError>, Deref<Target = str>, AsRef<str>,
        Borrow<str>, PartialEq<str>, PartialEq<&'static str>
    )]
    struct Key { .. }

    #[has(
        Caught, Clone, Ord, Hash, Display, Stored, From<&'static str>, From<Vec<u8>>, Deref<Target = [u8]>,
        PartialEq<str>, PartialEq<&'static str>, PartialEq<[u8]>
    )]
    struct Value { .. }

    #[has(Caught, Copy, Default, Ord, Hash, Display, Stored)]
    struct Generation(u64)

    #[has(Caught, Copy, Default, Ord, Hash, Display, Stored)]
    struct Heartbeat(u64)

    #[has(Caught, Copy, Default, Ord, Hash, Display, Stored)]
    struct Version(u64)

    #[has(Caught, Copy, Default, Ord, Stored, Add<Duration, Output = WallClock>)]
    struct WallClock(u64)

    #[has(Caught, Copy, Default, Eq, Hash, Stored)]
    struct Lifetime { ttl: Option<Duration>, is_ephemeral: bool }

    #[has(Caught, Clone, Eq)]
    struct Found { generation: Generation, version: Version, value: Value, lifetime: Lifetime }

    #[has(Caught, Clone, Eq, Stored)]
    struct Shown { value: Value, version: Version, lifetime: Lifetime }

    #[has(Caught, Clone, PartialEq, Stored)]
    struct Snapshot { nodes: Vec<NodeState> }

    #[has(Caught, Clone, PartialEq, Stored)]
    struct NodeState { member: Member, entries: BTreeMap<Key, Shown>, suspected: Option<Suspected> }

    #[has(Caught, Clone, PartialEq, Stored)]
    struct Member {
        name: NodeName,
        address: SocketAddr,
        generation: Generation,
        heartbeat: Heartbeat,
        standing: Standing,
        phi: f64,
        keys: usize,
        max_version: Version,
        is_self: bool,
        forgotten_in: Option<Duration>
    }

    #[has(Caught, Copy, Ord, Display, Stored)]
    enum MemberState { Live, Unreachable, Departed }

    #[has(Caught, Clone, PartialEq, Stored)]
    struct Suspected {
        silence: f64,
        attempts: f64,
        threshold: f64,
        quiet: Duration,
        accusers: BTreeMap<String, u32>
    }

    #[has(Caught, Clone, Default, Eq)]
    struct Silence { nodes: Vec<NodeName>, one_way: Vec<NodeName>, is_alone: bool, .. }

    #[has(Caught, Clone, Eq, Stored)]
    struct Forgotten {
        name: NodeName,
        generation: Generation,
        heartbeat: Option<Heartbeat>,
        forgotten_for: Duration,
        remembered_for: Duration
    }

    #[has(Caught, Clone, Eq)]
    struct Removed { was: Option<Standing>, quiet: Duration, keys: usize, remembered_for: Duration }

    #[has(Caught, Clone, Eq)]
    struct Request { key: Key, value: Option<Value>, lifetime: Lifetime, expected: Option<Stamp> }

    #[has(Caught, Clone, Eq)]
    struct Question { requester: NodeName, id: RequestId, request: Request }

    #[has(Caught, Copy, Default, Ord, Hash, Display)]
    struct RequestId { epoch: Generation, sequence: u64 }

    #[has(Caught, Clone, Eq, Display)]
    enum Outcome { Applied(Stamp), NotAllowed, Absent, Refused(String), Conflict(Option<Stamp>) }
}

const MOST: [usize; 3] = [NodeName::MAX_LEN, Key::MAX_LEN, Value::MAX_LEN];
const RESERVED: &str = Key::RESERVED_PREFIX;
const LIFETIMES: [Duration; 2] = [Lifetime::MIN_TTL, Lifetime::MAX_TTL];

fn names(name: &NodeName, key: &Key) {
    gives::<Result<NodeName, NameError>>(NodeName::new("api-1"));
    gives::<&str>(name.as_str());
    gives::<u64>(name.id().0);
    gives::<bool>("api-1" == *name && *"api-1" == *name);
    gives::<Result<Key, KeyError>>(Key::new("color"));
    gives::<&str>(key.as_str());
    gives::<bool>(key.is_reserved());
    gives::<bool>("color" == *key && *"color" == *key);
}

fn values(value: &Value, found: &Found, at: WallClock) {
    gives::<&[u8]>(value.as_bytes());
    gives::<Option<&str>>(value.as_str());
    gives::<Option<u16>>(value.parse::<u16>());
    gives::<[Value; 3]>([Value::from(String::new()), Value::from([7_u8]), "green".into()]);
    gives::<[Lifetime; 2]>([Lifetime::ttl(Duration::from_secs(60)), Lifetime::ephemeral()]);
    gives::<Stamp>(found.revision());
    gives::<Revision>(found.revision());
    gives::<Duration>(at.since(at));
}

fn revisions(stamp: Stamp) -> Revision {
    match stamp {
        NOTHING => (Generation(1), Version(1)),
        (Generation(_), Version(_)) => stamp,
    }
}

fn standings(standing: MemberState) -> Standing {
    use tidings::MemberState::{Departed, Live, Unreachable};
    match standing {
        Live | Unreachable | Departed => standing,
    }
}

fn write(node: &Node, key: &Key, pairs: &BTreeMap<String, Vec<u8>>) {
    tries::<Version>(node.set("color", "green"));
    tries::<Version>(node.set(key, vec![7_u8]));
    tries::<Version>(node.set_many::<&str, &str>([]));
    tries::<Version>(node.set_many(pairs));
    tries::<Version>(node.set_with_lifetime::<&str, &str>([], Lifetime::default()));
    tries::<Version>(node.set_with_lifetime(pairs, Lifetime::default()));
    tries::<Version>(node.delete("color"));
    tries::<Version>(node.delete(key));
}

fn request(node: &Node, key: &Key, value: Option<Value>, expected: Option<Stamp>) {
    let request: Request = Request::new(key.clone(), value.clone());
    tries::<Stamp>(node.change(request.clone()));
    tries::<Outcome>(node.request("api-2", "color", value.clone(), expected));
    tries::<Outcome>(node.request("api-2", key, value, expected));
}

fn copy(node: &Node, value: Value) -> Result<Request, Error> {
    tries::<Version>(node.set("copy", &value));
    tries::<Version>(node.set("copy", value.clone()));
    tries::<Outcome>(node.request_set("api-2", "color", "green"));
    tries::<Outcome>(node.request_set("api-2", "color", value.clone()));
    tries::<Outcome>(node.request_delete("api-2", "color"));
    tries::<Outcome>(node.request_change("api-2", Request::delete("color")?, Duration::from_secs(1)));
    gives::<Result<Request, KeyError>>(Request::delete("color"));
    let key: Key = Key::new("color")?;
    Ok(Request::set(key, value)?.with_lifetime(Lifetime::ephemeral()).expecting(NOTHING))
}

fn read(node: &Node) {
    tries::<Option<Found>>(node.get("api-2", "color"));
    tries::<Vec<Member>>(node.members());
    tries::<Silence>(node.unresponsive_nodes());
    tries::<Vec<Forgotten>>(node.forgotten_nodes());
    tries::<Removed>(node.remove("api-2"));
    tries::<Option<NodeName>>(node.recovery_reporter("api-2"));
    tries::<Option<NodeState>>(node.state("api-2"));
    tries::<Snapshot>(node.snapshot());
    tries::<Generation>(node.generation());
}
