//! Opens the places where the agent serves HTTP.

use tidings::Builder;
use tidings_api::address::Served;
use tidings_api::failure::{Exit, Failure};

use crate::config::Settings;
use crate::http::access::Access;
use crate::http::{Listeners, Refused};

/// Listens where `settings` say. Returns these places, too, with the ports that were free, and who may ask there.
pub(super) async fn listen(settings: &Settings) -> Result<(Listeners, Served, Access), Failure> {
    // The files may be on a hung mount, and the calling task also handles signals.
    let config = settings.config.clone();
    let reading = tokio::task::spawn_blocking(move || Access::read(&config));
    let access = reading.await.expect("reading the files does not panic")?;
    let opened = match (Listeners::open(&settings.config.api).await, &settings.api_of_file) {
        // The variable may name another agent, for the command line.
        (Err(Refused { place, error }), Some(own)) => {
            tracing::warn!(
                %error, "the API can't be served on {place}, as TIDINGS_API says: it is on {own}, as in the file. TIDINGS_API_LISTEN takes precedence over both"
            );
            Listeners::open(own).await
        }
        (opened, _) => opened,
    };
    let (listeners, served) = opened.map_err(|Refused { place, error }| {
        Failure::new(
            Exit::Refused,
            format!("the API can't be served on {place} ({}): {error}", settings.origin("api")),
            "choose another address with --api (port 0 takes a free one), or stop the process that uses this one",
        )
    })?;
    access.notes(&served).iter().for_each(|note| tracing::warn!("{note}"));
    Ok((listeners, served, access))
}

/// Has the node tell others where its API is, if they can reach it.
pub(super) fn tell(builder: Builder, api: &Served) -> Builder {
    match api.address.filter(|address| !address.ip().is_loopback()) {
        Some(address) => builder.api(address),
        None => builder,
    }
}
