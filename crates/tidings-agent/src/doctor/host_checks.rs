//! The checks of `tidings doctor` that concern the local machine.
//!
//! They verify that the agent's ports are free, that its files are readable, and that its open file limit is
//! high enough. If the agent is already running, the problems in its status are reported too.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use tidings::diagnostics::Diagnosis;
use tidings_api::bodies::StatusBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_cli::client::{AgentClient, ClientArgs};
use tidings_cli::output::{self, OutputArgs, OutputFormat};
use tidings_daemon::config::AgentConfig;
use tidings_daemon::dns::DnsSockets;
use tidings_daemon::limits;
use tokio::net::TcpListener;

use crate::doctor::{DoctorFindings, key_file_check};

/// The results of checking the local machine.
pub(super) struct HostCheckResults {
    /// The status of the agent at the configured API address, or the error from requesting it.
    agent_status: Result<StatusBody, String>,
    /// The open file limit of the running agent, or of this process if the agent does not report one.
    open_file_limit: usize,
    /// Why the agent could not start.
    start_problem: Option<String>,
    /// One message for each of the API and DNS addresses that could not be bound. Ignored if the node is
    /// running, because its own agent then holds those ports.
    port_conflicts: Vec<String>,
}

/// The timeout for each request to the local agent.
const AGENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of gossip rounds that a running agent must have completed before its lack of contact with other
/// nodes is reported as a problem.
const NO_CONTACT_GRACE_ROUNDS: u64 = 5;
/// The lowest acceptable open file limit. Below it, event streams and other connections soon run out of file
/// descriptors.
const MIN_OPEN_FILE_LIMIT: usize = 1_024;

impl HostCheckResults {
    pub(super) async fn run(
        config: &AgentConfig,
        start_error: Option<CliError>,
        api_ca: Option<PathBuf>,
    ) -> Self {
        let agent_config = config.clone();
        let request_task = tokio::task::spawn_blocking(move || {
            // A self-signed certificate is its own authority.
            let fetch_without_ca =
                || fetch_status_and_metrics(&agent_config, agent_config.api_tls_cert_file.clone());
            if api_ca.is_none() {
                return fetch_without_ca();
            }
            // `TIDINGS_API_CA` may be meant for other agents than this one.
            fetch_status_and_metrics(&agent_config, api_ca).or_else(|error| fetch_without_ca().or(Err(error)))
        });
        let response = request_task.await.expect("the status request does not panic");
        let (status, metrics) = match response.map_err(format_error) {
            Ok((status, metrics)) => (Ok(status), metrics),
            Err(error) => (Err(error), String::new()),
        };
        let mut port_conflicts = Vec::new();
        if status.is_err() {
            if let Some(address) = config.api_address.tcp_address
                && let Err(error) = TcpListener::bind(address).await
            {
                let hint = "stop the process that uses the port, or choose another API address with --api";
                port_conflicts.push(format!("cannot bind the API address {address} ({error}): {hint}"));
            }
            if let Some(address) = config.dns_address {
                port_conflicts.extend(DnsSockets::bind(address).err().map(format_error));
            }
        }
        let open_file_limit = parse_max_fds(&metrics).unwrap_or_else(limits::open_file_limit);
        Self {
            agent_status: status,
            open_file_limit,
            start_problem: start_error.map(format_error),
            port_conflicts,
        }
    }

    /// Returns the status of the agent at the configured API address, whichever node it runs.
    pub(super) fn agent_status(&self) -> Option<&StatusBody> {
        self.agent_status.as_ref().ok()
    }

    /// Returns the status of the local agent if that agent runs the node being diagnosed. Returns `None` if
    /// no agent responded, or if the agent runs a different node.
    pub(super) fn running_agent_status(&self, diagnosis: &Diagnosis) -> Option<&StatusBody> {
        let status =
            self.agent_status.as_ref().ok().filter(|status| status.name == diagnosis.name.as_str())?;
        let is_same_node = diagnosis.runs
            || status.gossip.port() == diagnosis.listen.port()
            || diagnosis.namesake == Some(status.gossip);
        is_same_node.then_some(status)
    }

    /// Returns whether the node being diagnosed is running: either `diagnosis` found it running, or the local
    /// agent's HTTP API reports that it runs this node.
    pub(super) fn is_node_running(&self, diagnosis: &Diagnosis) -> bool {
        diagnosis.runs || self.running_agent_status(diagnosis).is_some()
    }

    pub(super) fn add_findings(
        &self,
        config: &AgentConfig,
        diagnosis: &Diagnosis,
        findings: &mut DoctorFindings,
    ) {
        let is_running = self.is_node_running(diagnosis);
        findings.problems.extend(self.start_problem.clone());
        if !is_running {
            findings.problems.extend(self.port_conflicts.iter().cloned());
        }
        let is_new =
            |fault: &String| !self.start_problem.as_ref().is_some_and(|problem| problem.starts_with(fault));
        findings.problems.extend(describe_faults(&diagnosis.faults, is_running).filter(is_new));
        match (&self.agent_status, self.running_agent_status(diagnosis)) {
            (_, Some(status)) => findings.problems.extend(running_agent_problems(status)),
            (Ok(status), None) => findings.problems.push(other_node_problem(config, status)),
            (Err(error), None) if is_running => {
                findings.notes.push(format!("cannot get the status of the running agent: {error}"));
            }
            (Err(_), None) => {}
        }
        if let Some(conflicting_address) = diagnosis.namesake
            && self.running_agent_status(diagnosis).is_none()
        {
            findings.problems.push(format!(
                "the node name {} is already in use by a process at {conflicting_address}: choose another \
                 name with --name, or stop that process",
                diagnosis.name
            ));
        }
        findings.notes.extend(
            config.encryption_key_file.as_deref().and_then(key_file_check::unreplaceable_key_file_warning),
        );
        findings.problems.extend(self.open_file_limit_problem());
        let receives_nothing = self.running_agent_status(diagnosis).is_some_and(|status| {
            status.rounds >= NO_CONTACT_GRACE_ROUNDS && status.live <= 1 + status.silent
        });
        if receives_nothing && has_remote_seed_answered(diagnosis) {
            findings.problems.push(format!(
                "the running agent receives no gossip, although the seeds replied to this command's probes \
                 from another port: allow incoming UDP on port {} of this machine",
                diagnosis.listen.port()
            ));
        } else if is_running {
            findings.notes.push(format!(
                "the running agent occupies gossip port {}, so the probes were sent from another port and \
                 did not test the firewall or NAT rules for the gossip port",
                diagnosis.listen.port()
            ));
        }
    }

    /// Adds the findings that need no probes, for the node `name` beside a running agent.
    pub(super) fn add_findings_without_probes(
        &self,
        config: &AgentConfig,
        name: &str,
        findings: &mut DoctorFindings,
    ) {
        findings.problems.extend(self.start_problem.clone());
        match self.agent_status() {
            Some(status) if status.name == name => findings.problems.extend(running_agent_problems(status)),
            Some(status) => findings.problems.push(other_node_problem(config, status)),
            None => {}
        }
        findings.problems.extend(self.open_file_limit_problem());
    }

    fn open_file_limit_problem(&self) -> Option<String> {
        (self.open_file_limit < MIN_OPEN_FILE_LIMIT).then(|| {
            format!(
                "the open file limit is only {}, and each connection needs a file descriptor: raise the \
                 limit to at least {MIN_OPEN_FILE_LIMIT} with `ulimit -n` or systemd's LimitNOFILE",
                self.open_file_limit
            )
        })
    }
}

fn describe_faults(faults: &[tidings::Error], is_running: bool) -> impl Iterator<Item = String> {
    faults.iter().filter(move |fault| !(is_running && is_caused_by_running_agent(fault))).map(|fault| {
        let hint =
            tidings_daemon::agent::suggest_fix(fault).map_or_else(String::new, |hint| format!(": {hint}"));
        format!("{fault}{hint}")
    })
}

fn running_agent_problems(status: &StatusBody) -> impl Iterator<Item = String> {
    status.reasons.iter().map(|reason| format!("the running agent reports: {reason}"))
}

fn other_node_problem(config: &AgentConfig, status: &StatusBody) -> String {
    format!(
        "the agent of another node, {}, already uses the API address {}: to diagnose that agent, pass its \
         --config or flags to this command; to run a second agent, choose another address with --api",
        status.name, config.api_address
    )
}

/// Returns whether any seed other than this node responded to a UDP probe.
fn has_remote_seed_answered(diagnosis: &Diagnosis) -> bool {
    diagnosis.seeds.iter().flat_map(|seed| &seed.addresses).any(|address| address.answers && !address.is_self)
}

/// Returns whether `fault` only says that the port or the data directory is in use, which is expected while
/// the agent is running.
fn is_caused_by_running_agent(fault: &tidings::Error) -> bool {
    if let tidings::Error::Bind { source, .. } = fault {
        return source.kind() == std::io::ErrorKind::AddrInUse;
    }
    matches!(fault, tidings::Error::DataDirInUse { .. })
}

/// Extracts the agent's open file limit from its Prometheus metrics.
fn parse_max_fds(metrics: &str) -> Option<usize> {
    metrics.lines().find_map(|line| line.strip_prefix("process_max_fds "))?.trim().parse().ok()
}

fn format_error(error: CliError) -> String {
    match error {
        CliError::Message { message, fix: hint, .. } => format!("{message}: {hint}"),
        CliError::BrokenPipe => String::new(),
    }
}

fn fetch_status_and_metrics(
    config: &AgentConfig,
    api_ca: Option<PathBuf>,
) -> Result<(StatusBody, String), CliError> {
    let client = local_agent_client(config, api_ca)?;
    let status = output::parse_response(&client.get("/v1/status")?)?;
    Ok((status, client.get("/metrics").unwrap_or_default()))
}

/// Creates a client for the API of the local agent that `config` describes.
fn local_agent_client(config: &AgentConfig, api_ca: Option<PathBuf>) -> Result<AgentClient, CliError> {
    let mut api_address = config.api_address.clone();
    // Certificates often cover the loopback address, but not the wildcard address.
    if let Some(address) = api_address.tcp_address.as_mut().filter(|address| address.ip().is_unspecified()) {
        address.set_ip(if address.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    let address = api_address.unix_socket_url().unwrap_or_else(|| api_address.to_string());
    let api = address.parse().map_err(|message: String| {
        CliError::new(ExitKind::Usage, message, "set --api to a valid address, such as 127.0.0.1:8435")
    })?;
    let output_args = OutputArgs { output: OutputFormat::Json };
    let api_token_file = config.api_read_token_file.clone().or_else(|| config.api_token_file.clone());
    let api_token_file = api_token_file.or_else(|| Some(config.named_tokens.first()?.file.clone()));
    AgentClient::new(&ClientArgs { api, api_token_file, api_ca, output_args }, AGENT_REQUEST_TIMEOUT)
}
