//! Tests of segment files that another program removes, renames or replaces.

use std::fs;

use super::*;
use crate::disk::OsDisk;

#[test]
fn writes_to_an_externally_removed_file_never_count_as_synced() {
    let changes: [fn(&Path, &[u8]); 4] = [
        |path, _| fs::remove_file(path).unwrap(),
        |path, _| fs::rename(path, path.with_extension("bak")).unwrap(),
        |path, _| fs::rename(path.parent().unwrap(), path.parent().unwrap().with_extension("bak")).unwrap(),
        |path, old_contents| {
            fs::write(path.with_extension("copy"), old_contents).unwrap();
            fs::rename(path.with_extension("copy"), path).unwrap();
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        for case in 0..8 {
            let (extension, is_evicted, should_append) =
                (["log", "raft"][case & 1], case & 2 > 0, case & 4 > 0);
            let root = tempfile::tempdir().unwrap();
            let mut rig =
                Rig::with_store(Arc::new(OsDisk), FileStore { data_dir: root.path().into(), ..store() });
            let (mut generator, path) =
                (EntryGenerator::new(), log_path(&rig.dir(), KafkaOffset(0)).with_extension(extension));
            rig.append(&generator.mixed_entries(3));
            rig.sync();
            let (synced, old_contents) = (rig.log.synced(), fs::read(&path).unwrap());
            rig.append(&generator.mixed_entries(3));
            change(&path, &old_contents);
            while is_evicted && !rig.store.cache.is_empty() {
                rig.store.cache.evict_half();
            }
            let result =
                rig.try_append(&generator.mixed_entries(3 * usize::from(should_append))).and_then(|()| {
                    let job = rig.log.sync().unwrap();
                    rig.run(job)
                });
            assert!(result.is_err_and(|error| error.is_externally_removed()), "change {number}, case {case}");
            assert_eq!(rig.log.synced(), synced);
        }
    }
}
