//! Turns the results of probing the seeds into problems and advice for `tidings doctor`.
//!
//! For each seed address it covers UDP and TCP reachability, encryption keys, the largest datagram that gets
//! through, clock skew, and whether the seed sees this node at its advertised address.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::diagnostics::{
    AddressDiagnosis, ClockDifference, Diagnosis, Encryption, SeedDiagnosis, StreamDiagnosis,
};
use tidings::internal::net::address_argument;
use tidings_api::bodies::StatusBody;
use tidings_daemon::config::AgentConfig;

use crate::doctor::DoctorFindings;

/// The smallest clock difference at which `tidings doctor` reports a seed's clock as ahead or behind. Below
/// it, the clocks are reported as agreeing.
const MIN_REPORTED_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Adds the problems and notes for every seed to `findings`. An address shared by several seeds is reported
/// once.
pub(super) fn add_seed_findings(config: &AgentConfig, diagnosis: &Diagnosis, findings: &mut DoctorFindings) {
    let mut reported_addresses = BTreeSet::new();
    for seed in &diagnosis.seeds {
        if let Some(reason) = dns_resolution_problem(seed) {
            findings.problems.push(reason);
            continue;
        }
        for probe in &seed.addresses {
            if !probe.is_covered || !reported_addresses.insert(probe.address) {
                continue;
            }
            let display_name = format_seed_address(seed, probe);
            ProbedSeedAddress { config, diagnosis, probe_result: probe, display_name }.add_findings(findings);
        }
    }
}

/// Returns a note if the configured seeds include no node other than this one. `status` is the local agent's
/// status, if the agent is running.
pub(super) fn no_peers_note(
    diagnosis: &Diagnosis,
    status: Option<&StatusBody>,
    is_loopback_only: bool,
) -> Option<String> {
    if diagnosis.seeds.is_empty()
        && let Some(seed) = status.and_then(|status| status.seeds.first())
    {
        return Some(format!(
            "the running agent's seeds were not probed, because this command was given no seeds: repeat it \
             with the agent's --config FILE, or with all its flags, such as --seed {}",
            seed.address
        ));
    }
    let mut probes = diagnosis.seeds.iter().flat_map(|seed| &seed.addresses);
    let reason = if diagnosis.seeds.is_empty() {
        "no seeds are configured"
    } else if diagnosis.seeds.iter().all(|seed| !seed.addresses.is_empty())
        && probes.all(|probe| probe.is_self)
    {
        "every configured seed is this node's own address"
    } else {
        return None;
    };
    if is_loopback_only {
        return Some(format!("{reason}, so this node will not try to join a cluster"));
    }
    let seed = address_argument(status.map_or(diagnosis.advertised, |status| status.gossip));
    Some(format!(
        "{reason}, so this node will not try to join a cluster; other agents can join this node with --seed \
         {seed}"
    ))
}

/// Returns a message that explains why resolving `seed` gave no address to probe, or `None` if at least one
/// address is usable.
fn dns_resolution_problem(seed: &SeedDiagnosis) -> Option<String> {
    let name = &seed.seed;
    if let Some(error) = &seed.error {
        return Some(format!(
            "cannot resolve the seed {name} ({error}): check the hostname and this machine's DNS settings"
        ));
    }
    if seed.addresses.is_empty() {
        return Some(format!("the seed {name} resolves to no IP address: check the hostname"));
    }
    let has_wrong_ip_version = seed.addresses.iter().all(|probe| !probe.is_covered);
    has_wrong_ip_version.then(|| {
        format!(
            "the seed {name} has no address of the IP version that this node listens on: use --listen [::] \
             to listen on both IPv4 and IPv6, and set --advertise"
        )
    })
}

/// Formats a seed's address for messages, as `name (address)` if the seed was given by name.
fn format_seed_address(seed: &SeedDiagnosis, probe: &AddressDiagnosis) -> String {
    let address = probe.address.to_string();
    if seed.seed == address { address } else { format!("{} ({address})", seed.seed) }
}

/// The probe result for one seed address, with the context needed to explain it.
struct ProbedSeedAddress<'a> {
    config: &'a AgentConfig,
    diagnosis: &'a Diagnosis,
    probe_result: &'a AddressDiagnosis,
    display_name: String,
}

impl ProbedSeedAddress<'_> {
    fn add_findings(&self, findings: &mut DoctorFindings) {
        let Self { probe_result: probe, display_name, .. } = self;
        if probe.is_self {
            findings.notes.push(format!("the seed {display_name} is this node's own address"));
            return;
        }
        if !probe.answers {
            findings.problems.push(self.explain_no_udp_reply());
            findings.seeds_without_agent_count += usize::from(self.seems_to_have_no_agent());
            return;
        }
        if probe.is_plain {
            let problem = self.encryption_key_problem().unwrap_or_else(|| {
                format!(
                    "this node encrypts gossip, but the seed {display_name} does not: give the seed the same \
                     key file"
                )
            });
            findings.problems.push(problem);
            return;
        }
        let clock_problem =
            probe.clock.and_then(|clock_problem| clock_skew_problem(display_name, clock_problem.ahead));
        let problems = [self.tcp_problem(), self.datagram_size_problem(), clock_problem];
        findings.problems.extend(problems.into_iter().flatten());
        findings.notes.push(self.describe_successful_probes());
        self.check_advertised_address(findings);
    }

    /// Returns whether a seed that did not reply over UDP may simply not have been started: this machine could
    /// send the probes, and there is no sign of a process at the seed's address.
    fn seems_to_have_no_agent(&self) -> bool {
        let probe = self.probe_result;
        let is_confined_to_loopback =
            self.diagnosis.listen.ip().is_loopback() && !probe.address.ip().is_loopback();
        let accepts_tcp = matches!(probe.stream, StreamDiagnosis::Answered | StreamDiagnosis::Opened);
        probe.other_key.is_none() && probe.unsent.is_none() && !is_confined_to_loopback && !accepts_tcp
    }

    fn describe_successful_probes(&self) -> String {
        let Self { probe_result: probe, display_name, diagnosis, .. } = self;
        let tcp = if probe.stream == StreamDiagnosis::Answered { " and TCP" } else { "" };
        let mut text = format!("the seed {display_name} is reachable over UDP{tcp}");
        if probe.longest.is_some_and(|largest_size| largest_size >= diagnosis.datagram) {
            text.push_str(&format!(
                "; datagrams of the maximum size ({} bytes) get through in both directions",
                diagnosis.datagram
            ));
        }
        if let Some(clock) = probe.clock.filter(|clock| clock.magnitude() < ClockDifference::MAX_TOLERATED) {
            let max_skew = clock.magnitude() + clock.error;
            let direction = if clock.ahead < 0 { "behind" } else { "ahead" };
            text.push_str(&if max_skew < MIN_REPORTED_CLOCK_SKEW {
                format!("; the two machines' clocks agree within {} ms", max_skew.as_millis())
            } else {
                format!(
                    "; the seed's clock is {} {direction}, which is harmless because the difference is less \
                     than a day",
                    format_whole_seconds(clock.magnitude())
                )
            });
        }
        text
    }

    /// Returns the most likely reason why the seed did not respond over UDP, and how to fix it.
    fn explain_no_udp_reply(&self) -> String {
        let Self { probe_result: probe, display_name, config, .. } = self;
        let port = probe.address.port();
        if let Some(reason) = self.encryption_key_problem() {
            return reason;
        }
        let listen = self.diagnosis.listen;
        if listen.ip().is_loopback() && !probe.address.ip().is_loopback() {
            return if config.gossip_listen_address.is_some() {
                format!(
                    "this node listens on the loopback address {listen}, so it cannot reach the seed \
                     {display_name}: set --listen to an address that the other nodes can reach"
                )
            } else {
                // Without `listen`, the node would have chosen the local address of the route to the seed, so
                // there is no such route.
                format!(
                    "this machine has no route to the seed {display_name}: check this machine's network \
                     interfaces and routing table"
                )
            };
        }
        if let Some(error) = &probe.unsent {
            return format!(
                "cannot send to the seed {display_name} ({error}): check this machine's firewall and routing \
                 table"
            );
        }
        match probe.stream {
            StreamDiagnosis::Answered => format!(
                "the seed {display_name} is reachable over TCP but not over UDP: allow UDP traffic to and \
                 from port {port}"
            ),
            StreamDiagnosis::Opened => format!(
                "the seed {display_name} accepts TCP connections but does not reply as a node of the cluster \
                 {:?}: check that this is the seed's gossip port, that both nodes have the same cluster name \
                 and key file, and that UDP is not blocked",
                config.cluster_name
            ),
            StreamDiagnosis::Refused => {
                format!(
                    "nothing listens at the seed address {display_name}, or a firewall rejects the \
                     connection: start the agent there, or correct the address{}",
                    self.loopback_hint()
                )
            }
            StreamDiagnosis::Silent | _ => format!(
                "no reply from the seed {display_name} over UDP or TCP: check that the machine is up and has \
                 this address, and allow UDP and TCP traffic to port {port}{}",
                self.loopback_hint()
            ),
        }
    }

    /// Returns a hint about the most common reason why a running seed on another machine cannot be reached:
    /// it listens on loopback only. Returns an empty string for a seed on this machine.
    fn loopback_hint(&self) -> String {
        let address = self.probe_result.address;
        if address.ip().is_loopback() {
            return String::new();
        }
        format!(
            ". If the agent there is running but was started without a seed, it listens on loopback only; \
             restart it on that machine with --listen {}",
            address_argument(address)
        )
    }

    /// Returns a message for the doctor's report if the seed encrypts with a key that this node does not use.
    fn encryption_key_problem(&self) -> Option<String> {
        let display_name = &self.display_name;
        let key = self.probe_result.other_key.as_ref()?;
        Some(match (&self.config.encryption_key_file, self.config.encryption) {
            (Some(_), Encryption::Off) => {
                format!(
                    "the seed {display_name} encrypts gossip, but this node does not: set `encryption = \
                     \"on\"` on this node"
                )
            }
            (Some(_), _) => format!(
                "the seed {display_name} uses the encryption key {key}, which is not in this node's key \
                 file: give all nodes the same key file"
            ),
            (None, _) => {
                format!(
                    "the seed {display_name} encrypts gossip (with the encryption key {key}), but this node \
                     has no key file: copy the seed's key file to this machine and pass it with --key-file"
                )
            }
        })
    }

    fn tcp_problem(&self) -> Option<String> {
        let Self { probe_result: probe, display_name, .. } = self;
        (probe.stream != StreamDiagnosis::Answered).then(|| {
            format!(
                "the seed {display_name} is reachable over UDP but not over TCP: allow TCP traffic to port \
                 {}, because nodes transfer large amounts of state over TCP",
                probe.address.port()
            )
        })
    }

    fn datagram_size_problem(&self) -> Option<String> {
        let display_name = &self.display_name;
        let configured_size = self.diagnosis.datagram;
        let largest_size =
            self.probe_result.longest.filter(|largest_size| *largest_size < configured_size)?;
        let min_size = *tidings_core::Config::DATAGRAM_SIZE_RANGE.start();
        let hint = if largest_size < min_size {
            "allow larger UDP datagrams on that network path".to_owned()
        } else {
            format!(
                "allow larger UDP datagrams on that network path, or set `datagram = \"{largest_size}B\"` on \
                 all nodes"
            )
        };
        Some(format!(
            "datagrams larger than {largest_size} bytes are lost between this node and the seed \
             {display_name}, but nodes send up to {configured_size} bytes: {hint}"
        ))
    }

    /// Adds a finding if the seed saw this node at an IP address other than the advertised one, as happens
    /// behind NAT.
    fn check_advertised_address(&self, findings: &mut DoctorFindings) {
        let display_name = &self.display_name;
        let advertised = self.diagnosis.advertised;
        let differs_from_advertised = |observed: &SocketAddr| {
            !observed.ip().is_loopback()
                && observed.is_ipv4() == advertised.is_ipv4()
                && observed.ip() != advertised.ip()
        };
        let Some(observed) = self.probe_result.seen.filter(differs_from_advertised) else { return };
        if self.config.advertise_address.is_some() {
            findings.notes.push(format!(
                "the seed {display_name} sees this node's traffic coming from {}, but this node advertises \
                 {advertised}: this works as long as {advertised} is forwarded to this machine",
                observed.ip()
            ));
        } else {
            findings.problems.push(format!(
                "the seed {display_name} sees this node's traffic coming from {}, probably because of NAT, \
                 but this node advertises {advertised}: forward the gossip port (UDP and TCP) to this \
                 machine, and set `advertise = \"{}\"`",
                observed.ip(),
                SocketAddr::new(observed.ip(), advertised.port())
            ));
        }
    }
}

/// Returns a problem if the clock of the seed `display_name` differs from this machine's by a day or more.
/// `ahead_ms` is negative if the seed's clock is behind.
fn clock_skew_problem(display_name: &str, ahead_ms: i64) -> Option<String> {
    let skew = Duration::from_millis(ahead_ms.unsigned_abs());
    let direction = if ahead_ms < 0 { "behind" } else { "ahead of" };
    (skew >= ClockDifference::MAX_TOLERATED).then(|| {
        let skew = format_whole_seconds(skew);
        format!(
            "the clock of the seed {display_name} is {skew} {direction} this machine's, and nodes ignore a \
             peer whose clock is more than a day ahead: correct whichever clock is wrong"
        )
    })
}

/// Formats a duration for people, truncated to whole seconds.
fn format_whole_seconds(duration: Duration) -> impl std::fmt::Display {
    humantime::format_duration(Duration::from_secs(duration.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_clock_skew_of_a_day_in_either_direction() {
        const DAY_MS: i64 = 24 * 3_600 * 1_000;
        let problem_for = |ahead_ms| clock_skew_problem("bob", ahead_ms).unwrap_or_default();
        assert!(
            problem_for(DAY_MS).starts_with("the clock of the seed bob is 1day ahead of this machine's, "),
            "{}",
            problem_for(DAY_MS)
        );
        assert!(problem_for(-DAY_MS - 3_600_000).contains(" 1day 1h behind this machine's, "));
        assert_eq!([problem_for(DAY_MS - 1), problem_for(1 - DAY_MS)], ["", ""]);
    }
}
