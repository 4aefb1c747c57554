//! Explains how to pass a value that begins with a dash.
//!
//! clap gives that advice for every unknown flag, as in `-- --ttl`, and names only the first letter of `-Xmx1g`.

use clap::error::{ContextKind, ContextValue, ErrorKind};

/// The IDs of the arguments that take any text, which may well begin with a dash.
const FREE_TEXT_ARGUMENTS: [&str; 2] = ["value", "message"];
/// A word that no command line can contain.
const PLACEHOLDER: &str = "\0";

/// Replaces clap's advice in `error` with one that appears only if the refused argument stands where a value or a
/// message belongs. `args` excludes the program's name.
pub(crate) fn correct_escape_tip(mut error: clap::Error, args: &[String]) -> clap::Error {
    let mut tips = match error.remove(ContextKind::Suggested) {
        Some(ContextValue::StyledStrs(tips)) => tips,
        _ => Vec::new(),
    };
    tips.retain(|tip| !tip.to_string().starts_with("to pass "));
    if let Some(value) = refused_argument(&error, args).filter(|value| stands_for_free_text(value, args)) {
        if error.kind() == ErrorKind::DisplayHelp {
            error = clap::Error::new(ErrorKind::UnknownArgument).with_cmd(&crate::help::build_command());
        }
        error.insert(ContextKind::InvalidArg, ContextValue::String(value.clone()));
        tips.push(format!("to pass '{value}' as a value, put it last, after all flags and '--'").into());
    }
    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}

/// Returns the whole argument that the parser stopped at.
fn refused_argument<'a>(error: &clap::Error, args: &'a [String]) -> Option<&'a String> {
    if error.kind() == ErrorKind::DisplayHelp {
        // The parser reads `-hello` as a request for help, which would end the command with exit code 0.
        return args.iter().find(|arg| arg.starts_with("-h") && *arg != "-h");
    }
    let start = error.get(ContextKind::InvalidArg).filter(|_| error.kind() == ErrorKind::UnknownArgument)?;
    args.iter().find(|arg| arg.starts_with(&start.to_string()))
}

/// Returns whether `args` would be valid with other text in place of `refused`, and would take that as free text.
fn stands_for_free_text(refused: &str, args: &[String]) -> bool {
    let words = args.iter().map(|arg| if arg == refused { PLACEHOLDER } else { arg });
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
