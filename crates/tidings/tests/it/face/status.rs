//! What released programs learn about the health of a cluster: a release adds lines here, and changes none.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::hash::Hash;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::{
    Error, Generation, MemberState as Standing, Node, NodeName, Revision as Stamp, config::Mode,
    diagnostics::AddressDiagnosis, diagnostics::ArrivalPath as Way, diagnostics::BlockedStream,
    diagnostics::ClockDifference, diagnostics::ClusterViews as Views, diagnostics::Counters,
    diagnostics::Diagnosis, diagnostics::DiskHealth, diagnostics::Exchange, diagnostics::NodeView as View,
    diagnostics::SeedDiagnosis, diagnostics::Status, diagnostics::StreamDiagnosis, diagnostics::StreamEnd,
    diagnostics::Trace, diagnostics::TraceArrival as Arrival, diagnostics::Traffic, requests::Request,
    topics::WallClock,
};

use super::{Caught, gives, tries};

released! {
    #[has(Caught, Clone, PartialEq)]
    struct Status {
        name: NodeName,
        cluster: String,
        gossip: SocketAddr,
        generation: Generation,
        live: usize,
        silent: usize,
        unreachable: usize,
        departed: usize,
        digest: String,
        converged: bool,
        lag: Duration,
        joined: bool,
        encrypted: bool,
        unencrypted: Vec<NodeName>,
        rounds: u64,
        mode: Mode,
        repairs: u64,
        write_limit: Option<u64>,
        disk: DiskHealth,
        blocked_streams: Vec<BlockedStream>,
        dropped: BTreeMap<&'static str, u64>,
        sent: Traffic,
        received: Traffic,
        warnings: Vec<String>,
        ..
    }

    #[has(Caught, Copy, Eq, Display)]
    enum DiskHealth { None, Well, Recovered, Damaged, Failing }

    #[has(Caught, Copy, Eq)]
    struct BlockedStream { address: SocketAddr, end: StreamEnd }

    #[has(Caught, Copy, Default, Eq)]
    struct Traffic { datagrams: u64, datagram_bytes: u64, streams: u64, stream_bytes: u64 }

    #[has(Caught, Clone, Eq)]
    struct Counters { sent: Traffic, dropped: BTreeMap<&'static str, u64>, .. }

    #[has(Caught, Copy, Eq)]
    struct Exchange { address: SocketAddr, at: WallClock, is_answered: bool, .. }

    #[has()]
    struct Diagnosis {
        name: NodeName,
        listen: SocketAddr,
        advertised: SocketAddr,
        runs: bool,
        faults: Vec<Error>,
        namesake: Option<SocketAddr>,
        datagram: usize,
        seeds: Vec<SeedDiagnosis>,
        ..
    }

    #[has(Caught, Clone)]
    struct SeedDiagnosis { seed: String, error: Option<String>, addresses: Vec<AddressDiagnosis>, .. }

    #[has(Caught, Clone)]
    struct AddressDiagnosis {
        address: SocketAddr,
        is_self: bool,
        is_covered: bool,
        answers: bool,
        unsent: Option<String>,
        stream: StreamDiagnosis,
        longest: Option<usize>,
        seen: Option<SocketAddr>,
        clock: Option<ClockDifference>,
        other_key: Option<String>,
        is_plain: bool,
        ..
    }

    #[has(Caught, Copy, Eq)]
    enum StreamDiagnosis { Answered, Opened, Refused, Silent, .. }

    #[has(Caught, Copy, Eq)]
    struct ClockDifference { ahead: i64, error: Duration, .. }

    #[has(Caught, Clone, Default, Eq)]
    struct Views { views: Vec<View>, silent: Vec<NodeName>, older: Vec<NodeName>, .. }

    #[has(Caught, Clone, Eq)]
    struct View {
        node: NodeName,
        agrees: bool,
        behind: BTreeMap<NodeName, u64>,
        not_live: BTreeMap<NodeName, Standing>,
        ..
    }

    #[has(Caught, Clone, Eq)]
    struct Trace { revision: Stamp, arrivals: Vec<Arrival>, silent: Vec<NodeName>, older: Vec<NodeName>, .. }

    #[has(Caught, Clone, Eq)]
    struct Arrival { node: NodeName, way: Way, after: Duration, error: Duration, copies: u32, bytes: u64, .. }

    #[has(Caught, Copy, Ord, Hash)]
    enum Way { Own, Rumor, Round, Stream, .. }
}

const MOST: Duration = ClockDifference::MAX_TOLERATED;

fn ask(node: &Node, request: Request, clock: &ClockDifference) {
    tries::<Status>(node.status());
    tries::<Counters>(node.counters());
    tries::<Vec<Exchange>>(node.exchanges());
    tries::<Views>(node.query_views(Duration::from_secs(1)));
    tries::<Trace>(node.trace(request, Duration::from_secs(1)));
    gives::<Duration>(clock.magnitude());
}
