//! How released programs find and choose services: a release adds lines here, and changes none.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::Hash;
use std::net::{IpAddr, SocketAddr};
use std::ops::Deref;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tidings::{
    Key, Member, Node, NodeName, Value, Version, membership::NodeDescription as About,
    membership::UnresponsiveNodes as Silence, routing::Assignment as Taken,
    routing::BoundedLoadRing as Bounded, routing::Ring, routing::RingMemberSpec as Share, services::Balancer,
    services::BalancingStrategy as By, services::ClientKind as Asker, services::Directory, services::Health,
    services::Instance, services::InvalidRegistration, services::Label, services::LabelError, services::Load,
    services::LookupError as Unnamed, services::ParseStrategyError as UnknownBy,
    services::PickedInstance as Picked, services::Registration, services::Services,
    services::TrafficShare as Portion, services::ZonePreference as Within,
};

use super::{Caught, Stored, gives, tries};
use tidings::{services::DrainReport as Drained, services::LiveService};

type NodeRing = Ring<NodeName>;
type NodeLoads = Bounded<NodeName>;

released! {
    #[has(Caught, Clone, Ord, Hash, Display, FromStr<Err = LabelError>)]
    struct Label { .. }

    #[has(Caught, Clone, Eq, Stored)]
    struct Registration {
        address: Option<IpAddr>,
        port: u16,
        tags: BTreeMap<String, String>,
        weight: u16,
        zone: Option<String>,
        health: Health,
        reason: Option<String>,
        ..
    }

    #[has(Caught, Copy, Default, Ord, Hash, Display, Stored)]
    enum Health { Passing, Failing, Maintenance }

    #[has(Caught, Clone, PartialEq)]
    struct Instance {
        service: Label,
        id: Label,
        node: NodeName,
        address: SocketAddr,
        tags: BTreeMap<String, String>,
        weight: u16,
        zone: Option<String>,
        health: Health,
        is_live: bool,
        reason: Option<String>,
        load: Option<Load>,
        is_doubtful: bool,
        ..
    }

    #[has(Caught, Clone)]
    struct Directory { .. }

    #[has(Caught, Clone, Default, Ord, Hash, Display)]
    enum Within { Near, Any, .. }

    #[has(Caught, Copy, Eq, Hash, Display)]
    enum Unnamed { Unknown, NoSuchService, NoneLive, .. }

    #[has(Caught, Copy, Eq, Hash)]
    enum Asker { Caller, Balancer, Monitor, Reader, .. }

    #[has(Caught, Copy, PartialEq)]
    struct Load { requests: f64, holds: Option<Duration>, version: Version, .. }

    #[has(Caught)]
    struct Services { .. }

    #[has(Caught, Clone, Default, Eq)]
    struct Drained { known_by: Vec<NodeName>, silent: Vec<NodeName>, older: Vec<NodeName>, .. }

    #[has(Clone)]
    struct Balancer { .. }

    #[has(Clone)]
    struct LiveService { .. }

    #[has(Deref<Target = Instance>)]
    struct Picked { .. }

    #[has(Caught, Copy, Default, Ord, Hash, Display, FromStr<Err = UnknownBy>)]
    enum By { Adaptive, TwoChoices, LeastLoad, RoundRobin, Random, .. }

    #[has(Caught, Clone, Default, Eq, Stored)]
    struct About {
        release: String,
        level: u16,
        zone: Option<String>,
        weight: Option<u16>,
        api: Option<SocketAddr>,
        keys: Vec<String>,
        keyring: Option<String>,
        keys_since: u64,
        keys_unsaved: bool,
        ..
    }

    #[has(Caught, Clone)]
    struct NodeRing { .. }

    #[has(Caught, Clone, Eq)]
    struct Share { id: u64, weight: u16, zone: Option<String>, .. }

    #[has(Caught, Clone)]
    struct NodeLoads { .. }

    #[has(Caught, Eq)]
    struct Taken { .. }
}

const MOST: (usize, usize) = (Label::MAX_LEN, Registration::MAX_TAGS);
const PREFIX: &str = Registration::PREFIX;

fn register(node: &Node, registration: &Registration, label: &Label, value: &Value) {
    tries::<()>(node.register("web", "1", registration));
    tries::<bool>(node.deregister("web", "1"));
    tries::<Drained>(node.drain("web", "1", Duration::from_secs(10)));
    tries::<()>(node.report_load("web", "1", 7_u32));
    gives::<Registration>(Registration::new(8080_u16));
    gives::<Result<(), InvalidRegistration>>(registration.check());
    gives::<Key>(Registration::key(label, label));
    gives::<Option<(Label, Label)>>(Registration::parse_key("service/web/1"));
    gives::<Value>(registration.to_value());
    gives::<Option<Registration>>(Registration::from_value(value));
    gives::<Result<Label, LabelError>>(Label::new("web"));
    gives::<&str>(label.as_str());
}

fn find(node: &Node, mut services: Services, label: Label, name: NodeName, address: SocketAddr) {
    tries::<Services>(node.services());
    tries::<Arc<[Instance]>>(services.current());
    tries::<Arc<[Instance]>>(services.changed());
    let instance: Instance = Instance::new(label.clone(), label, name, address);
    gives::<bool>(instance.has_tags(&[(String::new(), String::new())]));
    gives::<bool>(instance.eq_ignoring_load(&instance));
    gives::<Load>(Load::new(7.0_f64, Version(1)));
}

fn choose(node: &Node, balancer: &Balancer) {
    tries::<Balancer>(node.balancer("web", By::default()));
    tries::<Balancer>(node.balancer_with_filter("web", By::Random, |web: &Instance| web.weight > 1));
    tries::<Option<Picked>>(balancer.pick());
}

fn read(node: &Node, services: Services, mut live: LiveService, balancer: Balancer) {
    tries::<Arc<[Instance]>>(services.detached().next());
    gives::<Balancer>(balancer.detached());
    tries::<LiveService>(node.live_service("web"));
    gives::<Arc<[Instance]>>(live.instances());
    tries::<Arc<[Instance]>>(live.changed());
    tries::<Arc<[Instance]>>(live.wait_for(|all: &[Instance]| all.len() > 1));
}

fn route(directory: &Directory, label: &Label, instance: &Instance, live: &LiveService, balancer: Balancer) {
    gives::<&Arc<[Instance]>>(directory.instances());
    gives::<bool>(directory.has_joined());
    gives::<Option<&str>>(directory.instance_zone(instance));
    gives::<Result<Vec<&Instance>, Unnamed>>(directory.lookup(Asker::Caller, Some(label), |_| true));
    let portions: Result<Vec<Portion<'_>>, Unnamed> =
        directory.traffic_shares(label, &Within::Near, |_| true);
    gives::<Option<&Portion<'_>>>(Portion::choose_weighted(&portions.unwrap_or_default(), 7_u64));
    gives::<Result<Arc<[Instance]>, Unnamed>>(live.try_instances());
    tries::<Picked>(balancer.choose());
    gives::<Balancer>(balancer.with_zone_preference(Within::Zone("a".to_owned())));
}

fn hear(services: &mut Services, bounded: &mut Bounded<Instance>, load: Load) {
    tries::<Arc<Directory>>(services.directory());
    bounded.update_loads(|one| Some(load).filter(|_| one.has_same_identity(one)));
}

fn describe(web: Registration, label: &Label) -> Registration {
    gives::<bool>("web" == *label && *"web" == *label);
    // With one type to compare with, a label says what to parse.
    gives::<bool>(*label == "web".parse().unwrap());
    web.with_address([10, 0, 0, 7])
        .with_tag("a", "b")
        .with_weight(2_u16)
        .with_zone("a")
        .failing("no database")
}

fn about(node: &Node, about: &About, value: &Value) {
    tries::<BTreeMap<NodeName, About>>(node.descriptions());
    gives::<Value>(about.to_value());
    gives::<About>(About::from_value(value));
}

fn shard(node: &Node, members: &[Member], about: &BTreeMap<NodeName, About>, silence: &Silence) {
    tries::<Ring<NodeName>>(node.ring());
    gives::<Ring<NodeName>>(Ring::from_nodes(members, about, silence));
    let ann: Share = Share::from_name("ann").with_weight(2_u16).with_zone("a").with_zone(String::new());
    let ring: Ring<&str> = Ring::new([("ann", ann)]);
    gives::<Vec<&&str>>(ring.owners("key", 3_usize));
    gives::<Vec<&&str>>(ring.owners(7_u64.to_be_bytes(), 3_usize));
    gives::<&[&str]>(ring.members());
    let mut bounded: Bounded<&str> = Bounded::new(ring);
    let _: Option<Taken> = bounded.assign(7_u64.to_be_bytes());
    if let Some(taken) = bounded.assign("key") {
        gives::<&&str>(bounded.member(&taken));
        bounded.release(taken);
    }
}

fn shard_over_instances(instances: &[Instance]) {
    gives::<Ring<Instance>>(Ring::from_instances(instances));
    gives::<Ring<Instance>>(Ring::from_instances(instances.iter().filter(|one| one.weight > 1)));
}

fn follow_lookup_state(node: &Node, directory: &Directory, web: &Label) {
    use tidings::services::{LookupError, LookupState, MemberStatus, Membership};

    tries::<Membership>(node.membership());
    gives::<Result<Ring<Instance>, LookupError>>(directory.ring(web, |_| true));
    let membership: &Membership = directory.membership();
    gives::<Ring<NodeName>>(membership.ring());
    gives::<bool>(membership.is_presumed_running(node.name()));
    gives::<bool>(matches!(
        membership.state(),
        LookupState::Starting
            | LookupState::Normal
            | LookupState::LastPeerLost
            | LookupState::CutOff
            | LookupState::Stopping
    ));
    let status: &MemberStatus = &membership.nodes()[node.name()];
    gives::<SocketAddr>(status.address);
    gives::<[bool; 5]>([
        status.has_left,
        status.is_responsive,
        status.is_displaced,
        status.is_stale,
        status.is_lost_in_isolation,
    ]);
}
