//! A stand-in for the subcommands of a Cargo feature that is disabled in this build.
//!
//! Any subcommand is accepted by the parser, so that the error can name the missing feature.

use clap::Subcommand;
use tidings_api::error::{CliError, ExitKind};

/// A catch-all for the subcommands of a disabled feature.
#[derive(Debug, Subcommand)]
pub(crate) enum DisabledCommand {
    /// The subcommand's name, followed by its arguments.
    #[command(external_subcommand)]
    Any(Vec<String>),
}

impl DisabledCommand {
    /// Returns the usage error saying that this subcommand needs the Cargo feature `feature`.
    ///
    /// `component` describes what the feature provides, for example "the simulator".
    pub(crate) fn missing_feature_error(&self, feature: &str, component: &str) -> CliError {
        let Self::Any(words) = self;
        let message = format!(
            "there is no `tidings {feature} {}`: this program was built without {component}",
            words.join(" ")
        );
        CliError::new(
            ExitKind::Usage,
            message,
            format!("build it with the feature `{feature}`, which is on by default"),
        )
    }
}
