//! Uses all handles from several threads and kinds of executor, while the nodes write, restart and stop.
//!
//! The seed fixes each thread's operations and the restarts, but not how the threads interleave.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Once, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tidings::membership::LiveNodes;
use tidings::requests::Request;
use tidings::services::{BalancingStrategy, Registration};
use tidings::testing::Network;
use tidings::{Error, EventKind, Node, Notice};
use tidings_core::Rng;
use tokio::runtime::{self, Handle, Runtime};

use crate::threads::{DEADLOCK_TIMEOUT, block_on};

const NODE_COUNT: usize = 3;
const OPERATION_COUNT: u64 = 11;
const OPERATIONS_BETWEEN_RESTARTS: usize = 100;
const SHORT_WAIT: Duration = Duration::from_millis(20);
const THREAD_NAME: &str = "stress";

/// The panics on the threads of this test. A runtime would hide those of its tasks.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn record_panics() {
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if matches!(thread::current().name(), Some(THREAD_NAME | "tidings")) {
            PANICS.lock().unwrap().push(panic.to_string());
        }
        default_hook(panic);
    }));
}

#[derive(Clone, Copy)]
enum Executor {
    RuntimeOfNodes,
    SecondRuntime,
    /// A new runtime without timers for each operation.
    ShortLivedRuntime,
    PlainThread,
}

struct Cluster {
    nodes: Mutex<[Option<Node>; NODE_COUNT]>,
    node_runtime: Handle,
    second_runtime: Handle,
    network: Option<Network>,
    data_dir: TempDir,
    is_over: AtomicBool,
}

impl Cluster {
    async fn start_node(&self, index: usize, rng: &mut Rng) {
        let name = format!("node-{index}");
        let peers = self.nodes.lock().unwrap().iter().flatten().map(Node::address).collect::<Vec<_>>();
        let mut builder = Node::builder(&name)
            .seeds(peers.iter().map(ToString::to_string))
            .interval(Duration::from_millis(50))
            .allow_requests(["requested"])
            .dedicated_thread(rng.random_ratio(1, 4));
        builder = match &self.network {
            Some(network) => builder.network(network),
            None => builder.listen((Ipv4Addr::LOCALHOST, 0)),
        };
        if index == 0 {
            builder = builder.data_dir(self.data_dir.path());
        }
        let node = self.node_runtime.spawn(builder.start()).await.unwrap().unwrap();
        self.nodes.lock().unwrap()[index] = Some(node);
    }

    async fn stop_node(&self, index: usize, rng: &mut Rng) {
        let node = self.nodes.lock().unwrap()[index].take().unwrap();
        let ended = node.ended();
        match rng.next_u64() % 4 {
            0 => node.leave().await.unwrap(),
            1 => node.stop_for_restart().await.unwrap(),
            2 => node.stop().await,
            // The node stops once the workers have dropped their handles too.
            _ => {}
        }
        assert!(node.stop_error().is_none(), "{:?}", node.stop_error());
        drop(node);
        ended.await;
    }

    /// Performs random operations until the run is over, and reports the kind of each that succeeded.
    fn work(&self, executor: Executor, mut rng: Rng, succeeded: &mpsc::Sender<u64>) {
        while !self.is_over.load(Ordering::Relaxed) {
            let index = usize::try_from(rng.next_u64() % NODE_COUNT as u64).unwrap();
            let kind = rng.next_u64() % OPERATION_COUNT;
            let value = rng.next_u64();
            let Some(node) = self.nodes.lock().unwrap()[index].clone() else { continue };
            let operation = perform(node, kind, value);
            let result = match executor {
                Executor::RuntimeOfNodes => block_on(self.node_runtime.spawn(operation)).unwrap(),
                Executor::SecondRuntime => block_on(self.second_runtime.spawn(operation)).unwrap(),
                Executor::ShortLivedRuntime => {
                    runtime::Builder::new_current_thread().build().unwrap().block_on(operation)
                }
                Executor::PlainThread => block_on(operation),
            };
            if result.is_ok() {
                succeeded.send(kind).unwrap();
            }
        }
    }
}

fn assert_pairs_are_whole(nodes: &LiveNodes) {
    for node in nodes {
        assert_eq!(node.get("pair/x"), node.get("pair/y"), "a torn batch: {node:?}");
    }
}

/// Asserts that a reader's copy of the keys under `pair/` has the same value in both keys of each node.
fn assert_copy_is_whole(copy: &BTreeMap<(String, String), String>) {
    for (node, _) in copy.keys() {
        let [x, y] = ["pair/x", "pair/y"].map(|key| copy.get(&(node.clone(), key.to_owned())));
        assert_eq!(x, y, "a torn batch: {copy:?}");
    }
}

async fn perform(node: Node, kind: u64, number: u64) -> Result<(), Error> {
    // Some batches are too large for a datagram.
    let value = number.to_string().repeat(if number.is_multiple_of(5) { 100 } else { 1 });
    let pair = [("pair/x", value.clone()), ("pair/y", value.clone())];
    match kind {
        0 => {
            node.set_many(pair).await?;
        }
        1 => {
            node.replace_prefix("pair/", pair.into_iter().filter(|_| !number.is_multiple_of(3))).await?;
        }
        2 => {
            let mut watcher = node.live_nodes().await?;
            let other = watcher.clone();
            let mut read_count = 0;
            let read_again = |nodes: &LiveNodes| {
                assert_pairs_are_whole(nodes);
                while read_count < 200 {
                    read_count += 1;
                    assert_pairs_are_whole(&other.nodes());
                }
                true
            };
            watcher.wait_for(read_again).await?;
            node.get("node-0", "pair/x").await?;
        }
        3 => catch_up_with_watch(&node, pair).await?,
        4 => {
            let mut view = node.live_keys("pair/").await?;
            view.next().await.ok_or(Error::Stopped)?;
            let copy =
                view.iter().map(|key| ((key.node.to_string(), key.key.to_string()), key.value.to_string()));
            assert_copy_is_whole(&copy.collect());
        }
        5 => {
            let limit = node.rate_limit("api", 1_000.0).await?;
            for _ in 0..3 {
                let _ = limit.acquire_timeout(5, SHORT_WAIT).await;
            }
        }
        6 => {
            let mut web = node.live_service("web").await?;
            let mut services = node.services().await?;
            node.register("web", "1", &Registration::new(80)).await?;
            node.report_load("web", "1", 3).await?;
            web.changed().await?;
            services.next().await?;
            node.balancer("web", BalancingStrategy::default()).await?.pick().await?;
        }
        7 => {
            node.register("db", "1", &Registration::new(81)).await?;
            node.drain("db", "1", SHORT_WAIT).await?;
        }
        8 => {
            let mut events = node.events();
            let mut subscription = node.subscribe("news").await?;
            node.publish("news", "hello").await?;
            subscription.next().await.ok_or(Error::Stopped)?;
            node.set("color", value).await?;
            events.next().await.ok_or(Error::Stopped)?;
            node.query("questions", "why", SHORT_WAIT).await?;
        }
        9 => {
            let request = Request::set("requested", value)?;
            let _outcome = node.request_change("node-1", request, 10 * SHORT_WAIT).await?;
        }
        _ => {
            node.status().await?;
            node.snapshot().await?;
            node.join([node.address().to_string()]).await?;
        }
    }
    Ok(())
}

async fn catch_up_with_watch(node: &Node, pair: [(&str, String); 2]) -> Result<(), Error> {
    let mut watch = node.watch("pair/").await?;
    node.set_many(pair).await?;
    node.set("unrelated", "1").await?;
    let goal = node.event_position().await?;
    let mut copy = BTreeMap::new();
    while !watch.is_synced() || watch.position() < goal {
        let Notice::Event(event) = watch.next().await.ok_or(Error::Stopped)? else {
            copy.clear();
            continue;
        };
        if let EventKind::Set { key, value, .. } = event.kind {
            copy.insert((event.node.to_string(), key.to_string()), value.to_string());
        } else if let EventKind::Deleted { key, .. } = event.kind {
            copy.remove(&(event.node.to_string(), key.to_string()));
        }
    }
    assert_copy_is_whole(&copy);
    Ok(())
}

fn new_runtime() -> Runtime {
    runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .thread_name(THREAD_NAME)
        .enable_all()
        .build()
        .unwrap()
}

/// Runs one cluster through `restart_count` restarts. Even seeds use sockets, and odd ones an in-memory network.
fn run(seed: u64, restart_count: usize) {
    static PANIC_HOOK: Once = Once::new();
    PANIC_HOOK.call_once(record_panics);
    println!("seed {seed}");
    let mut rng = Rng::new(seed);
    let [node_runtime, second_runtime, control_runtime] = [(); 3].map(|()| new_runtime());
    let cluster = Arc::new(Cluster {
        nodes: Mutex::default(),
        node_runtime: node_runtime.handle().clone(),
        second_runtime: second_runtime.handle().clone(),
        network: (seed % 2 == 1).then(Network::new),
        data_dir: TempDir::new().unwrap(),
        is_over: AtomicBool::new(false),
    });
    let control = |step: Pin<Box<dyn Future<Output = ()> + '_>>| {
        let step = async { tokio::time::timeout(DEADLOCK_TIMEOUT, step).await };
        control_runtime.block_on(step).expect("a node starts or stops without a deadlock");
    };
    for index in 0..NODE_COUNT {
        control(Box::pin(cluster.start_node(index, &mut rng)));
    }

    let (sender, succeeded) = mpsc::channel();
    let executors = [
        Executor::RuntimeOfNodes,
        Executor::SecondRuntime,
        Executor::ShortLivedRuntime,
        Executor::PlainThread,
    ];
    for executor in [executors, executors].concat() {
        let (cluster, sender, rng) = (Arc::clone(&cluster), sender.clone(), Rng::new(rng.next_u64()));
        let worker = thread::Builder::new().name(THREAD_NAME.to_owned());
        worker.spawn(move || cluster.work(executor, rng, &sender)).unwrap();
    }
    drop(sender);

    let mut kinds = BTreeSet::new();
    for _ in 0..restart_count {
        kinds.extend(succeeded.try_iter());
        for _ in 0..OPERATIONS_BETWEEN_RESTARTS {
            kinds.insert(succeeded.recv_timeout(DEADLOCK_TIMEOUT).expect("the workers make progress"));
        }
        let index = usize::try_from(rng.next_u64() % NODE_COUNT as u64).unwrap();
        control(Box::pin(cluster.stop_node(index, &mut rng)));
        control(Box::pin(cluster.start_node(index, &mut rng)));
    }
    cluster.is_over.store(true, Ordering::Relaxed);
    let end = std::iter::repeat_with(|| succeeded.recv_timeout(DEADLOCK_TIMEOUT)).find_map(Result::err);
    assert_eq!(end, Some(mpsc::RecvTimeoutError::Disconnected), "a worker is stuck");
    for index in 0..NODE_COUNT {
        control(Box::pin(cluster.stop_node(index, &mut rng)));
    }

    assert_eq!(PANICS.lock().unwrap().clone(), Vec::<String>::new());
    assert_eq!(kinds, (0..OPERATION_COUNT).collect(), "every operation has succeeded");
    // This is shorter than the minute for which a load report's task would wait by itself.
    let deadline = Instant::now() + DEADLOCK_TIMEOUT / 3;
    for runtime in [&node_runtime, &second_runtime] {
        while runtime.metrics().num_alive_tasks() > 0 {
            assert!(Instant::now() < deadline, "a task has outlived its node");
            thread::yield_now();
        }
    }
}

#[test]
fn handles_are_safe_on_any_thread_on_sockets() {
    run(0, 8);
}

#[test]
fn handles_are_safe_on_any_thread_in_memory() {
    run(1, 8);
}

#[test]
#[ignore = "takes twenty minutes"]
fn handles_are_safe_on_any_thread_for_twenty_minutes() {
    let started_at = Instant::now();
    for seed in (2..).take_while(|_| started_at.elapsed() < Duration::from_secs(20 * 60)) {
        run(seed, 50);
    }
}
