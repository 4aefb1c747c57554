//! What the seeds' answers mean, and what to do about it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use tidings::net::address_argument;
use tidings::{AddressDiagnosis, ClockDifference, Diagnosis, Encryption, SeedDiagnosis, StreamDiagnosis};
use tidings_api::body::StatusBody;
use tidings_daemon::config::AgentConfig;

use crate::doctor::Findings;

/// From which difference on clocks are worth a word.
const NOTABLE: Duration = Duration::from_secs(5);

/// Says what came of asking the seeds.
pub(super) fn tell(config: &AgentConfig, diagnosis: &Diagnosis, findings: &mut Findings) {
    let mut told = BTreeSet::new();
    for seed in &diagnosis.seeds {
        if let Some(reason) = fault_of_name(seed) {
            findings.reasons.push(reason);
            continue;
        }
        for found in seed.addresses.iter().filter(|found| found.is_covered && told.insert(found.address)) {
            Address { config, diagnosis, found, place: place(seed, found) }.tell(findings);
        }
    }
}

/// Returns a note if no seed leads to another node. `status` is that of the agent, if it runs.
pub(super) fn loneliness(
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
fn fault_of_name(seed: &SeedDiagnosis) -> Option<String> {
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
fn place(seed: &SeedDiagnosis, found: &AddressDiagnosis) -> String {
    let address = found.address.to_string();
    if seed.seed == address { address } else { format!("{} ({address})", seed.seed) }
}

/// An address that was asked.
struct Address<'a> {
    config: &'a AgentConfig,
    diagnosis: &'a Diagnosis,
    found: &'a AddressDiagnosis,
    place: String,
}

impl Address<'_> {
    fn tell(&self, findings: &mut Findings) {
        let Self { found, place, .. } = self;
        if found.is_self {
            return findings.notes.push(format!("{place} is the node itself"));
        }
        if !found.answers {
            return findings.reasons.push(self.silence());
        }
        if found.is_plain {
            let plain = || format!("{place} does not encrypt, and this node does: give it the key file, too");
            return findings.reasons.push(self.other_key().unwrap_or_else(plain));
        }
        let clock = found.clock.and_then(|clock| fault_of_clock(place, clock.ahead));
        let faults = [self.fault_of_streams(), self.fault_of_length(), clock];
        findings.reasons.extend(faults.into_iter().flatten());
        findings.notes.push(self.what_is_well());
        self.tell_address(findings);
    }

    fn what_is_well(&self) -> String {
        let Self { found, place, diagnosis, .. } = self;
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
        if let Some(clock) = found.clock.filter(|clock| clock.apart() < ClockDifference::MOST) {
            let most = clock.apart() + clock.error;
            let side = if clock.ahead < 0 { "behind" } else { "ahead" };
            text.push_str(&if most < NOTABLE {
                format!("; its clock and this one agree within {} ms", most.as_millis())
            } else {
                format!("; its clock is {} {side}, which is harmless below a day", span(clock.apart()))
            });
        }
        text
    }

    /// Why no datagram was answered.
    fn silence(&self) -> String {
        let Self { found, place, config, .. } = self;
        let port = found.address.port();
        if let Some(reason) = self.other_key() {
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
        let address = self.found.address;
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
    fn other_key(&self) -> Option<String> {
        let place = &self.place;
        let key = self.found.other_key.as_ref()?;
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

    fn fault_of_streams(&self) -> Option<String> {
        let Self { found, place, .. } = self;
        (found.stream != StreamDiagnosis::Answered).then(|| {
            format!(
                "UDP gets through to {place}, and TCP does not: let TCP through to port {}, since all that is large goes that way",
                found.address.port()
            )
        })
    }

    fn fault_of_length(&self) -> Option<String> {
        let place = &self.place;
        let most = self.diagnosis.datagram;
        let longest = self.found.longest.filter(|longest| *longest < most)?;
        let least = *tidings_core::Config::DATAGRAM.start();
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
    fn tell_address(&self, findings: &mut Findings) {
        let place = &self.place;
        let told = self.diagnosis.advertised;
        let is_other = |seen: &SocketAddr| {
            !seen.ip().is_loopback() && seen.is_ipv4() == told.is_ipv4() && seen.ip() != told.ip()
        };
        let Some(seen) = self.found.seen.filter(is_other) else { return };
        if self.config.advertise.is_some() {
            findings.notes.push(format!(
                "{place} sees this node at {}, and `advertise` says {told}: that is right if a router forwards {told} to this machine",
                seen.ip()
            ));
        } else {
            findings.reasons.push(format!(
                "{place} sees this node at {}, but the node advertises {told}: publish its port there by UDP and TCP, and set \
                 `advertise = \"{}\"`",
                seen.ip(),
                SocketAddr::new(seen.ip(), told.port())
            ));
        }
    }
}

/// What is wrong with a clock at `place` that is `ahead` by so many milliseconds.
fn fault_of_clock(place: &str, ahead: i64) -> Option<String> {
    let apart = Duration::from_millis(ahead.unsigned_abs());
    let side = if ahead < 0 { "behind" } else { "ahead of" };
    (apart >= ClockDifference::MOST).then(|| {
        let apart = span(apart);
        format!(
            "the clock of {place} is {apart} {side} this machine's, and nodes ignore one that is more than a day ahead: correct the wrong clock"
        )
    })
}

/// A span in whole seconds.
fn span(span: Duration) -> impl std::fmt::Display {
    humantime::format_duration(Duration::from_secs(span.as_secs()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clocks_a_day_apart_are_a_fault_whichever_is_ahead() {
        const DAY: i64 = 24 * 3_600 * 1_000;
        let told = |ahead| fault_of_clock("bob", ahead).unwrap_or_default();
        assert!(told(DAY).starts_with("the clock of bob is 1day ahead of this machine's, "), "{}", told(DAY));
        assert!(told(-DAY - 3_600_000).contains(" 1day 1h behind this machine's, "));
        assert_eq!([told(DAY - 1), told(1 - DAY)], ["", ""]);
    }
}
