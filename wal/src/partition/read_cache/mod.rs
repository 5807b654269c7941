//! The read cache: the newest batches that were written past the page cache, kept for consumers that fall behind. A node has
//! one, so a single busy shard can use all of it. Helper threads use it, with one short lock for each append and each read.
//!
//! An append copies its batches into a [`slab`], and writes them to the disk from there. That replaces the copy which an
//! O_DIRECT write needs anyway. The oldest slab is evicted first.
//!
//! Invariants:
//! - A *run* holds whole batches, and is added only after they are in their file. Those bytes of a segment never change, and
//!   a segment that replaces another has a new id.
//! - No slab is mapped beyond the limit. An evicted slab counts until its last reader is done.

mod slab;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use self::slab::{Slab, Space};
use super::direct_read::LoadedRange;
use crate::disk::{BLOCK_BYTES, copy_and_yield};

/// The limit holds at least this many slabs, so that an eviction leaves most of the cache.
const SLABS_MIN: u64 = 16;
const SLAB_BYTES_MAX: u64 = 16 << 20;

/// A batch that exceeds a slab gets one of its own, up to the limit divided by this number.
const LARGEST_BATCH_DIVISOR: u64 = 4;

/// Number of slabs in a row that may be evicted in vain, because readers still hold them. The append then stays uncached.
const FRUITLESS_EVICTIONS_MAX: usize = 2;

/// Number of calls of [`ReadCache::set_bytes_max`] after which an empty slab is unmapped. Until then it is reused, because fresh
/// memory costs up to ten times as much as the copy into it.
const EMPTY_SLAB_CHECKS_MAX: u32 = 15;

/// A segment's id and a position in its `.log` file.
type RunKey = (u64, u64);

/// The read cache of a node. It is empty until it gets a limit.
#[derive(Default)]
pub struct ReadCache {
    state: Mutex<State>,
    mapped_bytes: Arc<AtomicU64>,
    hit_bytes: AtomicU64,
}

#[derive(Default)]
struct State {
    bytes_max: u64,
    runs: BTreeMap<RunKey, Bytes>,
    /// The oldest comes first.
    slabs: VecDeque<NumberedSlab>,
    next_slab_number: u64,
    /// Slabs whose segments were all deleted, each with the number of checks that it has survived.
    empty_slabs: Vec<(Slab, u32)>,
}

struct NumberedSlab {
    number: u64,
    slab: Slab,
    /// The runs that were ever added to it.
    keys: Vec<RunKey>,
}

/// Batches that were copied into a slab, but cannot be found there yet.
pub(super) struct StagedRun {
    slab_number: u64,
    position: u64,
    pub(super) bytes: Bytes,
}

/// What the cache has at a position.
pub(super) enum Lookup {
    Hit(LoadedRange),
    /// Nothing is cached from there to this position.
    MissUntil(u64),
}

impl ReadCache {
    /// Sets the limit, and frees what exceeds it or has long been empty. Call this about once a second.
    pub fn set_bytes_max(&self, bytes_max: u64) {
        let mut state = self.lock();
        state.bytes_max = bytes_max;
        // A reader may have outlived its segment.
        state.set_unused_slabs_aside();
        state.empty_slabs.iter_mut().for_each(|(_, checks)| *checks += 1);
        let expired = state.empty_slabs.extract_if(.., |(_, checks)| *checks >= EMPTY_SLAB_CHECKS_MAX);
        let mut freed = Vec::from_iter(expired.map(|(slab, _)| slab));
        let kept =
            state.slabs.iter().map(|kept| &kept.slab).chain(state.empty_slabs.iter().map(|(slab, _)| slab));
        let mut kept_bytes: u64 = kept.map(|slab| slab.len() as u64).sum();
        while kept_bytes > bytes_max
            && let Some(slab) = state.evict()
        {
            kept_bytes -= slab.len() as u64;
            freed.push(slab);
        }
        // Unmapping is slow, so it follows the unlock.
        drop(state);
    }

    /// Returns the memory that the cache has mapped.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.mapped_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes that reads have got from the cache so far.
    #[must_use]
    pub fn hit_bytes(&self) -> u64 {
        self.hit_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn count_hit(&self, bytes: usize) {
        self.hit_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Copies consecutive batches that are about to be written at `position`. Returns `None` if there is no space for all.
    pub(super) fn stage(&self, mut position: u64, mut batches: &[Bytes]) -> Option<Vec<StagedRun>> {
        let mut staged = Vec::new();
        while !batches.is_empty() {
            let (slab_number, mut space, count) = self.reserve(position, batches)?;
            let mut rest = space.as_mut();
            for batch in batches.split_off(..count)? {
                copy_and_yield(rest.split_off_mut(..batch.len())?, batch);
            }
            let bytes = Bytes::from_owner(space);
            let end = position + bytes.len() as u64;
            staged.push(StagedRun { slab_number, position, bytes });
            position = end;
        }
        Some(staged)
    }

    /// Returns a slab's number, space in it for at least the first batch, and the number of batches that the space holds.
    fn reserve(&self, position: u64, batches: &[Bytes]) -> Option<(u64, Space, usize)> {
        let mut state = self.lock();
        if state.slabs.back().is_none_or(|newest| newest.slab.free_bytes_for(position) < batches[0].len()) {
            let slab = self.empty_slab(&mut state, batches[0].len() + BLOCK_BYTES)?;
            let number = state.next_slab_number;
            state.next_slab_number += 1;
            state.slabs.push_back(NumberedSlab { number, slab, keys: Vec::new() });
        }
        let newest = state.slabs.back_mut()?;
        let (free_bytes, mut bytes, mut count) = (newest.slab.free_bytes_for(position), 0, 0);
        while let Some(batch) = batches.get(count).filter(|batch| bytes + batch.len() <= free_bytes) {
            (bytes, count) = (bytes + batch.len(), count + 1);
        }
        Some((newest.number, newest.slab.take(position, bytes), count))
    }

    /// Returns a slab of at least `needed_bytes`: an empty one, a new one while the limit allows it, or else the oldest.
    fn empty_slab(&self, state: &mut State, needed_bytes: usize) -> Option<Slab> {
        let usual_bytes = 1 << (state.bytes_max / SLABS_MIN).min(SLAB_BYTES_MAX).checked_ilog2()?;
        let bytes = needed_bytes.next_multiple_of(BLOCK_BYTES).max(usual_bytes);
        if bytes as u64 > state.bytes_max / LARGEST_BATCH_DIVISOR {
            return None;
        }
        let mut fruitless_count = 0;
        while !state.empty_slabs.is_empty() || self.bytes() + bytes as u64 > state.bytes_max {
            match state.evict()?.into_empty() {
                Some(slab) if (bytes..2 * bytes).contains(&slab.len()) => return Some(slab),
                Some(_) => {}
                None if fruitless_count == FRUITLESS_EVICTIONS_MAX => return None,
                None => fruitless_count += 1,
            }
        }
        Slab::new(bytes, &self.mapped_bytes).ok()
    }

    /// Lets reads find runs that are now in a segment's file.
    pub(super) fn publish(&self, segment: u64, staged: Vec<StagedRun>) {
        let mut guard = self.lock();
        let state = &mut *guard;
        for StagedRun { slab_number, position, bytes } in &staged {
            if let Ok(index) = state.slabs.binary_search_by_key(slab_number, |slab| slab.number) {
                state.slabs[index].keys.push((segment, *position));
                state.runs.insert((segment, *position), bytes.clone());
            }
        }
    }

    pub(super) fn find(&self, segment: u64, position: u64) -> Lookup {
        let runs = &self.lock().runs;
        if let Some(((_, start), bytes)) = runs.range((segment, 0)..=(segment, position)).next_back()
            && position < start + bytes.len() as u64
        {
            return Lookup::Hit(LoadedRange {
                range: *start..start + bytes.len() as u64,
                bytes: bytes.clone(),
            });
        }
        let next = runs.range((segment, position)..=(segment, u64::MAX)).next();
        Lookup::MissUntil(next.map_or(u64::MAX, |((_, start), _)| *start))
    }

    pub(super) fn has_run_ending_at(&self, segment: u64, position: u64) -> bool {
        position.checked_sub(1).is_some_and(|last| matches!(self.find(segment, last), Lookup::Hit(_)))
    }

    /// Returns a copy of the cached bytes from `position` on, if several runs in a row end within `bytes_max` of it. The runs of a
    /// slow partition are short, and a read for each would cost more than the copy.
    pub(super) fn join(&self, segment: u64, position: u64, bytes_max: usize) -> Option<LoadedRange> {
        let state = self.lock();
        let (first, _) = state.runs.range((segment, 0)..=(segment, position)).next_back()?;
        let (mut parts, mut end) = (Vec::new(), position);
        for ((_, start), bytes) in state.runs.range(*first..=(segment, u64::MAX)) {
            let run_end = start + bytes.len() as u64;
            if !(*start..run_end).contains(&end) || run_end - position > bytes_max as u64 {
                break;
            }
            parts.push(bytes.slice((end - start) as usize..));
            end = run_end;
        }
        drop(state);
        (parts.len() > 1).then(|| LoadedRange { range: position..end, bytes: parts.concat().into() })
    }

    /// Forgets a segment, and empties the slabs that held nothing else.
    pub(super) fn discard(&self, segment: u64) {
        let mut state = self.lock();
        let keys = Vec::from_iter(state.runs.range((segment, 0)..=(segment, u64::MAX)).map(|(key, _)| *key));
        if keys.is_empty() {
            return;
        }
        keys.iter().for_each(|key| drop(state.runs.remove(key)));
        state.set_unused_slabs_aside();
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn set_unused_slabs_aside(&mut self) {
        if !self.slabs.iter_mut().any(|numbered| numbered.slab.is_unused()) {
            return;
        }
        for mut numbered in std::mem::take(&mut self.slabs) {
            match numbered.slab.is_unused() {
                true => self.empty_slabs.push((numbered.slab, 0)),
                false => self.slabs.push_back(numbered),
            }
        }
    }

    /// Takes out an empty slab, or else the oldest.
    fn evict(&mut self) -> Option<Slab> {
        if let Some((slab, _)) = self.empty_slabs.pop() {
            return Some(slab);
        }
        let NumberedSlab { slab, keys, .. } = self.slabs.pop_front()?;
        keys.iter().for_each(|key| drop(self.runs.remove(key)));
        Some(slab)
    }
}
