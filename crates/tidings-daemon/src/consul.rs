//! Serves the service discovery part of Consul's HTTP API. Consul clients see the same instances as Tidings
//! clients.
//!
//! A service that a client registers becomes an instance in the [`ServiceRegistry`], and the [`CatalogView`]
//! presents the instances of all nodes in Consul's data model. The `tidings-consul` crate parses the requests
//! and builds the responses; this module supplies the I/O.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tidings::internal::shared::{SavedMap, saved_map};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;
use tidings_consul::{DefinitionDirectory, RequestError};
use tokio::sync::{mpsc, oneshot};

use crate::config::AgentConfig;
use crate::config::reload_request::ReloadRequest;
use crate::http::server::consul;
use crate::http::state::AppState;
use crate::http::{BindError, ConnectionTracker, Listeners};
use crate::services::{ServiceCatalog, ServiceRegistry};
pub(crate) use dns_catalog::DnsCatalog;
use watchable_catalog::CatalogView;

mod definition_sync;
mod dns_catalog;
mod request_handlers;
mod watchable_catalog;
mod write_handlers;

/// The listener for the Consul API. It is bound early in startup, but serves nothing until [`Self::serve`] is
/// called. Holds `None` if the Consul API is disabled.
pub(crate) struct ConsulListener(Option<BoundConsulListener>);

struct BoundConsulListener {
    listeners: Listeners,
    connections: ConnectionTracker,
    api_address: ApiAddress,
    datacenter: String,
    serves_kv: bool,
}

/// The state shared by all Consul API request handlers.
pub(crate) struct ConsulApi {
    app_state: Arc<AppState>,
    registry: Arc<ServiceRegistry>,
    catalog: Arc<ServiceCatalog>,
    datacenter: String,
    catalog_view: CatalogView,
    /// Whether the shared keys are served under `kv/`.
    serves_kv: bool,
    /// Whether the agent has a disk, on which it found no shared keys.
    never_saved_keys: bool,
    reload_sender: mpsc::Sender<ReloadRequest>,
    /// The warnings that are in the log already.
    logged_warnings: Mutex<BTreeSet<String>>,
}

impl ConsulApi {
    /// Returns the handle through which the DNS server answers for the domain `consul`.
    pub(crate) fn dns_catalog(self: &Arc<Self>) -> DnsCatalog {
        DnsCatalog(Arc::clone(self))
    }

    /// Reloads the agent's configuration, as SIGHUP does, and waits for the result.
    async fn reload_config(&self) -> Result<(), RequestError> {
        let (request, result) = oneshot::channel();
        // If sending fails, the request is dropped, which `result` reports.
        let _ = self.reload_sender.send(request).await;
        match result.await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(CliError::Message { message, fix, .. })) => {
                Err(RequestError::new(500, format!("cannot reload the configuration: {message}: {fix}")))
            }
            Ok(Err(CliError::BrokenPipe)) | Err(_) => {
                Err(RequestError::new(503, "the agent is shutting down"))
            }
        }
    }
}

impl ConsulListener {
    /// Binds the Consul API address in `config`, if there is one. The listener has the same connection limits
    /// as `connections`, the tracker of the agent's own API.
    pub(crate) async fn bind(
        config: &AgentConfig,
        connections: &ConnectionTracker,
    ) -> Result<Self, CliError> {
        let Some(address) = config.consul_address else { return Ok(Self(None)) };
        let bind_result =
            Listeners::bind(&ApiAddress { tcp_address: Some(address), unix_socket: None }).await;
        let (listeners, api_address) = bind_result.map_err(|BindError { address, error }| {
            let fix = if error.kind() == std::io::ErrorKind::AddrInUse {
                "stop the process that uses this port (perhaps a Consul agent), or choose another \
                     port with --consul"
            } else if error.kind() == std::io::ErrorKind::PermissionDenied {
                "choose a port of 1024 or above with --consul"
            } else {
                "set --consul to a free port on one of this machine's IP addresses"
            };
            let message = format!("cannot bind {address} for the Consul API: {error}");
            CliError::new(ExitKind::Failed, message, fix)
        })?;
        let datacenter = config.consul_datacenter.clone();
        Ok(Self(Some(BoundConsulListener {
            listeners,
            connections: connections.with_shared_limits(),
            api_address,
            datacenter,
            serves_kv: config.serves_consul_kv,
        })))
    }

    /// Returns the bound address, with the actual port if port 0 was configured, or `None` if the Consul API
    /// is disabled.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.0.as_ref()?.api_address.tcp_address
    }

    /// Spawns a task that serves the Consul API until the node stops. First loads the [`CatalogView`] and
    /// registers `definitions`.
    ///
    /// Returns `None` if the Consul API is disabled or the node has stopped.
    pub(crate) async fn serve(
        self,
        state: &Arc<AppState>,
        definitions: &DefinitionDirectory,
        reload_sender: mpsc::Sender<ReloadRequest>,
    ) -> Option<Arc<ConsulApi>> {
        let BoundConsulListener { listeners, connections, datacenter, serves_kv, .. } = self.0?;
        let (node, registry, catalog) = state.node_registry_and_catalog();
        let never_saved_keys = matches!(saved_map(node), Ok(SavedMap::Absent));
        let consul = Arc::new(ConsulApi {
            registry: Arc::clone(registry),
            catalog: Arc::clone(catalog),
            catalog_view: CatalogView::new(node.clone(), &datacenter),
            datacenter,
            serves_kv,
            never_saved_keys,
            app_state: Arc::clone(state),
            reload_sender,
            logged_warnings: Mutex::default(),
        });
        let (ready_sender, ready_receiver) = oneshot::channel();
        tokio::spawn(watchable_catalog::run_sync_loop(Arc::clone(&consul), ready_sender));
        ready_receiver.await.ok()?;
        // Other nodes already rely on this one, so an oversized instance must not stop the agent.
        if let Err(CliError::Message { message, fix, .. }) = consul.apply_definitions(definitions).await {
            tracing::error!(%fix, "{message}");
        }
        let node = node.clone();
        let routes = request_handlers::router(Arc::clone(&consul));
        let shutdown = async move { node.stopped().await };
        tokio::spawn(consul::serve(routes, listeners, connections, Arc::clone(state), shutdown));
        Some(consul)
    }
}
