//! Tests of what `store check` and `cluster restore` conclude from a partition's directory.

use std::convert::Infallible;

use super::*;

/// A partition with objects of ten offsets each, in runs of three.
struct TieredPartition {
    list: ObjectList,
    listing: Listing,
    footers: BTreeMap<ObjectKey, Bytes>,
}

impl TieredPartition {
    fn with_objects(count: u64) -> Self {
        let mut partition =
            Self { list: ObjectList::default(), listing: Listing::default(), footers: BTreeMap::new() };
        for number in 1..=count {
            let entry = partition.upload(number);
            assert!(partition.list.apply(&entry));
        }
        partition
    }

    /// Uploads an object that continues the list, and returns its entry.
    fn upload(&mut self, number: u64) -> TieredEntry {
        let (entry, bytes) = next_object(&self.list, number, 3);
        let TieredChange::Object { row, .. } = entry.change else { panic!("{entry:?}") };
        self.listing.objects.insert(row.key, row.object_bytes());
        self.footers.insert(row.key, bytes[2].clone());
        entry
    }

    fn key(&self, number: u64) -> ObjectKey {
        *self.footers.keys().find(|key| key.id == id(number)).unwrap()
    }

    fn remove_object(&mut self, number: u64) {
        self.listing.objects.remove(&self.key(number));
    }

    fn footer_reader(&self) -> impl FnMut(&ObjectKey, u64) -> Result<Option<Footer>, Infallible> {
        |key, _| Ok(Footer::decode(&self.footers[key], key).ok())
    }

    fn audit(&self) -> Audit {
        Audit::of(&self.list, self.listing.start, &self.listing, &mut self.footer_reader()).unwrap()
    }

    fn restore(&self, is_compacted: bool) -> RestorePoint {
        RestorePoint::find(&self.listing, is_compacted, &mut self.footer_reader()).unwrap()
    }
}

fn offsets(from: i64, next: i64) -> std::ops::Range<KafkaOffset> {
    KafkaOffset(from)..KafkaOffset(next)
}

#[test]
fn an_audit_distinguishes_lost_objects_from_orphans_and_from_uploads_in_progress() {
    let mut partition = TieredPartition::with_objects(10);
    assert_eq!(partition.audit(), Audit { present: partition.audit().present, ..Audit::default() });
    assert_eq!(partition.audit().present.len(), 10);
    partition.upload(11);
    let entry = partition.upload(12);
    assert!(partition.list.apply(&entry));
    partition.upload(13);
    partition.remove_object(1);
    *partition.listing.objects.get_mut(&partition.key(5)).unwrap() -= 1;
    let audit = partition.audit();
    assert_eq!(audit.lost, [partition.key(1), partition.key(5)]);
    assert_eq!((audit.orphans, audit.newer), (vec![partition.key(11)], vec![partition.key(13)]));
}

#[test]
fn the_objects_of_an_unreadable_run_are_not_orphans() {
    let mut partition = TieredPartition::with_objects(10);
    partition.footers.insert(partition.key(6), "corrupt".into());
    let audit = partition.audit();
    assert_eq!((audit.unreadable, audit.orphans), (vec![offsets(30, 60)], Vec::new()));
}

#[test]
fn a_restore_includes_an_uncommitted_object_and_respects_the_start_marker() {
    let mut partition = TieredPartition::with_objects(10);
    partition.upload(11);
    partition.listing.start = KafkaOffset(25);
    partition.remove_object(1);
    let point = partition.restore(false);
    assert_eq!(point.log_start..point.end(), offsets(25, 110));
    assert_eq!((point.missing, point.skipped), (Vec::new(), None));
}

#[test]
fn a_start_marker_alone_deletes_no_record_that_exists() {
    let log_start = |names: &[&str], kept_from: i64| {
        let response = History::response(names.iter().copied());
        History::log_start_of(&response, KafkaOffset(kept_from)).unwrap().0
    };
    let start = "start-00000000000000000030";
    let object = ObjectKey { from: KafkaOffset(10), next: KafkaOffset(20), id: id(1) }.to_string();
    assert_eq!(log_start(&[], 50), 0);
    assert_eq!([log_start(&[start], 50), log_start(&[start], 20)], [30, 20]);
    assert_eq!(log_start(&[start, object.as_str()], 50), 10);
    assert_eq!(log_start(&[start, "history.7.25.40.3.4"], 20), 25);
}

#[test]
fn a_restore_ends_before_an_upload_that_did_not_arrive() {
    let mut partition = TieredPartition::with_objects(10);
    partition.remove_object(9);
    let point = partition.restore(false);
    assert_eq!((point.end(), point.skipped), (KafkaOffset(80), Some(offsets(80, 100))));
}

#[test]
fn an_older_missing_object_is_reported_and_a_compacted_log_begins_after_it() {
    let mut partition = TieredPartition::with_objects(10);
    partition.remove_object(4);
    for (is_compacted, start) in [(false, 0), (true, 40)] {
        let point = partition.restore(is_compacted);
        assert_eq!(point.log_start..point.end(), offsets(start, 100));
        assert_eq!(point.missing, [offsets(30, 40)]);
    }
}
