//! What this machine has for an agent: free ports, files that can be read, enough open files. If the agent runs, it is
//! asked.

use std::time::Duration;

use tidings::diagnostics::Diagnosis;
use tidings_api::body::StatusBody;
use tidings_api::error::{CliError, ExitKind};
use tidings_cli::client::{Client, ClientArgs};
use tidings_cli::commands::status_problems;
use tidings_cli::output::{self, OutputArgs, OutputFormat};
use tidings_daemon::config::AgentConfig;
use tidings_daemon::dns::DnsSockets;
use tidings_daemon::http::access::AccessControl;
use tidings_daemon::limits;
use tokio::net::TcpListener;

use crate::doctor::{DoctorFindings, key_file};

/// What was found on this machine.
pub(super) struct HostChecks {
    /// What the agent at the API's address says of itself, or why none did.
    agent_status: Result<StatusBody, String>,
    /// How many files an agent may open.
    open_file_limit: usize,
    /// What is wrong with the agent's files.
    file_problems: Vec<String>,
    /// The places that an agent could not serve now. If the agent runs, it serves there itself.
    port_conflicts: Vec<String>,
}

/// How long the agent has to answer.
const AGENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// After how many rounds an agent that hears nobody has waited long enough.
const ROUNDS_BEFORE_REPORTING_SILENCE: u64 = 5;
/// With fewer open files, readers of events and other connections soon find no room.
const MIN_OPEN_FILE_LIMIT: usize = 1_024;

impl HostChecks {
    pub(super) async fn run(config: &AgentConfig) -> Self {
        let client = local_agent_client(config, AGENT_REQUEST_TIMEOUT);
        let asked = tokio::task::spawn_blocking(move || {
            let client = client?;
            let status = output::parse_response(&client.get("/v1/status")?)?;
            Ok((status, client.get("/metrics").unwrap_or_default()))
        });
        let answer = asked.await.expect("asking does not panic");
        let (status, metrics) = match answer.map_err(format_error) {
            Ok((status, metrics)) => (Ok(status), metrics),
            Err(why) => (Err(why), String::new()),
        };
        let mut taken = Vec::new();
        if status.is_err() {
            if let Some(address) = config.api.address
                && let Err(error) = TcpListener::bind(address).await
            {
                let fix = "stop the process that uses the port, or choose another one with `api`";
                taken.push(format!("the API can't be served on {address} ({error}): {fix}"));
            }
            if let Some(address) = config.dns_address {
                taken.extend(DnsSockets::bind(address).err().map(format_error));
            }
        }
        let open_files = parse_max_fds(&metrics).unwrap_or_else(limits::open_file_limit);
        let faults = AccessControl::load(config).err().map(format_error).into_iter().collect();
        Self {
            agent_status: status,
            open_file_limit: open_files,
            file_problems: faults,
            port_conflicts: taken,
        }
    }

    /// The status of the agent that runs this very node.
    pub(super) fn running_agent_status(&self, diagnosis: &Diagnosis) -> Option<&StatusBody> {
        let status =
            self.agent_status.as_ref().ok().filter(|status| status.name == diagnosis.name.as_str())?;
        let is_here = diagnosis.runs
            || status.gossip.port() == diagnosis.listen.port()
            || diagnosis.namesake == Some(status.gossip);
        is_here.then_some(status)
    }

    /// Whether the node runs.
    pub(super) fn is_node_running(&self, diagnosis: &Diagnosis) -> bool {
        diagnosis.runs || self.running_agent_status(diagnosis).is_some()
    }

    pub(super) fn add_findings(
        &self,
        config: &AgentConfig,
        diagnosis: &Diagnosis,
        findings: &mut DoctorFindings,
    ) {
        let runs = self.is_node_running(diagnosis);
        findings
            .problems
            .extend(self.file_problems.iter().chain(self.port_conflicts.iter().filter(|_| !runs)).cloned());
        for fault in diagnosis.faults.iter().filter(|fault| !(runs && is_caused_by_running_agent(fault))) {
            let fix = fault.suggested_fix().map_or_else(String::new, |fix| format!(": {fix}"));
            findings.problems.push(format!("{fault}{fix}"));
        }
        match (&self.agent_status, self.running_agent_status(diagnosis)) {
            (_, Some(status)) => {
                let said = status_problems(status);
                findings.problems.extend(said.iter().map(|reason| format!("the agent says: {reason}")));
            }
            (Ok(status), None) => findings.problems.push(format!(
                "the agent of another node, {}, has the API's place {}: choose another one with `api`",
                status.name, config.api
            )),
            (Err(why), None) if runs => {
                findings.notes.push(format!("the agent did not return its status: {why}"));
            }
            (Err(_), None) => {}
        }
        if let Some(namesake) = diagnosis.namesake.filter(|_| self.running_agent_status(diagnosis).is_none())
        {
            findings.problems.push(format!(
                "the name {} is taken by a process at {namesake}: give this node another name with --name, or stop that process",
                diagnosis.name
            ));
        }
        findings.notes.extend(config.key_file.as_deref().and_then(key_file::unreplaceable_key_file_warning));
        if self.open_file_limit < MIN_OPEN_FILE_LIMIT {
            findings.problems.push(format!(
                "an agent may open {} files here, connections among them: allow it {MIN_OPEN_FILE_LIMIT} or more, by `ulimit -n` or LimitNOFILE",
                self.open_file_limit
            ));
        }
        let is_deaf = self
            .running_agent_status(diagnosis)
            .is_some_and(|own| own.rounds >= ROUNDS_BEFORE_REPORTING_SILENCE && own.live <= 1 + own.silent);
        if is_deaf && has_remote_seed_answered(diagnosis) {
            findings.problems.push(format!(
                "seeds answer another port of this machine, but its agent receives nothing: let UDP in to port {} here",
                diagnosis.listen.port()
            ));
        } else if runs {
            findings.notes.push(format!(
                "the node runs, so that others were asked from another port: what a firewall or a router does with port {} is \
                 not known",
                diagnosis.listen.port()
            ));
        }
    }
}

/// Whether another node answered what was sent from this machine.
fn has_remote_seed_answered(diagnosis: &Diagnosis) -> bool {
    diagnosis.seeds.iter().flat_map(|seed| &seed.addresses).any(|found| found.answers && !found.is_self)
}

/// Whether the fault is only that the running node has its port and its directory.
fn is_caused_by_running_agent(fault: &tidings::Error) -> bool {
    if let tidings::Error::Bind { source, .. } = fault {
        return source.kind() == std::io::ErrorKind::AddrInUse;
    }
    matches!(fault, tidings::Error::DataDirInUse { .. })
}

/// How many files the agent may open, from its figures.
fn parse_max_fds(metrics: &str) -> Option<usize> {
    metrics.lines().find_map(|line| line.strip_prefix("process_max_fds "))?.trim().parse().ok()
}

fn format_error(failure: CliError) -> String {
    match failure {
        CliError::Message { message: fact, fix, .. } => format!("{fact}: {fix}"),
        CliError::BrokenPipe => String::new(),
    }
}

/// A client of the agent with this configuration, from its own machine.
fn local_agent_client(config: &AgentConfig, patience: Duration) -> Result<Client, CliError> {
    let place = config.api.socket_url().unwrap_or_else(|| config.api.to_string());
    let api = place.parse().map_err(|fact: String| CliError::new(ExitKind::Usage, fact, "correct `api`"))?;
    let print = OutputArgs { output: OutputFormat::Json };
    let api_token_file = config.api_token_file.clone();
    let api_ca = config.api_cert.clone();
    Client::new(&ClientArgs { api, api_token_file, api_ca, print }, patience)
}
