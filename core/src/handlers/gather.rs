//! Helpers for requests that span several shards: splitting a request by shard, and waiting for the first
//! reply.

use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

use chronik_wal::types::ShardId;

/// The first future of several to complete.
#[derive(Debug)]
pub struct FirstCompleted<T> {
    /// Index of the future.
    pub index: usize,
    /// Output of the future.
    pub value: T,
}

/// Waits for the first of `futures` to complete. The others remain pending.
pub async fn first<'a, F, T>(futures: impl Iterator<Item = &'a mut F>) -> FirstCompleted<T>
where
    F: Future<Output = T> + Unpin + 'a,
{
    let mut futures: Vec<&mut F> = futures.collect();
    std::future::poll_fn(move |context| {
        for (index, future) in futures.iter_mut().enumerate() {
            if let Poll::Ready(value) = Pin::new(&mut **future).poll(context) {
                return Poll::Ready(FirstCompleted { index, value });
            }
        }
        Poll::Pending
    })
    .await
}

/// Returns the part of a request for `shard`, creating it on first use. The cost of a request therefore
/// depends on the shards that it uses, not on the total number of shards.
pub(crate) fn slice_for<T>(
    slices: &mut Vec<(ShardId, T)>,
    shard: ShardId,
    new_slice: impl FnOnce() -> T,
) -> &mut T {
    let index = slices.iter().position(|(slice_shard, _)| *slice_shard == shard);
    let index = index.unwrap_or_else(|| {
        slices.push((shard, new_slice()));
        slices.len() - 1
    });
    &mut slices[index].1
}

#[doc(hidden)]
pub use crate::former::names::handlers_gather::*;
