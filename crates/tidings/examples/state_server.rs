//! A port of chitchat's example server. It serves the whole cluster state over HTTP, and has routes to set
//! and delete a key of this node.
//!
//!     cargo run -p tidings --example state_server --features serde -- \
//!         ann 127.0.0.1:7001 127.0.0.1:8001
//!     cargo run -p tidings --example state_server --features serde -- \
//!         bob 127.0.0.1:7002 127.0.0.1:8002 127.0.0.1:7001
//!     curl '127.0.0.1:8001/set_kv?key=color&value=green'; curl 127.0.0.1:8002/

use std::net::SocketAddr;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use serde::Deserialize;
use tidings::{Error, Node, Snapshot};

#[derive(Deserialize)]
struct KeyParams {
    key: String,
    #[serde(default)]
    value: String,
}

/// Converts an error of the node into an HTTP response.
fn error_response(error: Error) -> (StatusCode, String) {
    (StatusCode::CONFLICT, error.to_string())
}

async fn get_state(State(node): State<Node>) -> Result<Json<Snapshot>, (StatusCode, String)> {
    node.snapshot().await.map(Json).map_err(error_response)
}

async fn set_key(
    State(node): State<Node>,
    Query(params): Query<KeyParams>,
) -> Result<(), (StatusCode, String)> {
    node.set(&params.key, &params.value).await.map(drop).map_err(error_response)
}

async fn delete_key(
    State(node): State<Node>,
    Query(params): Query<KeyParams>,
) -> Result<(), (StatusCode, String)> {
    node.delete(&params.key).await.map(drop).map_err(error_response)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let mut next_arg = || args.next().ok_or("usage: state_server NAME GOSSIP_ADDRESS HTTP_ADDRESS [SEED]...");
    let name = next_arg()?;
    let gossip_address = next_arg()?.parse::<SocketAddr>()?;
    let http_address = next_arg()?;
    let node = Node::builder(name).listen(gossip_address).seeds(args).start().await?;
    let routes = Router::new()
        .route("/", get(get_state))
        .route("/set_kv", get(set_key))
        .route("/delete_kv", get(delete_key))
        .with_state(node.clone());
    let listener = tokio::net::TcpListener::bind(http_address).await?;
    println!("{} gossips at {}, and serves at {}", node.name(), node.address(), listener.local_addr()?);
    axum::serve(listener, routes).await?;
    Ok(())
}
