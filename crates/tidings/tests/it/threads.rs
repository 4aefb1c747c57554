//! Tests of handles that are used from other threads and runtimes, and of nodes that have their own thread.

use std::net::{Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tidings::requests::RequestOutcome;
use tidings::services::{BalancingStrategy, PickedInstance, Registration};
use tidings::testing::Network;
use tidings::transport::Transport;
use tidings::{Builder, Error, Node};
use tokio::runtime::{self, Runtime};

/// The time after which a test assumes a deadlock.
pub(crate) const DEADLOCK_TIMEOUT: Duration = Duration::from_secs(60);

struct ThreadWaker(Thread);

impl Wake for ThreadWaker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Runs `future` on this thread without any tokio runtime.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let waker = Waker::from(Arc::new(ThreadWaker(thread::current())));
    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => thread::park(),
        }
    }
}

/// Runs `test` on a thread of its own, with a node that runs on another runtime, and fails if it hangs.
fn with_node_on_another_runtime(test: impl FnOnce(Node) + Send + 'static) {
    let (done, result) = mpsc::channel();
    thread::spawn(move || {
        let runtime = Runtime::new().unwrap();
        test(runtime.block_on(Node::builder("ann").network(&Network::new()).start()).unwrap());
        done.send(()).unwrap();
    });
    assert_eq!(result.recv_timeout(DEADLOCK_TIMEOUT), Ok(()));
}

fn on_short_lived_runtime<T>(future: impl Future<Output = T>) -> T {
    runtime::Builder::new_current_thread().build().unwrap().block_on(future)
}

fn loopback_builder(name: &str) -> Builder {
    Node::builder(name).listen((Ipv4Addr::LOCALHOST, 0))
}

#[test]
fn a_predicate_can_read_and_write_while_the_node_publishes() {
    with_node_on_another_runtime(|node| {
        let mut watcher = block_on(node.live_nodes()).unwrap();
        let other = watcher.clone();
        let has_own_write = |_: &_| {
            block_on(node.set("color", "green")).unwrap();
            other.nodes().get("ann").unwrap().get("color").is_some()
        };
        block_on(watcher.wait_for(has_own_write)).unwrap();

        let mut web = block_on(node.live_service("web")).unwrap();
        let mut other = web.clone();
        let has_own_instance = |_: &[_]| {
            block_on(node.register("web", "1", &Registration::new(80))).unwrap();
            block_on(other.wait_for(|instances| instances.len() == 1)).is_ok()
        };
        block_on(web.wait_for(has_own_instance)).unwrap();
    });
}

#[test]
fn a_balancer_filter_can_release_a_picked_instance() {
    with_node_on_another_runtime(|node| {
        let held = Arc::new(Mutex::new(None::<PickedInstance>));
        let held_in_filter = Arc::clone(&held);
        let filter = move |_: &_| {
            held_in_filter.lock().unwrap().take();
            true
        };
        block_on(async {
            node.register("web", "1", &Registration::new(80)).await.unwrap();
            let balancer =
                node.balancer_with_filter("web", BalancingStrategy::RoundRobin, filter).await.unwrap();
            let picked = balancer.choose().await.unwrap();
            *held.lock().unwrap() = Some(picked);
            node.register("web", "2", &Registration::new(81)).await.unwrap();
            balancer.choose().await.unwrap();
        });
        assert!(held.lock().unwrap().is_none());
    });
}

#[test]
fn background_work_outlives_the_runtime_that_started_it() {
    with_node_on_another_runtime(|node| {
        let limit = on_short_lived_runtime(node.rate_limit("api", 100.0)).unwrap();
        let mut web = on_short_lived_runtime(node.live_service("web")).unwrap();
        block_on(async {
            node.register("web", "1", &Registration::new(80)).await.unwrap();
            web.wait_for(|instances| instances.len() == 1).await.unwrap();
            let mut watcher = node.live_nodes().await.unwrap();
            watcher.wait_for(|nodes| nodes.get("ann").unwrap().get("limit/api").is_some()).await.unwrap();
            for _ in 0..10 {
                limit.acquire_timeout(1, DEADLOCK_TIMEOUT).await.unwrap();
            }
        });
    });
}

#[test]
fn handles_report_a_stop_after_the_runtime_has_shut_down() {
    let runtime = Runtime::new().unwrap();
    let node = runtime.block_on(Node::builder("ann").network(&Network::new()).start()).unwrap();
    let limit = block_on(node.rate_limit("api", 100.0)).unwrap();
    let mut services = block_on(node.services()).unwrap();
    drop(runtime);
    assert_eq!(limit.share(), 0.0);
    assert!(block_on(limit.acquire_timeout(1, DEADLOCK_TIMEOUT)).is_err());
    assert!(matches!(block_on(services.changed()), Err(Error::Stopped)));
    assert!(matches!(block_on(node.join(["bob"])), Err(Error::Stopped)));
}

#[tokio::test(start_paused = true)]
async fn watchers_do_not_return_the_last_state_of_a_stopped_node() {
    let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    node.register("web", "1", &Registration::new(80)).await.unwrap();
    let mut watcher = node.live_nodes().await.unwrap();
    let mut web = node.live_service("web").await.unwrap();
    node.stop().await;
    assert!(matches!(watcher.changed().await, Err(Error::Stopped)));
    assert!(matches!(watcher.wait_for(|_| true).await, Err(Error::Stopped)));
    assert!(matches!(web.changed().await, Err(Error::Stopped)));
    assert!(matches!(web.wait_for(|_| true).await, Err(Error::Stopped)));
    assert!(node.stop_error().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_dropped_node_can_be_restarted_at_once_in_memory() {
    let builder = Node::builder("ann").network(&Network::new());
    drop(builder.clone().start().await.unwrap());
    let _ann = builder.clone().start().await.unwrap();
    assert!(matches!(builder.start().await, Err(Error::NameTaken { .. })));
}

struct PanickingTransport;

impl Transport for PanickingTransport {
    fn address(&self) -> SocketAddr {
        ([10, 0, 0, 1], 8434).into()
    }

    async fn send(&self, _: &[u8], _: SocketAddr) -> std::io::Result<()> {
        panic!("the cable is loose")
    }

    async fn receive(&self) -> std::io::Result<(Vec<u8>, SocketAddr)> {
        std::future::pending().await
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_transport_is_the_reason_for_stopping() {
    let node = Node::builder("ann").transport(PanickingTransport).start().await.unwrap();
    node.add_seeds(["10.0.0.2"]).await.unwrap();
    node.stopped().await;
    let error = node.stop_error();
    assert!(
        matches!(&error, Some(Error::Panicked { message }) if message == "the cable is loose"),
        "{error:?}"
    );
    assert!(node.name_conflict_error().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_blocked_runtime_is_named_in_a_warning_for_a_while() {
    let node = Node::builder("ann").network(&Network::new()).start().await.unwrap();
    let has_warning = async || node.status().await.unwrap().warnings.concat().contains("tokio runtime");
    let pause = node.pause().await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    drop(pause);
    assert!(!has_warning().await, "a deliberate pause is not the runtime's fault");
    // No task runs while the clock advances, just as when a task blocks the thread.
    tokio::time::advance(Duration::from_secs(10)).await;
    assert!(has_warning().await);
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert!(!has_warning().await);
}

#[test]
fn a_node_with_a_dedicated_thread_answers_while_the_runtime_is_blocked() {
    let blocked_runtime = runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let builder = loopback_builder("ann").allow_requests(["color"]).dedicated_thread(true);
    let ann = blocked_runtime.block_on(builder.start()).unwrap();
    // Nothing drives that runtime from here on, and the second node starts without any.
    block_on(async {
        let builder = loopback_builder("bob").seeds([ann.address().to_string()]).dedicated_thread(true);
        let bob = builder.start().await.unwrap();
        bob.joined().await.unwrap();
        let outcome = bob.request_set("ann", "color", "green").await.unwrap();
        assert!(matches!(outcome, RequestOutcome::Applied(_)), "{outcome:?}");
        assert_eq!(ann.get("ann", "color").await.unwrap().unwrap().value, "green");
        let ended = bob.ended();
        drop(bob);
        ended.await;
        let error = loopback_builder("no name").dedicated_thread(true).start().await.unwrap_err();
        assert!(matches!(error, Error::Name(_)));
    });
}
