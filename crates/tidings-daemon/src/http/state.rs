//! The state that all handlers share.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tidings::Node;
use tidings_api::address::Served;
use tidings_api::body::LoopbackNotice;
use tidings_api::time;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use crate::http::access::Access;
use crate::http::event_log::News;
use crate::http::pace::Pace;
use crate::http::problem::Problem;
use crate::http::views_cache::LastViews;
use crate::loopback::GossipSettings;
use crate::services::{Catalog, Checks, Registry};

/// What the handlers of all routes share: the node, and what else they answer from.
pub struct Desk {
    pub(super) node: Node,
    pub(super) news: Arc<News>,
    pub(super) views: LastViews,
    /// The checks that other nodes told of lately.
    pub(super) checks: Checks,
    pub(super) registry: Arc<Registry>,
    pub(super) catalog: Arc<Catalog>,
    /// The zone of instances that name none.
    pub(super) zone: Option<String>,
    /// How news spreads, for what to expect of a write.
    pub(super) pace: Pace,
    /// Where the API is served, and the host names that it accepts beside IP addresses.
    pub(super) api: Served,
    pub(super) hosts: Vec<String>,
    /// Whether there is a page for people.
    pub(super) has_page: bool,
    /// The tokens and the certificate of the API. They change when the files are read again.
    access: watch::Sender<Arc<Access>>,
    /// A permit for each client that may read events or wait for a change, and how many permits there are in all.
    pub(super) seats: Arc<Semaphore>,
    pub(super) readers: usize,
    /// Whether the node was asked to leave. Requests that wait are told of it.
    leaving: watch::Sender<bool>,
    pub(super) begun: Instant,
    /// The same as the wall clock shows it.
    pub(super) begun_at: String,
    /// After how long a node says that it is ready, although no seed has answered. `None` stands for never.
    alone_after: Option<Duration>,
    /// Where the seeds come from: a flag, a variable, or a file. `None` if no setting gives them.
    pub(super) seeds_from: Mutex<Option<String>>,
    /// `None` in the demo, whose nodes are not meant to be joined.
    gossip_settings: Option<GossipSettings>,
}

/// What a [`Desk`] needs beside the node and its events.
pub struct Service {
    pub api: Served,
    pub access: Access,
    pub hosts: Vec<String>,
    pub has_page: bool,
    pub readers: usize,
    pub alone_after: Option<Duration>,
    pub registry: Arc<Registry>,
    pub catalog: Arc<Catalog>,
    pub zone: Option<String>,
    pub pace: Pace,
    pub seeds_from: Option<String>,
    pub gossip_settings: Option<GossipSettings>,
}

impl Desk {
    /// A desk for `node`. `news` has the events of the node.
    pub fn new(node: Node, news: Arc<News>, service: Service) -> Self {
        let Service {
            api,
            access,
            hosts,
            has_page,
            readers,
            alone_after,
            registry,
            catalog,
            zone,
            pace,
            seeds_from,
            gossip_settings,
        } = service;
        let seats = Arc::new(Semaphore::new(readers));
        let leaving = watch::Sender::new(false);
        let begun = Instant::now();
        if let Some(from) = alone_after.and_then(|span| begun.checked_add(span)) {
            catalog.set_ready_alone(from);
        }
        Self {
            node,
            news,
            views: LastViews::default(),
            checks: Checks::default(),
            registry,
            catalog,
            zone,
            pace,
            api,
            access: watch::Sender::new(Arc::new(access)),
            hosts,
            has_page,
            seats,
            readers,
            leaving,
            begun,
            begun_at: time::now(),
            alone_after,
            seeds_from: Mutex::new(seeds_from),
            gossip_settings,
        }
    }

    /// Returns the notice that other machines cannot join, if the node gossips on loopback only.
    pub(crate) fn loopback_notice(&self) -> Option<LoopbackNotice> {
        self.gossip_settings.as_ref()?.notice(self.node.address())
    }

    /// Whether the node has joined its cluster, or has looked for it long enough without finding it.
    pub(crate) async fn is_ready(&self) -> Result<bool, tidings::Error> {
        let was_long = self.alone_after.is_some_and(|span| self.begun.elapsed() >= span);
        let status = self.node.status().await?;
        Ok(status.joined || was_long && !status.joining)
    }

    /// Returns once the node is ready, or has stopped.
    pub(crate) async fn ready(&self) {
        let mut pause = Duration::from_millis(50);
        while matches!(self.is_ready().await, Ok(false)) {
            sleep(pause).await;
            pause = (2 * pause).min(Duration::from_secs(2));
        }
    }

    /// Where the API is served.
    pub(crate) fn api(&self) -> &Served {
        &self.api
    }

    /// Where people find the web page, if it is served over the network.
    pub(crate) fn page(&self) -> Option<String> {
        let scheme = if self.access().tls().is_some() { "https" } else { "http" };
        self.api.address.filter(|_| self.has_page).map(|address| format!("{scheme}://{address}/"))
    }

    /// The tokens and the certificate of the API.
    pub(crate) fn access(&self) -> Arc<Access> {
        Arc::clone(&self.access.borrow())
    }

    /// Has all further requests need the tokens of `access`, and all further connections use its certificate.
    pub(crate) fn set_access(&self, access: Access) {
        self.access.send_replace(Arc::new(access));
    }

    /// Sets where the seeds come from, after they were read again.
    pub(crate) fn set_seeds_from(&self, from: Option<String>) {
        *self.seeds_from.lock().unwrap_or_else(PoisonError::into_inner) = from;
    }

    /// Whether the node was asked to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        *self.leaving.borrow()
    }

    /// Returns why a request can wait no longer, once the node is asked to leave or stops.
    pub(crate) async fn ended(&self) -> Problem {
        let mut leaving = self.leaving.subscribe();
        tokio::select! {
            biased;
            _ = leaving.wait_for(|is_leaving| *is_leaving) => Problem::leaving(),
            () = self.node.stopped() => tidings::Error::Stopped.into(),
        }
    }

    /// Leaves the cluster. Returns once the node has left, also if another request came first.
    pub(crate) async fn leave(&self) -> Result<(), tidings::Error> {
        let again = self.leaving.send_replace(true);
        self.registry.retire().await;
        match self.node.leave().await {
            Err(tidings::Error::Stopped) if again => Ok(()),
            left => left,
        }
    }
}
