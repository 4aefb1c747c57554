//! What keeps a node from its cluster, as `Builder::diagnose` finds it: real nodes on loopback, and a seed with a clock of its
//! own.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidings::{AddressDiagnosis, Builder, ClockDifference, Diagnosis, Error, Node, StreamDiagnosis};
use tidings_core::{
    Config, Gossiper, Identity, MessageCodec, MessageSource, Moment, NodeName, Time, Transmit, WallClock,
};
use tokio::net::UdpSocket;

const ANY: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);
const DAY: u64 = 24 * 3_600 * 1_000;

fn builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name).cluster("doctor").listen(ANY).seeds(seeds).interval(Duration::from_millis(20))
}

/// What was found at the only address of the only seed.
fn only(diagnosis: &Diagnosis) -> &AddressDiagnosis {
    let [seed] = diagnosis.seeds.as_slice() else { panic!("{diagnosis:?}") };
    let [address] = seed.addresses.as_slice() else { panic!("{diagnosis:?}") };
    address
}

#[tokio::test]
async fn a_seed_that_is_well_answers_in_every_way() {
    let bob = builder("bob", &[]).start().await.unwrap();
    let diagnosis = builder("ann", &[bob.address()]).diagnose().await.unwrap();
    let found = only(&diagnosis);
    assert_eq!((found.address, found.answers, found.is_self), (bob.address(), true, false));
    assert_eq!((found.stream, found.longest), (StreamDiagnosis::Answered, Some(1_200)));
    assert_eq!(found.seen, Some(diagnosis.advertised));
    let clock = found.clock.unwrap();
    assert!(clock.magnitude() <= clock.error, "{clock:?}: it is the same clock");
    assert!(diagnosis.faults.is_empty() && !diagnosis.runs && diagnosis.namesake.is_none(), "{diagnosis:?}");
    // Nobody has heard of ann, who did not start.
    assert_eq!(bob.members().await.unwrap().len(), 1);
    assert_eq!(bob.status().await.unwrap().warnings, Vec::<String>::new());
}

#[tokio::test]
async fn a_process_that_has_the_name_is_found_at_the_seed_and_through_it() {
    let bob = builder("bob", &[]).start().await.unwrap();
    let ann = builder("ann", &[bob.address()]).start().await.unwrap();
    let mut events = bob.events();
    while bob.members().await.unwrap().len() < 2 {
        events.next().await;
    }
    for node in [&ann, &bob] {
        let diagnosis = builder(node.name().as_str(), &[bob.address()]).diagnose().await.unwrap();
        assert_eq!((diagnosis.namesake, diagnosis.runs), (Some(node.address()), false));
    }
}

/// What is lost is asked again.
#[tokio::test]
async fn a_seed_that_loses_datagrams_is_not_taken_for_a_narrow_path() {
    let bob = builder("bob", &[]).packet_loss(0.3).rng_seed(7).start().await.unwrap();
    for _ in 0..10 {
        let diagnosis = builder("ann", &[bob.address()]).diagnose().await.unwrap();
        assert_eq!(only(&diagnosis).longest, Some(1_200));
    }
}

/// It is not its own namesake, and does not hear of one afterwards.
#[tokio::test]
async fn a_node_that_runs_is_not_taken_for_another_one() {
    let bob = builder("bob", &[]).start().await.unwrap();
    let ann = builder("ann", &[bob.address()]).start().await.unwrap();
    let seeds = [bob.address(), ann.address()];
    let diagnosis = builder("ann", &seeds).listen(ann.address()).diagnose().await.unwrap();
    assert!(diagnosis.runs && diagnosis.faults.is_empty() && diagnosis.namesake.is_none(), "{diagnosis:?}");
    let are_self: Vec<_> =
        diagnosis.seeds.iter().flat_map(|seed| &seed.addresses).map(|found| found.is_self).collect();
    assert_eq!(are_self, [false, true]);
    assert_eq!(ann.status().await.unwrap().warnings, Vec::<String>::new());
}

/// A seed that tells the time as it is in two days does not believe a node, nor the node it. It answers the doctor.
#[tokio::test]
async fn a_clock_that_is_days_ahead_is_told() {
    let socket = UdpSocket::bind(ANY).await.unwrap();
    let address = socket.local_addr().unwrap();
    let seed = tokio::spawn(seed(socket, 2 * DAY));
    let diagnosis = builder("ann", &[address]).diagnose().await.unwrap();
    seed.abort();
    let found = only(&diagnosis);
    let clock = found.clock.unwrap();
    assert!(clock.magnitude() >= ClockDifference::MAX_TOLERATED && clock.ahead > 0, "{clock:?}");
    // It takes no streams.
    assert_eq!((found.answers, found.stream), (true, StreamDiagnosis::Refused));
}

/// A node that speaks by datagrams alone, with a wall clock that is `ahead` by so many milliseconds.
async fn seed(socket: UdpSocket, ahead: u64) {
    let config = Config::new("doctor");
    let seal = MessageCodec::new(&config.cluster);
    let since_1970 = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let now = Time { moment: Moment::default(), wall: WallClock(since_1970 + ahead) };
    let me =
        Identity { name: NodeName::new("bob").unwrap(), address: socket.local_addr().unwrap(), saved: None };
    let mut node = Gossiper::new(config, me, 7, now).unwrap();
    node.handle_timeout(now);
    let mut buffer = [0; 2_000];
    loop {
        let (len, from) = socket.recv_from(&mut buffer).await.unwrap();
        let message = seal.decode(&buffer[..len]).unwrap();
        node.handle_message(now, MessageSource::Datagram { from, len }, message).unwrap();
        while let Some(Transmit::Datagram { to, message }) = node.poll_transmit() {
            socket.send_to(&seal.encode(&message), to).await.unwrap();
        }
    }
}

#[tokio::test]
async fn what_keeps_a_node_from_starting_is_told_together() {
    let dir = tempfile::tempdir().unwrap();
    builder("bob", &[]).data_dir(dir.path()).start().await.unwrap().stop().await;
    let before = files(dir.path());
    let taken = UdpSocket::bind(ANY).await.unwrap();
    let ann = builder("ann", &[]).data_dir(dir.path()).listen(taken.local_addr().unwrap());
    let diagnosis = ann.diagnose().await.unwrap();
    let is_told = |fault: fn(&Error) -> bool| diagnosis.faults.iter().any(fault);
    assert!(is_told(|fault| matches!(fault, Error::Bind { .. })), "{diagnosis:?}");
    assert!(is_told(|fault| matches!(fault, Error::DataDirOfAnother { owner, .. } if owner == "bob")));
    assert_eq!(diagnosis.faults.len(), 2);
    assert_eq!(files(dir.path()), before, "nothing changes");

    let missing = dir.path().join("not/there");
    let diagnosis = builder("ann", &[]).data_dir(&missing).diagnose().await.unwrap();
    assert!(diagnosis.faults.is_empty() && !missing.exists(), "a node makes its directory: {diagnosis:?}");
    let diagnosis = builder("ann", &[]).data_dir(dir.path().join("lock")).diagnose().await.unwrap();
    assert!(matches!(diagnosis.faults.as_slice(), [Error::DataDir { .. }]), "{diagnosis:?}");
    let used = builder("bob", &[]).data_dir(dir.path()).start().await.unwrap();
    let diagnosis = builder("bob", &[]).data_dir(dir.path()).diagnose().await.unwrap();
    assert!(matches!(diagnosis.faults.as_slice(), [Error::DataDirInUse { .. }]), "{diagnosis:?}");
    used.stop().await;
}

/// The files of a directory, with their contents.
fn files(dir: &std::path::Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut all: Vec<_> = std::fs::read_dir(dir)
        .unwrap()
        .map(|file| file.unwrap().path())
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect();
    all.sort();
    all
}
