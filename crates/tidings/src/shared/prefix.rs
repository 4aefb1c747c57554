//! The rule for prefixes by which keys are deleted or replaced.

use crate::error::Error;

/// Refuses a prefix that ends within a word, because `envs/pr-4` also covers `envs/pr-42/`.
pub fn check_deleted_prefix(prefix: &str) -> Result<(), Error> {
    // A letter can end in a combining mark. Outside ASCII, `escape_debug` escapes those and invisible characters.
    let is_mark = |last: char| !last.is_ascii() && last.escape_debug().len() > 1;
    if prefix.ends_with(|last: char| last.is_alphanumeric() || is_mark(last)) {
        return Err(Error::AmbiguousPrefix { prefix: prefix.to_owned() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_must_end_between_words() {
        for prefix in ["prod", "envs/pr-4", "café", "cafe\u{301}", "配置", "v٤", "ไม้"] {
            assert!(check_deleted_prefix(prefix).is_err(), "{prefix}");
        }
        for prefix in ["", "prod/", "user:", "app.", "pr-4-", "配置/"] {
            assert!(check_deleted_prefix(prefix).is_ok(), "{prefix}");
        }
    }
}
