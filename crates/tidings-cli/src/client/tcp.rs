//! A ureq connector that limits the time for opening a TCP connection.
//!
//! ureq's own connect timeout includes the TLS handshake. The kernel accepts connections even for an agent
//! that is overloaded or suspended, but only the agent can complete the handshake. With one timeout for both
//! steps, a slow agent would be reported as unreachable.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ureq::unversioned::transport::{ConnectionDetails, Connector, TcpConnector};
use ureq::{Error, Timeout};

/// The timeout for opening a TCP connection. It is short because the agent is on this machine or nearby.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// A TCP connector that fails with [`io::ErrorKind::TimedOut`] after [`CONNECT_TIMEOUT`].
#[derive(Debug)]
pub(super) struct TimeLimitedTcpConnector;

impl Connector for TimeLimitedTcpConnector {
    type Out = <TcpConnector as Connector>::Out;

    fn connect(&self, details: &ConnectionDetails<'_>, _: Option<()>) -> Result<Option<Self::Out>, Error> {
        let mut timeout = details.timeout;
        if timeout.after > CONNECT_TIMEOUT.into() {
            timeout.after = CONNECT_TIMEOUT.into();
            timeout.reason = Timeout::Connect;
        }
        let details = ConnectionDetails {
            timeout,
            addrs: details.addrs.clone(),
            current_time: Arc::clone(&details.current_time),
            run_connector: Arc::clone(&details.run_connector),
            register_shutdown: Arc::clone(&details.register_shutdown),
            ..*details
        };
        match TcpConnector::default().connect(&details, None::<()>) {
            Err(Error::Timeout(Timeout::Connect)) => {
                Err(io::Error::new(io::ErrorKind::TimedOut, "the connection attempt timed out").into())
            }
            result => result,
        }
    }
}
