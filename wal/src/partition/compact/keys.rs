//! A fixed-size hash table from each key to its newest offset.
//!
//! Keys are identified by a 128-bit keyed hash, so a client cannot construct two keys that collide.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher13};

use crate::types::KafkaOffset;

/// Number of u64 values per slot. Two hold the hash. The third holds the offset plus 1, or 0 if the slot is
/// free.
const WORDS_PER_SLOT: usize = 3;
/// Size of one slot in bytes.
pub(super) const SLOT_BYTES: usize = WORDS_PER_SLOT * size_of::<u64>();
/// Maximum load factor, in tenths. Lookups in a fuller table take too long.
const LOAD_FACTOR_TENTHS: usize = 9;
const SLOTS_MIN: usize = 64;

pub(super) struct OffsetMap {
    hasher: SipHasher13,
    /// The slots. Untouched slots cost no memory, because the kernel allocates pages on first write.
    slots: Vec<u64>,
    remaining_capacity: usize,
}

impl OffsetMap {
    /// Returns the size of a table for `key_count` keys.
    pub(super) fn bytes_for(key_count: u64) -> usize {
        let wanted = usize::try_from(key_count).unwrap_or(usize::MAX) / LOAD_FACTOR_TENTHS;
        wanted.saturating_mul(10).saturating_add(SLOTS_MIN).saturating_mul(SLOT_BYTES)
    }

    /// Creates a table for `key_count` keys, or for as many as fit in `bytes_max`.
    pub(super) fn new(key_count: u64, bytes_max: usize) -> Self {
        let slots = (Self::bytes_for(key_count).min(bytes_max) / SLOT_BYTES).max(SLOTS_MIN);
        Self {
            hasher: SipHasher13::new_with_keys(rand::random(), rand::random()),
            slots: vec![0; slots * WORDS_PER_SLOT],
            remaining_capacity: slots * LOAD_FACTOR_TENTHS / 10,
        }
    }

    /// Records the offset of a key. Offsets must be recorded in increasing order. Returns false if the key is
    /// new and the table is full.
    pub(super) fn put(&mut self, key: &[u8], offset: KafkaOffset) -> bool {
        let (slot, hash) = self.find(key);
        if self.slots[slot + 2] == 0 {
            if self.remaining_capacity == 0 {
                return false;
            }
            self.remaining_capacity -= 1;
            self.slots[slot..slot + 2].copy_from_slice(&hash);
        }
        self.slots[slot + 2] = offset.0.cast_unsigned() + 1;
        true
    }

    /// Returns the newest recorded offset of a key.
    pub(super) fn latest_offset(&self, key: &[u8]) -> Option<KafkaOffset> {
        let offset = self.slots[self.find(key).0 + 2].checked_sub(1)?;
        Some(KafkaOffset(offset.cast_signed()))
    }

    /// Returns the slot that holds the key, or the free slot where it belongs, and the key's hash.
    fn find(&self, key: &[u8]) -> (usize, [u64; 2]) {
        let mut hasher = self.hasher;
        hasher.write(key);
        let hash = hasher.finish128();
        let hash = [hash.h1, hash.h2];
        let count = self.slots.len() / WORDS_PER_SLOT;
        let mut slot_index = ((u128::from(hash[0]) * count as u128) >> 64) as usize;
        loop {
            let slot = slot_index * WORDS_PER_SLOT;
            if self.slots[slot + 2] == 0 || self.slots[slot..slot + 2] == hash {
                return (slot, hash);
            }
            slot_index = (slot_index + 1) % count;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn behaves_like_a_hash_map_until_full() {
        let mut keys = OffsetMap::new(u64::MAX, 1_000 * SLOT_BYTES);
        let mut model = HashMap::new();
        for offset in 0..10_000_i64 {
            let key = (offset * 7_919 % 1_301).to_string();
            let is_inserted = keys.put(key.as_bytes(), KafkaOffset(offset));
            assert_eq!(is_inserted, model.len() < 900 || model.contains_key(&key));
            if is_inserted {
                model.insert(key, offset);
            }
        }
        for number in 0..1_301 {
            let key = number.to_string();
            assert_eq!(keys.latest_offset(key.as_bytes()).map(|offset| offset.0), model.get(&key).copied());
        }
    }

    #[test]
    fn table_is_no_larger_than_needed() {
        assert!(OffsetMap::new(100, 128 << 20).slots.len() < 200 * WORDS_PER_SLOT);
        let mut keys = OffsetMap::new(0, 0);
        assert!(keys.put(b"", KafkaOffset(0)), "even the smallest table has free slots");
        assert_eq!((keys.latest_offset(b""), keys.latest_offset(b"a")), (Some(KafkaOffset(0)), None));
    }
}
