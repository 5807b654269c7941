//! Validates every record: contents, order, duplicates and loss. Pure; the caller reads the topic.
//!
//! Records are in order if, within one partition, the sequence numbers of each client of a run only increase.
//! A client that retries without idempotence may violate this, and the violation is reported.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::payload::{Header, read_checked};

/// A set of sequence numbers, one bit each.
#[derive(Clone, Debug, Default)]
pub struct SequenceSet {
    words: Vec<u64>,
    len: u64,
}

impl SequenceSet {
    /// Adds a number. Returns false if it was already present.
    pub fn insert(&mut self, sequence: u64) -> bool {
        let word = (sequence / 64) as usize;
        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }
        let bit = 1 << (sequence % 64);
        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        self.len += u64::from(is_new);
        is_new
    }

    /// Returns the size of the set.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Adds all numbers of another set. Returns how many numbers were in both sets.
    pub fn union(&mut self, other: &SequenceSet) -> u64 {
        let overlap_count = other.len - other.count_missing_from(self);
        if self.words.len() < other.words.len() {
            self.words.resize(other.words.len(), 0);
        }
        self.words.iter_mut().zip(&other.words).for_each(|(own_word, other_word)| *own_word |= other_word);
        self.len += other.len - overlap_count;
        overlap_count
    }

    /// Returns how many numbers of this set are missing from `other`.
    pub fn count_missing_from(&self, other: &SequenceSet) -> u64 {
        let other_word = |at: usize| other.words.get(at).copied().unwrap_or(0);
        self.words.iter().enumerate().map(|(at, word)| u64::from((word & !other_word(at)).count_ones())).sum()
    }
}

/// Validation results, as record counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// Records that were checked and belong to the run.
    pub checked: u64,
    /// Records whose contents are not what was sent, or that this tool did not write.
    pub damaged: u64,
    /// Records that follow a higher sequence number of the same client in the same partition.
    pub out_of_order: u64,
    /// Duplicate records.
    pub duplicated: u64,
    /// Acknowledged records that were not found.
    pub lost: u64,
}

impl Findings {
    /// Returns whether validation found no problem.
    pub fn is_clean(&self) -> bool {
        self.damaged + self.out_of_order + self.duplicated + self.lost == 0
    }

    /// Adds the findings for another part of the topic.
    pub fn add(&mut self, other: &Findings) {
        self.checked += other.checked;
        self.damaged += other.damaged;
        self.out_of_order += other.out_of_order;
        self.duplicated += other.duplicated;
        self.lost += other.lost;
    }
}

/// Validates records and remembers those seen so far.
#[derive(Debug, Default)]
pub struct Checker {
    /// The run whose records are fully validated. Records of other runs are checked only for corruption.
    /// `None` selects all runs.
    run: Option<u64>,
    client: Option<u32>,
    seen: BTreeMap<(u64, u32), SequenceSet>,
    highest_sequences: BTreeMap<(u64, u32, i32), u64>,
    findings: Findings,
}

impl Checker {
    /// Creates a checker for the records of one run, or of all runs if `run` is `None`.
    pub fn new(run: Option<u64>) -> Self {
        Self { run, ..Self::default() }
    }

    /// Creates a checker for the records of one client of a run.
    pub fn for_client(run: u64, client: u32) -> Self {
        Self { run: Some(run), client: Some(client), ..Self::default() }
    }

    /// Merges a checker that has read other partitions.
    pub fn merge(&mut self, other: Checker) {
        for (source, set) in other.seen {
            let own_sequences = self.seen.entry(source).or_default();
            self.findings.duplicated += own_sequences.union(&set);
        }
        self.findings.add(&other.findings);
    }

    /// Checks a record. Returns its header if the record is valid, belongs to the selected run and client,
    /// and is not a duplicate.
    pub fn check_record(&mut self, partition: i32, value: &[u8]) -> Option<Header> {
        let Ok(header) = read_checked(value) else {
            self.findings.damaged += 1;
            return None;
        };
        let is_other_run = self.run.is_some_and(|run| run != header.run);
        if is_other_run || self.client.is_some_and(|client| client != header.client) {
            return None;
        }
        self.findings.checked += 1;
        let source = (header.run, header.client);
        let is_new = self.seen.entry(source).or_default().insert(header.sequence);
        if !is_new {
            self.findings.duplicated += 1;
            return None;
        }
        let highest_sequence =
            self.highest_sequences.entry((header.run, header.client, partition)).or_insert(header.sequence);
        if header.sequence < *highest_sequence {
            self.findings.out_of_order += 1;
        }
        *highest_sequence = header.sequence.max(*highest_sequence);
        Some(header)
    }

    /// Returns the findings, given the acknowledged sequence numbers of each client of the run.
    pub fn finish_with_acknowledged(mut self, run: u64, acknowledged: &[SequenceSet]) -> Findings {
        let none = SequenceSet::default();
        for (client, set) in acknowledged.iter().enumerate() {
            let seen = self.seen.get(&(run, client as u32)).unwrap_or(&none);
            self.findings.lost += set.count_missing_from(seen);
        }
        self.findings
    }

    /// Returns the findings when the acknowledgements are unknown. Any gap between a client's first and last
    /// sequence number counts as loss.
    pub fn finish_counting_gaps(mut self) -> Findings {
        for set in self.seen.values() {
            let first = set.words.iter().position(|word| *word != 0);
            let last = set.words.iter().rposition(|word| *word != 0);
            if let (Some(first), Some(last)) = (first, last) {
                let first = first as u64 * 64 + u64::from(set.words[first].trailing_zeros());
                let last = last as u64 * 64 + 63 - u64::from(set.words[last].leading_zeros());
                self.findings.lost += last - first + 1 - set.len();
            }
        }
        self.findings
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::{PayloadPattern, Payloads};

    fn value(client: u32, sequence: u64) -> Vec<u8> {
        Payloads::new(PayloadPattern::Random, 100, 1, client).value(sequence, 0).to_vec()
    }

    fn set(numbers: &[u64]) -> SequenceSet {
        let mut set = SequenceSet::default();
        numbers.iter().for_each(|number| assert!(set.insert(*number)));
        set
    }

    #[test]
    fn a_clean_run_is_clean() {
        let mut checker = Checker::new(Some(1));
        for sequence in 0..200 {
            assert!(checker.check_record((sequence % 3) as i32, &value(0, sequence)).is_some());
            assert!(checker.check_record(0, &value(1, sequence)).is_some());
        }
        let all: Vec<u64> = (0..200).collect();
        let findings = checker.finish_with_acknowledged(1, &[set(&all), set(&all)]);
        assert!(findings.is_clean());
        assert_eq!(findings.checked, 400);
    }

    #[test]
    fn a_tampered_record_is_caught() {
        let mut checker = Checker::new(Some(1));
        let mut tampered = value(0, 0);
        tampered[77] ^= 1;
        assert_eq!(checker.check_record(0, &tampered), None);
        let findings = checker.finish_with_acknowledged(1, &[set(&[0])]);
        assert_eq!((findings.damaged, findings.lost), (1, 1));
        assert!(!findings.is_clean());
    }

    #[test]
    fn loss_duplicates_and_order_are_caught() {
        let mut checker = Checker::new(Some(1));
        for sequence in [0, 2, 1, 4, 4] {
            checker.check_record(0, &value(0, sequence));
        }
        let findings = checker.finish_with_acknowledged(1, &[set(&[0, 1, 2, 3, 4])]);
        let expected = Findings { checked: 5, damaged: 0, out_of_order: 1, duplicated: 1, lost: 1 };
        assert_eq!(findings, expected);
    }

    #[test]
    fn order_is_by_partition() {
        let mut checker = Checker::new(None);
        checker.check_record(0, &value(0, 5));
        checker.check_record(1, &value(0, 4));
        assert!(checker.finish_counting_gaps().is_clean());
    }

    #[test]
    fn merges_checkers_of_different_partitions() {
        let (mut one, mut two) = (Checker::new(None), Checker::new(None));
        [0, 2, 4].iter().for_each(|s| assert!(one.check_record(0, &value(0, *s)).is_some()));
        [1, 3, 4, 200].iter().for_each(|s| assert!(two.check_record(1, &value(0, *s)).is_some()));
        one.merge(two);
        let findings = one.finish_counting_gaps();
        let expected = Findings { checked: 7, damaged: 0, out_of_order: 0, duplicated: 1, lost: 195 };
        assert_eq!(findings, expected);
        let mut client_checker = Checker::for_client(1, 7);
        assert_eq!(client_checker.check_record(0, &value(6, 0)), None);
        assert!(client_checker.check_record(0, &value(7, 0)).is_some());
        assert_eq!(client_checker.finish_counting_gaps().checked, 1);
    }

    #[test]
    fn ignores_other_runs_and_counts_gaps_as_loss() {
        let mut other = Checker::new(Some(2));
        assert_eq!(other.check_record(0, &value(0, 5)), None);
        assert_eq!(other.finish_with_acknowledged(2, &[]), Findings::default());
        let mut gaps = Checker::new(None);
        [10, 11, 150].iter().for_each(|s| assert!(gaps.check_record(0, &value(0, *s)).is_some()));
        assert_eq!(gaps.finish_counting_gaps().lost, 138);
    }
}
