//! Plants each anomaly in a valid history and checks that it is reported as the right kind.

use super::*;

fn topic_partition() -> TopicPartition {
    ("t".into(), 0)
}

fn send(producer: u32, value: u64, times: (u64, u64), outcome: Outcome) -> Send {
    let (invoked, completed) = (Duration::from_millis(times.0), Duration::from_millis(times.1));
    Send { producer, topic_partition: topic_partition(), value, invoked, completed, outcome }
}

/// Returns a valid history: two producers write four records, the third with an unknown outcome, and one
/// consumer reads them all in two polls.
fn valid() -> History {
    let log = vec![(0, 10), (1, 20), (2, 11), (3, 21)];
    let poll = |records: &[(i64, u64)]| Poll {
        consumer: 1,
        assignment: 0,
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
        last_reads: vec![(topic_partition(), log)],
    }
}

fn kinds(history: &History) -> Vec<Kind> {
    check(history).anomalies.keys().copied().collect()
}

fn planted(plant: impl FnOnce(&mut History)) -> Vec<Kind> {
    let mut history = valid();
    plant(&mut history);
    kinds(&history)
}

#[test]
fn valid_history_has_no_anomalies_and_correct_counts() {
    let findings = check(&valid());
    findings.assert_clean(3);
    assert_eq!((findings.acknowledged, findings.unknown, findings.read), (3, (1, 1), 4));
}

#[test]
fn each_planted_anomaly_is_reported_as_its_kind() {
    let lost = planted(|history| {
        history.last_reads[0].1.truncate(3);
        history.polls.truncate(1);
    });
    assert_eq!(lost, [Kind::Lost]);
    let elsewhere = planted(|history| history.sends[0].outcome = Outcome::Acknowledged(Some(3)));
    assert!(elsewhere.contains(&Kind::Inconsistent), "{elsewhere:?}");
    let two_values = planted(|history| history.polls[0].records[1].1 = 11);
    assert_eq!(two_values, [Kind::Inconsistent]);
    let vanished = planted(|history| {
        history.sends.push(send(3, 30, (10, 11), Outcome::Unknown));
        history.polls[1].records.push((4, 30));
    });
    assert_eq!(vanished, [Kind::Vanished]);
    let twice = planted(|history| history.last_reads[0].1.push((4, 11)));
    assert!(twice.contains(&Kind::Duplicate), "{twice:?}");
    let invented = planted(|history| history.last_reads[0].1.push((4, 99)));
    assert_eq!(invented, [Kind::Invented]);
    let rejected = planted(|history| history.last_reads[0].1.push((4, 22)));
    assert_eq!(rejected, [Kind::Rejected]);
    let reordered = planted(|history| history.sends.swap(0, 2));
    assert_eq!(reordered, [Kind::Reordered]);
    let late = planted(|history| history.sends[0].invoked = Duration::from_millis(20));
    assert_eq!(late, [Kind::RealTime]);
    let back = planted(|history| history.polls.swap(0, 1));
    assert_eq!(back, [Kind::Backward]);
    let hole = planted(|history| history.polls[0].records.truncate(1));
    assert_eq!(hole, [Kind::Skipped]);
}

#[test]
fn new_assignment_may_start_at_any_offset() {
    let again = planted(|history| {
        let mut again = history.polls[0].clone();
        again.assignment = 1;
        history.polls.push(again);
    });
    assert_eq!(again, []);
}

#[test]
fn parses_output_of_external_clients_into_sends() {
    let lines = ["acked 0 0", "acked 2 1", "sent 3"].map(str::to_owned);
    let sends = super::super::lines::sends(7, &topic_partition(), &lines);
    let outcomes: Vec<Outcome> = sends.iter().map(|send| send.outcome).collect();
    assert_eq!(outcomes, [Outcome::Acknowledged(Some(0)), Outcome::Unknown, Outcome::Acknowledged(Some(1))]);
}
