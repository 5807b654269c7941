//! Compares the record encoding with bytes produced by Kafka's own classes.

use uuid::Uuid;

use super::*;
use crate::transaction::records::{decode_key, encode_key};
use crate::transaction::state::TransactionValue;

fn golden(wanted: &str) -> Vec<u8> {
    let lines = include_str!("golden_records.txt").lines();
    let digits = lines.filter_map(|line| line.split_once(' ')).find(|(name, _)| *name == wanted).unwrap().1;
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

fn value(state: State) -> TransactionValue {
    let mut value = TransactionValue::new(4_000, 60_000, 1_700_000_000_001);
    (value.epoch, value.state) = (3, state);
    value
}

fn ongoing(topic_ids: [u128; 2]) -> TransactionValue {
    let [orders, prices] = topic_ids.map(Uuid::from_u128);
    let partitions = [("orders", orders, 0), ("orders", orders, 7), ("prices", prices, 2)];
    let partition = |(topic, topic_id, partition): (&str, _, _)| TopicPartition {
        topic: topic.into(),
        topic_id,
        partition,
    };
    let mut value = value(State::Ongoing);
    value.partitions = partitions.into_iter().map(partition).collect();
    value.started_ms = 1_700_000_000_000;
    value
}

#[test]
fn records_are_encoded_as_in_kafka() {
    assert_eq!(&encode_key("moves-ü")[..], golden("key"));
    assert_eq!(&*decode_key(&golden("key")).unwrap(), "moves-ü");
    assert_eq!(&value(State::Empty).encode()[..], golden("empty"));
    let mut complete = value(State::CompleteCommit);
    (complete.previous_producer_id, complete.client_version) = (4_000, 2);
    complete.started_ms = 1_700_000_000_000;
    assert_eq!(&complete.encode()[..], golden("complete"));
    assert_eq!(TransactionValue::decode(&golden("complete")).unwrap(), complete);
    assert_eq!(TransactionValue::decode(&golden("ongoing-0")).unwrap(), ongoing([0, 0]));
    let mut newer = ongoing([0, 0]);
    (newer.previous_producer_id, newer.next_producer_id, newer.client_version) = (4_000, 5_000, 2);
    assert_eq!(TransactionValue::decode(&golden("ongoing-1")).unwrap(), newer);
}

/// chronik's additional fields are stored as tagged fields, which Kafka ignores.
#[test]
fn records_round_trip_and_corruption_is_rejected() {
    let mut value = ongoing([3, 4]);
    (value.last_epoch, value.client_version) = (2, 2);
    let bytes = value.encode();
    assert_eq!(TransactionValue::decode(&bytes).unwrap(), value);
    for length in 0..bytes.len() {
        assert!(
            TransactionValue::decode(&bytes[..length]).is_err(),
            "a record truncated to {length} bytes must not decode"
        );
    }
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 0x80;
        let _ = TransactionValue::decode(&flipped);
    }
}
