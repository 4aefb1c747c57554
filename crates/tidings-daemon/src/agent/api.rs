//! Opens the places where the agent serves HTTP.

use tidings::Builder;
use tidings_api::address::ApiAddress;
use tidings_api::error::{CliError, ExitKind};

use crate::config::ResolvedConfig;
use crate::http::access::AccessControl;
use crate::http::{BindError, Listeners};

/// Listens where `settings` say. Returns these places, too, with the ports that were free, and who may ask there.
pub(super) async fn bind_listeners(
    settings: &ResolvedConfig,
) -> Result<(Listeners, ApiAddress, AccessControl), CliError> {
    // The files may be on a hung mount, and the calling task also handles signals.
    let config = settings.config.clone();
    let reading = tokio::task::spawn_blocking(move || AccessControl::load(&config));
    let access = reading.await.expect("reading the files does not panic")?;
    let opened = match (Listeners::bind(&settings.config.api).await, &settings.fallback_api_address) {
        // The variable may name another agent, for the command line.
        (Err(BindError { address: place, error }), Some(own)) => {
            tracing::warn!(
                %error, "the API can't be served on {place}, as TIDINGS_API says: it is on {own}, as in the file. TIDINGS_API_LISTEN takes precedence over both"
            );
            Listeners::bind(own).await
        }
        (opened, _) => opened,
    };
    let (listeners, served) = opened.map_err(|BindError { address: place, error }| {
        CliError::new(
            ExitKind::Failed,
            format!("the API can't be served on {place} ({}): {error}", settings.describe_origin("api")),
            "choose another address with --api (port 0 takes a free one), or stop the process that uses this one",
        )
    })?;
    access.warnings(&served).iter().for_each(|note| tracing::warn!("{note}"));
    Ok((listeners, served, access))
}

/// Has the node tell others where its API is, if they can reach it.
pub(super) fn advertise_api_address(builder: Builder, api: &ApiAddress) -> Builder {
    match api.address.filter(|address| !address.ip().is_loopback()) {
        Some(address) => builder.api_address(address),
        None => builder,
    }
}
