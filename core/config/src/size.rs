//! Sizes in bytes as users write them: `536870912`, `512MiB`, `512Mi`, `1.5 GiB`, `2GB`. Pure.

/// The number of bytes, or none if the text is not a size.
///
/// `KB`, `MB`, `GB` and `TB` are powers of 1,000. All other units are powers of 1,024, single letters included,
/// as for Docker and the JVM.
#[must_use]
pub fn parse_size(text: &str) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let factor: u64 = match unit.strip_prefix(['k', 'm', 'g', 't']) {
        None if matches!(unit, "" | "b") => 1,
        Some(rest @ ("" | "i" | "ib" | "b")) => {
            let power = "kmgt".find(&unit[..1])? as u32 + 1;
            if rest == "b" { 1_000u64.pow(power) } else { 1_024u64.pow(power) }
        }
        _ => return None,
    };
    let bytes = number.trim().parse::<f64>().ok()? * factor as f64;
    (bytes >= 0.0 && bytes < u64::MAX as f64).then_some(bytes as u64)
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn sizes_are_read_in_the_usual_spellings() {
        for text in ["536870912", "512MiB", "512 Mi", "512m", "0.5GiB", "524288k"] {
            assert_eq!(parse_size(text), Some(512 << 20), "{text}");
        }
        assert_eq!((parse_size("2GB"), parse_size("0")), (Some(2_000_000_000), Some(0)));
        for text in ["", "MiB", "-1G", "1 lot", "1e3", "50%", "1,5G", "99999999999T", "inf"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
