//! Blocking clients for an agent's HTTP API, DNS server and Consul API.
//!
//! Every agent listens on the same loopback addresses, so a client reaches the agent in the calling thread's
//! network namespace.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, ErrorKind};
use std::net::UdpSocket;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use domain::base::iana::{Rcode, Rtype};
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::Srv;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::run_history::{ListedHealth, LookupInterface, Port, RequestOutcome};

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

#[derive(Deserialize)]
struct InstanceResponse {
    port: Port,
    live: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulHealthEntry {
    service: ConsulService,
    checks: Vec<ConsulCheck>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulService {
    port: Port,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ConsulCheck {
    status: String,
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

    pub(crate) fn get_json<T: DeserializeOwned>(&self, server_address: &str, path: &str) -> Result<T> {
        let body = self.0.get(format!("http://{server_address}{path}")).call()?.into_body().read_to_vec()?;
        serde_json::from_slice(&body).with_context(|| format!("unexpected response to {path}"))
    }

    pub(crate) fn send_request(
        &self,
        method: &str,
        server_address: &str,
        path: &str,
        body: &str,
    ) -> RequestOutcome {
        let request =
            ureq::http::Request::builder().method(method).uri(format!("http://{server_address}{path}"));
        match self.0.run(request.body(body).expect("the request is well formed")) {
            Ok(_) => RequestOutcome::Acknowledged,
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
        path: &str,
        last_event_id: &mut String,
        mut on_data: impl FnMut(&str),
    ) -> Result<()> {
        let mut request = self.0.get(format!("http://{HTTP_ADDRESS}{path}"));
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

    /// Looks up the instances of `service`, and returns their health by port. DNS omits the instances that
    /// clients should not use, whereas the native and Consul HTTP APIs list all of them.
    pub(crate) fn lookup_instances(
        &self,
        interface: LookupInterface,
        service: &str,
    ) -> Result<BTreeMap<Port, ListedHealth>> {
        let listed_health = |is_live| if is_live { ListedHealth::Live } else { ListedHealth::NotLive };
        match interface {
            LookupInterface::Http => {
                let instances: Vec<InstanceResponse> =
                    self.get_json(HTTP_ADDRESS, &format!("/v1/services/{service}"))?;
                Ok(instances.iter().map(|instance| (instance.port, listed_health(instance.live))).collect())
            }
            LookupInterface::Consul => {
                let entries: Vec<ConsulHealthEntry> =
                    self.get_json(CONSUL_ADDRESS, &format!("/v1/health/service/{service}"))?;
                let is_passing =
                    |entry: &ConsulHealthEntry| entry.checks.iter().all(|check| check.status == "passing");
                Ok(entries
                    .iter()
                    .map(|entry| (entry.service.port, listed_health(is_passing(entry))))
                    .collect())
            }
            LookupInterface::Dns => resolve_srv(service),
        }
    }
}

fn resolve_srv(service: &str) -> Result<BTreeMap<Port, ListedHealth>> {
    const MAX_RESPONSE_BYTES: u16 = 65_000;
    let mut question = MessageBuilder::new_vec().question();
    question.push((Name::vec_from_str(&format!("{service}.service.tidings"))?, Rtype::SRV))?;
    let mut query = question.additional();
    query.opt(|options| {
        options.set_udp_payload_size(MAX_RESPONSE_BYTES);
        Ok(())
    })?;

    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect(DNS_ADDRESS)?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.send(query.as_slice())?;
    let mut buffer = vec![0; MAX_RESPONSE_BYTES.into()];
    let response_len = socket.recv(&mut buffer)?;

    let response = Message::from_octets(&buffer[..response_len])?;
    let header = response.header();
    ensure!(
        [Rcode::NOERROR, Rcode::NXDOMAIN].contains(&header.rcode()) && !header.tc(),
        "{}",
        header.rcode()
    );
    // The agent adds an Extended DNS Error to an answer that contains doubtful instances.
    let is_doubtful = response.opt().is_some_and(|options| options.opt().extended_error().is_some());
    let listed_health = if is_doubtful { ListedHealth::Fallback } else { ListedHealth::Live };
    response.answer()?.limit_to::<Srv<_>>().map(|record| Ok((record?.data().port(), listed_health))).collect()
}
