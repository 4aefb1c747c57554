//! Parses scenario files. A file holds a [`Scenario`], plus a few extra settings that are kept in [`Setup`].

use std::time::Duration;

use serde::Deserialize;
use toml::de::{DeTable, Deserializer};

use super::{Scenario, ScenarioError, serde_duration};

/// The contents of a scenario file: a [`Scenario`], and the additional settings for its nodes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ScenarioFile {
    /// The cluster's settings and the steps to execute.
    pub scenario: Scenario,
    /// The file's settings that [`Scenario`] has no fields for: when nodes contact seeds, and when the first
    /// node starts.
    pub setup: Setup,
}

/// The extra settings that a scenario file can have besides those in [`Scenario`]. They are a separate struct
/// because adding public fields to `Scenario` would be a breaking change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Setup {
    /// Whether a node contacts a seed whenever it sees fewer live nodes than there are seeds. Without this
    /// rule, groups of nodes that do not know each other may never merge, so convergence is checked within
    /// each group.
    pub seed_rule: bool,
    /// When the first node starts, measured from the start of the simulation. Faults that begin earlier are
    /// already in place when the nodes first meet.
    #[serde(with = "serde_duration")]
    pub start: Duration,
}

impl Setup {
    const TOML_KEYS: [&str; 2] = ["seed-rule", "start"];
}

impl Default for Setup {
    fn default() -> Self {
        Self { seed_rule: true, start: Duration::ZERO }
    }
}

impl From<Scenario> for ScenarioFile {
    fn from(scenario: Scenario) -> Self {
        Self { scenario, setup: Setup::default() }
    }
}

impl ScenarioFile {
    /// Parses and validates a scenario file in TOML.
    ///
    /// # Errors
    /// If the text is not a scenario, or contains an invalid value.
    #[inline] // For the same reason as `Scenario::parse`.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let to_syntax_error = |mut error: toml::de::Error| {
            error.set_input(Some(text));
            ScenarioError::Syntax(error.to_string().trim().to_owned())
        };
        let mut table = DeTable::parse(text).map_err(to_syntax_error)?;
        let setup = Setup::deserialize(Deserializer::from(table.clone())).map_err(to_syntax_error)?;
        for key in Setup::TOML_KEYS {
            table.get_mut().remove(key);
        }
        let scenario =
            Scenario::deserialize(Deserializer::from(table)).map_err(to_syntax_error)?.validated()?;
        if !setup.start.is_zero() && setup.start >= scenario.chaos {
            return Err(ScenarioError::Range {
                what: "start",
                given: humantime::format_duration(setup.start).to_string(),
                bound: "the nodes must start before the fault phase (`chaos`) ends".to_owned(),
            });
        }
        Ok(Self { scenario, setup })
    }
}
