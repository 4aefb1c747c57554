//! The page of the demo: the first node serves it, as an agent does.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use tidings::Node;
use tidings_api::address::Served;
use tidings_api::failure::{Exit, Failure};
use tidings_daemon::agent::not_started;
use tidings_daemon::config::AgentConfig;
use tidings_daemon::http::access::Access;
use tidings_daemon::http::event_log::News;
use tidings_daemon::http::pace::Pace;
use tidings_daemon::http::state::{Desk, Service};
use tidings_daemon::http::{self, Connections, Listeners, Refused};
use tidings_daemon::limits;
use tidings_daemon::services::{AtStart, Catalog, Registry};
use tokio::sync::oneshot;

use crate::demo::board::Board;

/// A page that is served until this is dropped.
pub(super) struct Page {
    pub(super) url: String,
    _stop: oneshot::Sender<()>,
}

/// Serves the page of `node` at a free port of this machine.
pub(super) async fn serve(node: &Node, board: &Arc<Board>, interval: Duration) -> Result<Page, Failure> {
    let api = Served { address: Some((Ipv4Addr::LOCALHOST, 0).into()), socket: None };
    let config = AgentConfig { api, ..AgentConfig::default() };
    let (listeners, api) = Listeners::open(&config.api).await.map_err(|Refused { place, error }| {
        Failure::new(Exit::Refused, format!("the page can't be served on {place}: {error}"), "free a port")
    })?;
    let registry = Registry::start(node.clone(), AtStart::new(&[], None)).await;
    let news = News::gather(node, None).await.map_err(|error| not_started(&error))?;
    news.settle();
    let url = format!("http://{api}/#/nodes");
    let service = Service {
        api,
        access: Access::read(&config)?,
        hosts: Vec::new(),
        has_page: true,
        readers: limits::readers(),
        alone_after: None,
        registry: registry.map_err(|error| not_started(&error))?,
        catalog: Catalog::new(node.clone()),
        zone: None,
        pace: Pace { interval, ..Pace::from(&config) },
        seeds_from: None,
        gossip_settings: None,
    };
    let desk = Arc::new(Desk::new(node.clone(), news, service));
    let (stop, stopped) = oneshot::channel::<()>();
    let connections = Connections::new();
    let routes = http::router(Arc::clone(board).routes(), Arc::clone(&desk));
    tokio::spawn(http::serve(routes, listeners, connections, desk, async {
        // A dropped sender stops the server as well as a word does.
        let _ = stopped.await;
    }));
    Ok(Page { url, _stop: stop })
}
