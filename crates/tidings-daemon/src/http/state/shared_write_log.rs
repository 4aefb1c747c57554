//! Logs which client has written which shared keys, but never a value.

use std::convert::Infallible;
use std::fmt;
use std::net::SocketAddr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use tidings::Error;
use tidings::internal::net::is_local_ip;
use tidings::internal::shared::{KeySummary, SharedEffect, effects};
use tidings::shared::SharedWrite;
use tidings_api::bodies::timeline::KeySummaryBody;

use crate::http::access_control::credential::Credential;

/// The address of a request's client, which is `None` on the Unix socket. The server attaches it as an extension.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientAddress(pub(crate) Option<SocketAddr>);

/// The sender of a request that may write.
#[derive(Debug, Clone)]
pub(crate) struct Writer {
    pub(crate) address: ClientAddress,
    pub(crate) credential: Credential,
}

/// Carries out `request`, and logs its writes even if the client hangs up meanwhile.
pub(crate) async fn write_and_log(
    client: Writer,
    request: impl Future<Output = Result<Vec<SharedWrite>, Error>> + Send + 'static,
) -> Result<Vec<SharedWrite>, Error> {
    let logged = async move { request.await.inspect(|writes| log(&client, writes)) };
    tokio::spawn(logged).await.map_err(|_| Error::Stopped)?
}

fn log(client: &Writer, writes: &[SharedWrite]) {
    let [mut set, mut deleted, mut unchanged] = <[KeySummary; 3]>::default();
    for (record, effect) in effects(writes) {
        match effect {
            SharedEffect::Added | SharedEffect::Changed => set.add(record.name()),
            SharedEffect::Deleted => deleted.add(record.name()),
            SharedEffect::Unchanged => unchanged.add(record.name()),
        }
    }
    let changes = [("set", set), ("deleted", deleted)].into_iter();
    let changes = changes
        .filter_map(|(verb, keys)| Some(format!("{verb} {}", KeySummaryBody::new(keys)?.with_names())));
    let parts = changes.chain(KeySummaryBody::new(unchanged).map(|keys| format!("kept {keys}")));
    if let Some(change) = parts.reduce(|first, second| format!("{first}; {second}")) {
        tracing::info!(client = %client.address, token = client.credential.token_name(), change, "accepted a write");
    }
}

impl Writer {
    pub(crate) fn of(parts: &Parts) -> Self {
        Self {
            address: parts.extensions.get().copied().unwrap_or_default(),
            credential: parts.extensions.get().cloned().unwrap_or_default(),
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Writer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::of(parts))
    }
}

impl ClientAddress {
    pub(crate) fn is_on_other_machine(self) -> bool {
        self.0.is_some_and(|address| is_local_ip(address.ip().to_canonical()) == Some(false))
    }
}

impl fmt::Display for ClientAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(address) => address.fmt(f),
            None => f.write_str("unix-socket"),
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for ClientAddress {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(parts.extensions.get().copied().unwrap_or_default())
    }
}
