//! Finds the matching records in fetched batches, and copies the parts of them that are shown. Pure.
//!
//! Invariant: a batch that cannot be read becomes a [`Hit`] that says why. No record is skipped silently.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};
use std::time::Instant;

use chronik_core_cli::consume::record_json;
use chronik_text::size::human_size;
use chronik_wal::batch::{BatchError, BatchInfo, batches, peek};
use chronik_wal::compress::DecompressCaps;
use chronik_wal::records::{Marker, Record, Records};
use chronik_wal::schema_id::Part;
use memchr::memmem::Finder;
use regex::bytes::{Regex, RegexBuilder};

use super::fetch::{BATCH_BYTES_MAX, FetchedBatches};
use crate::page_request::PageError;
use crate::schemas::{RecordDecoder, SchemaLabel};

/// Maximum size of a decompressed batch. One scan also stops once it has decompressed this much.
const DECOMPRESS_CAPS: DecompressCaps = DecompressCaps { bytes_max: 8 << 20, ratio_max: usize::MAX };

/// Maximum length of a filter, and maximum size of a compiled regular expression.
const PATTERN_BYTES_MAX: usize = 1_000;
const REGEX_BYTES_MAX: usize = 64 << 10;
/// Number of bytes of a record, at most, that a regular expression is matched against.
const REGEX_INPUT_BYTES_MAX: usize = 64 << 10;

/// Maximum number of headers in a downloaded record. Their JSON needs a hundred times their memory.
const EXPORTED_HEADERS_MAX: usize = 10_000;

/// The test for a record's key, value and headers.
pub(crate) enum Filter {
    All,
    Text(Box<Finder<'static>>),
    Regex(Regex),
}

impl Filter {
    pub(crate) fn new(pattern: &str, is_regex: bool) -> Result<Self, PageError> {
        match pattern {
            "" => Ok(Self::All),
            _ if pattern.len() > PATTERN_BYTES_MAX => {
                Err(PageError::new(400, format!("The filter is longer than {PATTERN_BYTES_MAX} bytes.")))
            }
            _ if !is_regex => Ok(Self::Text(Box::new(Finder::new(pattern).into_owned()))),
            // With Unicode, a single `\w` would use most of the size limit.
            _ => match RegexBuilder::new(pattern).unicode(false).size_limit(REGEX_BYTES_MAX).build() {
                Ok(regex) => Ok(Self::Regex(regex)),
                Err(error) => {
                    Err(PageError::new(400, format!("The regular expression cannot be used: {error}")))
                }
            },
        }
    }

    fn matches(&self, record: &Record<'_>) -> bool {
        let headers = record.headers.flat_map(|(name, value)| [Some(name), value]);
        let mut fields = record.key.into_iter().chain(headers.flatten()).chain(record.value);
        let mut bytes_left = REGEX_INPUT_BYTES_MAX;
        match self {
            Self::All => true,
            Self::Text(finder) => fields.any(|field| finder.find(field).is_some()),
            Self::Regex(regex) => fields.any(|field| {
                let (input, had_budget) = (&field[..field.len().min(bytes_left)], bytes_left > 0);
                bytes_left = bytes_left.saturating_sub(input.len().max(1));
                had_budget && regex.is_match(input)
            }),
        }
    }
}

/// The amount of a record that is kept.
#[derive(Clone, Copy)]
pub(crate) struct DisplayLimits {
    field_bytes: usize,
    headers: usize,
    header_bytes: usize,
}

impl DisplayLimits {
    /// For a row of a list.
    pub(crate) const ROW: Self = Self { field_bytes: 2 << 10, headers: 10, header_bytes: 128 };
    /// For the page of one record.
    pub(crate) const PAGE: Self = Self { field_bytes: 64 << 10, headers: 200, header_bytes: 8 << 10 };
    /// For the download of a key or a value.
    pub(crate) const WHOLE: Self = Self { field_bytes: usize::MAX, headers: 0, header_bytes: 0 };
}

/// The beginning of a key, a value or a header.
#[derive(Clone, Debug, Default)]
pub(crate) struct FieldPrefix {
    pub(crate) bytes: Vec<u8>,
    /// The length of the whole field.
    pub(super) full_length: usize,
    /// The schema, if the field is the JSON of a decoded key or value.
    pub(super) schema: Option<SchemaLabel>,
}

impl FieldPrefix {
    pub(super) fn new(bytes: &[u8], bytes_max: usize) -> Self {
        Self { bytes: bytes[..bytes.len().min(bytes_max)].to_vec(), full_length: bytes.len(), schema: None }
    }
}

/// A record that matches, or a batch that cannot be read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Hit {
    pub(super) partition: i32,
    /// The offset of the record, or the offsets of the batch.
    pub(crate) offsets: Range<i64>,
    pub(super) timestamp: i64,
    pub(crate) key: Option<FieldPrefix>,
    pub(crate) value: Option<FieldPrefix>,
    pub(super) headers: Vec<(FieldPrefix, Option<FieldPrefix>)>,
    pub(super) header_count: usize,
    pub(super) codec: u8,
    pub(super) is_transactional: bool,
    /// The reason why the batch cannot be read.
    pub(crate) unreadable: Option<String>,
    /// The whole record as a line of JSON, in a search for a download.
    pub(crate) exported: Option<String>,
}

/// The settings and the counters of a search's scans.
pub(crate) struct Scanner {
    pub(crate) filter: Filter,
    pub(crate) detail: DisplayLimits,
    pub(crate) deadline: Instant,
    pub(crate) decoder: Option<RecordDecoder>,
    /// Whether keys of 2, 4 or 8 bytes are read as big-endian integers.
    pub(crate) has_integer_keys: bool,
    /// The topic's name, if the hits are for a download.
    pub(crate) exported_topic: Option<String>,
    /// Bytes fetched, decompressed and decoded so far.
    pub(crate) scanned_bytes: usize,
    /// Number of records examined so far.
    pub(crate) records: usize,
}

impl Scanner {
    pub(crate) fn new(filter: Filter, display_limits: DisplayLimits, deadline: Instant) -> Self {
        Self {
            filter,
            detail: display_limits,
            deadline,
            decoder: None,
            has_integer_keys: false,
            exported_topic: None,
            scanned_bytes: 0,
            records: 0,
        }
    }

    /// Passes the hits among `offset_range` to `on_hit`, in offset order. Returns the offsets that were examined completely,
    /// or `None` if nothing was fetched.
    pub(super) fn scan(
        &mut self,
        partition: i32,
        fetched: &FetchedBatches,
        offset_range: &Range<i64>,
        on_hit: &mut dyn FnMut(Hit) -> ControlFlow<()>,
    ) -> Option<Range<i64>> {
        self.scanned_bytes += fetched.batches.len();
        let (first, bytes_max) =
            (peek(&fetched.batches).ok()?, self.scanned_bytes + DECOMPRESS_CAPS.bytes_max);
        let hit_of = |info: &BatchInfo| Hit {
            partition,
            offsets: info.base_offset.0.max(offset_range.start)..info.next_offset().0.min(offset_range.end),
            timestamp: info.max_timestamp,
            codec: info.compression_code(),
            is_transactional: info.is_transactional(),
            ..Hit::default()
        };
        let mut scanned_range = first.base_offset.0..first.next_offset().0;
        if first.size_bytes > fetched.batches.len() && scanned_range.start < offset_range.end {
            let (size, limit) = (human_size(first.size_bytes as u64), human_size(BATCH_BYTES_MAX.into()));
            let reason = format!("The batch has {size}, and the console reads batches of up to {limit}.");
            let _ = on_hit(Hit { unreadable: Some(reason), ..hit_of(&first) });
        }
        let mut aborted = AbortedTransactions::new(&fetched.aborted_transactions);
        for (info, batch) in batches(&fetched.batches).flatten() {
            if info.base_offset.0 >= offset_range.end || self.scanned_bytes >= bytes_max {
                return Some(scanned_range.start..info.base_offset.0);
            }
            scanned_range.end = info.next_offset().0;
            if aborted.advance_and_check_aborted(&info, batch) || info.is_control() {
                continue;
            }
            let stop_offset = self.scan_batch(batch, &hit_of(&info), on_hit).unwrap_or_else(|error| {
                // Decompression may have run up to its limit.
                self.scanned_bytes += DECOMPRESS_CAPS.bytes_max;
                let read_error = Some(format!("The batch cannot be read: {error}."));
                on_hit(Hit { unreadable: read_error, ..hit_of(&info) })
                    .is_break()
                    .then_some(scanned_range.end)
            });
            if let Some(end) = stop_offset {
                return Some(scanned_range.start..end);
            }
        }
        Some(scanned_range)
    }

    /// Returns the offset before which the scan has stopped, if it has.
    fn scan_batch(
        &mut self,
        batch: &[u8],
        batch_hit: &Hit,
        on_hit: &mut dyn FnMut(Hit) -> ControlFlow<()>,
    ) -> Result<Option<i64>, BatchError> {
        let records = Records::open(batch, &DECOMPRESS_CAPS)?;
        self.scanned_bytes += if batch_hit.codec == 0 { 0 } else { records.body().len() };
        for record in &records {
            let record = record?;
            if !batch_hit.offsets.contains(&record.offset.0) {
                continue;
            }
            self.records += 1;
            let should_stop = self.examine(&record, batch_hit).is_some_and(|hit| on_hit(hit).is_break());
            let is_slow = matches!(self.filter, Filter::Regex(_))
                || self.decoder.is_some()
                || self.exported_topic.is_some();
            if should_stop
                || (is_slow && Instant::now() >= self.deadline)
                || self.scanned_bytes >= 2 * super::search::BYTES_MAX
            {
                return Ok(Some(record.offset.0 + 1));
            }
        }
        Ok(None)
    }

    /// Returns the JSON of a key or value that has a schema or is an integer.
    fn decode(&mut self, part: Part, record: &Record<'_>) -> (Option<String>, Option<SchemaLabel>) {
        let (json, label) = match part {
            Part::Key if self.has_integer_keys => {
                (record.key.and_then(integer).map(|key| key.to_string()), None)
            }
            _ => self.decoder.as_mut().and_then(|decoder| decoder.decode(part, record)).unzip(),
        };
        self.scanned_bytes += json.as_ref().map_or(0, String::len);
        (json, label)
    }

    /// Returns the hit for a record, if it matches the filter once it is decoded.
    fn examine(&mut self, record: &Record<'_>, batch_hit: &Hit) -> Option<Hit> {
        let [(key, key_label), (value, value_label)] = Part::ALL.map(|part| self.decode(part, record));
        let shown = Record {
            key: key.as_deref().map(str::as_bytes).or(record.key),
            value: value.as_deref().map(str::as_bytes).or(record.value),
            ..*record
        };
        if !self.filter.matches(&shown) {
            return None;
        }
        let hit = Hit {
            offsets: record.offset.0..record.offset.0 + 1,
            timestamp: record.timestamp,
            ..batch_hit.clone()
        };
        let Some(topic) = &self.exported_topic else {
            return Some(self.with_fields(hit, &shown, [key_label, value_label]));
        };
        let exported = (record.headers.len() <= EXPORTED_HEADERS_MAX)
            .then(|| record_json(topic, hit.partition, record, &[key, value]));
        self.scanned_bytes += exported.as_ref().map_or(0, String::len);
        Some(Hit { exported, ..hit })
    }

    fn with_fields(
        &self,
        hit: Hit,
        record: &Record<'_>,
        [key_label, value_label]: [Option<SchemaLabel>; 2],
    ) -> Hit {
        let DisplayLimits { field_bytes, headers, header_bytes } = self.detail;
        let header = |bytes| FieldPrefix::new(bytes, header_bytes);
        Hit {
            key: record
                .key
                .map(|key| FieldPrefix { schema: key_label, ..FieldPrefix::new(key, field_bytes) }),
            value: record
                .value
                .map(|value| FieldPrefix { schema: value_label, ..FieldPrefix::new(value, field_bytes) }),
            headers: record
                .headers
                .take(headers)
                .map(|(name, value)| (header(name), value.map(header)))
                .collect(),
            header_count: record.headers.len(),
            ..hit
        }
    }
}

/// Reads what Kafka's serializers for shorts, integers and longs write.
pub(super) fn integer(bytes: &[u8]) -> Option<i64> {
    let (first, rest) = bytes.split_first().filter(|_| matches!(bytes.len(), 2 | 4 | 8))?;
    Some(rest.iter().fold(first.cast_signed().into(), |number, byte| (number << 8) | i64::from(*byte)))
}

/// Tracks which producers are within an aborted transaction, as a `read_committed` consumer does.
struct AbortedTransactions {
    /// The transactions that have not begun yet, the earliest last.
    upcoming: Vec<(i64, i64)>,
    producers: BTreeSet<i64>,
}

impl AbortedTransactions {
    fn new(transactions: &[(i64, i64)]) -> Self {
        let mut upcoming = transactions.to_vec();
        upcoming.sort_by_key(|(_, first_offset)| std::cmp::Reverse(*first_offset));
        Self { upcoming, producers: BTreeSet::new() }
    }

    fn advance_and_check_aborted(&mut self, info: &BatchInfo, batch: &[u8]) -> bool {
        while let Some((producer, _)) = self.upcoming.pop_if(|(_, first)| *first <= info.last_offset().0) {
            self.producers.insert(producer);
        }
        if info.is_control() && Marker::read(batch).is_some_and(|marker| !marker.commits) {
            self.producers.remove(&info.producer_id);
        }
        info.is_transactional() && self.producers.contains(&info.producer_id)
    }
}
