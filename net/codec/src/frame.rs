//! The 4-byte big-endian length prefix of a request.

/// Kafka's default maximum request size (`socket.request.max.bytes`), in bytes.
pub const FRAME_BYTES_MAX_DEFAULT: usize = 104_857_600;

/// An invalid request length. The connection must be closed, as in Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid request length of {announced} bytes: must be between 0 and {max} (socket.request.max.bytes)"
)]
pub struct FrameLengthError {
    /// The length that the client declared.
    pub announced: i32,
    /// The limit.
    pub max: usize,
}

/// Returns the length encoded in `prefix`, checked against `max`. Call this before allocating memory for the
/// frame.
pub fn frame_length(prefix: [u8; 4], max: usize) -> Result<usize, FrameLengthError> {
    let declared_length = i32::from_be_bytes(prefix);
    match usize::try_from(declared_length) {
        Ok(length) if length <= max => Ok(length),
        _ => Err(FrameLengthError { announced: declared_length, max }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_lengths_at_the_boundaries() {
        let length = |announced: i32| frame_length(announced.to_be_bytes(), FRAME_BYTES_MAX_DEFAULT);
        assert_eq!((length(0), length(104_857_600)), (Ok(0), Ok(FRAME_BYTES_MAX_DEFAULT)));
        for announced in [-1, i32::MIN, i32::MAX, 104_857_601] {
            assert_eq!(length(announced).unwrap_err().announced, announced);
        }
    }
}
