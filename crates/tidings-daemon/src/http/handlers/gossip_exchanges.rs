//! Handles `GET /v1/exchanges`, which lists this node's recent gossip exchanges. The node records them only
//! while clients keep requesting the list.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use schemars::JsonSchema;
use serde::Serialize;
use tidings::diagnostics::Exchange;
use tidings_api::timestamps::format_timestamp;

use crate::http::problem_details::Problem;
use crate::http::state::AppState;

/// A gossip exchange that a node initiated.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ExchangeBody {
    from: String,
    /// The name of the peer. Absent if no known node has the peer's address.
    #[serde(skip_serializing_if = "Option::is_none")]
    to: Option<String>,
    address: SocketAddr,
    at: String,
    answered: bool,
}

impl ExchangeBody {
    /// Builds the JSON body for an exchange that the node named `initiator` started.
    pub fn new(
        initiator: &str,
        exchange: &Exchange,
        names_by_address: &BTreeMap<SocketAddr, String>,
    ) -> Self {
        Self {
            from: initiator.to_owned(),
            to: names_by_address.get(&exchange.address).cloned(),
            address: exchange.address,
            at: format_timestamp(exchange.at),
            answered: exchange.is_answered,
        }
    }
}

/// Handles `GET /v1/exchanges`: lists the gossip exchanges that this node initiated recently.
pub(crate) async fn list_recent_exchanges(
    State(state): State<Arc<AppState>>,
) -> Result<Json<Vec<ExchangeBody>>, Problem> {
    let exchanges = state.node.exchanges().await?;
    let members = state.node.members().await?;
    let names_by_address =
        members.into_iter().map(|member| (member.address, member.name.to_string())).collect();
    let local_name = state.node.name().as_str();
    Ok(Json(
        exchanges.iter().map(|exchange| ExchangeBody::new(local_name, exchange, &names_by_address)).collect(),
    ))
}
