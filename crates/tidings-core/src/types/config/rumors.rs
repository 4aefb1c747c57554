//! How rumors spread: along the ring of ids, or at random as in Demers et al. (1987).

use std::fmt;
use std::str::FromStr;

/// How updates are sent at once, beside the rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RumorSpread {
    /// Not at all: only the rounds spread updates.
    Off,
    /// A node that has an update offers it, in a few bytes, to the live nodes that stand 1, 4, 16, ... places away on
    /// the ring of ids, both ways. A node that lacks the update requests it. So hardly more than one copy goes to each
    /// node, and no node is left to chance.
    Ring {
        /// How many of these nodes, the farthest first, get the update without a request.
        eager: usize,
    },
    /// A node that has an update sends it to random live nodes until the rule in `stop` ends that (Demers et al. 1987,
    /// section 1.4).
    Random {
        /// To how many nodes it sends the update at a time.
        partners: usize,
        /// Which of these sends count towards `stop`. True (feedback): only those whose receiver says that it had the
        /// update already. False (blind): all.
        feedback: bool,
        /// When the node stops.
        stop: RumorStopRule,
    },
}

/// When a node stops sending a rumor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RumorStopRule {
    /// After this many sends that count.
    Counter(u32),
    /// After each send that counts, with a chance of one in this number.
    Coin(u32),
}

impl Default for RumorSpread {
    fn default() -> Self {
        Self::Ring { eager: 0 }
    }
}

/// Most partners, most nodes that get updates without a request, and the largest number in a [`RumorStopRule`] rule.
pub(crate) const MAX_RUMOR_PARTNERS: usize = 32;
pub(crate) const MAX_STOP_PARAMETER: u32 = 100;

impl fmt::Display for RumorSpread {
    /// In the form that is parsed: `off`, `ring`, `ring+2`, `feedback-counter-3`, `blind-coin-2x4`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match *self {
            Self::Off => "off".to_owned(),
            Self::Ring { eager: 0 } => "ring".to_owned(),
            Self::Ring { eager } => format!("ring+{eager}"),
            Self::Random { partners, feedback, stop } => {
                let counts = if feedback { "feedback" } else { "blind" };
                let (rule, k) = match stop {
                    RumorStopRule::Counter(k) => ("counter", k),
                    RumorStopRule::Coin(k) => ("coin", k),
                };
                let times = if partners == 1 { String::new() } else { format!("x{partners}") };
                format!("{counts}-{rule}-{k}{times}")
            }
        };
        f.pad(&text)
    }
}

/// Why a text names no way to spread rumors.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is no way to spread rumors: say off, ring, ring+EAGER, or (blind|feedback)-(counter|coin)-K, with xPARTNERS \
     after it for more than one at a time"
)]
pub struct RumorSpreadError(String);

impl FromStr for RumorSpread {
    type Err = RumorSpreadError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        parse_rumor_spread(text)
            .filter(|mongering| mongering.is_valid())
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
    let counts = parts.next()?;
    let rule = parts.next()?;
    let number = parts.next()?;
    let feedback = match counts {
        "feedback" => true,
        "blind" => false,
        _ => return None,
    };
    let (k, partners) = number.split_once('x').unwrap_or((number, "1"));
    let k = k.parse().ok()?;
    let partners = partners.parse().ok()?;
    let stop = match rule {
        "counter" => RumorStopRule::Counter(k),
        "coin" => RumorStopRule::Coin(k),
        _ => return None,
    };
    parts.next().is_none().then_some(RumorSpread::Random { partners, feedback, stop })
}

impl RumorSpread {
    /// Whether the numbers are within their bounds: 32 partners, 32 nodes that get news unasked, and 100 in a [`RumorStopRule`]
    /// rule.
    pub(crate) fn is_valid(self) -> bool {
        match self {
            Self::Off => true,
            Self::Ring { eager } => eager <= MAX_RUMOR_PARTNERS,
            Self::Random { partners, stop: RumorStopRule::Counter(k) | RumorStopRule::Coin(k), .. } => {
                (1..=MAX_RUMOR_PARTNERS).contains(&partners) && (1..=MAX_STOP_PARAMETER).contains(&k)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_shown_is_read_again() {
        for text in ["off", "ring", "ring+3", "blind-counter-2", "feedback-coin-4x6", "feedback-counter-1"] {
            assert_eq!(text.parse::<RumorSpread>().unwrap().to_string(), text);
        }
    }

    #[test]
    fn what_cannot_work_is_refused_with_what_can() {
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
            assert!(error.starts_with(&format!("{text:?} is no way")), "{error}");
        }
    }
}
