//! The state of a cluster over HTTP, as the example of chitchat serves it: all of it, and routes to set and to delete a
//! key of this node.
//!
//!     cargo run --example state_server --features serde -- ann 127.0.0.1:7001 127.0.0.1:8001
//!     cargo run --example state_server --features serde -- bob 127.0.0.1:7002 127.0.0.1:8002 127.0.0.1:7001
//!     curl '127.0.0.1:8001/set_kv?key=color&value=green'; curl 127.0.0.1:8002/

use std::net::SocketAddr;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use tidings::{Error, Node, Snapshot};

#[derive(Deserialize)]
struct Pair {
    key: String,
    #[serde(default)]
    value: String,
}

/// Why a route did not do what it should.
fn refuse(error: Error) -> (StatusCode, String) {
    (StatusCode::CONFLICT, error.to_string())
}

async fn state(State(node): State<Node>) -> Result<Json<Snapshot>, (StatusCode, String)> {
    node.snapshot().await.map(Json).map_err(refuse)
}

async fn set(State(node): State<Node>, Query(pair): Query<Pair>) -> Result<(), (StatusCode, String)> {
    node.set(&pair.key, &pair.value).await.map(drop).map_err(refuse)
}

async fn delete(State(node): State<Node>, Query(pair): Query<Pair>) -> Result<(), (StatusCode, String)> {
    node.delete(&pair.key).await.map(drop).map_err(refuse)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut next = || args.next().ok_or("give a name, the address to gossip on, the one for HTTP, and seeds");
    let name = next()?;
    let gossip = next()?.parse::<SocketAddr>()?;
    let http = next()?;
    let node = Node::builder(name).listen(gossip).seeds(args).start().await?;
    let routes = Router::new()
        .route("/", get(state))
        .route("/set_kv", get(set))
        .route("/delete_kv", get(delete))
        .with_state(node.clone());
    let listener = tokio::net::TcpListener::bind(http).await?;
    println!("{} gossips at {}, and serves at {}", node.name(), node.address(), listener.local_addr()?);
    axum::serve(listener, routes).await?;
    Ok(())
}
