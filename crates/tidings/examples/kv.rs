//! A key-value store without a master. Any node answers for any key, and three nodes keep each value.
//!
//!     cargo run --example kv -- ann 127.0.0.1:7001 127.0.0.1:8001
//!     cargo run --example kv -- bob 127.0.0.1:7002 127.0.0.1:8002 127.0.0.1:7001
//!     curl -X PUT -d hello 127.0.0.1:8001/greeting; curl 127.0.0.1:8002/greeting

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Path, State};
use axum::{Router, body::Bytes, http::StatusCode, routing::get};
use tidings::{Node, Registration, Ring, Services};
use tokio::task::JoinSet;

struct Store {
    services: tokio::sync::Mutex<Services>,
    client: ureq::Agent,
    /// The copies that this node keeps, by key. The first 16 bytes of a copy are the time at which its value was put.
    /// The newest one counts.
    copies: Mutex<HashMap<String, Vec<u8>>>,
}

impl Store {
    /// Asks all owners of `key` side by side: to keep `copy`, or for their copies if it is `None`. Every node finds the
    /// same owners.
    async fn ask(&self, key: &str, copy: Option<Vec<u8>>) -> JoinSet<Option<Vec<u8>>> {
        let all = self.services.lock().await.current().await.unwrap_or_default();
        let ring = Ring::from_instances(all.iter().filter(|one| one.service.as_str() == "kv"));
        let mut asked = JoinSet::new();
        for owner in ring.owners(key, 3) {
            let url = format!("http://{}/copies/{key}", owner.address);
            let client = self.client.clone();
            let copy = copy.clone();
            asked.spawn_blocking(move || match copy {
                Some(copy) => client.put(url).send(copy).ok().map(|_| Vec::new()),
                None => client.get(url).call().ok()?.body_mut().read_to_vec().ok(),
            });
        }
        asked
    }
}

/// The answers of most owners. So the caller does not have to wait for an owner that does not run.
async fn answers(mut asked: JoinSet<Option<Vec<u8>>>) -> Vec<Vec<u8>> {
    let most = asked.len() / 2 + 1;
    let mut answers = Vec::new();
    while answers.len() < most
        && let Some(answer) = asked.join_next().await
    {
        answers.extend(answer.ok().flatten());
    }
    answers
}

async fn put(State(store): State<Arc<Store>>, Path(key): Path<String>, value: Bytes) -> StatusCode {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let asked = store.ask(&key, Some([&now.to_be_bytes(), value.as_ref()].concat())).await;
    let most = asked.len() / 2 + 1;
    if answers(asked).await.len() < most { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::NO_CONTENT }
}

async fn value(State(store): State<Arc<Store>>, Path(key): Path<String>) -> Result<Vec<u8>, StatusCode> {
    let newest = answers(store.ask(&key, None).await).await.into_iter().max();
    newest.map(|copy| copy[16..].to_vec()).ok_or(StatusCode::NOT_FOUND)
}

async fn keep(State(store): State<Arc<Store>>, Path(key): Path<String>, copy: Bytes) {
    let mut copies = store.copies.lock().expect("nobody panics");
    let known = copies.entry(key).or_default();
    *known = copy.to_vec().max(std::mem::take(known));
}

async fn copy(State(store): State<Arc<Store>>, Path(key): Path<String>) -> Result<Vec<u8>, StatusCode> {
    store.copies.lock().expect("nobody panics").get(&key).cloned().ok_or(StatusCode::NOT_FOUND)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [name, gossip, http, seeds @ ..] = &args[..] else { panic!("give NAME GOSSIP HTTP [SEED]...") };
    let listener = tokio::net::TcpListener::bind(http).await?;
    let builder = Node::builder(name).listen(gossip.parse::<std::net::SocketAddr>()?).seeds(seeds);
    let port = listener.local_addr()?.port();
    let node = builder.try_register("kv", name, Registration::new(port))?.start().await?;
    println!("{name} gossips at {}, and serves at {}", node.address(), listener.local_addr()?);

    let client =
        ureq::Agent::config_builder().timeout_global(Some(Duration::from_millis(700))).build().into();
    let services = tokio::sync::Mutex::new(node.services().await?);
    let mut changes = node.services().await?;
    let store = Arc::new(Store { services, client, copies: Mutex::default() });
    let routes =
        Router::new().route("/{key}", get(value).put(put)).route("/copies/{key}", get(copy).put(keep));
    tokio::spawn(axum::serve(listener, routes.with_state(Arc::clone(&store))).into_future());
    // When a node comes or goes, some keys get other owners. This node sends them its copies.
    while changes.changed().await.is_ok() {
        let copies = store.copies.lock().expect("nobody panics").clone();
        for (key, copy) in copies {
            store.ask(&key, Some(copy)).await.join_all().await;
        }
    }
    Ok(())
}
