//! Implements `Cluster` for chitchat, with complete nodes on an in-memory transport.
//!
//! The nodes run on a tokio runtime whose clock is paused, so time advances only when all tasks are idle.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use chitchat::{ChitchatHandle, ProtocolVersion, spawn_chitchat};
use tidings_core::Rng;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep, sleep_until};

use crate::peer_libraries::chitchat_network::{ChitchatNetwork, NetworkState};
use crate::peer_libraries::chitchat_pair::{MAX_UDP_PAYLOAD, node_config, paused_runtime};
use crate::simulated_cluster::{
    Cluster, ClusterSetup, Conviction, LATENCY_RANGE_MICROS, ROUND_INTERVAL, TrafficTotals, UpdateArrival,
};
use crate::synthetic_data;

/// A simulated cluster of chitchat nodes. [`Cluster::start`] uses chitchat's protocol version V0.
pub(crate) struct ChitchatCluster {
    runtime: Runtime,
    started_at: Instant,
    network: ChitchatNetwork,
    handles: Vec<Option<ChitchatHandle>>,
    update_arrivals: Arc<Mutex<Vec<UpdateArrival>>>,
    convictions: Vec<Conviction>,
    /// For each node, which nodes it considered live at the last poll.
    liveness_by_observer: Vec<Vec<bool>>,
    should_track_convictions: bool,
    should_count_update_copies: bool,
}

/// The key under which every node writes its updates.
const UPDATE_KEY: &str = "update";
/// How often each node's set of live nodes is polled to find out which peers it has declared failed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of heartbeat intervals that the failure detector keeps in large clusters. The default of a
/// thousand takes 8 kB for each pair of nodes, which is 8 GB with a thousand nodes.
const LARGE_CLUSTER_SAMPLING_WINDOW: usize = 16;

impl ChitchatCluster {
    /// Starts a cluster whose nodes all use the wire format `protocol_version`.
    pub(crate) fn with_protocol_version(protocol_version: ProtocolVersion, setup: &ClusterSetup) -> Self {
        let runtime = paused_runtime();
        let started_at = runtime.block_on(async { Instant::now() });
        let network = ChitchatNetwork::new(MAX_UDP_PAYLOAD, NetworkState::new(setup.seed));
        network.state().latency_range_micros = LATENCY_RANGE_MICROS;
        let mut cluster = Self {
            runtime,
            started_at,
            network,
            handles: Vec::new(),
            update_arrivals: Arc::default(),
            convictions: Vec::new(),
            liveness_by_observer: vec![vec![false; setup.node_count]; setup.node_count],
            should_track_convictions: setup.should_track_convictions,
            should_count_update_copies: setup.should_count_update_copies,
        };
        cluster.spawn_nodes(protocol_version, setup);
        if setup.starts_with_full_membership {
            // chitchat cannot be preloaded with live members, so the cluster runs until every node sees all
            // others as live.
            let mut rounds = 0;
            while !cluster.has_full_membership() && rounds < 60 {
                cluster.run_for(ROUND_INTERVAL);
                rounds += 1;
            }
        }
        cluster.convictions.clear();
        cluster.network.state().loss_per_mille = setup.loss_per_mille;
        cluster
    }

    fn spawn_nodes(&mut self, protocol_version: ProtocolVersion, setup: &ClusterSetup) {
        let mut rng = Rng::new(setup.seed);
        let round_micros = usize::try_from(ROUND_INTERVAL.as_micros()).expect("the duration fits in usize");
        let mut start_times: Vec<_> =
            (0..setup.node_count).map(|number| (rng.random_below(round_micros) as u64, number)).collect();
        if !setup.starts_with_full_membership {
            for (delay_micros, _) in &mut start_times {
                *delay_micros = 0;
            }
        }
        start_times.sort_unstable();
        self.handles = self.runtime.block_on(async {
            let mut handles: Vec<Option<ChitchatHandle>> = (0..setup.node_count).map(|_| None).collect();
            for (delay_micros, number) in start_times {
                sleep_until(self.started_at + Duration::from_micros(delay_micros)).await;
                let mut config = node_config(number, protocol_version, ROUND_INTERVAL);
                config.seed_nodes = vec![synthetic_data::node_address(0).to_string()];
                let detector = &mut config.failure_detector_config;
                if let Some(patience) = setup.failure_timeout {
                    detector.phi_threshold = patience.as_secs_f64() / ROUND_INTERVAL.as_secs_f64();
                    detector.initial_interval = ROUND_INTERVAL;
                }
                if setup.node_count >= 500 {
                    detector.sampling_window_size = LARGE_CLUSTER_SAMPLING_WINDOW;
                }
                let handle =
                    spawn_chitchat(config, Vec::new(), &self.network).await.expect("the node starts");
                self.record_update_arrivals(&handle).await;
                handles[number] = Some(handle);
            }
            handles
        });
    }

    /// Subscribes to the updates that the node behind `handle` receives, and records each as an arrival.
    async fn record_update_arrivals(&self, handle: &ChitchatHandle) {
        let arrivals = Arc::clone(&self.update_arrivals);
        let started_at = self.started_at;
        let on_key_change = move |event: chitchat::KeyChangeEvent<'_>| {
            if let Some(update_id) = synthetic_data::parse_update_id(event.value) {
                let arrived_at = Instant::now().duration_since(started_at);
                arrivals
                    .lock()
                    .expect("the mutex is not poisoned")
                    .push(UpdateArrival { update_id, arrived_at });
            }
        };
        handle
            .with_chitchat(|chitchat| chitchat.subscribe_event(UPDATE_KEY, on_key_change.clone()).forever())
            .await;
    }

    /// Reads each node's set of live nodes, and records a conviction for every node that has dropped out
    /// since the last poll.
    fn record_new_convictions(&mut self) {
        let convicted_at = self.now();
        for observer in 0..self.handles.len() {
            let Some(handle) = &self.handles[observer] else { continue };
            let mut live_view = vec![false; self.liveness_by_observer.len()];
            self.runtime.block_on(handle.with_chitchat(|chitchat| {
                for id in chitchat.live_nodes() {
                    if let Some(is_live) = synthetic_data::node_index_at(id.gossip_advertise_addr)
                        .and_then(|subject| live_view.get_mut(subject))
                    {
                        *is_live = true;
                    }
                }
            }));
            let previous_view = std::mem::replace(&mut self.liveness_by_observer[observer], live_view);
            for (subject, (was_live, is_live)) in
                previous_view.into_iter().zip(&self.liveness_by_observer[observer]).enumerate()
            {
                if was_live && !is_live {
                    self.convictions.push(Conviction { observer, subject, convicted_at });
                }
            }
        }
    }
}

impl Cluster for ChitchatCluster {
    fn start(setup: &ClusterSetup) -> Self {
        Self::with_protocol_version(ProtocolVersion::V0, setup)
    }

    fn run_for(&mut self, duration: Duration) {
        let end = self.now() + duration;
        while self.now() < end {
            let remaining = end - self.now();
            let step = if self.should_track_convictions { remaining.min(POLL_INTERVAL) } else { remaining };
            self.runtime.block_on(async { sleep(step).await });
            if self.should_track_convictions {
                self.record_new_convictions();
            }
        }
    }

    fn now(&self) -> Duration {
        self.runtime.block_on(async { Instant::now() }).duration_since(self.started_at)
    }

    fn write_update(&mut self, node: usize, update_id: u64) {
        let value = synthetic_data::update_payload(update_id);
        if self.should_count_update_copies {
            self.network.state().tracked_payload = Some(value.clone());
        }
        let handle = self.handles[node].as_ref().expect("the node is up");
        self.runtime
            .block_on(handle.with_chitchat(|chitchat| chitchat.self_node_state().set(UPDATE_KEY, &value)));
        self.update_arrivals
            .lock()
            .expect("the mutex is not poisoned")
            .retain(|arrival| arrival.update_id != update_id);
    }

    fn take_update_arrivals(&mut self) -> Vec<UpdateArrival> {
        std::mem::take(&mut *self.update_arrivals.lock().expect("the mutex is not poisoned"))
    }

    fn crash(&mut self, node: usize) {
        if let Some(handle) = self.handles[node].take() {
            handle.abort();
        }
    }

    fn stall(&mut self, node: usize, duration: Duration) {
        let resume_at = self.started_at + self.now() + duration;
        self.network.state().stalled_nodes.push((synthetic_data::node_address(node), resume_at));
    }

    fn take_convictions(&mut self) -> Vec<Conviction> {
        std::mem::take(&mut self.convictions)
    }

    fn traffic(&self) -> TrafficTotals {
        let state = self.network.state();
        TrafficTotals { payload_bytes: state.sent_bytes, update_copies_sent: state.update_copies_sent }
    }

    fn has_full_membership(&mut self) -> bool {
        self.record_new_convictions();
        let is_up: Vec<_> = self.handles.iter().map(Option::is_some).collect();
        let sees_all_live = |observer: usize| {
            (0..is_up.len()).all(|subject| {
                subject == observer || !is_up[subject] || self.liveness_by_observer[observer][subject]
            })
        };
        (0..is_up.len()).filter(|&observer| is_up[observer]).all(sees_all_live)
    }
}
