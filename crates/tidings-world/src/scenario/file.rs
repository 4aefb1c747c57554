//! Scenario files, including the keys that [`Scenario`] has no fields for.

use std::time::Duration;

use serde::Deserialize;
use toml::de::{DeTable, Deserializer};

use super::{Scenario, ScenarioError, span};

/// A scenario file: a [`Scenario`], and how its nodes are set up.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ScenarioFile {
    /// What happens to the cluster.
    pub scenario: Scenario,
    /// How its nodes are set up.
    pub setup: Setup,
}

/// The keys of a scenario file beyond those of [`Scenario`], which cannot gain fields without breaking its users.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Setup {
    /// Whether a node contacts a seed whenever it sees fewer live nodes than there are seeds. Without this rule the
    /// protocol does not promise that islands merge, so each island is checked on its own.
    pub seed_rule: bool,
    /// When the first node starts. Faults that begin earlier are in place before the nodes first meet.
    #[serde(with = "span")]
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
    /// Reads a scenario file from TOML.
    ///
    /// # Errors
    /// The text is not a scenario, or has a value that is not allowed.
    #[inline] // As `Scenario::parse`.
    pub fn parse(text: &str) -> Result<Self, ScenarioError> {
        let syntax = |mut error: toml::de::Error| {
            error.set_input(Some(text));
            ScenarioError::Syntax(error.to_string().trim().to_owned())
        };
        let mut table = DeTable::parse(text).map_err(syntax)?;
        let setup = Setup::deserialize(Deserializer::from(table.clone())).map_err(syntax)?;
        for key in Setup::TOML_KEYS {
            table.get_mut().remove(key);
        }
        let scenario = Scenario::deserialize(Deserializer::from(table)).map_err(syntax)?.validated()?;
        if !setup.start.is_zero() && setup.start >= scenario.chaos {
            return Err(ScenarioError::Range {
                what: "start",
                given: humantime::format_duration(setup.start).to_string(),
                bound: "the nodes must start before the chaos ends".to_owned(),
            });
        }
        Ok(Self { scenario, setup })
    }
}
