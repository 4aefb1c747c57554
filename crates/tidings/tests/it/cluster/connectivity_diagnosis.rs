//! Tests of `Builder::diagnose`, against real nodes on loopback and a seed with a skewed clock.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use tidings::diagnostics::{AddressDiagnosis, ClockDifference, Diagnosis, StreamDiagnosis};
use tidings::{Builder, Error, Node};
use tidings_core::{
    Config, Gossiper, Identity, MessageCodec, MessageSource, Moment, NodeName, Time, Transmit, WallClock,
};
use tokio::net::UdpSocket;

const ANY_LOOPBACK_PORT: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 0);
const DAY_MS: u64 = 24 * 3_600 * 1_000;

fn node_builder(name: &str, seeds: &[SocketAddr]) -> Builder {
    let seeds = seeds.iter().map(ToString::to_string);
    Node::builder(name)
        .cluster("doctor")
        .listen(ANY_LOOPBACK_PORT)
        .seeds(seeds)
        .interval(Duration::from_millis(20))
}

/// Returns the findings for the only address of the only seed.
fn single_seed_address_diagnosis(diagnosis: &Diagnosis) -> &AddressDiagnosis {
    let [seed] = diagnosis.seeds.as_slice() else { panic!("{diagnosis:?}") };
    let [address] = seed.addresses.as_slice() else { panic!("{diagnosis:?}") };
    address
}

#[tokio::test]
async fn a_healthy_seed_passes_all_checks() {
    let bob = node_builder("bob", &[]).start().await.unwrap();
    let diagnosis = node_builder("ann", &[bob.address()]).diagnose().await.unwrap();
    let probed = single_seed_address_diagnosis(&diagnosis);
    assert_eq!((probed.address, probed.answers, probed.is_self), (bob.address(), true, false));
    assert_eq!((probed.stream, probed.longest), (StreamDiagnosis::Answered, Some(1_200)));
    assert_eq!(probed.seen, Some(diagnosis.advertised));
    let clock_difference = probed.clock.unwrap();
    assert!(
        clock_difference.magnitude() <= clock_difference.error,
        "{clock_difference:?}: it is the same clock"
    );
    assert!(diagnosis.faults.is_empty() && !diagnosis.runs && diagnosis.namesake.is_none(), "{diagnosis:?}");
    // The diagnosis must not make ann a member, because ann never started.
    assert_eq!(bob.members().await.unwrap().len(), 1);
    assert_eq!(bob.status().await.unwrap().warnings, Vec::<String>::new());
}

#[tokio::test]
async fn finds_name_conflicts_with_seeds_and_other_members() {
    let bob = node_builder("bob", &[]).start().await.unwrap();
    let ann = node_builder("ann", &[bob.address()]).start().await.unwrap();
    let mut events = bob.events();
    while bob.members().await.unwrap().len() < 2 {
        events.next().await;
    }
    for node in [&ann, &bob] {
        let diagnosis = node_builder(node.name().as_str(), &[bob.address()]).diagnose().await.unwrap();
        assert_eq!((diagnosis.namesake, diagnosis.runs), (Some(node.address()), false));
    }
}

/// The diagnosis repeats lost probes, so random loss does not lower the measured datagram size.
#[tokio::test]
async fn does_not_mistake_packet_loss_for_a_small_mtu() {
    let bob = node_builder("bob", &[]).packet_loss(0.3).rng_seed(7).start().await.unwrap();
    for _ in 0..10 {
        let diagnosis = node_builder("ann", &[bob.address()]).diagnose().await.unwrap();
        assert_eq!(single_seed_address_diagnosis(&diagnosis).longest, Some(1_200));
    }
}

/// Diagnosing a running node must not report that node as a name conflict. The running node must not warn
/// about a conflict afterwards either.
#[tokio::test]
async fn diagnosing_a_running_node_reports_no_name_conflict() {
    let bob = node_builder("bob", &[]).start().await.unwrap();
    let ann = node_builder("ann", &[bob.address()]).start().await.unwrap();
    let seeds = [bob.address(), ann.address()];
    let diagnosis = node_builder("ann", &seeds).listen(ann.address()).diagnose().await.unwrap();
    assert!(diagnosis.runs && diagnosis.faults.is_empty() && diagnosis.namesake.is_none(), "{diagnosis:?}");
    let is_self_flags: Vec<_> =
        diagnosis.seeds.iter().flat_map(|seed| &seed.addresses).map(|probed| probed.is_self).collect();
    assert_eq!(is_self_flags, [false, true]);
    assert_eq!(ann.status().await.unwrap().warnings, Vec::<String>::new());
}

/// A seed whose clock is two days ahead cannot gossip with the node, but it still answers the diagnosis.
#[tokio::test]
async fn reports_a_large_clock_skew_on_a_seed() {
    let socket = UdpSocket::bind(ANY_LOOPBACK_PORT).await.unwrap();
    let address = socket.local_addr().unwrap();
    let seed_task = tokio::spawn(run_seed_with_clock_offset(socket, 2 * DAY_MS));
    let diagnosis = node_builder("ann", &[address]).diagnose().await.unwrap();
    seed_task.abort();
    let probed = single_seed_address_diagnosis(&diagnosis);
    let clock_difference = probed.clock.unwrap();
    assert!(
        clock_difference.magnitude() >= ClockDifference::MAX_TOLERATED && clock_difference.ahead > 0,
        "{clock_difference:?}"
    );
    // This seed has no TCP listener.
    assert_eq!((probed.answers, probed.stream), (true, StreamDiagnosis::Refused));
}

/// Runs a node that uses only datagrams, and whose wall clock is `ahead_ms` milliseconds ahead.
async fn run_seed_with_clock_offset(socket: UdpSocket, ahead_ms: u64) {
    let config = Config::new("doctor");
    let codec = MessageCodec::new(&config.cluster);
    let unix_time_ms = u64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let now = Time { moment: Moment::default(), wall: WallClock(unix_time_ms + ahead_ms) };
    let identity =
        Identity { name: NodeName::new("bob").unwrap(), address: socket.local_addr().unwrap(), saved: None };
    let mut gossiper = Gossiper::new(config, identity, 7, now).unwrap();
    gossiper.handle_timeout(now);
    let mut buffer = [0; 2_000];
    loop {
        let (len, from) = socket.recv_from(&mut buffer).await.unwrap();
        let message = codec.decode(&buffer[..len], 0).unwrap();
        gossiper.handle_message(now, MessageSource::Datagram { from, len }, message).unwrap();
        while let Some(Transmit::Datagram { to, message }) = gossiper.poll_transmit() {
            socket.send_to(&codec.encode(&message), to).await.unwrap();
        }
    }
}

#[tokio::test]
async fn one_diagnosis_reports_all_startup_errors() {
    let dir = tempfile::tempdir().unwrap();
    node_builder("bob", &[]).data_dir(dir.path()).start().await.unwrap().stop().await;
    let files_before = read_all_files(dir.path());
    let occupied_socket = UdpSocket::bind(ANY_LOOPBACK_PORT).await.unwrap();
    let ann = node_builder("ann", &[]).data_dir(dir.path()).listen(occupied_socket.local_addr().unwrap());
    let diagnosis = ann.diagnose().await.unwrap();
    let has_fault = |predicate: fn(&Error) -> bool| diagnosis.faults.iter().any(predicate);
    assert!(has_fault(|fault| matches!(fault, Error::Bind { .. })), "{diagnosis:?}");
    assert!(has_fault(|fault| matches!(fault, Error::DataDirOfAnother { owner, .. } if owner == "bob")));
    assert_eq!(diagnosis.faults.len(), 2);
    assert_eq!(read_all_files(dir.path()), files_before, "nothing changes");

    let missing_dir = dir.path().join("not/there");
    let diagnosis = node_builder("ann", &[]).data_dir(&missing_dir).diagnose().await.unwrap();
    assert!(
        diagnosis.faults.is_empty() && !missing_dir.exists(),
        "a node makes its directory: {diagnosis:?}"
    );
    let diagnosis = node_builder("ann", &[]).data_dir(dir.path().join("lock")).diagnose().await.unwrap();
    assert!(matches!(diagnosis.faults.as_slice(), [Error::DataDir { .. }]), "{diagnosis:?}");
    let running_node = node_builder("bob", &[]).data_dir(dir.path()).start().await.unwrap();
    let diagnosis = node_builder("bob", &[]).data_dir(dir.path()).diagnose().await.unwrap();
    assert!(matches!(diagnosis.faults.as_slice(), [Error::DataDirInUse { .. }]), "{diagnosis:?}");
    running_node.stop().await;
}

/// Returns the path and contents of each file in `dir`, sorted by path.
fn read_all_files(dir: &std::path::Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .map(|path| (path.clone(), std::fs::read(path).unwrap()))
        .collect();
    files.sort();
    files
}
