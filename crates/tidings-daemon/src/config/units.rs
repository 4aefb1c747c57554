//! Parses and formats the durations and byte sizes in settings, such as `500ms` and `64KiB`.

use std::time::Duration;

use bytesize::ByteSize;
use serde_json::Value;

/// The suffixes of sizes with their values in bytes, largest first.
const SIZE_UNITS: [(&str, usize); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// A size without a unit that is below this number was probably not meant in bytes.
const MIN_PLAUSIBLE_BYTES: usize = 512;

/// Parses a duration such as `500ms`, `1s` or `2m`.
pub(super) fn parse_duration(value: &Value) -> Option<Duration> {
    tidings_api::user_input::parse_duration(value.as_str()?).ok()
}

/// Formats a duration in a form that [`parse_duration`] accepts, such as `500ms`, `24h` or `7d`.
///
/// `humantime` alone would print `1day`, and would split longer durations into months of 30.44 days.
pub(super) fn format_duration(duration: Duration) -> String {
    let hours = duration.as_secs() / 3_600;
    if hours < 24 {
        return humantime::format_duration(duration).to_string();
    }
    let remainder = Duration::new(duration.as_secs() % 3_600, duration.subsec_nanos());
    if !remainder.is_zero() {
        format!("{hours}h {}", humantime::format_duration(remainder))
    } else if hours > 24 && hours.is_multiple_of(24) {
        format!("{}d", hours / 24)
    } else {
        format!("{hours}h")
    }
}

/// Parses a size such as `1200`, `64KiB` or `8 MB` into bytes. The number must be an integer, and the unit may
/// be in any letter case.
pub(super) fn parse_size(value: &Value) -> Option<usize> {
    let bytes = match value.as_str() {
        Some(text) if describe_ambiguous_size(text).is_some() => return None,
        Some(text) => text.parse::<ByteSize>().ok()?.as_u64(),
        None => value.as_u64()?,
    };
    bytes.try_into().ok()
}

/// Explains why a setting refused the size `text`.
pub(super) fn describe_invalid_size(text: &str) -> Option<String> {
    let bytes = text.parse::<ByteSize>().ok()?.as_u64();
    Some(describe_ambiguous_size(text).unwrap_or_else(|| format!("{bytes} bytes is out of range")))
}

/// Describes a size that can be read in two ways: `8M` is binary in many other programs, and the dot in `1.200`
/// separates thousands in many countries.
fn describe_ambiguous_size(text: &str) -> Option<String> {
    match text.chars().last()?.to_ascii_uppercase() {
        _ if text.contains('.') => Some("a size must be a whole number, so use a smaller unit".to_owned()),
        unit @ ('K' | 'M' | 'G') => Some(format!("the unit is ambiguous: write {unit}B or {unit}iB")),
        _ => None,
    }
}

/// Returns a warning if `text` is a number that is too small to be meant in bytes.
pub(super) fn describe_missing_size_unit(text: &str) -> Option<String> {
    let bytes = text.parse::<usize>().ok().filter(|bytes| *bytes < MIN_PLAUSIBLE_BYTES)?;
    Some(format!("a size without a unit is in bytes; add a unit, as in {bytes}MiB"))
}

/// Formats a size in the largest unit that divides it exactly.
pub(super) fn format_size(bytes: usize) -> String {
    let largest_unit =
        SIZE_UNITS.iter().find(|(_, unit_bytes)| bytes != 0 && bytes.is_multiple_of(*unit_bytes));
    let (suffix, unit_bytes) = largest_unit.unwrap_or(&("B", 1));
    format!("{}{suffix}", bytes / unit_bytes)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn sizes_are_whole_numbers_with_a_unit() {
        let parse = |text: &str| parse_size(&json!(text));
        assert_eq!(
            ["1200B", "64 KiB", "8MiB", "4GiB"].map(parse),
            [1_200, 65_536, 8 << 20, 4 << 30].map(Some)
        );
        assert_eq!(
            ["1200", "64kB", "64KB", "8 mb", "8mib", "2GB"].map(parse),
            [1_200, 64_000, 64_000, 8_000_000, 8 << 20, 2_000_000_000].map(Some)
        );
        for invalid in ["", "B", "1.5MiB", "1.200", "8M", "64k", " MiB", "+8B", "-8B"] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
        assert_eq!(parse("18014398509481984KiB"), Some(usize::MAX), "beyond the range of any setting");
    }

    #[test]
    fn durations_round_trip_through_parse_and_format() {
        for text in ["0s", "20ms", "1m 30s", "23h 59m", "24h", "24h 1ms", "36h", "48h 30m", "2d", "3650d"] {
            assert_eq!(parse_duration(&json!(text)).map(format_duration).as_deref(), Some(text));
        }
    }

    #[test]
    fn formats_sizes_in_the_largest_exact_unit() {
        assert_eq!([1_200, 65_536, 8 << 20, 1_025].map(format_size), ["1200B", "64KiB", "8MiB", "1025B"]);
    }
}
