//! Binds the sockets for clients at startup, and advertises the address of the HTTP API to other nodes.
//!
//! The server and its handlers are in [`crate::http`].

use std::time::Duration;

use tidings::Builder;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;
use tokio::time::{Instant, sleep};

use crate::config::ResolvedConfig;
#[cfg(feature = "consul")]
use crate::consul::ConsulListener;
use crate::dns::DnsSockets;
use crate::http::server::metrics::MetricsListener;
use crate::http::{BindError, ConnectionTracker, Listeners};

/// How often a port is tried. The delay counts against the peers' patience.
pub(super) const PORT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The sockets on which the agent serves its clients.
pub(super) struct ClientSockets {
    pub(super) listeners: Listeners,
    /// The address of `listeners`, with port 0 replaced by the actual port.
    pub(super) api_address: ApiAddress,
    pub(super) connections: ConnectionTracker,
    pub(super) dns_sockets: Option<DnsSockets>,
    pub(super) metrics_listener: MetricsListener,
    #[cfg(feature = "consul")]
    pub(super) consul_listener: ConsulListener,
}

impl ClientSockets {
    /// Binds the sockets. Another process has until `deadline` to release their addresses.
    pub(super) async fn bind(settings: &ResolvedConfig, deadline: Instant) -> Result<Self, CliError> {
        let (listeners, bound_address) = bind_patiently(deadline, async || bind_api(settings).await).await?;
        let config = &settings.config;
        let dns_sockets =
            bind_patiently(deadline, async || config.dns_address.map(DnsSockets::bind).transpose()).await?;
        let connections = ConnectionTracker::new();
        let bind_metrics = async || MetricsListener::bind(config.metrics_address, &connections).await;
        Ok(Self {
            metrics_listener: bind_patiently(deadline, bind_metrics).await?,
            #[cfg(feature = "consul")]
            consul_listener: bind_patiently(deadline, async || {
                ConsulListener::bind(config, &connections).await
            })
            .await?,
            listeners,
            api_address: bound_address,
            connections,
            dns_sockets,
        })
    }
}

async fn bind_api(settings: &ResolvedConfig) -> Result<(Listeners, ApiAddress), CliError> {
    let bind_result = match (
        Listeners::bind(&settings.config.api_address).await,
        &settings.api_address_from_file,
    ) {
        // `TIDINGS_API` may have been set to point the command line at another agent.
        (Err(BindError { address, error }), Some(fallback)) => {
Listeners::bind(fallback).await.inspect(|_| {
tracing::warn!(
                %error, "cannot serve the API on {address} (from TIDINGS_API), so the agent uses {fallback} \
                     (from the configuration file) instead; to override both, set TIDINGS_API_LISTEN"
            );
})
        }
        (bind_result, _) => bind_result,
    };
    bind_result.map_err(|BindError { address, error }| {
        CliError::new(
            ExitKind::Failed,
            format!("cannot serve the API on {address} ({}): {error}", settings.describe_origin("api")),
            "choose another API address with --api (port 0 picks a free port), or stop the process that is \
             using this address",
        )
    })
}

/// Makes the node advertise the TCP address of its API to other nodes, unless that is a loopback address.
pub(super) fn advertise_api_address(builder: Builder, api_address: &ApiAddress) -> Builder {
    match api_address.tcp_address.filter(|address| !address.ip().is_loopback()) {
        Some(address) => builder.api_address(address),
        None => builder,
    }
}

/// Repeats `bind` until it succeeds or `deadline` has passed, because a previous agent may still hold the address.
async fn bind_patiently<T>(
    deadline: Instant,
    bind: impl AsyncFn() -> Result<T, CliError>,
) -> Result<T, CliError> {
    let mut has_logged = false;
    loop {
        match bind().await {
            Err(CliError::Message { message, .. }) if Instant::now() < deadline => {
                if !std::mem::replace(&mut has_logged, true) {
                    tracing::info!("{message}: waiting for the address to become available");
                }
                sleep(PORT_RETRY_INTERVAL).await;
            }
            result => return result,
        }
    }
}
