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
use tidings::net::address_argument;
use tidings_api::json_bodies::StatusBody;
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
            "the running agent has seeds, which were not probed: give this command the agent's flags, such as --seed {}",
            seed.address
        ));
    }
    let mut probes = diagnosis.seeds.iter().flat_map(|seed| &seed.addresses);
    let reason = if diagnosis.seeds.is_empty() {
        "there are no seeds"
    } else if diagnosis.seeds.iter().all(|seed| !seed.addresses.is_empty())
        && probes.all(|probe| probe.is_self)
    {
        "all seeds are the node itself"
    } else {
        return None;
    };
    if is_loopback_only {
        return Some(format!("{reason}, so this node joins no other node"));
    }
    let seed = address_argument(status.map_or(diagnosis.advertised, |status| status.gossip));
    Some(format!("{reason}, so this node joins no other node; other agents join it with --seed {seed}"))
}

/// Returns the problem with a seed that has no address to probe, or `None` if at least one address is usable.
fn dns_resolution_problem(seed: &SeedDiagnosis) -> Option<String> {
    let name = &seed.seed;
    if let Some(error) = &seed.error {
        return Some(format!(
            "the seed {name} is not found ({error}): check the name, and this machine's name servers"
        ));
    }
    if seed.addresses.is_empty() {
        return Some(format!("the seed {name} has no address: check the name"));
    }
    let has_wrong_ip_version = seed.addresses.iter().all(|probe| !probe.is_covered);
    has_wrong_ip_version.then(|| {
        format!("the seed {name} has only addresses of the other IP version: listen on [::], and advertise an address")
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
            findings.notes.push(format!("{display_name} is the node itself"));
            return;
        }
        if !probe.answers {
            findings.problems.push(self.explain_no_udp_reply());
            return;
        }
        if probe.is_plain {
            let problem = self.encryption_key_problem().unwrap_or_else(|| {
                format!("{display_name} does not encrypt, and this node does: give it the key file, too")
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

    fn describe_successful_probes(&self) -> String {
        let Self { probe_result: probe, display_name, diagnosis, .. } = self;
        let tcp = if probe.stream == StreamDiagnosis::Answered { " and TCP" } else { "" };
        let mut text = format!("{display_name} answers by UDP{tcp}");
        if probe.longest.is_none() {
            text.push_str(
                "; its release can't say how datagrams arrive, so that their length, its clock and the address that it sees are \
                 not known",
            );
        }
        if probe.longest.is_some_and(|largest_size| largest_size >= diagnosis.datagram) {
            text.push_str(&format!(
                "; datagrams get there and back up to the longest, {} bytes",
                diagnosis.datagram
            ));
        }
        if let Some(clock) = probe.clock.filter(|clock| clock.magnitude() < ClockDifference::MAX_TOLERATED) {
            let max_skew = clock.magnitude() + clock.error;
            let direction = if clock.ahead < 0 { "behind" } else { "ahead" };
            text.push_str(&if max_skew < MIN_REPORTED_CLOCK_SKEW {
                format!("; its clock and this one agree within {} ms", max_skew.as_millis())
            } else {
                format!(
                    "; its clock is {} {direction}, which is harmless below a day",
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
                    "the node listens on {listen}, from where {display_name} is not reached: set `listen` to an address that the others reach"
                )
            } else {
                // Without `listen`, the node would have chosen the local address of the route to the seed, so
                // there is no such route.
                format!("this machine has no way to {display_name}: look at its network and its routes")
            };
        }
        if let Some(error) = &probe.unsent {
            return format!(
                "this machine sends nothing to {display_name} ({error}): look at its firewall and its routes"
            );
        }
        match probe.stream {
            StreamDiagnosis::Answered => format!(
                "TCP gets through to {display_name}, and UDP does not: let UDP through to port {port}, and the answers back"
            ),
            StreamDiagnosis::Opened => format!(
                "{display_name} takes connections, and does not answer as a node of the cluster {:?}: check that a node has that port, \
                 that its `cluster` and its key file are those of this node, and that UDP gets through",
                config.cluster_name
            ),
            StreamDiagnosis::Refused => {
                format!(
                    "nothing listens at {display_name}, or connections are refused on the way: start the node there, or correct the seed{}",
                    self.loopback_hint()
                )
            }
            StreamDiagnosis::Silent | _ => format!(
                "nothing comes back from {display_name}, by UDP or by TCP: check that the machine runs and has this address, and let both \
                 through to port {port}{}",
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
            ". If an agent there was started without a seed, it listens on loopback only; restart it on that machine \
             with --listen {}",
            address_argument(address)
        )
    }

    /// Returns a problem if the seed encrypts with a key that this node does not use.
    fn encryption_key_problem(&self) -> Option<String> {
        let display_name = &self.display_name;
        let key = self.probe_result.other_key.as_ref()?;
        Some(match (&self.config.encryption_key_file, self.config.encryption) {
            (Some(_), Encryption::Off) => {
                format!("{display_name} encrypts, and this node does not: set `encryption = \"on\"`")
            }
            (Some(_), _) => format!(
                "{display_name} encrypts with the key {key}, which this node does not have: give all nodes the same key file"
            ),
            (None, _) => {
                format!(
                    "{display_name} encrypts, and this node has no keys: give it the key file of the others (key: {key})"
                )
            }
        })
    }

    fn tcp_problem(&self) -> Option<String> {
        let Self { probe_result: probe, display_name, .. } = self;
        (probe.stream != StreamDiagnosis::Answered).then(|| {
            format!(
                "UDP gets through to {display_name}, and TCP does not: let TCP through to port {}, since all that is large goes that way",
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
            "let longer ones through".to_owned()
        } else {
            format!("let them through, or set `datagram = \"{largest_size}B\"` on all nodes")
        };
        Some(format!(
            "datagrams of more than {largest_size} bytes do not get to {display_name} and back, and nodes send up to {configured_size}: {hint}"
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
                "{display_name} sees this node at {}, and `advertise` says {advertised}: that is right if a router forwards {advertised} to this machine",
                observed.ip()
            ));
        } else {
            findings.problems.push(format!(
                "{display_name} sees this node at {}, but the node advertises {advertised}: publish its port there by UDP and TCP, and set \
                 `advertise = \"{}\"`",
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
            "the clock of {display_name} is {skew} {direction} this machine's, and nodes ignore one that is more than a day ahead: correct the wrong clock"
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
            problem_for(DAY_MS).starts_with("the clock of bob is 1day ahead of this machine's, "),
            "{}",
            problem_for(DAY_MS)
        );
        assert!(problem_for(-DAY_MS - 3_600_000).contains(" 1day 1h behind this machine's, "));
        assert_eq!([problem_for(DAY_MS - 1), problem_for(1 - DAY_MS)], ["", ""]);
    }
}
