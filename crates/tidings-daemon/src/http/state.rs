//! The state that all handlers share.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tidings::Node;
use tidings_api::address::ApiAddress;
use tidings_api::body::LoopbackNotice;
use tidings_api::time;
use tokio::sync::{Semaphore, watch};
use tokio::time::sleep;

use crate::http::access::AccessControl;
use crate::http::event_log::EventLog;
use crate::http::gossip_timing::GossipTiming;
use crate::http::problem::Problem;
use crate::http::views_cache::ViewsCache;
use crate::loopback::GossipAddressSettings;
use crate::services::{RemoteChecks, ServiceCatalog, ServiceRegistry};

/// What the handlers of all routes share: the node, and what else they answer from.
pub struct AppState {
    pub(super) node: Node,
    pub(super) event_log: Arc<EventLog>,
    pub(super) views_cache: ViewsCache,
    /// The checks that other nodes told of lately.
    pub(super) remote_checks: RemoteChecks,
    pub(super) registry: Arc<ServiceRegistry>,
    pub(super) catalog: Arc<ServiceCatalog>,
    /// The zone of instances that name none.
    pub(super) default_zone: Option<String>,
    /// How news spreads, for what to expect of a write.
    pub(super) gossip_timing: GossipTiming,
    /// Where the API is served, and the host names that it accepts beside IP addresses.
    pub(super) api_address: ApiAddress,
    pub(super) allowed_hosts: Vec<String>,
    /// Whether there is a page for people.
    pub(super) is_ui_enabled: bool,
    /// The tokens and the certificate of the API. They change when the files are read again.
    access: watch::Sender<Arc<AccessControl>>,
    /// A permit for each client that may read events or wait for a change, and how many permits there are in all.
    pub(super) reader_permits: Arc<Semaphore>,
    pub(super) max_readers: usize,
    /// Whether the node was asked to leave. Requests that wait are told of it.
    is_leaving: watch::Sender<bool>,
    pub(super) started_at: Instant,
    /// The same as the wall clock shows it.
    pub(super) started_at_rfc3339: String,
    /// After how long a node says that it is ready, although no seed has answered. `None` stands for never.
    ready_alone_after: Option<Duration>,
    /// Where the seeds come from: a flag, a variable, or a file. `None` if no setting gives them.
    pub(super) seeds_source: Mutex<Option<String>>,
    /// `None` in the demo, whose nodes are not meant to be joined.
    gossip_settings: Option<GossipAddressSettings>,
}

/// What a [`AppState`] needs beside the node and its events.
pub struct AppConfig {
    pub api_address: ApiAddress,
    pub access: AccessControl,
    pub allowed_hosts: Vec<String>,
    pub is_ui_enabled: bool,
    pub max_readers: usize,
    pub ready_alone_after: Option<Duration>,
    pub registry: Arc<ServiceRegistry>,
    pub catalog: Arc<ServiceCatalog>,
    pub default_zone: Option<String>,
    pub gossip_timing: GossipTiming,
    pub seeds_source: Option<String>,
    pub gossip_settings: Option<GossipAddressSettings>,
}

impl AppState {
    /// A desk for `node`. `news` has the events of the node.
    pub fn new(node: Node, news: Arc<EventLog>, service: AppConfig) -> Self {
        let AppConfig {
            api_address: api,
            access,
            allowed_hosts: hosts,
            is_ui_enabled: has_page,
            max_readers: readers,
            ready_alone_after: alone_after,
            registry,
            catalog,
            default_zone: zone,
            gossip_timing: pace,
            seeds_source: seeds_from,
            gossip_settings,
        } = service;
        let seats = Arc::new(Semaphore::new(readers));
        let leaving = watch::Sender::new(false);
        let begun = Instant::now();
        if let Some(from) = alone_after.and_then(|span| begun.checked_add(span)) {
            catalog.set_ready_alone_at(from);
        }
        Self {
            node,
            event_log: news,
            views_cache: ViewsCache::default(),
            remote_checks: RemoteChecks::default(),
            registry,
            catalog,
            default_zone: zone,
            gossip_timing: pace,
            api_address: api,
            access: watch::Sender::new(Arc::new(access)),
            allowed_hosts: hosts,
            is_ui_enabled: has_page,
            reader_permits: seats,
            max_readers: readers,
            is_leaving: leaving,
            started_at: begun,
            started_at_rfc3339: time::timestamp_now(),
            ready_alone_after: alone_after,
            seeds_source: Mutex::new(seeds_from),
            gossip_settings,
        }
    }

    /// Returns the notice that other machines cannot join, if the node gossips on loopback only.
    pub(crate) fn loopback_notice(&self) -> Option<LoopbackNotice> {
        self.gossip_settings.as_ref()?.loopback_notice(self.node.address())
    }

    /// Whether the node has joined its cluster, or has looked for it long enough without finding it.
    pub(crate) async fn is_ready(&self) -> Result<bool, tidings::Error> {
        let was_long = self.ready_alone_after.is_some_and(|span| self.started_at.elapsed() >= span);
        let status = self.node.status().await?;
        Ok(status.joined || was_long && !status.joining)
    }

    /// Returns once the node is ready, or has stopped.
    pub(crate) async fn wait_until_ready(&self) {
        let mut pause = Duration::from_millis(50);
        while matches!(self.is_ready().await, Ok(false)) {
            sleep(pause).await;
            pause = (2 * pause).min(Duration::from_secs(2));
        }
    }

    /// Where the API is served.
    pub(crate) fn api_address(&self) -> &ApiAddress {
        &self.api_address
    }

    /// Where people find the web page, if it is served over the network.
    pub(crate) fn ui_url(&self) -> Option<String> {
        let scheme = if self.access().tls_config().is_some() { "https" } else { "http" };
        self.api_address
            .address
            .filter(|_| self.is_ui_enabled)
            .map(|address| format!("{scheme}://{address}/"))
    }

    /// The tokens and the certificate of the API.
    pub(crate) fn access(&self) -> Arc<AccessControl> {
        Arc::clone(&self.access.borrow())
    }

    /// Has all further requests need the tokens of `access`, and all further connections use its certificate.
    pub(crate) fn set_access(&self, access: AccessControl) {
        self.access.send_replace(Arc::new(access));
    }

    /// Sets where the seeds come from, after they were read again.
    pub(crate) fn set_seeds_source(&self, from: Option<String>) {
        *self.seeds_source.lock().unwrap_or_else(PoisonError::into_inner) = from;
    }

    /// Whether the node was asked to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        *self.is_leaving.borrow()
    }

    /// Returns why a request can wait no longer, once the node is asked to leave or stops.
    pub(crate) async fn wait_for_shutdown(&self) -> Problem {
        let mut leaving = self.is_leaving.subscribe();
        tokio::select! {
            biased;
            _ = leaving.wait_for(|is_leaving| *is_leaving) => Problem::node_leaving(),
            () = self.node.stopped() => tidings::Error::Stopped.into(),
        }
    }

    /// Leaves the cluster. Returns once the node has left, also if another request came first.
    pub(crate) async fn leave(&self) -> Result<(), tidings::Error> {
        let again = self.is_leaving.send_replace(true);
        self.registry.stop_publishing_health().await;
        match self.node.leave().await {
            Err(tidings::Error::Stopped) if again => Ok(()),
            left => left,
        }
    }
}
