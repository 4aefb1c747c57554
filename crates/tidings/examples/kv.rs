//! A leaderless key-value store. Any node serves any key, and each value is replicated on three nodes.
//!
//!     cargo run -p tidings --example kv -- ann 127.0.0.1:7001 127.0.0.1:8001
//!     cargo run -p tidings --example kv -- bob 127.0.0.1:7002 127.0.0.1:8002 127.0.0.1:7001
//!     curl -X PUT -d hello 127.0.0.1:8001/greeting; curl 127.0.0.1:8002/greeting

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Path, State};
use axum::{Router, body::Bytes, http::StatusCode, routing::get};
use tidings::Node;
use tidings::services::{Label, Registration, Services};
use tokio::task::JoinSet;

struct Store {
    services: tokio::sync::Mutex<Services>,
    client: ureq::Agent,
    /// This node's replicas, by key. Each starts with a 16-byte timestamp, and the newest write wins.
    local_replicas: Mutex<HashMap<String, Vec<u8>>>,
}

impl Store {
    /// Sends a request to all owners of `key` in parallel. Each owner stores `copy` as its replica, or
    /// returns its current replica if `copy` is `None`.
    async fn send_to_owners(&self, key: &str, copy: Option<Vec<u8>>) -> JoinSet<Option<Vec<u8>>> {
        let directory = self.services.lock().await.directory().await.unwrap_or_default();
        let mut requests = JoinSet::new();
        // This ring keeps its mapping while the node is cut off, so that the node cannot form a quorum alone.
        let Ok(ring) = directory.ring(&Label::new("kv").expect("it is a label"), |_| true) else {
            return requests;
        };
        for owner in ring.owners(key, 3) {
            let url = format!("http://{}/copies/{key}", owner.address);
            let client = self.client.clone();
            let copy = copy.clone();
            requests.spawn_blocking(move || match copy {
                Some(copy) => client.put(url).send(copy).ok().map(|_| Vec::new()),
                None => client.get(url).call().ok()?.body_mut().read_to_vec().ok(),
            });
        }
        requests
    }
}

/// Collects responses until a majority has answered, so that a crashed owner does not delay the caller.
async fn collect_quorum_responses(mut requests: JoinSet<Option<Vec<u8>>>) -> Vec<Vec<u8>> {
    let quorum = requests.len() / 2 + 1;
    let mut responses = Vec::new();
    while responses.len() < quorum
        && let Some(response) = requests.join_next().await
    {
        responses.extend(response.ok().flatten());
    }
    responses
}

async fn put_value(State(store): State<Arc<Store>>, Path(key): Path<String>, value: Bytes) -> StatusCode {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let requests = store.send_to_owners(&key, Some([&now.to_be_bytes(), value.as_ref()].concat())).await;
    let quorum = requests.len() / 2 + 1;
    if collect_quorum_responses(requests).await.len() < quorum {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::NO_CONTENT
    }
}

async fn get_value(State(store): State<Arc<Store>>, Path(key): Path<String>) -> Result<Vec<u8>, StatusCode> {
    let newest = collect_quorum_responses(store.send_to_owners(&key, None).await).await.into_iter().max();
    newest.map(|copy| copy[16..].to_vec()).ok_or(StatusCode::NOT_FOUND)
}

async fn put_replica(State(store): State<Arc<Store>>, Path(key): Path<String>, copy: Bytes) {
    let mut copies = store.local_replicas.lock().expect("the lock is not poisoned");
    let stored = copies.entry(key).or_default();
    *stored = copy.to_vec().max(std::mem::take(stored));
}

async fn get_replica(
    State(store): State<Arc<Store>>,
    Path(key): Path<String>,
) -> Result<Vec<u8>, StatusCode> {
    store
        .local_replicas
        .lock()
        .expect("the lock is not poisoned")
        .get(&key)
        .cloned()
        .ok_or(StatusCode::NOT_FOUND)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, gossip_address, http_address, seeds @ ..] = &args[..] else {
        panic!("usage: kv NAME GOSSIP_ADDRESS HTTP_ADDRESS [SEED]...")
    };
    let listener = tokio::net::TcpListener::bind(http_address).await?;
    let builder = Node::builder(name).listen(gossip_address.parse::<std::net::SocketAddr>()?).seeds(seeds);
    let port = listener.local_addr()?.port();
    let node = builder.try_register("kv", name, Registration::new(port))?.start().await?;
    println!("{name} gossips at {}, and serves at {}", node.address(), listener.local_addr()?);

    let client =
        ureq::Agent::config_builder().timeout_global(Some(Duration::from_millis(700))).build().into();
    let services = tokio::sync::Mutex::new(node.services().await?);
    let mut service_watcher = node.services().await?;
    let store = Arc::new(Store { services, client, local_replicas: Mutex::default() });
    let routes = Router::new()
        .route("/{key}", get(get_value).put(put_value))
        .route("/copies/{key}", get(get_replica).put(put_replica));
    tokio::spawn(axum::serve(listener, routes.with_state(Arc::clone(&store))).into_future());
    // When membership changes, some keys get new owners, so this node sends its copies to the current ones.
    while service_watcher.changed().await.is_ok() {
        let copies = store.local_replicas.lock().expect("the lock is not poisoned").clone();
        for (key, copy) in copies {
            store.send_to_owners(&key, Some(copy)).await.join_all().await;
        }
    }
    Ok(())
}
