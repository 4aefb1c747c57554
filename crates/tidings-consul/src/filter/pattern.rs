//! Compiles the regular expressions of the `matches` operator.
//!
//! Matching takes time proportional to the size of the compiled pattern times the length of the text, so
//! limiting the size and number of patterns bounds the work that one filter can cause.

use regex_lite::{Regex, RegexBuilder};

const MAX_PATTERNS: usize = 16;
const MAX_PATTERN_BYTES: usize = 512;
const MAX_COMPILED_BYTES: usize = 32 << 10;

/// Compiles the patterns of one filter.
#[derive(Default)]
pub(super) struct PatternCompiler {
    count: usize,
}

impl PatternCompiler {
    pub(super) fn compile(&mut self, pattern: &str) -> Result<Regex, String> {
        self.count += 1;
        if self.count > MAX_PATTERNS {
            return Err(format!("more than {MAX_PATTERNS} regular expressions (combine some with `|`)"));
        }
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(format!("a regular expression is longer than {MAX_PATTERN_BYTES} bytes"));
        }
        // Go gives these two forms another meaning, so accepting them would select the wrong items.
        if !pattern.is_ascii() && has_ignore_case_flag(pattern) {
            return Err("`(?i)` supports only ASCII patterns (list both cases, as in `[éÉ]`)".to_owned());
        }
        if pattern.split(r"\\").any(|part| part.contains(r"\<") || part.contains(r"\>")) {
            return Err("`<` and `>` must be written without a backslash".to_owned());
        }
        RegexBuilder::new(pattern)
            .size_limit(MAX_COMPILED_BYTES)
            .build()
            .map_err(|error| format!("Failed to compile regular expression {pattern:?}: {error}"))
    }
}

fn has_ignore_case_flag(pattern: &str) -> bool {
    let mut groups = pattern.split("(?").skip(1);
    groups.any(|group| group.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i'))
}
