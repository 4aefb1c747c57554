//! A blocking client for an agent's HTTP API and Consul API.
//!
//! Every agent listens on the same loopback addresses, so a client reaches the agent in the calling thread's
//! network namespace.

use std::io::{BufRead as _, BufReader, ErrorKind};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::SendBody;
use ureq::http::header::AUTHORIZATION;
use ureq::http::{HeaderValue, Request};
use ureq::middleware::MiddlewareNext;

use crate::results::run_history::RequestOutcome;

pub(crate) const HTTP_ADDRESS: &str = "127.0.0.1:8435";
pub(crate) const CONSUL_ADDRESS: &str = "127.0.0.1:8500";
pub(crate) const DNS_ADDRESS: &str = "127.0.0.1:8600";

/// How long a client waits for a response. This is longer than any pause of an agent, so that no request
/// takes effect after its client has given up.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Deserialize)]
pub(crate) struct AgentStatus {
    pub(crate) disk: String,
    /// The reasons why `tidings status --check` would fail. Empty if the check passes.
    pub(crate) reasons: Vec<String>,
}

/// A client for the agent in the calling thread's network namespace.
pub(crate) struct AgentClient(ureq::Agent);

impl AgentClient {
    pub(crate) fn new() -> Self {
        // Every request gets a new connection. With a pooled one, a dead agent would look like an unknown
        // outcome.
        let config = ureq::Agent::config_builder().proxy(None).max_idle_connections(0);
        Self(config.timeout_recv_response(Some(RESPONSE_TIMEOUT)).build().into())
    }

    /// Returns a client that keeps its connection open, which makes frequent reads cheap.
    pub(crate) fn for_polling() -> Self {
        let config = ureq::Agent::config_builder().proxy(None);
        Self(config.timeout_recv_response(Some(RESPONSE_TIMEOUT)).build().into())
    }

    /// Like [`Self::new`], but sends `token` with every request.
    pub(crate) fn with_token(token: &str) -> Self {
        let header = HeaderValue::try_from(format!("Bearer {token}")).expect("a token is ASCII");
        let add_token = move |mut request: Request<SendBody<'_>>, next: MiddlewareNext<'_>| {
            request.headers_mut().insert(AUTHORIZATION, header.clone());
            next.handle(request)
        };
        let config = ureq::Agent::config_builder().proxy(None).max_idle_connections(0).middleware(add_token);
        Self(config.timeout_recv_response(Some(RESPONSE_TIMEOUT)).build().into())
    }

    pub(crate) fn get_json<T: DeserializeOwned>(&self, server_address: &str, path: &str) -> Result<T> {
        let body = self.0.get(format!("http://{server_address}{path}")).call()?.into_body().read_to_vec()?;
        serde_json::from_slice(&body).with_context(|| format!("unexpected response to {path}"))
    }

    pub(crate) fn send_for_json(&self, method: &str, path: &str, body: &str) -> Result<serde_json::Value> {
        let request = Request::builder().method(method).uri(format!("http://{HTTP_ADDRESS}{path}"));
        Ok(serde_json::from_slice(&self.0.run(request.body(body)?)?.into_body().read_to_vec()?)?)
    }

    /// Sends a POST without a body to the native API, and returns the response.
    pub(crate) fn post_json<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let body = self.0.post(format!("http://{HTTP_ADDRESS}{path}")).send("")?.into_body().read_to_vec()?;
        serde_json::from_slice(&body).with_context(|| format!("unexpected response to {path}"))
    }

    /// Returns the body of a response of the native API, or `None` if its status is 404.
    pub(crate) fn get_text(&self, path: &str) -> Result<Option<String>> {
        match self.0.get(format!("http://{HTTP_ADDRESS}{path}")).call() {
            Ok(response) => Ok(Some(response.into_body().read_to_string()?)),
            Err(ureq::Error::StatusCode(404)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(crate) fn send_request(
        &self,
        method: &str,
        server_address: &str,
        path: &str,
        body: &str,
    ) -> RequestOutcome {
        let request = Request::builder().method(method).uri(format!("http://{server_address}{path}"));
        match self.0.run(request.body(body).expect("the request is well formed")) {
            Ok(response) => {
                // A connection can only be reused once its response has been read.
                let _ = response.into_body().read_to_vec();
                RequestOutcome::Acknowledged
            }
            Err(ureq::Error::StatusCode(400..500)) => RequestOutcome::Refused,
            Err(ureq::Error::Io(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                RequestOutcome::Refused
            }
            Err(_) => RequestOutcome::Unknown,
        }
    }

    pub(crate) fn status(&self) -> Result<AgentStatus> {
        self.get_json(HTTP_ADDRESS, "/v1/status")
    }

    /// Reads a stream of server-sent events until it ends, and passes each event's data to `on_data`.
    ///
    /// The stream resumes after `last_event_id`, which this function updates with each event.
    pub(crate) fn read_events(
        &self,
        server_address: &str,
        path: &str,
        last_event_id: &mut String,
        mut on_data: impl FnMut(&str),
    ) -> Result<()> {
        let mut request = self.0.get(format!("http://{server_address}{path}"));
        if !last_event_id.is_empty() {
            request = request.header("Last-Event-ID", last_event_id.as_str());
        }
        let mut event_id = None;
        let mut data = String::new();
        for line in BufReader::new(request.call()?.into_body().into_reader()).lines() {
            let line = line?;
            if let Some(value) = line.strip_prefix("id: ") {
                event_id = Some(value.to_owned());
            } else if let Some(value) = line.strip_prefix("data: ") {
                value.clone_into(&mut data);
            } else if line.is_empty() {
                // As in a browser, an event only counts once it is complete.
                if let Some(event_id) = event_id.take() {
                    *last_event_id = event_id;
                }
                if !data.is_empty() {
                    on_data(&std::mem::take(&mut data));
                }
            }
        }
        Ok(())
    }
}
