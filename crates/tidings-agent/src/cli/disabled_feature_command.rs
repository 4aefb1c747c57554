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
            "`tidings {feature} {}` is not available: this binary was built without {component}",
            words.join(" ")
        );
        CliError::new(
            ExitKind::Usage,
            message,
            format!("rebuild tidings with the Cargo feature `{feature}`, which is enabled by default"),
        )
    }
}
