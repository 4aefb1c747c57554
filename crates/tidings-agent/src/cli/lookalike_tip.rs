//! Points out characters in a refused argument that only look like ASCII, such as a full-width colon.

use clap::error::{ContextKind, ContextValue};
use tidings_api::likely_mistakes::describe_lookalike;

/// Adds a tip to `error` if the argument that it refuses has such a character.
pub(crate) fn add_lookalike_tip(mut error: clap::Error) -> clap::Error {
    let tip = [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
        .into_iter()
        .find_map(|kind| describe_lookalike(&error.get(kind)?.to_string()));
    if let Some(tip) = tip {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}
