//! Formats byte counts for tables. Pure.

/// Returns a size in the largest binary unit that keeps the number at 1 or more, such as `1.5 MiB`.
#[must_use]
pub fn human_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    match bytes.checked_ilog(1_024).unwrap_or(0) {
        0 => format!("{bytes} B"),
        power => format!("{:.1} {}", bytes as f64 / 1_024u64.pow(power) as f64, UNITS[power as usize]),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn sizes_use_the_largest_unit() {
        let sizes = [0, 1_023, 1_024, 3 << 19, u64::MAX].map(super::human_size);
        assert_eq!(sizes, ["0 B", "1023 B", "1.0 KiB", "1.5 MiB", "16.0 EiB"]);
    }
}
