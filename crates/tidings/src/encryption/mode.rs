//! The [`Encryption`] setting.

use std::fmt;
use std::str::FromStr;

/// Whether a node encrypts its traffic. It is displayed as, and parsed from, `off`,
/// `accept` or `on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Encryption {
    /// The node sends plaintext, and ignores any keys. Every machine that can reach it can join its cluster.
    Off,
    /// The node encrypts for nodes that can decrypt, and exchanges plaintext with the others. Use this while
    /// a running cluster turns encryption on or off.
    Accept,
    /// The node sends and accepts only encrypted traffic.
    #[default]
    On,
}

impl fmt::Display for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Off => "off",
            Self::Accept => "accept",
            Self::On => "on",
        })
    }
}

impl FromStr for Encryption {
    type Err = UnknownEncryption;

    fn from_str(text: &str) -> Result<Self, UnknownEncryption> {
        let matches_text = |mode: &Self| mode.to_string().eq_ignore_ascii_case(text);
        [Self::Off, Self::Accept, Self::On].into_iter().find(matches_text).ok_or(UnknownEncryption)
    }
}

/// The error for a string that is not a valid [`Encryption`] setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("invalid encryption mode: use `off`, `accept` or `on`")]
pub struct UnknownEncryption;
