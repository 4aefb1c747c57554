//! Binds the listeners of the HTTP API at startup, and advertises their address to other nodes.
//!
//! The server and its handlers are in [`crate::http`].

use tidings::Builder;
use tidings_api::error::{CliError, ExitKind};
use tidings_api::listen_address::ApiAddress;

use crate::config::ResolvedConfig;
use crate::http::access_control::AccessControl;
use crate::http::{BindError, Listeners};

/// Loads the API's tokens and certificate, and binds its listeners.
///
/// Returns the listeners, the address they are bound to (with port 0 replaced by the actual port), and the
/// access rules.
pub(super) async fn bind_listeners(
    settings: &ResolvedConfig,
) -> Result<(Listeners, ApiAddress, AccessControl), CliError> {
    // The files may be on a hung mount, and the calling task also handles signals.
    let config = settings.config.clone();
    let load_task = tokio::task::spawn_blocking(move || AccessControl::load(&config));
    let access = load_task.await.expect("reading the files does not panic")?;
    let bind_result = match (
        Listeners::bind(&settings.config.api_address).await,
        &settings.api_address_from_file,
    ) {
        // `TIDINGS_API` may have been set to point the command line at another agent.
        (Err(BindError { address, error }), Some(fallback)) => {
            tracing::warn!(
                %error, "cannot serve the API on {address} (from TIDINGS_API), so the agent uses {fallback} \
                     (from the configuration file) instead; to override both, set TIDINGS_API_LISTEN"
            );
            Listeners::bind(fallback).await
        }
        (bind_result, _) => bind_result,
    };
    let (listeners, bound_address) = bind_result.map_err(|BindError { address, error }| {
        CliError::new(
            ExitKind::Failed,
            format!("cannot serve the API on {address} ({}): {error}", settings.describe_origin("api")),
            "choose another API address with --api (port 0 picks a free port), or stop the process that is \
             using this address",
        )
    })?;
    for warning in access.warnings(&bound_address) {
        tracing::warn!("{warning}");
    }
    Ok((listeners, bound_address, access))
}

/// Makes the node advertise the TCP address of its API to other nodes, unless that is a loopback address.
pub(super) fn advertise_api_address(builder: Builder, api_address: &ApiAddress) -> Builder {
    match api_address.tcp_address.filter(|address| !address.ip().is_loopback()) {
        Some(address) => builder.api_address(address),
        None => builder,
    }
}
