//! How released programs configure, start and end nodes: a release adds lines here, and changes none.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use tidings::{
    Builder, Error, Lifetime, Node, NodeName, Value, config::Mode, config::RumorSpread as Mongering,
    config::RumorSpread, config::RumorSpreadError as MongeringError, config::RumorStopRule as Stop,
    config::parse_address as read_address, diagnostics::Diagnosis, diagnostics::Encryption,
    diagnostics::UnknownEncryption, requests::IncomingRequest as Question, services::Registration,
    testing::Network, testing::NetworkFaults as Trouble, testing::PauseGuard as Paused,
    transport::ByteStream, transport::Transport,
};

use tokio::net::TcpStream;

use super::{Caught, awaits, gives, tries};

released! {
    #[has(Caught, Clone)]
    struct Node { .. }

    #[has(Clone)]
    struct Builder { .. }

    #[has(Caught, Copy, Default, Eq, Display, FromStr)]
    enum Mode { PushPull, Push, Pull }

    #[has(Caught, Copy, Default, Eq, Display, FromStr<Err = MongeringError>)]
    enum Mongering { Off, Ring { eager: usize }, Random { partners: usize, feedback: bool, stop: Stop } }

    #[has(Caught, Copy, Eq)]
    enum Stop { Counter(u32), Coin(u32) }

    #[has(Caught, Copy, Default, Eq, Display, FromStr<Err = UnknownEncryption>)]
    enum Encryption { Off, Accept, On, .. }

    #[has(Caught, Clone, Default)]
    struct Network { .. }

    #[has(Caught, Clone, Default)]
    struct Trouble { .. }

    #[has()]
    struct Paused { .. }
}

fn find(builder: Builder, address: SocketAddr) -> Builder {
    builder
        .cluster("blue")
        .cluster(String::new())
        .listen(address)
        .listen(([127, 0, 0, 1], 0))
        .advertise(address)
        .advertise(([10, 0, 0, 7], 8434))
        .seeds::<&str>([])
        .seeds(vec![address.to_string()])
        .neighbours::<&str>([])
        .neighbours(vec![address.to_string()])
        .renamed_from("api-0")
        .renamed_from(String::new())
}

fn gossip(builder: Builder, mode: Mode, mongering: Mongering) -> Builder {
    builder
        .mode(mode)
        .interval(Duration::from_secs(1))
        .fanout(1_usize)
        .rumors(mongering)
        .hold(Duration::ZERO)
        .rumor_budget(4_u32, 4_096_u32)
        .retention(Duration::from_secs(60))
        .topic_limits(64_usize, 65_536_usize)
        .topic_budget(4_u32, 4_096_u32)
        .flow_control(true)
        .patience(3_u32)
        .threshold(8.0_f64)
        .datagram(1_400_usize)
        .state_limits(64_usize, 65_536_usize)
        .grace(Duration::from_secs(60))
        .forget_after(Duration::from_secs(60))
        .rng_seed(7_u64)
        .packet_loss(0.1_f64)
}

fn publish(builder: Builder, address: SocketAddr, web: Registration) -> Result<Builder, Error> {
    builder
        .allow_requests::<&str>([])
        .allow_requests(vec![String::new()])
        .decide_requests(|question: &Question| Err(question.requester.to_string()))
        .zone("a")
        .zone(String::new())
        .weight(2_u16)
        .api_address(address)
        .api_address(([0, 0, 0, 0], 8080))
        .try_register("web", "1", web)?
        .try_set_with_lifetime::<&str, &str>([], Lifetime::default())?
        .try_set_with_lifetime([(String::new(), Value::from("green"))], Lifetime::default())
}

fn begin(builder: Builder, web: Registration) -> Builder {
    builder
        .register("web", "1", web)
        .set("color", "green")
        .set_with_lifetime([(String::new(), Value::from("green"))], Lifetime::default())
}

fn start(builder: Builder, network: &Network, encryption: Encryption) {
    gives::<Builder>(Node::builder("api-1"));
    gives::<Builder>(Node::builder(String::new()));
    let builder = builder.data_dir("data").data_dir(PathBuf::new()).encryption(encryption).network(network);
    #[cfg(feature = "encryption")]
    let builder = builder.key_file("keys").key_file(PathBuf::new());
    tries::<Diagnosis>(builder.clone().diagnose());
    tries::<Node>(builder.start());
}

struct Void(SocketAddr);

impl Transport for Void {
    fn address(&self) -> SocketAddr {
        self.0
    }

    async fn send(&self, _: &[u8], _: SocketAddr) -> io::Result<()> {
        Ok(())
    }

    async fn receive(&self) -> io::Result<(Vec<u8>, SocketAddr)> {
        Ok((Vec::new(), self.0))
    }

    async fn connect(&self, to: SocketAddr) -> io::Result<ByteStream> {
        TcpStream::connect(to).await.map(ByteStream::new)
    }

    async fn accept(&self) -> io::Result<(ByteStream, SocketAddr)> {
        Ok((ByteStream::new(tokio::io::empty()), self.0))
    }
}

fn carry(builder: Builder, address: SocketAddr) -> Builder {
    builder.transport(Void(address))
}

fn run(node: &Node) {
    gives::<&NodeName>(node.name());
    gives::<&str>(node.cluster());
    gives::<SocketAddr>(node.address());
    tries::<()>(node.set_seeds::<&str>([]));
    tries::<()>(node.set_seeds(vec![String::new()]));
    tries::<()>(node.add_seeds::<&str>([]));
    tries::<()>(node.add_seeds(vec![String::new()]));
    tries::<()>(node.set_allowed_requests::<&str>([]));
    tries::<()>(node.set_allowed_requests(vec![String::new()]));
    tries::<()>(node.set_patience(3_u32));
    tries::<()>(node.leave());
    awaits::<()>(node.stop());
    awaits::<()>(node.stopped());
    gives::<Option<Error>>(node.name_conflict_error());
    awaits::<()>(node.ended());
}

fn encrypt(node: &Node) {
    tries::<bool>(node.reload_keys());
    tries::<()>(node.require_encryption(true));
    tries::<()>(node.wait_for_key_sync(Duration::from_secs(30)));
    tries::<()>(node.install_keys("keys"));
    tries::<()>(node.install_keys(String::new()));
    tries::<()>(node.use_key("fingerprint", false));
    tries::<()>(node.use_key(String::new(), false));
    tries::<()>(node.remove_key("fingerprint", false));
    tries::<()>(node.remove_key(String::new(), false));
    #[cfg(feature = "encryption")]
    tries::<()>(node.rotate_keys("key", Duration::from_secs(30)));
    #[cfg(feature = "encryption")]
    gives::<io::Result<String>>(tidings::config::random_key());
    #[cfg(feature = "encryption")]
    gives::<io::Result<Vec<String>>>(tidings::config::fingerprints("keys"));
}

fn test(node: &Node, network: &Network, addresses: BTreeSet<SocketAddr>) {
    gives::<Network>(Network::new());
    gives::<SocketAddr>(network.address("ann"));
    let trouble = Trouble::default().loss(0.1_f64).delay(Duration::ZERO).cut(addresses.clone());
    tries::<()>(node.inject_faults(&trouble.cut(Arc::new(addresses))));
    tries::<Paused>(node.pause());
    network.cut(["ann"], ["bob", "cyd"]);
    network.cut(["ann"], [String::new()]);
    network.heal();
}

fn read(text: &str) {
    gives::<Option<SocketAddr>>(read_address(text, 8434_u16));
}

fn spread(builder: Builder, rumors: RumorSpread) -> Builder {
    builder.rumors(rumors)
}

fn both_names(mongering: RumorSpread) -> Mongering {
    use tidings::config::RumorSpread::{Off, Random, Ring};
    match mongering {
        Off | Ring { eager: _ } | Random { partners: _, feedback: _, stop: _ } => mongering,
    }
}

fn futures_are_sync(starting: Builder, diagnosing: Builder) -> impl Sync {
    (starting.start(), diagnosing.diagnose())
}
