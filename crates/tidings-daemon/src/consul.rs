//! Consul's API of services, for its clients. They see the same instances as those of Tidings.
//!
//! What a client registers becomes an instance of the [`ServiceRegistry`](crate::services::Registry), and the [`CatalogView`](view::CatalogView) has
//! the instances of all nodes as Consul shows them. The crate `tidings-consul` knows the routes, fields and texts.

use std::net::SocketAddr;
use std::sync::Arc;

use tidings_api::address::ApiAddress;
use tidings_api::error::{CliError, ExitKind};
use tokio::sync::oneshot;

use crate::config::AgentConfig;
use crate::http::state::AppState;
use crate::http::{BindError, ConnectionTracker, Listeners, secondary_listener};
use crate::services::{ServiceCatalog, ServiceRegistry};
use check_runner::RunningChecks;
use view::CatalogView;

mod check_runner;
mod probe;
mod routes;
mod view;
mod writes;

/// Where Consul's clients come in. Nothing is served there yet.
pub(crate) struct ConsulListener(Option<BoundConsulListener>);

struct BoundConsulListener {
    listeners: Listeners,
    connections: ConnectionTracker,
    api_address: ApiAddress,
    datacenter: String,
    has_data_dir: bool,
}

/// What answers Consul's clients.
struct ConsulApi {
    state: Arc<AppState>,
    registry: Arc<ServiceRegistry>,
    catalog: Arc<ServiceCatalog>,
    datacenter: String,
    view: CatalogView,
    running_checks: RunningChecks,
    /// One change of an instance at a time.
    change_lock: tokio::sync::Mutex<()>,
}

impl ConsulListener {
    /// Listens where `config` says, if it does. There is room for as many connections as the agent's own `connections` have.
    pub(crate) async fn bind(
        config: &AgentConfig,
        connections: &ConnectionTracker,
    ) -> Result<Self, CliError> {
        let Some(address) = config.consul_address else { return Ok(Self(None)) };
        let opened = Listeners::bind(&ApiAddress { address: Some(address), unix_socket: None }).await;
        let (listeners, served) = opened.map_err(|BindError { address: place, error }| {
            let fix = "choose another address with --consul (port 0 takes a free one), or stop the process that uses this one, \
                       perhaps an agent of Consul";
            CliError::new(ExitKind::Failed, format!("Consul's API can't be served on {place}: {error}"), fix)
        })?;
        let datacenter = config.consul_datacenter.clone();
        let has_disk = config.data_dir.is_some();
        Ok(Self(Some(BoundConsulListener {
            listeners,
            connections: connections.with_shared_limits(),
            api_address: served,
            datacenter,
            has_data_dir: has_disk,
        })))
    }

    /// Where it listens, with the port that was free.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.0.as_ref()?.api_address.address
    }

    /// Answers Consul's clients from now on, until the node stops.
    pub(crate) async fn serve(self, desk: &Arc<AppState>) {
        let Some(BoundConsulListener {
            listeners,
            connections,
            api_address: served,
            datacenter,
            has_data_dir: has_disk,
        }) = self.0
        else {
            return;
        };
        if !has_disk {
            tracing::warn!(
                "without a data directory, a restart forgets what Consul's clients registered. Those without heartbeats do not register \
                 again: set data_dir"
            );
        }
        if desk.access().is_exposed_without_token(&served) {
            tracing::warn!(
                "whoever reaches {served} can register services, and have this agent ask any address: ask for a token \
                 (api_token_file), or serve on loopback alone (consul)"
            );
        }
        let (node, registry, catalog) = desk.node_registry_and_catalog();
        let consul = Arc::new(ConsulApi {
            registry: Arc::clone(registry),
            catalog: Arc::clone(catalog),
            view: CatalogView::new(node.clone(), &datacenter),
            datacenter,
            running_checks: RunningChecks::default(),
            change_lock: tokio::sync::Mutex::default(),
            state: Arc::clone(desk),
        });
        let (ready, is_ready) = oneshot::channel();
        tokio::spawn(view::run_sync_loop(Arc::clone(&consul), ready));
        if is_ready.await.is_err() {
            // The node has stopped, and the agent ends.
            return;
        }
        consul.start_restored_checks().await;
        let node = node.clone();
        let routes = routes::router(consul);
        let stop = async move { node.stopped().await };
        tokio::spawn(secondary_listener::serve(routes, listeners, connections, Arc::clone(desk), stop));
    }
}
