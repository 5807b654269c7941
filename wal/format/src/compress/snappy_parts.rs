//! Splits a large raw snappy block, which librdkafka sends for a large batch, into small ones that are decompressed in order.
//! Pure. Only the elements' headers are read here, and the `snap` crate decompresses.
//!
//! Invariant: each part begins with a literal that repeats as much earlier output as any copy in the block refers to.

use bytes::BufMut;

/// The output of one part, unless copies reach further back.
const PART_BYTES: usize = 1 << 20;

/// The tag of a literal whose length follows in four bytes.
const LONG_LITERAL_TAG: u8 = 63 << 2;

struct Element {
    input_bytes: usize,
    output_bytes: usize,
    /// How far back a copy begins, or 0 for a literal.
    distance: usize,
}

/// Reads the first element. Returns `None` if there is none, or if it is truncated.
fn first_element(elements: &[u8]) -> Option<Element> {
    let (tag, rest) = elements.split_first()?;
    let number =
        |count: usize| Some(rest.get(..count)?.iter().rfold(0, |sum, byte| sum << 8 | usize::from(*byte)));
    let upper = usize::from(tag >> 2);
    let (input_bytes, output_bytes, distance) = match tag & 3 {
        0 => {
            let count = upper.saturating_sub(59);
            let length = if count == 0 { upper } else { number(count)? } + 1;
            (1 + count + length, length, 0)
        }
        1 => (2, 4 + (upper & 7), upper >> 3 << 8 | number(1)?),
        2 => (3, upper + 1, number(2)?),
        _ => (5, upper + 1, number(4)?),
    };
    (input_bytes <= elements.len()).then_some(Element { input_bytes, output_bytes, distance })
}

/// The rest of a block.
pub(super) struct Parts<'a> {
    elements: &'a [u8],
    distance_max: usize,
}

impl<'a> Parts<'a> {
    /// Returns `None` if the block is malformed, if its output exceeds `limit`, or if splitting it saves little.
    pub(super) fn new(block: &'a [u8], limit: usize) -> Option<Self> {
        let declared_bytes =
            snap::raw::decompress_len(block).ok().filter(|bytes| (2 * PART_BYTES..=limit).contains(bytes))?;
        let elements = &block[block.iter().position(|byte| *byte < 0x80)? + 1..];
        let (mut rest, mut output_bytes, mut distance_max) = (elements, 0, 0);
        while !rest.is_empty() {
            let element = first_element(rest)?;
            rest = &rest[element.input_bytes..];
            output_bytes += element.output_bytes;
            distance_max = distance_max.max(element.distance);
        }
        (output_bytes == declared_bytes && distance_max <= declared_bytes / 4)
            .then_some(Self { elements, distance_max })
    }

    /// Returns the next part as a raw block, and how many bytes of `previous`, the last part's output, it repeats.
    pub(super) fn next(&mut self, previous: &[u8]) -> Option<(Vec<u8>, usize)> {
        let (mut input_bytes, mut output_bytes) = (0, 0);
        while output_bytes < PART_BYTES.max(self.distance_max)
            && let Some(element) = first_element(&self.elements[input_bytes..])
        {
            input_bytes += element.input_bytes;
            output_bytes += element.output_bytes;
        }
        let elements = self.elements.split_off(..input_bytes).filter(|elements| !elements.is_empty())?;
        let repeated = &previous[previous.len().saturating_sub(self.distance_max)..];
        let (mut part, mut length) = (Vec::new(), repeated.len() + output_bytes);
        while length >= 0x80 {
            part.push(length as u8 | 0x80);
            length >>= 7;
        }
        part.push(length as u8);
        if !repeated.is_empty() {
            part.push(LONG_LITERAL_TAG);
            part.put_u32_le(repeated.len() as u32 - 1);
            part.put_slice(repeated);
        }
        part.put_slice(elements);
        Some((part, repeated.len()))
    }
}
