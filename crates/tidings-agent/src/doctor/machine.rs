//! What this machine has for an agent: free ports, files that can be read, enough open files. If the agent runs, it is
//! asked.

use std::time::Duration;

use tidings::Diagnosis;
use tidings_api::body::StatusBody;
use tidings_api::failure::{Exit, Failure};
use tidings_cli::client::{Client, To};
use tidings_cli::commands::reasons_of;
use tidings_cli::output::{self, Format, Print};
use tidings_daemon::config::AgentConfig;
use tidings_daemon::dns::Sockets;
use tidings_daemon::http::access::Access;
use tidings_daemon::limits;
use tokio::net::TcpListener;

use crate::doctor::{Findings, key_file};

/// What was found on this machine.
pub(super) struct Machine {
    /// What the agent at the API's address says of itself, or why none did.
    status: Result<StatusBody, String>,
    /// How many files an agent may open.
    open_files: usize,
    /// What is wrong with the agent's files.
    faults: Vec<String>,
    /// The places that an agent could not serve now. If the agent runs, it serves there itself.
    taken: Vec<String>,
}

/// How long the agent has to answer.
const PATIENCE: Duration = Duration::from_secs(1);
/// After how many rounds an agent that hears nobody has waited long enough.
const SETTLED: u64 = 5;
/// With fewer open files, readers of events and other connections soon find no room.
const FEW: usize = 1_024;

impl Machine {
    pub(super) async fn examine(config: &AgentConfig) -> Self {
        let client = client_of(config, PATIENCE);
        let asked = tokio::task::spawn_blocking(move || {
            let client = client?;
            let status = output::understand(&client.get("/v1/status")?)?;
            Ok((status, client.get("/metrics").unwrap_or_default()))
        });
        let answer = asked.await.expect("asking does not panic");
        let (status, metrics) = match answer.map_err(in_a_sentence) {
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
            if let Some(address) = config.dns {
                taken.extend(Sockets::open(address).err().map(in_a_sentence));
            }
        }
        let open_files = most_files(&metrics).unwrap_or_else(limits::open_files);
        let faults = Access::read(config).err().map(in_a_sentence).into_iter().collect();
        Self { status, open_files, faults, taken }
    }

    /// The status of the agent that runs this very node.
    pub(super) fn own(&self, diagnosis: &Diagnosis) -> Option<&StatusBody> {
        let status = self.status.as_ref().ok().filter(|status| status.name == diagnosis.name.as_str())?;
        let is_here = diagnosis.runs
            || status.gossip.port() == diagnosis.listen.port()
            || diagnosis.namesake == Some(status.gossip);
        is_here.then_some(status)
    }

    /// Whether the node runs.
    pub(super) fn runs(&self, diagnosis: &Diagnosis) -> bool {
        diagnosis.runs || self.own(diagnosis).is_some()
    }

    pub(super) fn tell(&self, config: &AgentConfig, diagnosis: &Diagnosis, findings: &mut Findings) {
        let runs = self.runs(diagnosis);
        findings.reasons.extend(self.faults.iter().chain(self.taken.iter().filter(|_| !runs)).cloned());
        for fault in diagnosis.faults.iter().filter(|fault| !(runs && is_its_own(fault))) {
            let fix = fault.fix().map_or_else(String::new, |fix| format!(": {fix}"));
            findings.reasons.push(format!("{fault}{fix}"));
        }
        match (&self.status, self.own(diagnosis)) {
            (_, Some(status)) => {
                let said = reasons_of(status);
                findings.reasons.extend(said.iter().map(|reason| format!("the agent says: {reason}")));
            }
            (Ok(status), None) => findings.reasons.push(format!(
                "the agent of another node, {}, has the API's place {}: choose another one with `api`",
                status.name, config.api
            )),
            (Err(why), None) if runs => {
                findings.notes.push(format!("the agent did not return its status: {why}"));
            }
            (Err(_), None) => {}
        }
        if let Some(namesake) = diagnosis.namesake.filter(|_| self.own(diagnosis).is_none()) {
            findings.reasons.push(format!(
                "the name {} is taken by a process at {namesake}: give this node another name with --name, or stop that process",
                diagnosis.name
            ));
        }
        findings.notes.extend(config.key_file.as_deref().and_then(key_file::warn));
        if self.open_files < FEW {
            findings.reasons.push(format!(
                "an agent may open {} files here, connections among them: allow it {FEW} or more, by `ulimit -n` or LimitNOFILE",
                self.open_files
            ));
        }
        let is_deaf =
            self.own(diagnosis).is_some_and(|own| own.rounds >= SETTLED && own.live <= 1 + own.silent);
        if is_deaf && answers_here(diagnosis) {
            findings.reasons.push(format!(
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
fn answers_here(diagnosis: &Diagnosis) -> bool {
    diagnosis.seeds.iter().flat_map(|seed| &seed.addresses).any(|found| found.answers && !found.is_self)
}

/// Whether the fault is only that the running node has its port and its directory.
fn is_its_own(fault: &tidings::Error) -> bool {
    if let tidings::Error::Bind { source, .. } = fault {
        return source.kind() == std::io::ErrorKind::AddrInUse;
    }
    matches!(fault, tidings::Error::DataDirInUse { .. })
}

/// How many files the agent may open, from its figures.
fn most_files(metrics: &str) -> Option<usize> {
    metrics.lines().find_map(|line| line.strip_prefix("process_max_fds "))?.trim().parse().ok()
}

fn in_a_sentence(failure: Failure) -> String {
    match failure {
        Failure::Told { fact, fix, .. } => format!("{fact}: {fix}"),
        Failure::ReaderGone => String::new(),
    }
}

/// A client of the agent with this configuration, from its own machine.
fn client_of(config: &AgentConfig, patience: Duration) -> Result<Client, Failure> {
    let place = config.api.socket_url().unwrap_or_else(|| config.api.to_string());
    let api = place.parse().map_err(|fact: String| Failure::new(Exit::Usage, fact, "correct `api`"))?;
    let print = Print { output: Format::Json };
    let api_token_file = config.api_token_file.clone();
    let api_ca = config.api_cert.clone();
    Client::new(&To { api, api_token_file, api_ca, print }, patience)
}
