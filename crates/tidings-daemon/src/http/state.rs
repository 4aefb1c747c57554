//! Defines [`AppState`], the state that all HTTP handlers share.
//!
//! It holds the node, the event log, the service registry and the API's settings.

pub(crate) mod cluster_join_logging;
pub(super) mod cluster_views_cache;
mod counter_access;
pub(crate) mod machines;
pub(super) mod one_way_link_detection;
pub mod propagation_settings;
mod publish_refusals;
pub(crate) mod shared_access;
pub(crate) mod shared_write_log;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use tidings::Node;
use tidings::rate_limit::ExpiringCounters;
use tidings_api::bodies::LoopbackNotice;
use tidings_api::listen_address::ApiAddress;
use tidings_api::timestamps;
use tokio::sync::{OnceCell, Semaphore, mpsc, watch};
use tokio::time::timeout;

use crate::config::ConsulDefinitions;
use crate::config::reload_request::{ReloadRequest, RestartRequest};
use crate::http::access_control::AccessControl;
use crate::http::event_log::EventLog;
use crate::http::extractors::SELF_ALIAS;
use crate::http::problem_details::Problem;
use crate::loopback::GossipAddressSettings;
use crate::services::{RemoteCheckCache, ServiceCatalog, ServiceRegistry};
use cluster_views_cache::ClusterViewsCache;
use propagation_settings::GossipTiming;
use publish_refusals::PublishRefusals;

/// The state that all HTTP handlers share: the node, the data derived from it, and the API's settings.
pub struct AppState {
    pub(crate) node: Node,
    pub(crate) event_log: Arc<EventLog>,
    pub(super) cluster_views_cache: ClusterViewsCache,
    /// A cache of the health check results that other nodes reported recently.
    pub(super) remote_check_cache: RemoteCheckCache,
    pub(crate) registry: Arc<ServiceRegistry>,
    pub(crate) catalog: Arc<ServiceCatalog>,
    /// Empty until the node has the counts.
    counters: OnceCell<ExpiringCounters>,
    /// The zone for instances that are registered without one.
    pub(super) default_zone: Option<String>,
    /// The gossip settings, used to estimate how long a write takes to spread.
    pub(super) gossip_timing: GossipTiming,
    /// The address and Unix socket on which the API is served.
    pub(super) api_address: ApiAddress,
    /// The hostnames that the API accepts in the `Host` header, in addition to IP addresses.
    pub(super) allowed_hosts: Vec<String>,
    /// Whether the web UI is served.
    pub(super) is_ui_enabled: bool,
    pub(super) accepts_shared_writes: bool,
    /// The API's tokens and TLS certificate, which are replaced when their files are reloaded.
    access_control: watch::Sender<Arc<AccessControl>>,
    /// The permits for event streams and blocking queries, one per client. There are `max_watchers` in total.
    pub(super) watcher_permits: Arc<Semaphore>,
    /// Admits one import of shared keys at a time, because each can take hundreds of megabytes.
    pub(super) import_turn: tokio::sync::Mutex<()>,
    /// Admits one large listing of shared keys at a time.
    large_listing_turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) max_watchers: usize,
    pub(super) started_at: Instant,
    /// The agent's start time on the wall clock, in RFC 3339 format.
    pub(super) started_at_rfc3339: String,
    /// The source of the seeds: a flag, an environment variable or a file. `None` if no seeds are configured.
    pub(super) seeds_setting_origin: Mutex<Option<String>>,
    /// What the agent ignores in Consul's definition files, for the notes in the status.
    pub(super) consul_definition_notes: Mutex<Vec<String>>,
    pub(super) publish_refusals: PublishRefusals,
    /// The settings that determine the gossip address. `None` in `tidings demo`, because other machines are
    /// not meant to join the demo's nodes.
    gossip_address_settings: Option<GossipAddressSettings>,
    /// The channel to the agent's main loop, which reloads the configuration. `None` in `tidings demo`.
    pub(super) reload_sender: Option<mpsc::Sender<ReloadRequest>>,
    pub(super) restart_sender: Option<mpsc::Sender<RestartRequest>>,
}

/// The settings and components that an [`AppState`] needs in addition to the node and its event log.
pub struct AppConfig {
    pub api_address: ApiAddress,
    pub access_control: AccessControl,
    pub allowed_hosts: Vec<String>,
    pub is_ui_enabled: bool,
    pub accepts_shared_writes: bool,
    pub max_watchers: usize,
    pub ready_without_join_after: Option<Duration>,
    pub registry: Arc<ServiceRegistry>,
    pub catalog: Arc<ServiceCatalog>,
    pub default_zone: Option<String>,
    pub gossip_timing: GossipTiming,
    pub seeds_setting_origin: Option<String>,
    pub gossip_address_settings: Option<GossipAddressSettings>,
}

impl AppState {
    /// Creates the shared state for `node`, whose events `event_log` records.
    pub fn new(node: Node, event_log: Arc<EventLog>, config: AppConfig) -> Self {
        let AppConfig {
            api_address,
            access_control: access,
            allowed_hosts,
            is_ui_enabled,
            accepts_shared_writes,
            max_watchers: max_readers,
            ready_without_join_after: ready_alone_after,
            registry,
            catalog,
            default_zone,
            gossip_timing,
            seeds_setting_origin: seeds_source,
            gossip_address_settings: gossip_settings,
        } = config;
        let reader_permits = Arc::new(Semaphore::new(max_readers));
        let started_at = Instant::now();
        if let Some(ready_alone_at) = ready_alone_after.and_then(|delay| started_at.checked_add(delay)) {
            catalog.set_ready_without_join_at(ready_alone_at);
        }
        Self {
            node,
            event_log,
            cluster_views_cache: ClusterViewsCache::default(),
            remote_check_cache: RemoteCheckCache::default(),
            registry,
            catalog,
            counters: OnceCell::new(),
            default_zone,
            gossip_timing,
            api_address,
            access_control: watch::Sender::new(Arc::new(access)),
            allowed_hosts,
            is_ui_enabled,
            accepts_shared_writes,
            watcher_permits: reader_permits,
            import_turn: tokio::sync::Mutex::default(),
            large_listing_turn: Arc::default(),
            max_watchers: max_readers,
            started_at,
            started_at_rfc3339: timestamps::timestamp_now(),
            seeds_setting_origin: Mutex::new(seeds_source),
            consul_definition_notes: Mutex::default(),
            publish_refusals: PublishRefusals::default(),
            gossip_address_settings: gossip_settings,
            reload_sender: None,
            restart_sender: None,
        }
    }

    /// Sets the channels through which requests reach the agent's main loop.
    pub(crate) fn with_main_loop(
        self,
        reload: mpsc::Sender<ReloadRequest>,
        restart: mpsc::Sender<RestartRequest>,
    ) -> Self {
        Self { reload_sender: Some(reload), restart_sender: Some(restart), ..self }
    }

    /// Returns the name of the node that a request calls `name`, which may be `@self`.
    pub(super) fn resolve_node<'a>(&'a self, name: &'a str) -> &'a str {
        if name.trim() == SELF_ALIAS { self.node.name().as_str() } else { name.trim() }
    }

    /// Returns whether the node `name` passes the filter `node` of a request.
    pub(super) fn selects_node(&self, filter: Option<&str>, name: &str) -> bool {
        filter.is_none_or(|wanted| self.resolve_node(wanted) == name)
    }

    /// Shows the warnings about Consul's definition files in the status, in place of the earlier ones.
    pub(crate) async fn report_consul_definitions(&self, definitions: &ConsulDefinitions) {
        self.consul_definition_notes
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone_from(&definitions.notes);
        // This fails only if the node has stopped, and then there is no status.
        let _ = self.node.set_warnings("consul_config_dir", definitions.problems.clone()).await;
    }

    /// Returns a message that tells the user that other machines cannot join this node, because it gossips on
    /// loopback only. Returns `None` if that warning does not apply.
    pub(crate) fn loopback_notice(&self) -> Option<LoopbackNotice> {
        self.gossip_address_settings.as_ref()?.loopback_notice(self.node.address())
    }

    /// Returns whether the node is ready. It is ready once it has joined its cluster, or has searched for the
    /// cluster for `ready_without_join_after` without finding it.
    pub(crate) async fn is_ready(&self) -> Result<bool, tidings::Error> {
        self.catalog.is_ready().await
    }

    /// Waits until the node is ready or has stopped.
    pub(crate) async fn wait_until_ready(&self) {
        let mut poll_interval = Duration::from_millis(50);
        while matches!(self.is_ready().await, Ok(false)) {
            // The timeout is for a node that becomes ready without joining.
            let _ = timeout(poll_interval, self.node.joined()).await;
            poll_interval = (2 * poll_interval).min(Duration::from_secs(2));
        }
    }

    /// Returns the address and Unix socket on which the API is served.
    pub(crate) fn api_address(&self) -> &ApiAddress {
        &self.api_address
    }

    /// Returns the URL of the web UI, or `None` if the UI is disabled or the API has no TCP address.
    pub(crate) fn ui_url(&self) -> Option<String> {
        let scheme = if self.access_control().tls_config().is_some() { "https" } else { "http" };
        self.api_address
            .tcp_address
            .filter(|_| self.is_ui_enabled)
            .map(|address| format!("{scheme}://{address}/"))
    }

    /// Returns the API's current tokens and TLS certificate.
    pub(crate) fn access_control(&self) -> Arc<AccessControl> {
        Arc::clone(&self.access_control.borrow())
    }

    /// Returns a receiver that sees each replacement of the tokens and the TLS certificate.
    pub(super) fn watch_access_control(&self) -> watch::Receiver<Arc<AccessControl>> {
        self.access_control.subscribe()
    }

    /// Replaces the tokens for open reads and later requests, and the TLS certificate for later connections.
    pub(crate) fn set_access_control(&self, access: AccessControl) {
        self.access_control.send_replace(Arc::new(access));
    }

    /// Updates the source of the seeds after the configuration has been reloaded.
    pub(crate) fn set_seeds_setting_origin(&self, source: Option<String>) {
        *self.seeds_setting_origin.lock().unwrap_or_else(PoisonError::into_inner) = source;
    }

    /// Returns whether the node has been asked to leave.
    pub(crate) fn is_leaving(&self) -> bool {
        self.catalog.is_leaving()
    }

    /// Waits until the node is asked to leave or stops, and returns the error with which blocking requests
    /// should end.
    pub(crate) async fn wait_for_shutdown(&self) -> Problem {
        tokio::select! {
            biased;
            () = self.catalog.wait_until_leaving() => Problem::node_leaving(),
            () = self.node.stopped() => tidings::Error::Stopped.into(),
        }
    }

    /// Leaves the cluster, and returns once the node has left. Also succeeds if another request started the
    /// leave first.
    pub(crate) async fn leave(&self) -> Result<(), tidings::Error> {
        let was_already_leaving = self.catalog.begin_leaving();
        self.registry.freeze_instance_health().await;
        match self.node.leave().await {
            Err(tidings::Error::Stopped) if was_already_leaving => Ok(()),
            result => result,
        }
    }
}
