//! `GET /v1/exchanges`: with whom this node talked lately. It is noted only while somebody asks.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::Serialize;
use tidings::Exchange;
use tidings_api::time::format_timestamp;

use crate::http::problem::Problem;
use crate::http::state::AppState;

/// An exchange that a node began.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ExchangeBody {
    from: String,
    /// The node that it was begun with, if one is known at the address.
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    address: SocketAddr,
    at: String,
    answered: bool,
}

impl ExchangeBody {
    /// The body for an exchange of the node `from`. `names` has the nodes at their addresses.
    pub fn new(from: &str, exchange: &Exchange, names: &BTreeMap<SocketAddr, String>) -> Self {
        Self {
            from: from.to_owned(),
            to: names.get(&exchange.address).cloned(),
            address: exchange.address,
            at: format_timestamp(exchange.at),
            answered: exchange.is_answered,
        }
    }
}

/// Answers the route.
pub(super) async fn list_recent_exchanges(
    State(desk): State<Arc<AppState>>,
) -> Result<Json<Vec<ExchangeBody>>, Problem> {
    let exchanges = desk.node.exchanges().await?;
    let members = desk.node.members().await?;
    let names = members.into_iter().map(|member| (member.address, member.name.to_string())).collect();
    let name = desk.node.name().as_str();
    Ok(Json(exchanges.iter().map(|exchange| ExchangeBody::new(name, exchange, &names)).collect()))
}
