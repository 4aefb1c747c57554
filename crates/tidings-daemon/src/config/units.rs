//! Parses and formats the durations and byte sizes in settings, such as `500ms` and `64KiB`.

use std::time::Duration;

use serde_json::Value;

/// The suffixes of sizes with their values in bytes, largest first.
const SIZE_UNITS: [(&str, usize); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// The decimal units, which are accepted but never printed.
const DECIMAL_SIZE_UNITS: [(&str, usize); 3] = [("GB", 1_000_000_000), ("MB", 1_000_000), ("kB", 1_000)];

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
    if let Some(bytes) = value.as_u64() {
        return bytes.try_into().ok();
    }
    let (number, unit) = split_size(value.as_str()?);
    let unit = if unit.is_empty() { "B" } else { unit };
    let (_, unit_bytes) =
        SIZE_UNITS.iter().chain(&DECIMAL_SIZE_UNITS).find(|(suffix, _)| suffix.eq_ignore_ascii_case(unit))?;
    number.parse::<usize>().ok()?.checked_mul(*unit_bytes)
}

/// Splits a size into its leading digits and the rest.
fn split_size(text: &str) -> (&str, &str) {
    let (number, unit) = text.split_at(text.bytes().take_while(u8::is_ascii_digit).count());
    (number, unit.trim_start())
}

/// Explains why a setting refused the size `text`.
pub(super) fn describe_invalid_size(text: &str) -> Option<String> {
    if let Some(bytes) = parse_size(&text.into()) {
        return Some(format!("{bytes} bytes is out of range"));
    }
    let unit = split_size(text).1.to_ascii_uppercase();
    match unit.as_str() {
        "K" | "M" | "G" => Some(format!("the unit is ambiguous: write {unit}B or {unit}iB")),
        _ => unit.starts_with('.').then(|| "a size must be a whole number, so use a smaller unit".to_owned()),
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
        for invalid in ["", "B", "1.5MiB", "8M", " MiB", "+8B", "-8B", "99999999999999999999B"] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
        assert_eq!(parse("18014398509481984KiB"), None, "more than can be counted");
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
