//! Serves the demo's web page from its first node.
//!
//! The server is the agent's own HTTP server, with the `/v1/demo` routes added. It listens on a free loopback
//! port.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tidings::Node;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;
use tidings_daemon::agent::node_error_to_cli_error;
use tidings_daemon::config::AgentConfig;
use tidings_daemon::http::access_control::AccessControl;
use tidings_daemon::http::event_log::EventLog;
use tidings_daemon::http::state::propagation_settings::GossipTiming;
use tidings_daemon::http::state::{AppConfig, AppState};
use tidings_daemon::http::{self, BindError, ConnectionTracker, Listeners};
use tidings_daemon::limits;
use tidings_daemon::services::{ServiceCatalog, ServiceRegistry, StartupInstances};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::demo::cluster::{SERVICE_NAME, SERVICE_PORT};
use crate::demo::web_page_state::DemoPageState;

/// A handle to the demo's HTTP server. Dropping the handle stops the server.
pub(super) struct DemoWebServer {
    pub(super) url: String,
    address: SocketAddr,
    _shutdown_on_drop: oneshot::Sender<()>,
}

impl DemoWebServer {
    /// Registers an instance of the demo's service on the node that serves the web page.
    ///
    /// The other demo nodes register by writing a gossiped key directly. This node uses the HTTP API, because
    /// the page's maintenance button works only for instances that were registered through the API.
    pub(super) async fn register_instance(&self, registration: &str) -> Result<(), CliError> {
        self.put(&format!("/v1/services/{SERVICE_NAME}/{SERVICE_PORT}"), registration).await.map_err(
            |error| {
                CliError::new(
                    ExitKind::Failed,
                    format!("cannot register the demo's service at {}: {error}", self.address),
                    "check that no firewall blocks TCP connections on the loopback interface",
                )
            },
        )
    }

    async fn put(&self, path: &str, body: &str) -> io::Result<()> {
        let request = format!(
            "PUT {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
            self.address,
            body.len()
        );
        let mut stream = TcpStream::connect(self.address).await?;
        stream.write_all(request.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        let status_line = response.lines().next().unwrap_or_default();
        if status_line.starts_with("HTTP/1.1 2") {
            Ok(())
        } else {
            Err(io::Error::other(format!("the API returned {status_line:?}")))
        }
    }
}

/// Starts serving the web page and HTTP API of `node` on a free loopback port.
pub(super) async fn serve(
    node: &Node,
    page_state: &Arc<DemoPageState>,
    gossip_interval: Duration,
) -> Result<DemoWebServer, CliError> {
    let api_address = ApiAddress { tcp_address: Some((Ipv4Addr::LOCALHOST, 0).into()), unix_socket: None };
    let config = AgentConfig { api_address, ..AgentConfig::default() };
    let (listeners, api_address) =
        Listeners::bind(&config.api_address).await.map_err(|BindError { address, error }| {
            CliError::new(
                ExitKind::Failed,
                format!("cannot serve the demo's web page on {address}: {error}"),
                "check that the loopback interface is up and has a free TCP port",
            )
        })?;
    let registry = ServiceRegistry::start(node.clone(), StartupInstances::none()).await;
    let event_log = EventLog::spawn(node, None).await.map_err(|error| node_error_to_cli_error(&error))?;
    event_log.mark_joined();
    let url = format!("http://{api_address}/#/nodes");
    let address = api_address.tcp_address.expect("the API was bound to a TCP address");
    let app_config = AppConfig {
        api_address,
        access_control: AccessControl::load(&config)?,
        allowed_hosts: Vec::new(),
        is_ui_enabled: true,
        accepts_shared_writes: true,
        max_watchers: limits::max_watchers(),
        ready_without_join_after: None,
        registry: registry.map_err(|error| node_error_to_cli_error(&error))?,
        catalog: ServiceCatalog::new(node.clone()),
        default_zone: None,
        gossip_timing: GossipTiming { gossip_interval, ..GossipTiming::from(&config) },
        seeds_setting_origin: None,
        gossip_address_settings: None,
    };
    let app_state = Arc::new(AppState::new(node.clone(), event_log, app_config));
    app_state.start_counters();
    let (shutdown_sender, shutdown_receiver) = oneshot::channel::<()>();
    let connections = ConnectionTracker::new();
    let routes = http::router(Arc::clone(page_state).routes(), Arc::clone(&app_state));
    tokio::spawn(http::serve(
        routes,
        listeners,
        connections,
        app_state,
        Box::pin(async {
            // Nothing is ever sent on this channel: dropping the sender is the shutdown signal.
            let _ = shutdown_receiver.await;
        }),
    ));
    Ok(DemoWebServer { url, address, _shutdown_on_drop: shutdown_sender })
}
