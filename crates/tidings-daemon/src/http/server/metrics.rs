//! Serves the metrics and the probes on a port of their own, which needs no token.

use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::StatusCode;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;

use crate::http::routes::table::monitoring_router;
use crate::http::server::startup_gate::StartupGate;
use crate::http::server::{self, ConnectionTracker};
use crate::http::state::AppState;
use crate::http::{BindError, Listeners};

pub(crate) struct MetricsListener {
    /// The bound address, with the actual port.
    pub(crate) address: Option<SocketAddr>,
    listeners: Listeners,
    connections: ConnectionTracker,
    startup_gate: StartupGate,
}

impl MetricsListener {
    /// Binds `address`, if there is one. The listener shares its limits with the API's `connections`.
    pub(crate) async fn bind(
        address: Option<SocketAddr>,
        connections: &ConnectionTracker,
    ) -> Result<Self, CliError> {
        let bind_result = Listeners::bind(&ApiAddress { tcp_address: address, unix_socket: None }).await;
        let (listeners, bound) = bind_result.map_err(|BindError { address, error }| {
            let fix = "choose another address with --metrics, or stop the process that is using this one";
            CliError::new(ExitKind::Failed, format!("cannot serve the metrics on {address}: {error}"), fix)
        })?;
        Ok(Self {
            address: bound.tcp_address,
            listeners,
            connections: connections.with_shared_limits(),
            startup_gate: StartupGate::new(),
        })
    }

    /// Answers the probes while the node starts, until this future is dropped.
    pub(crate) async fn serve_during_start(&self) -> Infallible {
        self.startup_gate.serve(&self.listeners, &self.connections, None).await
    }

    /// Spawns a task that serves the port until the agent exits.
    pub(crate) fn serve(self, state: Arc<AppState>) {
        let not_found =
            async || (StatusCode::NOT_FOUND, "this port serves only /metrics, /livez and /readyz\n");
        let routes = monitoring_router().fallback(not_found).with_state(state);
        self.startup_gate.open(routes.clone());
        tokio::spawn(server::serve(
            self.listeners,
            self.connections,
            (routes.clone(), routes),
            || None,
            pending(),
        ));
    }
}
