//! The page of the demo: the first node serves it, as an agent does.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tidings::Node;
use tidings_api::address::ApiAddress;
use tidings_api::error::{CliError, ExitKind};
use tidings_daemon::agent::node_error_to_cli_error;
use tidings_daemon::config::AgentConfig;
use tidings_daemon::http::access::AccessControl;
use tidings_daemon::http::event_log::EventLog;
use tidings_daemon::http::gossip_timing::GossipTiming;
use tidings_daemon::http::state::{AppConfig, AppState};
use tidings_daemon::http::{self, BindError, ConnectionTracker, Listeners};
use tidings_daemon::limits;
use tidings_daemon::services::{ServiceCatalog, ServiceRegistry, StartupInstances};
use tokio::sync::oneshot;

use crate::demo::page_state::DemoPageState;

/// A page that is served until this is dropped.
pub(super) struct DemoWebServer {
    pub(super) url: String,
    _shutdown_on_drop: oneshot::Sender<()>,
}

/// Serves the page of `node` at a free port of this machine.
pub(super) async fn serve(
    node: &Node,
    board: &Arc<DemoPageState>,
    interval: Duration,
) -> Result<DemoWebServer, CliError> {
    let api = ApiAddress { address: Some((Ipv4Addr::LOCALHOST, 0).into()), unix_socket: None };
    let config = AgentConfig { api, ..AgentConfig::default() };
    let (listeners, api) =
        Listeners::bind(&config.api).await.map_err(|BindError { address: place, error }| {
            CliError::new(
                ExitKind::Failed,
                format!("the page can't be served on {place}: {error}"),
                "free a port",
            )
        })?;
    let registry = ServiceRegistry::start(node.clone(), StartupInstances::new(&[], None)).await;
    let news = EventLog::spawn(node, None).await.map_err(|error| node_error_to_cli_error(&error))?;
    news.mark_joined();
    let url = format!("http://{api}/#/nodes");
    let service = AppConfig {
        api_address: api,
        access: AccessControl::load(&config)?,
        allowed_hosts: Vec::new(),
        is_ui_enabled: true,
        max_readers: limits::max_event_readers(),
        ready_alone_after: None,
        registry: registry.map_err(|error| node_error_to_cli_error(&error))?,
        catalog: ServiceCatalog::new(node.clone()),
        default_zone: None,
        gossip_timing: GossipTiming { gossip_interval: interval, ..GossipTiming::from(&config) },
        seeds_source: None,
        gossip_settings: None,
    };
    let desk = Arc::new(AppState::new(node.clone(), news, service));
    let (stop, stopped) = oneshot::channel::<()>();
    let connections = ConnectionTracker::new();
    let routes = http::router(Arc::clone(board).routes(), Arc::clone(&desk));
    tokio::spawn(http::serve(routes, listeners, connections, desk, async {
        // A dropped sender stops the server as well as a word does.
        let _ = stopped.await;
    }));
    Ok(DemoWebServer { url, _shutdown_on_drop: stop })
}
