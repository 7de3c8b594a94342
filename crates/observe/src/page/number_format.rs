//! Numbers in the short forms of the page.

use tailpost_core::report::plural::count_of;

use crate::status_lines::{format_age, format_size};

/// An exact count: `1,234,567`.
pub(super) fn format_count(count: u64) -> String {
    match count {
        0..1000 => count.to_string(),
        _ => format!("{},{:03}", self::format_count(count / 1000), count % 1000),
    }
}

/// `1 event`, `2 events`.
pub(super) fn format_count_with_noun(number: u64, noun: &str) -> String {
    count_of(format_count(number), &format!("{noun}s"))
}

/// A number in at most about three digits: `0.25`, `12`, `1.2k`.
pub(super) fn format_abbreviated_number(value: f64) -> String {
    let (value, suffix) = match value {
        999_500.0.. => (value / 1e6, "M"),
        999.5.. => (value / 1e3, "k"),
        _ => (value, ""),
    };
    let text = match value {
        10.0.. => return format!("{value:.0}{suffix}"),
        1.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    };
    format!("{}{suffix}", text.trim_end_matches('0').trim_end_matches('.'))
}

pub(super) fn format_rate(per_second: f64) -> String {
    format!("{}/s", format_abbreviated_number(per_second))
}

pub(super) fn format_duration(seconds: f64) -> String {
    match seconds {
        60.0.. => {
            let text = format_age(seconds as u64);
            let whole = [" 0 s", " 0 min", " 0 h"].iter().find_map(|end| text.strip_suffix(end));
            whole.unwrap_or(&text).to_owned()
        }
        _ if seconds > 0.0 && seconds < 0.9995 => format!("{} ms", format_abbreviated_number(seconds * 1000.0)),
        _ => format!("{} s", format_abbreviated_number(seconds)),
    }
}

pub(super) fn format_bytes(bytes: f64) -> String {
    format_size(bytes as u64).replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_durations_and_sizes_are_formatted_in_human_readable_form() {
        assert_eq!(
            [0, 999, 1000, 1_020_003].map(format_count),
            ["0", "999", "1,000", "1,020,003"]
        );
        assert_eq!(
            [1, 2].map(|number| format_count_with_noun(number, "event")),
            ["1 event", "2 events"]
        );
        assert_eq!(
            [0.0, 0.017, 0.5, 9.99, 100.0, 999.7, 1234.0, 2e7].map(format_abbreviated_number),
            ["0", "0.02", "0.5", "10", "100", "1k", "1.2k", "20M"]
        );
        assert_eq!(
            [0.0, 0.0025, 0.9999, 12.3, 90.0, 600.0, 7200.0].map(format_duration),
            ["0 s", "2.5 ms", "1 s", "12 s", "1 min 30 s", "10 min", "2 h"]
        );
        assert_eq!([0.0, 1536.0, 2048.0].map(format_bytes), ["0 B", "1.5 KiB", "2 KiB"]);
    }
}
