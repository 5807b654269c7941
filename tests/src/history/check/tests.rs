//! Plants each anomaly in a valid history and checks that it is reported as the right kind.

use super::*;

fn topic_partition() -> TopicPartition {
    ("t".into(), 0)
}

fn send(producer: u32, value: u64, times: (u64, u64), outcome: Outcome) -> Send {
    let (invoked, completed) = (Duration::from_millis(times.0), Duration::from_millis(times.1));
    Send {
        producer,
        topic_partition: topic_partition(),
        value,
        invoked_at: invoked,
        completed_at: completed,
        outcome,
    }
}

/// Returns a valid history: two producers write four records, the third with an unknown outcome, and one
/// consumer reads them all in two polls.
fn valid_history() -> History {
    let log = vec![(0, 10), (1, 20), (2, 11), (3, 21)];
    let poll = |records: &[(i64, u64)]| Poll {
        consumer: 1,
        assignment_number: 0,
        topic_partition: topic_partition(),
        records: records.to_vec(),
    };
    History {
        sends: vec![
            send(1, 10, (0, 5), Outcome::Acknowledged(Some(0))),
            send(2, 20, (1, 6), Outcome::Acknowledged(Some(1))),
            send(1, 11, (7, 9), Outcome::Unknown),
            send(2, 21, (8, 9), Outcome::Acknowledged(Some(3))),
            send(2, 22, (10, 11), Outcome::Rejected),
        ],
        polls: vec![poll(&log[..2]), poll(&log[2..])],
        final_reads: vec![(topic_partition(), log)],
    }
}

fn anomaly_kinds(history: &History) -> Vec<AnomalyKind> {
    check(history).anomalies.keys().copied().collect()
}

fn anomalies_after(mutate: impl FnOnce(&mut History)) -> Vec<AnomalyKind> {
    let mut history = valid_history();
    mutate(&mut history);
    anomaly_kinds(&history)
}

#[test]
fn valid_history_has_no_anomalies_and_correct_counts() {
    let findings = check(&valid_history());
    findings.assert_clean(3);
    assert_eq!((findings.acknowledged, findings.unknown_outcomes, findings.records_read), (3, (1, 1), 4));
}

#[test]
fn each_planted_anomaly_is_reported_as_its_kind() {
    let lost = anomalies_after(|history| {
        history.final_reads[0].1.truncate(3);
        history.polls.truncate(1);
    });
    assert_eq!(lost, [AnomalyKind::Lost]);
    let wrong_offset = anomalies_after(|history| history.sends[0].outcome = Outcome::Acknowledged(Some(3)));
    assert!(wrong_offset.contains(&AnomalyKind::Inconsistent), "{wrong_offset:?}");
    let two_values = anomalies_after(|history| history.polls[0].records[1].1 = 11);
    assert_eq!(two_values, [AnomalyKind::Inconsistent]);
    let dirty_read = anomalies_after(|history| {
        history.sends.push(send(3, 30, (10, 11), Outcome::Unknown));
        history.polls[1].records.push((4, 30));
    });
    assert_eq!(dirty_read, [AnomalyKind::DirtyRead]);
    let duplicate = anomalies_after(|history| history.final_reads[0].1.push((4, 11)));
    assert!(duplicate.contains(&AnomalyKind::Duplicate), "{duplicate:?}");
    let never_sent = anomalies_after(|history| history.final_reads[0].1.push((4, 99)));
    assert_eq!(never_sent, [AnomalyKind::NeverSent]);
    let rejected = anomalies_after(|history| history.final_reads[0].1.push((4, 22)));
    assert_eq!(rejected, [AnomalyKind::Rejected]);
    let reordered = anomalies_after(|history| history.sends.swap(0, 2));
    assert_eq!(reordered, [AnomalyKind::Reordered]);
    let late = anomalies_after(|history| history.sends[0].invoked_at = Duration::from_millis(20));
    assert_eq!(late, [AnomalyKind::RealTime]);
    let backward = anomalies_after(|history| history.polls.swap(0, 1));
    assert_eq!(backward, [AnomalyKind::Backward]);
    let skipped = anomalies_after(|history| history.polls[0].records.truncate(1));
    assert_eq!(skipped, [AnomalyKind::Skipped]);
}

#[test]
fn new_assignment_may_start_at_any_offset() {
    let again = anomalies_after(|history| {
        let mut again = history.polls[0].clone();
        again.assignment_number = 1;
        history.polls.push(again);
    });
    assert_eq!(again, []);
}

#[test]
fn parses_output_of_external_clients_into_sends() {
    let lines = ["acked 0 0", "acked 2 1", "sent 3"].map(str::to_owned);
    let sends = super::super::lines::parse_sends(7, &topic_partition(), &lines);
    let outcomes: Vec<Outcome> = sends.iter().map(|send| send.outcome).collect();
    assert_eq!(outcomes, [Outcome::Acknowledged(Some(0)), Outcome::Unknown, Outcome::Acknowledged(Some(1))]);
}
