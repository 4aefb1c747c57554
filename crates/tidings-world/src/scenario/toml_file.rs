//! Parses scenario files. A file holds a [`Scenario`], plus a few extra settings and faults.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tidings_core::Config;
use toml::de::{DeTable, Deserializer};

use super::{LinkLimit, Scenario, ScenarioError, SharedWrite, defaults, serde_duration};

/// The contents of a scenario file: a [`Scenario`], and the additional settings for its nodes.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct ScenarioFile {
    /// The cluster's settings and the steps to execute.
    pub scenario: Scenario,
    /// The file's settings that [`Scenario`] has no fields for: when nodes contact seeds, when the first node
    /// starts, and the budgets for rumors.
    pub setup: Setup,
    /// The limits on particular links.
    pub links: Vec<LinkLimit>,
    /// The nodes that run without compression, health notices and shared keys.
    pub legacy_nodes: Vec<usize>,
    /// The writes of shared keys. If there are any, all nodes but the legacy ones take part in the shared keys.
    pub shared_writes: Vec<SharedWrite>,
}

/// The lists in a scenario file that neither [`Scenario`] nor [`Setup`] can hold.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Lists {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    legacy_nodes: Vec<usize>,
    #[serde(rename = "link", skip_serializing_if = "Vec::is_empty")]
    links: Vec<LinkLimit>,
    #[serde(rename = "shared", skip_serializing_if = "Vec::is_empty")]
    shared_writes: Vec<SharedWrite>,
}

impl Lists {
    const TOML_KEYS: [&str; 3] = ["legacy-nodes", "link", "shared"];
}

/// The extra settings that a scenario file can have besides those in [`Scenario`]. They are a separate struct
/// because adding public fields to `Scenario` would be a breaking change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The datagrams per second that a node may send as rumors about keys.
    pub rumor_datagrams: u32,
    /// The datagrams per second that a node may send as rumors about topics.
    pub topic_datagrams: u32,
}

impl Setup {
    const TOML_KEYS: [&str; 4] = ["seed-rule", "start", "rumor-datagrams", "topic-datagrams"];
}

impl Default for Setup {
    fn default() -> Self {
        let Config { rumor_datagrams, topic_datagrams, .. } = defaults::agent_config();
        Self { seed_rule: true, start: Duration::ZERO, rumor_datagrams, topic_datagrams }
    }
}

impl From<Scenario> for ScenarioFile {
    fn from(scenario: Scenario) -> Self {
        Self {
            scenario,
            setup: Setup::default(),
            links: Vec::new(),
            legacy_nodes: Vec::new(),
            shared_writes: Vec::new(),
        }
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
        let Lists { legacy_nodes, links, shared_writes } =
            Lists::deserialize(Deserializer::from(table.clone())).map_err(to_syntax_error)?;
        for key in Setup::TOML_KEYS.into_iter().chain(Lists::TOML_KEYS) {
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
        for (what, budget) in
            [("rumor-datagrams", setup.rumor_datagrams), ("topic-datagrams", setup.topic_datagrams)]
        {
            let range = Config::RUMOR_DATAGRAMS_RANGE;
            if !range.contains(&budget) {
                let bound = format!("it must be from {} to {}", range.start(), range.end());
                return Err(ScenarioError::Range { what, given: budget.to_string(), bound });
            }
        }
        let file = Self { scenario, setup, links, legacy_nodes, shared_writes };
        file.validate_lists().map_err(|(what, given, bound)| ScenarioError::Range { what, given, bound })?;
        Ok(file)
    }

    /// Serialises the scenario file to TOML.
    ///
    /// # Panics
    /// Never, because every scenario can be represented in TOML.
    #[must_use]
    #[inline] // For the same reason as `Scenario::parse`.
    pub fn to_toml(&self) -> String {
        #[derive(Serialize)]
        struct Document<'a> {
            #[serde(flatten)]
            scenario: &'a Scenario,
            #[serde(flatten)]
            setup: Option<Setup>,
            #[serde(flatten)]
            lists: Lists,
        }
        let setup = Some(self.setup).filter(|setup| *setup != Setup::default());
        let lists = Lists {
            legacy_nodes: self.legacy_nodes.clone(),
            links: self.links.clone(),
            shared_writes: self.shared_writes.clone(),
        };
        toml::to_string(&Document { scenario: &self.scenario, setup, lists })
            .expect("a scenario is text, numbers and lists")
    }
}
