//! What the seeds' answers mean, and what to do about it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::diagnostics::{
    AddressDiagnosis, ClockDifference, Diagnosis, Encryption, SeedDiagnosis, StreamDiagnosis,
};
use tidings::net::address_argument;
use tidings_api::body::StatusBody;
use tidings_daemon::config::AgentConfig;

use crate::doctor::DoctorFindings;

/// From which difference on clocks are worth a word.
const NOTABLE_CLOCK_SKEW: Duration = Duration::from_secs(5);

/// Says what came of asking the seeds.
pub(super) fn add_seed_findings(config: &AgentConfig, diagnosis: &Diagnosis, findings: &mut DoctorFindings) {
    let mut told = BTreeSet::new();
    for seed in &diagnosis.seeds {
        if let Some(reason) = resolution_problem(seed) {
            findings.problems.push(reason);
            continue;
        }
        for found in seed.addresses.iter().filter(|found| found.is_covered && told.insert(found.address)) {
            ProbedAddress {
                config,
                diagnosis,
                probe_result: found,
                display_name: format_seed_address(seed, found),
            }
            .add_findings(findings);
        }
    }
}

/// Returns a note if no seed leads to another node. `status` is that of the agent, if it runs.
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
    let mut all = diagnosis.seeds.iter().flat_map(|seed| &seed.addresses);
    let why = if diagnosis.seeds.is_empty() {
        "there are no seeds"
    } else if diagnosis.seeds.iter().all(|seed| !seed.addresses.is_empty()) && all.all(|found| found.is_self)
    {
        "all seeds are the node itself"
    } else {
        return None;
    };
    if is_loopback_only {
        return Some(format!("{why}, so this node joins no other node"));
    }
    let seed = address_argument(status.map_or(diagnosis.advertised, |status| status.gossip));
    Some(format!("{why}, so this node joins no other node; other agents join it with --seed {seed}"))
}

/// What is wrong with a seed of which no address can be asked.
fn resolution_problem(seed: &SeedDiagnosis) -> Option<String> {
    let name = &seed.seed;
    if let Some(error) = &seed.error {
        return Some(format!(
            "the seed {name} is not found ({error}): check the name, and this machine's name servers"
        ));
    }
    if seed.addresses.is_empty() {
        return Some(format!("the seed {name} has no address: check the name"));
    }
    let is_alien = seed.addresses.iter().all(|found| !found.is_covered);
    is_alien.then(|| {
        format!("the seed {name} has only addresses of the other IP version: listen on [::], and advertise an address")
    })
}

/// An address as it is told: with the name that led there.
fn format_seed_address(seed: &SeedDiagnosis, found: &AddressDiagnosis) -> String {
    let address = found.address.to_string();
    if seed.seed == address { address } else { format!("{} ({address})", seed.seed) }
}

/// An address that was asked.
struct ProbedAddress<'a> {
    config: &'a AgentConfig,
    diagnosis: &'a Diagnosis,
    probe_result: &'a AddressDiagnosis,
    display_name: String,
}

impl ProbedAddress<'_> {
    fn add_findings(&self, findings: &mut DoctorFindings) {
        let Self { probe_result: found, display_name: place, .. } = self;
        if found.is_self {
            return findings.notes.push(format!("{place} is the node itself"));
        }
        if !found.answers {
            return findings.problems.push(self.explain_no_udp_reply());
        }
        if found.is_plain {
            let plain = || format!("{place} does not encrypt, and this node does: give it the key file, too");
            return findings.problems.push(self.encryption_key_problem().unwrap_or_else(plain));
        }
        let clock = found.clock.and_then(|clock| clock_skew_problem(place, clock.ahead));
        let faults = [self.tcp_problem(), self.datagram_size_problem(), clock];
        findings.problems.extend(faults.into_iter().flatten());
        findings.notes.push(self.describe_working_checks());
        self.check_advertised_address(findings);
    }

    fn describe_working_checks(&self) -> String {
        let Self { probe_result: found, display_name: place, diagnosis, .. } = self;
        let tcp = if found.stream == StreamDiagnosis::Answered { " and TCP" } else { "" };
        let mut text = format!("{place} answers by UDP{tcp}");
        if found.longest.is_none() {
            text.push_str(
                "; its release can't say how datagrams arrive, so that their length, its clock and the address that it sees are \
                 not known",
            );
        }
        if found.longest.is_some_and(|longest| longest >= diagnosis.datagram) {
            text.push_str(&format!(
                "; datagrams get there and back up to the longest, {} bytes",
                diagnosis.datagram
            ));
        }
        if let Some(clock) = found.clock.filter(|clock| clock.magnitude() < ClockDifference::MAX_TOLERATED) {
            let most = clock.magnitude() + clock.error;
            let side = if clock.ahead < 0 { "behind" } else { "ahead" };
            text.push_str(&if most < NOTABLE_CLOCK_SKEW {
                format!("; its clock and this one agree within {} ms", most.as_millis())
            } else {
                format!(
                    "; its clock is {} {side}, which is harmless below a day",
                    format_whole_seconds(clock.magnitude())
                )
            });
        }
        text
    }

    /// Why no datagram was answered.
    fn explain_no_udp_reply(&self) -> String {
        let Self { probe_result: found, display_name: place, config, .. } = self;
        let port = found.address.port();
        if let Some(reason) = self.encryption_key_problem() {
            return reason;
        }
        let listen = self.diagnosis.listen;
        if listen.ip().is_loopback() && !found.address.ip().is_loopback() {
            return if config.listen.is_some() {
                format!(
                    "the node listens on {listen}, from where {place} is not reached: set `listen` to an address that the others reach"
                )
            } else {
                // Otherwise the node would listen on the address from which this machine sends there.
                format!("this machine has no way to {place}: look at its network and its routes")
            };
        }
        if let Some(error) = &found.unsent {
            return format!(
                "this machine sends nothing to {place} ({error}): look at its firewall and its routes"
            );
        }
        match found.stream {
            StreamDiagnosis::Answered => format!(
                "TCP gets through to {place}, and UDP does not: let UDP through to port {port}, and the answers back"
            ),
            StreamDiagnosis::Opened => format!(
                "{place} takes connections, and does not answer as a node of the cluster {:?}: check that a node has that port, \
                 that its `cluster` and its key file are those of this node, and that UDP gets through",
                config.cluster
            ),
            StreamDiagnosis::Refused => {
                format!(
                    "nothing listens at {place}, or connections are refused on the way: start the node there, or correct the seed{}",
                    self.loopback_hint()
                )
            }
            StreamDiagnosis::Silent | _ => format!(
                "nothing comes back from {place}, by UDP or by TCP: check that the machine runs and has this address, and let both \
                 through to port {port}{}",
                self.loopback_hint()
            ),
        }
    }

    /// Names the most common reason why a running seed on another machine cannot be reached. Empty for a local seed.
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

    /// What is wrong if the node there encrypts with a key that is not in use here.
    fn encryption_key_problem(&self) -> Option<String> {
        let place = &self.display_name;
        let key = self.probe_result.other_key.as_ref()?;
        Some(match (&self.config.key_file, self.config.encryption) {
            (Some(_), Encryption::Off) => {
                format!("{place} encrypts, and this node does not: set `encryption = \"on\"`")
            }
            (Some(_), _) => format!(
                "{place} encrypts with the key {key}, which this node does not have: give all nodes the same key file"
            ),
            (None, _) => {
                format!(
                    "{place} encrypts, and this node has no keys: give it the key file of the others (key: {key})"
                )
            }
        })
    }

    fn tcp_problem(&self) -> Option<String> {
        let Self { probe_result: found, display_name: place, .. } = self;
        (found.stream != StreamDiagnosis::Answered).then(|| {
            format!(
                "UDP gets through to {place}, and TCP does not: let TCP through to port {}, since all that is large goes that way",
                found.address.port()
            )
        })
    }

    fn datagram_size_problem(&self) -> Option<String> {
        let place = &self.display_name;
        let most = self.diagnosis.datagram;
        let longest = self.probe_result.longest.filter(|longest| *longest < most)?;
        let least = *tidings_core::Config::DATAGRAM_SIZE_RANGE.start();
        let fix = if longest < least {
            "let longer ones through".to_owned()
        } else {
            format!("let them through, or set `datagram = \"{longest}B\"` on all nodes")
        };
        Some(format!(
            "datagrams of more than {longest} bytes do not get to {place} and back, and nodes send up to {most}: {fix}"
        ))
    }

    /// Compares the address that the node there saw with the one that this node tells others.
    fn check_advertised_address(&self, findings: &mut DoctorFindings) {
        let place = &self.display_name;
        let told = self.diagnosis.advertised;
        let is_other = |seen: &SocketAddr| {
            !seen.ip().is_loopback() && seen.is_ipv4() == told.is_ipv4() && seen.ip() != told.ip()
        };
        let Some(seen) = self.probe_result.seen.filter(is_other) else { return };
        if self.config.advertise.is_some() {
            findings.notes.push(format!(
                "{place} sees this node at {}, and `advertise` says {told}: that is right if a router forwards {told} to this machine",
                seen.ip()
            ));
        } else {
            findings.problems.push(format!(
                "{place} sees this node at {}, but the node advertises {told}: publish its port there by UDP and TCP, and set \
                 `advertise = \"{}\"`",
                seen.ip(),
                SocketAddr::new(seen.ip(), told.port())
            ));
        }
    }
}

/// What is wrong with a clock at `place` that is `ahead` by so many milliseconds.
fn clock_skew_problem(place: &str, ahead: i64) -> Option<String> {
    let apart = Duration::from_millis(ahead.unsigned_abs());
    let side = if ahead < 0 { "behind" } else { "ahead of" };
    (apart >= ClockDifference::MAX_TOLERATED).then(|| {
        let apart = format_whole_seconds(apart);
        format!(
            "the clock of {place} is {apart} {side} this machine's, and nodes ignore one that is more than a day ahead: correct the wrong clock"
        )
    })
}

/// A span in whole seconds.
fn format_whole_seconds(span: Duration) -> impl std::fmt::Display {
    humantime::format_duration(Duration::from_secs(span.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_a_day_apart_are_a_fault_whichever_is_ahead() {
        const DAY: i64 = 24 * 3_600 * 1_000;
        let told = |ahead| clock_skew_problem("bob", ahead).unwrap_or_default();
        assert!(told(DAY).starts_with("the clock of bob is 1day ahead of this machine's, "), "{}", told(DAY));
        assert!(told(-DAY - 3_600_000).contains(" 1day 1h behind this machine's, "));
        assert_eq!([told(DAY - 1), told(1 - DAY)], ["", ""]);
    }
}
