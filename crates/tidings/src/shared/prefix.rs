//! The rule for prefixes by which keys are deleted or replaced.

use crate::error::Error;

/// Refuses a prefix that ends within a word, because `envs/pr-4` also covers `envs/pr-42/`.
pub fn check_deleted_prefix(prefix: &str) -> Result<(), Error> {
    // In decomposed text, an accented letter ends in a combining mark.
    if prefix.ends_with(|last: char| last.is_alphanumeric() || matches!(last, '\u{300}'..='\u{36f}')) {
        return Err(Error::AmbiguousPrefix { prefix: prefix.to_owned() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_must_end_between_words() {
        for prefix in ["prod", "envs/pr-4", "café", "cafe\u{301}", "配置", "v٤"] {
            assert!(check_deleted_prefix(prefix).is_err(), "{prefix}");
        }
        for prefix in ["", "prod/", "user:", "app.", "pr-4-", "配置/"] {
            assert!(check_deleted_prefix(prefix).is_ok(), "{prefix}");
        }
    }
}
