//! Parses the `cores` setting, which has the format of Linux's CPU lists. Pure.

use std::collections::BTreeSet;

/// Number of cores that an affinity mask can name.
const CORES_MAX: usize = 1_024;

/// Returns the cores of a list such as `0-3,8` in ascending order, or `None` if the list is invalid.
pub(super) fn parse(list: &str) -> Option<Vec<usize>> {
    let core = |text: &str| text.trim().parse::<usize>().ok().filter(|core| *core < CORES_MAX);
    let mut cores = BTreeSet::new();
    for range in list.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        cores.extend(Some(core(first)?..=core(last)?).filter(|range| !range.is_empty())?);
    }
    Some(cores.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_and_ranges_are_merged_and_invalid_lists_rejected() {
        assert_eq!(parse("8, 0-2,1"), Some(vec![0, 1, 2, 8]));
        for list in ["", "3-1", "1,", "-1", "1-2-3", "0x3", "all", "0-99999999999"] {
            assert_eq!(parse(list), None, "{list}");
        }
    }
}
