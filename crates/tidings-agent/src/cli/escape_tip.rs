//! Keeps clap's advice to pass an unknown flag as a value, as in `-- --ttl`, only where that is a likely remedy.

use clap::error::{ContextKind, ContextValue};

/// The IDs of the arguments that take any text, which may well begin with a dash.
const FREE_TEXT_ARGUMENTS: [&str; 2] = ["value", "message"];
/// A word that no command line can contain.
const PLACEHOLDER: &str = "\0";

/// Removes that advice from `error`, unless the refused argument stands where a value or a message belongs. `args`
/// excludes the program's name.
pub(crate) fn remove_unlikely_escape_tip(mut error: clap::Error, args: &[String]) -> clap::Error {
    let refused = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    if refused.is_some_and(|refused| stands_for_free_text(&refused, args)) {
        return error;
    }
    if let Some(ContextValue::StyledStrs(mut tips)) = error.remove(ContextKind::Suggested) {
        tips.retain(|tip| !tip.to_string().starts_with("to pass "));
        if !tips.is_empty() {
            error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
        }
    }
    error
}

/// Returns whether `args` would be valid with other text in place of `refused`, and would take that as free text.
fn stands_for_free_text(refused: &str, args: &[String]) -> bool {
    let words = args.iter().map(|arg| if arg.starts_with(refused) { PLACEHOLDER } else { arg });
    let Ok(root) = crate::help::build_command().no_binary_name(true).try_get_matches_from(words) else {
        return false;
    };
    let mut matches = &root;
    while let Some((_, subcommand)) = matches.subcommand() {
        matches = subcommand;
    }
    let is_placeholder =
        |id| matches!(matches.try_get_one::<String>(id), Ok(Some(text)) if text == PLACEHOLDER);
    FREE_TEXT_ARGUMENTS.into_iter().any(is_placeholder)
}
