//! Tests of what `store check` and `cluster restore` conclude from a partition's directory.

use std::convert::Infallible;

use super::*;

/// A partition with objects of ten offsets each, in runs of three.
struct Stored {
    list: ObjectList,
    listing: Listing,
    footers: BTreeMap<ObjectKey, Bytes>,
}

impl Stored {
    fn with(count: u64) -> Self {
        let mut stored =
            Self { list: ObjectList::default(), listing: Listing::default(), footers: BTreeMap::new() };
        for number in 1..=count {
            let entry = stored.upload(number);
            assert!(stored.list.apply(&entry));
        }
        stored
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

    fn lose(&mut self, number: u64) {
        self.listing.objects.remove(&self.key(number));
    }

    fn read(&self) -> impl FnMut(&ObjectKey, u64) -> Result<Option<Footer>, Infallible> {
        |key, _| Ok(Footer::decode(&self.footers[key], key).ok())
    }

    fn audit(&self) -> Audit {
        Audit::of(&self.list, self.listing.start, &self.listing, &mut self.read()).unwrap()
    }

    fn restore(&self, is_compacted: bool) -> RestorePoint {
        RestorePoint::find(&self.listing, is_compacted, &mut self.read()).unwrap()
    }
}

fn offsets(from: i64, next: i64) -> std::ops::Range<KafkaOffset> {
    KafkaOffset(from)..KafkaOffset(next)
}

#[test]
fn an_audit_distinguishes_lost_objects_from_orphans_and_from_uploads_in_progress() {
    let mut stored = Stored::with(10);
    assert_eq!(stored.audit(), Audit { present: stored.audit().present, ..Audit::default() });
    assert_eq!(stored.audit().present.len(), 10);
    stored.upload(11);
    let entry = stored.upload(12);
    assert!(stored.list.apply(&entry));
    stored.upload(13);
    stored.lose(1);
    *stored.listing.objects.get_mut(&stored.key(5)).unwrap() -= 1;
    let audit = stored.audit();
    assert_eq!(audit.lost, [stored.key(1), stored.key(5)]);
    assert_eq!((audit.orphans, audit.newer), (vec![stored.key(11)], vec![stored.key(13)]));
}

#[test]
fn the_objects_of_an_unreadable_run_are_not_orphans() {
    let mut stored = Stored::with(10);
    stored.footers.insert(stored.key(6), "corrupt".into());
    let audit = stored.audit();
    assert_eq!((audit.unreadable, audit.orphans), (vec![offsets(30, 60)], Vec::new()));
}

#[test]
fn a_restore_includes_an_uncommitted_object_and_respects_the_start_marker() {
    let mut stored = Stored::with(10);
    stored.upload(11);
    stored.listing.start = KafkaOffset(25);
    stored.lose(1);
    let point = stored.restore(false);
    assert_eq!(point.log_start..point.end(), offsets(25, 110));
    assert_eq!((point.missing, point.skipped), (Vec::new(), None));
}

#[test]
fn a_restore_ends_before_an_upload_that_did_not_arrive() {
    let mut stored = Stored::with(10);
    stored.lose(9);
    let point = stored.restore(false);
    assert_eq!((point.end(), point.skipped), (KafkaOffset(80), Some(offsets(80, 100))));
}

#[test]
fn an_older_missing_object_is_reported_and_a_compacted_log_begins_after_it() {
    let mut stored = Stored::with(10);
    stored.lose(4);
    for (is_compacted, start) in [(false, 0), (true, 40)] {
        let point = stored.restore(is_compacted);
        assert_eq!(point.log_start..point.end(), offsets(start, 100));
        assert_eq!(point.missing, [offsets(30, 40)]);
    }
}
