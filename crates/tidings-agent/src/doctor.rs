//! `tidings doctor`: why the node of this machine does not meet the others, before it runs or while it does.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidings::diagnostics::{AddressDiagnosis, Diagnosis, SeedDiagnosis, StreamDiagnosis};
use tidings_api::body::{LoopbackNotice, StatusBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text::{escape_for_terminal, format_count};
use tidings_api::time::saturating_millis;
use tidings_cli::loopback;
use tidings_cli::output::{self, OutputArgs};
use tidings_daemon::config::{AgentFlags, ResolvedConfig};
use tidings_daemon::loopback::GossipAddressSettings;
use tidings_daemon::{agent, limits, runtime};

use host_checks::HostChecks;

mod host_checks;
mod key_file;
mod seed_checks;

/// What is wrong, and what is worth knowing: a sentence each.
#[derive(Debug, Default)]
struct DoctorFindings {
    /// What is wrong, and after a colon what to do about it.
    problems: Vec<String>,
    notes: Vec<String>,
}

/// What the command prints as JSON.
#[derive(Debug, Serialize, Deserialize)]
struct DoctorReport {
    ok: bool,
    reasons: Vec<String>,
    notes: Vec<String>,
    name: String,
    cluster: String,
    /// Whether the node runs.
    running: bool,
    listen: SocketAddr,
    /// Where others reach it.
    gossip: SocketAddr,
    /// Present if the node gossips on loopback only.
    #[serde(skip_serializing_if = "Option::is_none")]
    loopback: Option<LoopbackNotice>,
    /// The length of its longest datagram.
    datagram: usize,
    seeds: Vec<SeedReport>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SeedReport {
    seed: String,
    /// Why its name was not found.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    addresses: Vec<AddressReport>,
}

#[derive(Debug, Serialize, Deserialize)]
struct AddressReport {
    address: SocketAddr,
    /// Whether it is the node itself.
    #[serde(rename = "self")]
    is_self: bool,
    /// `answered` or `silent`.
    udp: String,
    /// `answered`, `opened`, `refused` or `silent`.
    tcp: String,
    /// What the node there says of a datagram's way. Null if its release does not say it.
    longest_datagram: Option<usize>,
    seen: Option<SocketAddr>,
    clock_ahead_ms: Option<i64>,
    clock_error_ms: Option<u64>,
}

/// Prints what is wrong, and fails if anything is.
pub(crate) fn run(flags: &AgentFlags, print: &OutputArgs) -> Result<(), CliError> {
    let settings = ResolvedConfig::resolve(flags)?;
    settings.print_warnings();
    limits::raise_open_file_limit();
    let config = &settings.config;
    let builder = agent::node_builder(config)?;
    let runtime = runtime::build_runtime(1)?;
    let (diagnosis, machine) =
        runtime.block_on(async { tokio::join!(builder.diagnose(), HostChecks::run(config)) });
    // A name server that does not answer keeps nobody.
    runtime.shutdown_background();
    let diagnosis = diagnosis.map_err(|error| agent::node_error_to_cli_error(&error))?;
    let mut findings = DoctorFindings::default();
    machine.add_findings(config, &diagnosis, &mut findings);
    let status = machine.running_agent_status(&diagnosis);
    let loopback = loopback_notice(&settings, &diagnosis, status);
    findings.notes.extend(seed_checks::no_peers_note(&diagnosis, status, loopback.is_some()));
    seed_checks::add_seed_findings(config, &diagnosis, &mut findings);
    let report = DoctorReport {
        // The running agent may have other flags than this command.
        gossip: status.map_or(diagnosis.advertised, |status| status.gossip),
        loopback,
        ..DoctorReport::new(&diagnosis, config.cluster.clone(), machine.is_node_running(&diagnosis), findings)
    };
    let body = serde_json::to_string(&report).expect("text and numbers are JSON");
    output::print_object(print.output, &body, |report: DoctorReport| Ok(report.format_table()))?;
    if report.ok {
        return Ok(());
    }
    let fact = format!("{} found", format_count(report.reasons.len(), "problem"));
    Err(CliError::new(ExitKind::Failed, fact, "see the end of each line above"))
}

/// Returns the loopback notice of the running agent, which has `status`, or else the one that `settings` would lead to.
fn loopback_notice(
    settings: &ResolvedConfig,
    diagnosis: &Diagnosis,
    status: Option<&StatusBody>,
) -> Option<LoopbackNotice> {
    let gossip_settings = GossipAddressSettings::new(settings);
    if let Some(status) = status {
        // Agents of earlier releases send no notice.
        let derive =
            || gossip_settings.loopback_notice(status.gossip).filter(|_| status.gossip.ip().is_loopback());
        return status.loopback.clone().or_else(derive);
    }
    // An agent waits for the name of a seed, or a route to it, where the diagnosis falls back to loopback.
    let is_remote = |seed: &SeedDiagnosis| {
        seed.addresses.is_empty() || seed.addresses.iter().any(|found| !found.address.ip().is_loopback())
    };
    if settings.config.listen.is_none() && diagnosis.seeds.iter().any(is_remote) {
        return None;
    }
    gossip_settings.loopback_notice_before_start(diagnosis.advertised)
}

impl DoctorReport {
    fn new(diagnosis: &Diagnosis, cluster: String, running: bool, findings: DoctorFindings) -> Self {
        let DoctorFindings { problems: reasons, notes } = findings;
        Self {
            ok: reasons.is_empty(),
            reasons,
            notes,
            name: diagnosis.name.to_string(),
            cluster,
            running,
            listen: diagnosis.listen,
            gossip: diagnosis.advertised,
            loopback: None,
            datagram: diagnosis.datagram,
            seeds: diagnosis.seeds.iter().map(SeedReport::from).collect(),
        }
    }

    fn format_table(&self) -> String {
        let mut lines = loopback::format_health_summary(&self.reasons, &self.notes, self.loopback.as_ref());
        let runs = if self.running { "runs" } else { "does not run" };
        lines.push(format!(
            "{:<10}  {} in cluster {}, {runs}",
            "node",
            self.name,
            escape_for_terminal(&self.cluster)
        ));
        lines.push(format!(
            "{:<10}  {}",
            "gossip",
            loopback::describe_gossip_address(self.gossip, self.loopback.as_ref())
        ));
        lines.join("\n")
    }
}

impl From<&SeedDiagnosis> for SeedReport {
    fn from(found: &SeedDiagnosis) -> Self {
        let addresses = found.addresses.iter().map(AddressReport::from).collect();
        Self { seed: found.seed.clone(), error: found.error.clone(), addresses }
    }
}

impl From<&AddressDiagnosis> for AddressReport {
    fn from(found: &AddressDiagnosis) -> Self {
        let tcp = match found.stream {
            StreamDiagnosis::Answered => "answered",
            StreamDiagnosis::Opened => "opened",
            StreamDiagnosis::Refused => "refused",
            StreamDiagnosis::Silent | _ => "silent",
        };
        Self {
            address: found.address,
            is_self: found.is_self,
            udp: if found.answers { "answered" } else { "silent" }.to_owned(),
            tcp: tcp.to_owned(),
            longest_datagram: found.longest,
            seen: found.seen,
            clock_ahead_ms: found.clock.map(|clock| clock.ahead),
            clock_error_ms: found.clock.map(|clock| saturating_millis(clock.error)),
        }
    }
}
