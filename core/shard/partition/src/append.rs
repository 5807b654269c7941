//! Prepares a batch before it is proposed: validation, timestamps, compression and offsets.
//!
//! Does no I/O. The order matters: every check that can reject a batch runs before an offset is assigned, and
//! the producer's sequence is checked last. A rejected batch therefore changes no state.

use bytes::{Bytes, BytesMut};
use chronik_net_codec::ErrorCode;
use chronik_wal::batch::{BatchError, BatchInfo, ProduceLimits, TimestampType};
use chronik_wal::compress::{Compression, CompressionLevels, DecompressCaps};
use chronik_wal::planted::{Bug, is_planted};
use chronik_wal::producer_state::ProducerCheck;
use chronik_wal::types::{KafkaOffset, RaftIndex, Term};
use chronik_wal::{batch, records};

use super::Partition;
use super::request::{HeaderTrust, Now, ProduceOutcome};

/// The result of checking a produced batch.
pub enum AppendCheck {
    /// The batch can be proposed.
    Append(AcceptedBatch),
    /// The batch is already in the log. The original response is repeated.
    Duplicate {
        /// The base offset of the original batch.
        base_offset: KafkaOffset,
        /// The broker's timestamp, or −1.
        log_append_time_ms: i64,
    },
    /// The batch is already proposed. The request waits for that entry.
    InFlight {
        /// The entry's index.
        index: RaftIndex,
        /// Its term.
        term: Term,
        /// The base offset of the original batch.
        base_offset: KafkaOffset,
        /// The broker's timestamp, or −1.
        log_append_time_ms: i64,
    },
    /// The batch is rejected.
    Refused(ProduceOutcome),
    /// The batch does not match the producer's state, and is returned to the caller. A leader that was
    /// replaced without noticing may have stale state, so it confirms its leadership before it rejects the
    /// batch.
    OutOfSequence {
        /// The batch.
        records: BytesMut,
        /// The error for the producer.
        error: ErrorCode,
    },
    /// The batch begins a transaction in this partition, and must wait for verification by the coordinator.
    NotAdmitted(BytesMut),
}

/// A valid batch, with its offset and leader epoch written into it.
pub struct AcceptedBatch {
    /// The bytes to propose.
    pub data: Bytes,
    /// Its header as proposed.
    pub info: BatchInfo,
    /// The broker's timestamp, or −1.
    pub log_append_time_ms: i64,
}

/// The codec to which a topic's `compression.type` converts a batch. Internal.
#[doc(hidden)]
#[derive(Debug)]
pub struct TargetCodec(Compression, CompressionLevels);

impl TargetCodec {
    /// Converts a valid batch. Can take a long time.
    ///
    /// # Errors
    /// If the batch cannot be read, or is too large afterwards.
    pub fn convert(&self, records: &[u8], limits: &ProduceLimits) -> Result<BytesMut, BatchError> {
        let converted = records::recompress(records, self.0, &self.1, &DecompressCaps::default())?;
        let (size, limit) = (converted.len(), limits.max_message_bytes);
        if size > limit { Err(BatchError::TooLarge { size, limit }) } else { Ok(converted) }
    }
}

impl Partition {
    /// Checks a batch from a client and makes it ready to be proposed at `next_offset` in `term`.
    pub fn check_append(
        &mut self,
        mut records: BytesMut,
        header: HeaderTrust,
        requires_zero_sequence: bool,
        next_offset: KafkaOffset,
        term: Term,
        now: Now,
    ) -> AppendCheck {
        let limits = self.limits(now.wall_ms);
        let validated = match header {
            HeaderTrust::Checked | HeaderTrust::Mirrored(_) | HeaderTrust::Registry => batch::peek(&records),
            HeaderTrust::Known | HeaderTrust::Claimed => batch::validate_trusting_header(&records, &limits),
        };
        let info = match validated {
            Ok(info) => info,
            Err(error) => return AppendCheck::Refused(rejection(&error)),
        };
        // core/docs/safety.md, rule 38.
        if header == HeaderTrust::Registry
            && info.base_offset != next_offset
            && !is_planted(Bug::AppendConditionIgnored)
        {
            return AppendCheck::Refused(ProduceOutcome::rejected(ErrorCode::OffsetOutOfRange));
        }
        if self.is_tolerated_sequence_gap(&info, now.mono_ms) {
            return AppendCheck::Refused(ProduceOutcome::rejected(ErrorCode::NotLeaderOrFollower));
        }
        // A producer that gets a new epoch for each transaction must start each one at sequence 0, even if
        // the producer is unknown here.
        let has_invalid_first_sequence = requires_zero_sequence
            && info.base_sequence != 0
            && !self.producers.is_current_epoch(info.producer_id, info.producer_epoch);
        match self.check_sequence(&info) {
            Ok(None) if has_invalid_first_sequence => {
                return AppendCheck::OutOfSequence { records, error: ErrorCode::OutOfOrderSequenceNumber };
            }
            Ok(None) if !self.producers.may_append(&info) => return AppendCheck::NotAdmitted(records),
            Ok(None) => self.gaps.close(info.producer_id),
            Ok(Some(response)) => return response,
            Err(error) => return AppendCheck::OutOfSequence { records, error },
        }
        // A helper thread has converted a checked batch, which a later change of the topic's config does not affect.
        let target = self.target_codec(&records).filter(|_| header != HeaderTrust::Checked);
        match self.convert_to_topic_format(&mut records, &info, target, &limits) {
            Ok(log_append_time_ms) => {
                batch::assign(&mut records, next_offset, term.leader_epoch());
                match batch::peek(&records) {
                    Ok(info) => AppendCheck::Append(AcceptedBatch {
                        data: records.freeze(),
                        info,
                        log_append_time_ms,
                    }),
                    Err(error) => AppendCheck::Refused(rejection(&error)),
                }
            }
            Err(error) => AppendCheck::Refused(rejection(&error)),
        }
    }

    /// Returns the topic's codec, if the batch has another one. Internal.
    #[doc(hidden)]
    #[must_use]
    pub fn target_codec(&self, records: &[u8]) -> Option<TargetCodec> {
        let (codec, levels) = self.config.codec()?;
        (batch::peek(records).ok()?.compression().ok() != Some(codec)).then_some(TargetCodec(codec, levels))
    }

    /// Converts the batch to the `target` codec and the topic's timestamp type. Returns the broker's timestamp, or −1.
    fn convert_to_topic_format(
        &self,
        records: &mut BytesMut,
        info: &BatchInfo,
        target: Option<TargetCodec>,
        limits: &ProduceLimits,
    ) -> Result<i64, BatchError> {
        if let Some(target) = target {
            *records = target.convert(records, limits)?;
        } else {
            // Some clients send a wrong max timestamp; Kafka stores the right one.
            batch::set_max_timestamp(records, info);
        }
        if self.config.timestamp_type == TimestampType::CreateTime {
            return Ok(-1);
        }
        batch::set_log_append_time(records, limits.wall_ms);
        Ok(limits.wall_ms)
    }

    /// Returns `Some` if the batch must be decompressed and validated, or converted to the topic's codec, before it is
    /// proposed. The value holds the limits to validate against.
    pub fn must_decompress(
        &self,
        records: &[u8],
        header: HeaderTrust,
        wall_ms: i64,
    ) -> Option<ProduceLimits> {
        let limits = self.limits(wall_ms);
        let is_header_trusted = header != HeaderTrust::Claimed;
        let is_slow = batch::must_decompress(records, &limits, is_header_trusted);
        (is_slow || self.target_codec(records).is_some()).then_some(limits)
    }

    fn limits(&self, wall_ms: i64) -> ProduceLimits {
        ProduceLimits {
            max_message_bytes: self.config.max_message_bytes as usize,
            timestamp_type: self.config.timestamp_type,
            timestamp_before_max_ms: self.config.timestamp_before_max_ms,
            timestamp_after_max_ms: self.config.timestamp_after_max_ms,
            wall_ms,
            key_required: self.config.cleanup_compact,
        }
    }

    /// Returns whether earlier batches of the producer may still arrive.
    fn is_tolerated_sequence_gap(&mut self, info: &BatchInfo, mono_ms: u64) -> bool {
        self.gaps.is_in_tolerance_window(mono_ms)
            && self.producers.has_sequence_gap(info)
            && self.gaps.try_tolerate(info.producer_id, mono_ms)
    }

    fn check_sequence(&self, info: &BatchInfo) -> Result<Option<AppendCheck>, ErrorCode> {
        let is_log_append_time = self.config.timestamp_type == TimestampType::LogAppendTime;
        let append_time = |timestamp| if is_log_append_time { timestamp } else { -1 };
        match self.producers.check(info) {
            ProducerCheck::New | ProducerCheck::NotAdmitted => Ok(None),
            ProducerCheck::OutsideTransaction => {
                Ok(Some(AppendCheck::Refused(ProduceOutcome::rejected(ErrorCode::InvalidTxnState))))
            }
            ProducerCheck::Duplicate { base_offset, timestamp } => {
                let log_append_time_ms = append_time(timestamp);
                Ok(Some(AppendCheck::Duplicate { base_offset, log_append_time_ms }))
            }
            ProducerCheck::DuplicateInFlight { index, term, base_offset, timestamp } => {
                let log_append_time_ms = append_time(timestamp);
                Ok(Some(AppendCheck::InFlight { index, term, base_offset, log_append_time_ms }))
            }
            ProducerCheck::OutOfOrder { .. } => Err(ErrorCode::OutOfOrderSequenceNumber),
            ProducerCheck::InvalidEpoch { .. } => Err(ErrorCode::InvalidProducerEpoch),
        }
    }
}

/// Returns the outcome for an invalid batch.
#[must_use]
pub fn rejection(error: &BatchError) -> ProduceOutcome {
    let code = ErrorCode::from_code(error.kafka_code()).unwrap_or(ErrorCode::UnknownServerError);
    let mut outcome = ProduceOutcome::rejected(code);
    outcome.message = Some(error.to_string());
    outcome.record_errors =
        error.record_errors().iter().map(|record| (record.index, record.message.clone())).collect();
    outcome
}

#[doc(hidden)]
pub use crate::former::append::*;
