//! The strategies for rumor mongering, and their text form.
//!
//! Random spreading follows Demers et al., "Epidemic Algorithms for Replicated Database Maintenance" (1987).
//! The default strategy differs: it announces each update to the nodes at fixed distances on the ring of node
//! ids, and those that lack the update request it.

use std::fmt;
use std::str::FromStr;

/// A rumor mongering strategy: how a node forwards a new update immediately, without waiting for the next
/// gossip round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RumorSpread {
    /// No rumors are sent, so updates spread only through gossip rounds.
    Off,
    /// A node offers each update, in a few bytes, to the live nodes 1, 4, 16, ... positions away in both
    /// directions on the ring of node ids. A node that lacks the update requests it. Each node therefore
    /// receives little more than one copy, and reaching every node does not depend on chance. An idle node
    /// first sends a small update itself, along a spanning tree of these links.
    Ring {
        /// The number of target nodes, farthest on the ring first, that are sent the update itself instead of
        /// only an announcement of it.
        eager: usize,
    },
    /// A node sends each update to random live nodes until the `stop` rule applies (Demers et al. 1987,
    /// section 1.4).
    Random {
        /// The number of nodes that the update is sent to at a time.
        partners: usize,
        /// Which sends count towards the `stop` rule. If true ("feedback"), a send counts only when the
        /// receiver reports that it already had the update. If false ("blind"), every send counts.
        feedback: bool,
        /// The rule for when a node stops sending the update.
        stop: RumorStopRule,
    },
}

/// The rule for when a node stops sending a rumor, used by [`RumorSpread::Random`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RumorStopRule {
    /// Stop after this many sends. With `feedback`, only sends to nodes that already had the update count.
    Counter(u32),
    /// After each send, stop with a probability of one in this number. With `feedback`, only sends to nodes
    /// that already had the update count.
    Coin(u32),
}

impl Default for RumorSpread {
    fn default() -> Self {
        Self::Ring { eager: 0 }
    }
}

/// The maximum value of `partners` and of `eager` in a [`RumorSpread`].
pub(crate) const MAX_RUMOR_PARTNERS: usize = 32;
/// The maximum value of the number in a [`RumorStopRule`].
pub(crate) const MAX_STOP_RULE_PARAMETER: u32 = 100;

impl fmt::Display for RumorSpread {
    /// Formats the strategy in the syntax that `from_str` accepts, for example `off`, `ring`, `ring+2`,
    /// `feedback-counter-3` or `blind-coin-2x4`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match *self {
            Self::Off => "off".to_owned(),
            Self::Ring { eager: 0 } => "ring".to_owned(),
            Self::Ring { eager } => format!("ring+{eager}"),
            Self::Random { partners, feedback, stop } => {
                let feedback_mode = if feedback { "feedback" } else { "blind" };
                let (rule, stop_parameter) = match stop {
                    RumorStopRule::Counter(stop_parameter) => ("counter", stop_parameter),
                    RumorStopRule::Coin(stop_parameter) => ("coin", stop_parameter),
                };
                let partners_suffix = if partners == 1 { String::new() } else { format!("x{partners}") };
                format!("{feedback_mode}-{rule}-{stop_parameter}{partners_suffix}")
            }
        };
        f.pad(&text)
    }
}

/// The error returned when a string is not a valid [`RumorSpread`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid rumor strategy {0:?}: use off, ring, ring+N, or (blind|feedback)-(counter|coin)-K with an \
     optional xN, for example feedback-coin-2x4"
)]
pub struct RumorSpreadError(String);

impl FromStr for RumorSpread {
    type Err = RumorSpreadError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_rumor_spread(text)
            .filter(|spread| spread.is_valid())
            .ok_or_else(|| RumorSpreadError(text.to_owned()))
    }
}

fn parse_rumor_spread(text: &str) -> Option<RumorSpread> {
    match text {
        "off" => return Some(RumorSpread::Off),
        "ring" => return Some(RumorSpread::Ring { eager: 0 }),
        _ => {}
    }
    if let Some(eager) = text.strip_prefix("ring+") {
        return Some(RumorSpread::Ring { eager: eager.parse().ok()? });
    }
    let mut parts = text.split('-');
    let feedback_mode = parts.next()?;
    let rule = parts.next()?;
    let numbers = parts.next()?;
    let feedback = match feedback_mode {
        "feedback" => true,
        "blind" => false,
        _ => return None,
    };
    let (stop_parameter, partners) = numbers.split_once('x').unwrap_or((numbers, "1"));
    let stop_parameter = stop_parameter.parse().ok()?;
    let partners = partners.parse().ok()?;
    let stop = match rule {
        "counter" => RumorStopRule::Counter(stop_parameter),
        "coin" => RumorStopRule::Coin(stop_parameter),
        _ => return None,
    };
    parts.next().is_none().then_some(RumorSpread::Random { partners, feedback, stop })
}

impl RumorSpread {
    /// Returns whether the strategy's parameters are in range: `partners` from 1 to 32, `eager` at most 32,
    /// and the number in a [`RumorStopRule`] from 1 to 100.
    pub(crate) fn is_valid(self) -> bool {
        match self {
            Self::Off => true,
            Self::Ring { eager } => eager <= MAX_RUMOR_PARTNERS,
            Self::Random {
                partners,
                stop: RumorStopRule::Counter(stop_parameter) | RumorStopRule::Coin(stop_parameter),
                ..
            } => {
                (1..=MAX_RUMOR_PARTNERS).contains(&partners)
                    && (1..=MAX_STOP_RULE_PARAMETER).contains(&stop_parameter)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsing_and_formatting_round_trip() {
        for text in ["off", "ring", "ring+3", "blind-counter-2", "feedback-coin-4x6", "feedback-counter-1"] {
            assert_eq!(text.parse::<RumorSpread>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn rejects_malformed_or_out_of_range_strategies() {
        for text in [
            "",
            "on",
            "ring+33",
            "ring+-1",
            "blind-counter-0",
            "blind-coin-2x0",
            "blind-coin-2-3",
            "x-coin-1",
        ] {
            let error = text.parse::<RumorSpread>().unwrap_err().to_string();
            assert!(error.starts_with(&format!("invalid rumor strategy {text:?}")), "{error}");
        }
    }
}
