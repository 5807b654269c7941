//! Finds the known name most similar to an unknown one, for "did you mean" hints.

/// Maximum edit distance of a suggestion. A larger distance is unlikely to be a typo.
const EDITS_MAX: usize = 8;

/// Returns the candidate with the smallest edit distance from `name`, if that distance is at most about a
/// third of the name's length.
#[must_use]
pub fn nearest<'a>(name: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let max_edits = (name.chars().count() / 3 + 1).min(EDITS_MAX);
    candidates
        .into_iter()
        .map(|candidate| (edit_distance(name, candidate), candidate))
        .filter(|(edits, _)| *edits <= max_edits)
        .min()
        .map(|(_, candidate)| candidate)
}

/// Returns the Levenshtein distance, ignoring case and treating `-`, `_` and `.` as equal.
#[doc(hidden)]
#[must_use]
pub fn edit_distance(left: &str, right: &str) -> usize {
    let fold = |c: char| if matches!(c, '-' | '_') { '.' } else { c.to_ascii_lowercase() };
    let right: Vec<char> = right.chars().map(fold).collect();
    let mut row: Vec<usize> = (0..=right.len()).collect();
    for (i, l) in left.chars().map(fold).enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, r) in right.iter().enumerate() {
            let substituted = diagonal + usize::from(l != *r);
            diagonal = row[j + 1];
            row[j + 1] = substituted.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[right.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_similar_names() {
        let known = ["retention.ms", "retention.bytes", "segment.ms"];
        assert_eq!(nearest("retenton.ms", known), Some("retention.ms"));
        assert_eq!(nearest("retention_ms", known), Some("retention.ms"));
        assert_eq!(nearest("completely.different.thing", known), None);
    }
}
