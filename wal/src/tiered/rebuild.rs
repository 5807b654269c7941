//! Builds a lost object again, from the records on disk. Pure.
//!
//! The list and later footers hold the object's row, so the new object must have exactly the same sizes. Its batches
//! are the same on every replica. Its footer may differ, because blocks end where a replica's segments end, and
//! because older objects have expired since. The footer is therefore padded with items that no reader uses.
//!
//! Invariant: the result has the size in its row, and its footer decodes.

use bytes::Bytes;

use super::footer::{Block, Footer};
use super::key::ObjectKey;
use super::row::Row;
use crate::producer_state::AbortedTransaction;

/// The encoded size of a block, and of an aborted transaction.
const ITEM_BYTES: usize = 24;

impl Footer {
    /// Returns the bytes of the object that this footer describes, given the data of each block. `earlier` must cover
    /// the offsets from the log start on. Returns `None` if the data does not match the row.
    #[must_use]
    pub fn rebuild(mut self, mut body: Vec<Bytes>) -> Option<Vec<Bytes>> {
        self.earlier.retain(|row| row.next() > self.log_start);
        // The first object after a restore lists one row for all earlier objects.
        let merged = self.earlier.split_last().map(|(last, rest)| last.with_earlier(rest));
        let mut footer = self
            .clone()
            .pad_rows_to_size()
            .or_else(|| Self { earlier: Vec::from_iter(merged), ..self }.pad_rows_to_size())?;
        let (bytes, target_len) = (footer.encode().len(), footer.row.footer_bytes as usize);
        for _ in 0..bytes.saturating_sub(target_len) / ITEM_BYTES {
            let at = (1..body.len()).min_by_key(|at| body[at - 1].len() + body[*at].len())?;
            let (second, next) = (body.remove(at), footer.blocks.remove(at).next);
            body[at - 1] = [&body[at - 1][..], &second].concat().into();
            footer.blocks[at - 1] = Block::of(&body[at - 1], next);
        }
        let padding_transaction = AbortedTransaction {
            producer_id: -1,
            first_offset: footer.row.next(),
            last_offset: footer.row.next(),
        };
        footer
            .aborted
            .extend(std::iter::repeat_n(padding_transaction, target_len.saturating_sub(bytes) / ITEM_BYTES));
        let encoded = footer.encode();
        Self::decode(&encoded, &footer.row.key).ok()?;
        body.push(encoded.into());
        Some(body)
    }

    /// Adds rows below the log start until merging blocks or adding items can give the right size.
    fn pad_rows_to_size(mut self) -> Option<Self> {
        let target_len = self.row.footer_bytes as usize;
        while self.encode().len() % ITEM_BYTES != target_len % ITEM_BYTES {
            let next = Some(self.earlier.first().unwrap_or(&self.row).from)
                .filter(|next| next.0 > 0 && *next <= self.log_start)?;
            let key = ObjectKey { from: next.plus(-1), next, id: Default::default() };
            self.earlier.insert(0, Row { from: key.from, key, ..self.row });
        }
        (self.encode().len() < target_len + self.blocks.len() * ITEM_BYTES).then_some(self)
    }
}
