//! Accepts the subcommands of a feature that this build lacks, so that the error can name the feature.

use clap::Subcommand;
use tidings_api::error::{CliError, ExitKind};

/// Any subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum Disabled {
    /// Its name and arguments.
    #[command(external_subcommand)]
    Any(Vec<String>),
}

impl Disabled {
    /// Returns the error for a subcommand of `tidings FEATURE`, which provides `what`.
    pub(crate) fn failure(&self, feature: &str, what: &str) -> CliError {
        let Self::Any(typed) = self;
        let fact = format!(
            "there is no `tidings {feature} {}`: this program was built without {what}",
            typed.join(" ")
        );
        CliError::new(
            ExitKind::Usage,
            fact,
            format!("build it with the feature `{feature}`, which is on by default"),
        )
    }
}
