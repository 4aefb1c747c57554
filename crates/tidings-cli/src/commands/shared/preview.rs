//! Prints what an import or a deletion changes, or would change.

use std::collections::HashMap;
use std::fmt::Write as _;

use clap::Args;
use serde::Serialize;
use tidings_api::bodies::ValueBody;
use tidings_api::bodies::shared_keys::{SharedEffectBody, SharedKeyBody};
use tidings_api::error::{CliError, ExitKind};
use tidings_api::text_format::{escape_for_terminal, format_count};

#[derive(Debug, Args)]
pub struct PreviewArgs {
    /// Write nothing, and print the keys that would be added, changed and deleted. A token that can read is enough
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Add the old and new values to --dry-run
    #[arg(long, requires = "dry_run")]
    pub(super) diff: bool,
    /// Make --dry-run exit with 7 if any key would change
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
    /// Allow --dry-run on an agent that is cut off, whose keys may be out of date
    #[arg(long, requires = "dry_run")]
    pub(super) stale: bool,
}

/// What happens to one key. The values are present only with `--diff`.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    #[serde(flatten)]
    effect: SharedEffectBody,
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<ValueBody>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<ValueBody>,
}

impl PreviewArgs {
    /// Fails if the user has asked for that, and `count` keys would change.
    pub(super) fn finish(&self, count: usize) -> Result<(), CliError> {
        if self.exit_code && count > 0 {
            let message = format!("{} would change", format_count(count, "key"));
            return Err(CliError::new(
                ExitKind::Differs,
                message,
                "run the command without --dry-run to apply that",
            ));
        }
        Ok(())
    }
}

/// Adds to each of `effects` its key's value among the `old` keys and the `new` ones.
pub(super) fn with_values<'a>(
    effects: Vec<SharedEffectBody>,
    old: Vec<SharedKeyBody>,
    new: impl IntoIterator<Item = (&'a str, &'a [u8])>,
) -> Vec<Change> {
    let mut old: HashMap<_, _> = old.into_iter().map(|entry| (entry.key, entry.value)).collect();
    let new: HashMap<_, _> = new.into_iter().collect();
    let to_change = |effect: SharedEffectBody| Change {
        old: old.remove(&effect.key),
        new: new.get(effect.key.as_str()).map(|value| ValueBody::from(*value)),
        effect,
    };
    effects.into_iter().map(to_change).collect()
}

/// Returns a line for each change, followed by the lines of its values from the first that differs to the last.
pub(super) fn describe(changes: &[Change]) -> String {
    let mut text = String::new();
    for Change { effect, old, new } in changes {
        let _ =
            writeln!(text, "{:<6} {}", escape_for_terminal(&effect.action), escape_for_terminal(&effect.key));
        let [mut old, mut new] = [old, new].map(|value| value.as_ref().map(lines).unwrap_or_default());
        while old.last().is_some() && old.last() == new.last() {
            old.pop();
            new.pop();
        }
        let same_count = old.iter().zip(&new).take_while(|(old, new)| old == new).count();
        for (sign, lines) in [('-', old), ('+', new)] {
            for line in &lines[same_count..] {
                let _ = writeln!(text, "     {sign} {}", escape_for_terminal(line));
            }
        }
    }
    text
}

fn lines(value: &ValueBody) -> Vec<String> {
    match value {
        ValueBody::Text(text) => text.split('\n').map(str::to_owned).collect(),
        ValueBody::Base64(_) => {
            vec![format!("({} bytes that are not text)", value.to_bytes().unwrap_or_default().len())]
        }
    }
}
