//! Consul's API of services, for its clients. They see the same instances as those of Tidings.
//!
//! What a client registers becomes an instance of the [`Registry`](crate::services::Registry), and the [`View`](view::View) has
//! the instances of all nodes as Consul shows them. The crate `tidings-consul` knows the routes, fields and texts.

use std::net::SocketAddr;
use std::sync::Arc;

use tidings_api::address::Served;
use tidings_api::failure::{Exit, Failure};
use tokio::sync::oneshot;

use crate::config::AgentConfig;
use crate::http::state::Desk;
use crate::http::{Connections, Listeners, Refused, beside};
use crate::services::{Catalog, Registry};
use keeper::Book;
use view::View;

mod change;
mod keeper;
mod probe;
mod routes;
mod view;

/// Where Consul's clients come in. Nothing is served there yet.
pub(crate) struct Door(Option<Open>);

struct Open {
    listeners: Listeners,
    connections: Connections,
    served: Served,
    datacenter: String,
    has_disk: bool,
}

/// What answers Consul's clients.
struct Consul {
    desk: Arc<Desk>,
    registry: Arc<Registry>,
    catalog: Arc<Catalog>,
    datacenter: String,
    view: View,
    book: Book,
    /// One change of an instance at a time.
    turn: tokio::sync::Mutex<()>,
}

impl Door {
    /// Listens where `config` says, if it does. There is room for as many connections as the agent's own `connections` have.
    pub(crate) async fn open(config: &AgentConfig, connections: &Connections) -> Result<Self, Failure> {
        let Some(address) = config.consul else { return Ok(Self(None)) };
        let opened = Listeners::open(&Served { address: Some(address), socket: None }).await;
        let (listeners, served) = opened.map_err(|Refused { place, error }| {
            let fix = "choose another address with --consul (port 0 takes a free one), or stop the process that uses this one, \
                       perhaps an agent of Consul";
            Failure::new(Exit::Refused, format!("Consul's API can't be served on {place}: {error}"), fix)
        })?;
        let datacenter = config.consul_datacenter.clone();
        let has_disk = config.data_dir.is_some();
        Ok(Self(Some(Open { listeners, connections: connections.beside(), served, datacenter, has_disk })))
    }

    /// Where it listens, with the port that was free.
    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.0.as_ref()?.served.address
    }

    /// Answers Consul's clients from now on, until the node stops.
    pub(crate) async fn serve(self, desk: &Arc<Desk>) {
        let Some(Open { listeners, connections, served, datacenter, has_disk }) = self.0 else { return };
        if !has_disk {
            tracing::warn!(
                "without a data directory, a restart forgets what Consul's clients registered. Those without heartbeats do not register \
                 again: set data_dir"
            );
        }
        if desk.access().is_open_to_others(&served) {
            tracing::warn!(
                "whoever reaches {served} can register services, and have this agent ask any address: ask for a token \
                 (api_token_file), or serve on loopback alone (consul)"
            );
        }
        let (node, registry, catalog) = desk.sources();
        let consul = Arc::new(Consul {
            registry: Arc::clone(registry),
            catalog: Arc::clone(catalog),
            view: View::new(node.clone(), &datacenter),
            datacenter,
            book: Book::default(),
            turn: tokio::sync::Mutex::default(),
            desk: Arc::clone(desk),
        });
        let (ready, is_ready) = oneshot::channel();
        tokio::spawn(view::follow(Arc::clone(&consul), ready));
        if is_ready.await.is_err() {
            // The node has stopped, and the agent ends.
            return;
        }
        consul.keep_all().await;
        let node = node.clone();
        let routes = routes::router(consul);
        let stop = async move { node.stopped().await };
        tokio::spawn(beside::serve(routes, listeners, connections, Arc::clone(desk), stop));
    }
}
