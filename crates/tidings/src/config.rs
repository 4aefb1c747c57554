//! Types and helpers for the settings of a [`Builder`](crate::Builder).
//!
//! The defaults suit most clusters. [`Mode`] selects push, pull or push-pull anti-entropy, and
//! [`RumorSpread`] selects how new updates are spread between gossip rounds.

pub use tidings_core::{
    ConfigError, Mode, ParseModeError, RumorSpread, RumorSpreadError, RumorStopRule, TopicOverflow,
};

#[cfg(feature = "encryption")]
pub use crate::encryption::key_file::{fingerprints, random_key};
pub use crate::net::parse_address;
