//! `tidings doctor`: finds out why this machine's node cannot reach the rest of the cluster.
//!
//! The command takes the agent's flags, and works both before the agent starts and while it runs. The
//! library's `diagnose` probes the seeds, `seed_checks` interprets the results, and `host_checks` examines
//! the local machine.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};
use tidings::diagnostics::{AddressDiagnosis, Diagnosis, Encryption, SeedDiagnosis, StreamDiagnosis};
use tidings_api::bodies::{LoopbackNotice, StatusBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{escape_for_terminal, format_count};
use tidings_api::timestamps::saturating_millis;
use tidings_api::user_input::{parse_path, trim_and_unquote};
use tidings_cli::output::loopback_warning;
use tidings_cli::output::{self, OutputArgs};
use tidings_daemon::config::{AgentConfig, AgentFlags, ResolvedConfig};
use tidings_daemon::loopback::GossipAddressSettings;
use tidings_daemon::{agent, limits, runtime};

use host_checks::HostCheckResults;

mod host_checks;
mod key_file_check;
mod seed_checks;

/// The `fix:` line that suits any list of problems.
const GENERAL_ADVICE: &str = "follow the advice given with each problem, then run `tidings doctor` again";

/// The problems and notes collected by the checks, one sentence each.
#[derive(Debug, Default)]
struct DoctorFindings {
    /// The problems found. Each sentence states the problem and then, after a colon, how to fix it.
    problems: Vec<String>,
    notes: Vec<String>,
    /// How many of the `problems` are about a seed address at which no agent seems to run.
    seeds_without_agent_count: usize,
}

impl DoctorFindings {
    /// Returns a note that seeds without a running agent are to be expected while a cluster is being set up.
    /// Returns `None` if there are no such seeds, or if this node is already running.
    fn seeds_not_started_note(&self, is_running: bool) -> Option<String> {
        (!is_running && self.seeds_without_agent_count > 0).then(|| {
            "if you are setting up a new cluster, it is normal that seeds do not reply until their agents \
             have been started"
                .to_owned()
        })
    }

    /// Returns the `fix:` line that follows the list of problems.
    fn advice_for_all_problems(&self, is_running: bool) -> &'static str {
        if !is_running && self.seeds_without_agent_count == self.problems.len() {
            "if the seeds have not been started yet, nothing is wrong: start the agents and run `tidings \
             doctor` again; otherwise follow the advice given with each problem"
        } else {
            GENERAL_ADVICE
        }
    }
}

/// The result of `tidings doctor`, which is also its JSON output.
#[derive(Debug, Serialize, Deserialize)]
struct DoctorReport {
    ok: bool,
    reasons: Vec<String>,
    notes: Vec<String>,
    name: String,
    cluster: String,
    /// Whether the node is currently running.
    running: bool,
    /// Whether the node sends and accepts only encrypted traffic.
    encrypted: bool,
    listen: SocketAddr,
    /// The address at which other nodes reach this node.
    gossip: SocketAddr,
    /// The message that explains why the node gossips only on loopback. `None` if the node is not limited to
    /// loopback.
    #[serde(skip_serializing_if = "Option::is_none")]
    loopback: Option<LoopbackNotice>,
    /// The size of the largest datagram that the node sends, in bytes.
    datagram: usize,
    seeds: Vec<SeedReport>,
}

/// The probe results for one configured seed, in the JSON output.
#[derive(Debug, Serialize, Deserialize)]
struct SeedReport {
    seed: String,
    /// The error from resolving the seed's name, or `None` if the name resolved.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    addresses: Vec<AddressReport>,
}

/// The probe results for one address of a seed, in the JSON output.
#[derive(Debug, Serialize, Deserialize)]
struct AddressReport {
    address: SocketAddr,
    /// Whether the address belongs to the node being diagnosed.
    #[serde(rename = "self")]
    is_self: bool,
    /// The result of the UDP probe: `answered` or `silent`.
    udp: String,
    /// The result of the TCP probe: `answered`, `opened` (connected, but got no valid reply), `refused` or
    /// `silent` (no response to the connection attempt).
    tcp: String,
    /// The size in bytes of the largest datagram that reached the seed and came back. Null if the seed did
    /// not report it.
    longest_datagram: Option<usize>,
    seen: Option<SocketAddr>,
    clock_ahead_ms: Option<i64>,
    clock_error_ms: Option<u64>,
}

/// Runs `tidings doctor`. Prints the findings, and returns an error if there is any problem.
pub(crate) fn run(
    flags: &AgentFlags,
    api_ca: Option<&str>,
    output_args: &OutputArgs,
) -> Result<(), CliError> {
    let api_ca = api_ca.map(trim_and_unquote).and_then(parse_path);
    let resolved = ResolvedConfig::resolve(flags)?;
    resolved.print_warnings();
    limits::raise_open_file_limit();
    let config = &resolved.config;
    let builder = agent::node_builder(config)?;
    let runtime = runtime::build_runtime(1)?;
    let start_error = agent::check_start(&resolved, runtime.handle()).err();
    let host_checks = runtime.block_on(HostCheckResults::run(config, start_error, api_ca));
    // Nodes would report probes with other settings as a problem, for minutes.
    if let Some(status) = host_checks.agent_status()
        && let Some(difference) = describe_settings_difference(config, status)
    {
        let report = DoctorReport::without_probes(config, status, &difference, &host_checks)?;
        return report.print(output_args, GENERAL_ADVICE);
    }
    let diagnosis = runtime.block_on(builder.diagnose());
    // A DNS lookup may still be blocking a thread, and must not delay the exit.
    runtime.shutdown_background();
    let diagnosis = diagnosis.map_err(|error| agent::node_error_to_cli_error(&error))?;
    let mut findings = DoctorFindings::default();
    host_checks.add_findings(config, &diagnosis, &mut findings);
    let status = host_checks.running_agent_status(&diagnosis);
    let loopback = loopback_notice(&resolved, &diagnosis, status);
    findings.notes.extend(seed_checks::no_peers_note(&diagnosis, status, loopback.is_some()));
    seed_checks::add_seed_findings(config, &diagnosis, &mut findings);
    let is_running = host_checks.is_node_running(&diagnosis);
    findings.notes.extend(findings.seeds_not_started_note(is_running));
    let fix = findings.advice_for_all_problems(is_running);
    let report = DoctorReport {
        // The running agent may have other flags than this command.
        gossip: status.map_or(diagnosis.advertised, |status| status.gossip),
        encrypted: status.map_or(config.encryption == Encryption::On, |status| status.encrypted),
        loopback,
        ..DoctorReport::new(&diagnosis, config.cluster_name.clone(), is_running, findings)
    };
    report.print(output_args, fix)
}

/// Says how the running agent differs from `config`, if it would reject probes that are sent with `config`.
fn describe_settings_difference(config: &AgentConfig, status: &StatusBody) -> Option<String> {
    if status.cluster != config.cluster_name {
        return Some(format!("is in the cluster {:?}, not {:?}", status.cluster, config.cluster_name));
    }
    let would_encrypt = config.encryption_key_file.is_some() && config.encryption == Encryption::On;
    let verb = if status.encrypted { "requires" } else { "does not require" };
    (status.encrypted != would_encrypt).then(|| format!("{verb} encryption, unlike this command's settings"))
}

/// Returns the message that explains why the node gossips only on loopback, or `None` if no such message
/// applies.
///
/// If the agent is running, the message comes from its `status`. Otherwise it is predicted from the
/// configuration.
fn loopback_notice(
    resolved: &ResolvedConfig,
    diagnosis: &Diagnosis,
    status: Option<&StatusBody>,
) -> Option<LoopbackNotice> {
    if let Some(status) = status {
        return status.loopback.clone();
    }
    // If a remote seed has no address or route yet, the diagnosis falls back to loopback, but a real agent
    // would wait. The notice would therefore be wrong.
    let is_remote = |seed: &SeedDiagnosis| {
        seed.addresses.is_empty() || seed.addresses.iter().any(|address| !address.address.ip().is_loopback())
    };
    if resolved.config.gossip_listen_address.is_none() && diagnosis.seeds.iter().any(is_remote) {
        return None;
    }
    GossipAddressSettings::new(resolved).loopback_notice_before_start(diagnosis.advertised)
}

impl DoctorReport {
    fn new(diagnosis: &Diagnosis, cluster: String, is_running: bool, findings: DoctorFindings) -> Self {
        let DoctorFindings { problems: reasons, notes, .. } = findings;
        Self {
            ok: reasons.is_empty(),
            reasons,
            notes,
            name: diagnosis.name.to_string(),
            cluster,
            running: is_running,
            encrypted: false,
            listen: diagnosis.listen,
            gossip: diagnosis.advertised,
            loopback: None,
            datagram: diagnosis.datagram,
            seeds: diagnosis.seeds.iter().map(SeedReport::from).collect(),
        }
    }

    /// Reports on a running agent whose settings have a `difference` from `config`.
    fn without_probes(
        config: &AgentConfig,
        status: &StatusBody,
        difference: &str,
        host_checks: &HostCheckResults,
    ) -> Result<Self, CliError> {
        let mut findings = DoctorFindings::default();
        host_checks.add_findings_without_probes(config, &config.validate()?, &mut findings);
        let DoctorFindings { problems: mut reasons, mut notes, .. } = findings;
        let message = format!(
            "the network was not tested, because the running agent {difference}: repeat this command with the \
             agent's --config FILE, or with all its flags"
        );
        // Whoever names a seed has asked for a test, and must not take its omission for a success.
        if config.seeds.is_empty() && config.neighbours.is_empty() {
            notes.push(message);
        } else {
            reasons.push(message);
        }
        Ok(Self {
            ok: reasons.is_empty(),
            reasons,
            notes,
            name: status.name.clone(),
            cluster: status.cluster.clone(),
            running: true,
            encrypted: status.encrypted,
            listen: config.gossip_listen_address.unwrap_or(status.gossip),
            gossip: status.gossip,
            loopback: status.loopback.clone(),
            datagram: config.max_datagram_bytes,
            seeds: Vec::new(),
        })
    }

    /// Prints the report, and returns an error with the advice `fix` if it has any problem.
    fn print(&self, output_args: &OutputArgs, fix: &str) -> Result<(), CliError> {
        let body = serde_json::to_string(self).expect("text and numbers are JSON");
        output::print_object(output_args.output, &body, |report: Self| Ok(report.format_table()))?;
        if self.ok {
            return Ok(());
        }
        let message = format!("{} found", format_count(self.reasons.len(), "problem"));
        Err(CliError::new(ExitKind::Failed, message, fix))
    }

    fn format_table(&self) -> String {
        let mut lines =
            loopback_warning::format_health_summary(&self.reasons, &self.notes, self.loopback.as_ref());
        let run_state = if self.running { "running" } else { "not running" };
        let encryption = if self.encrypted { "encrypted" } else { "not encrypted" };
        lines.push(format!(
            "{:<10}  {} in cluster {}, {run_state}, {encryption}",
            "node",
            self.name,
            escape_for_terminal(&self.cluster)
        ));
        lines.push(format!(
            "{:<10}  {}",
            "gossip",
            loopback_warning::describe_gossip_address(self.gossip, self.loopback.as_ref())
        ));
        lines.join("\n")
    }
}

impl From<&SeedDiagnosis> for SeedReport {
    fn from(diagnosis: &SeedDiagnosis) -> Self {
        let addresses = diagnosis.addresses.iter().map(AddressReport::from).collect();
        Self { seed: diagnosis.seed.clone(), error: diagnosis.error.clone(), addresses }
    }
}

impl From<&AddressDiagnosis> for AddressReport {
    fn from(diagnosis: &AddressDiagnosis) -> Self {
        let tcp = match diagnosis.stream {
            StreamDiagnosis::Answered => "answered",
            StreamDiagnosis::Opened => "opened",
            StreamDiagnosis::Refused => "refused",
            StreamDiagnosis::Silent | _ => "silent",
        };
        Self {
            address: diagnosis.address,
            is_self: diagnosis.is_self,
            udp: if diagnosis.answers { "answered" } else { "silent" }.to_owned(),
            tcp: tcp.to_owned(),
            longest_datagram: diagnosis.longest,
            seen: diagnosis.seen,
            clock_ahead_ms: diagnosis.clock.map(|clock| clock.ahead),
            clock_error_ms: diagnosis.clock.map(|clock| saturating_millis(clock.error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(problem_count: usize, seeds_without_agent_count: usize) -> DoctorFindings {
        let problems = vec!["a problem".to_owned(); problem_count];
        DoctorFindings { problems, notes: Vec::new(), seeds_without_agent_count }
    }

    #[test]
    fn absent_seeds_are_called_normal_only_before_the_node_runs() {
        let only_absent_seeds = findings(2, 2);
        assert!(
            only_absent_seeds.seeds_not_started_note(false).is_some_and(|note| note.contains("it is normal"))
        );
        assert!(only_absent_seeds.advice_for_all_problems(false).contains("nothing is wrong"));
        assert_eq!(only_absent_seeds.seeds_not_started_note(true), None);
        assert!(!only_absent_seeds.advice_for_all_problems(true).contains("nothing is wrong"));
    }

    #[test]
    fn advice_excuses_only_seeds_without_an_agent() {
        assert!(!findings(2, 1).advice_for_all_problems(false).contains("nothing is wrong"));
        assert_eq!(findings(1, 0).seeds_not_started_note(false), None);
    }
}
