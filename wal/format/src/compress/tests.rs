//! Tests of the codecs: framings, corruption and decompression bombs.

use bytes::BytesMut;
use proptest::prelude::*;

use super::*;

const CODECS: [Compression; 4] =
    [Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

fn compressed(codec: Compression, input: &[u8]) -> Vec<u8> {
    let mut output = BytesMut::new();
    compress_into(codec, &CompressionLevels::default(), input, &mut output).unwrap();
    output.to_vec()
}

fn caps(bytes_max: usize, ratio_max: usize) -> DecompressCaps {
    DecompressCaps { bytes_max, ratio_max }
}

/// The compressor's memory is proportional to the window, which a frame names.
#[test]
fn the_zstd_window_follows_the_input_and_is_bounded_at_every_level() {
    for (bytes, window_log) in [(100, 10), (100_000, 17), (5 << 20, 22)] {
        for level in [-5, 3, 16, 17, 19, 22] {
            let (input, mut payload) = (vec![7; bytes], BytesMut::new());
            compress_zstd(level, &input, &mut payload).unwrap();
            let mut decoder = zstd::stream::read::Decoder::new(&payload[..]).unwrap();
            decoder.window_log_max(window_log).unwrap();
            assert_eq!(io::copy(&mut decoder, &mut io::sink()).unwrap(), bytes as u64, "level {level}");
        }
    }
}

#[test]
fn the_bytes_cap_is_exact() {
    let input = vec![b'a'; 300_000];
    for codec in CODECS {
        let payload = compressed(codec, &input);
        assert_eq!(decompress(codec, &payload, &caps(300_000, 1 << 20)).unwrap(), input);
        let error = decompress(codec, &payload, &caps(299_999, 1 << 20)).unwrap_err();
        assert!(matches!(error, CompressError::TooLarge { limit: 299_999, .. }), "{error}");
    }
    let error = decompress(Compression::None, &input, &caps(299_999, 1)).unwrap_err();
    assert!(matches!(error, CompressError::TooLarge { .. }));
}

/// 24 MiB of zeros compress to a few kilobytes. With a ratio limit, decompression stops at the 16 MiB that
/// are exempt from it.
#[test]
fn a_bomb_is_an_error_under_every_codec() {
    let zeros = vec![0; 24 << 20];
    for codec in CODECS {
        let payload = compressed(codec, &zeros);
        let error = decompress(codec, &payload, &caps(1 << 30, 10)).unwrap_err();
        let limit = (payload.len() * 10).max(RATIO_EXEMPT_BYTES);
        let input = payload.len();
        assert!(limit < zeros.len());
        assert_eq!(error, CompressError::TooLarge { codec, input, limit });
    }
    // zstd's ratio is far above what the default caps allow.
    let payload = compressed(Compression::Zstd, &zeros);
    assert!(decompress(Compression::Zstd, &payload, &DecompressCaps::default()).is_err());
}

#[test]
fn small_output_is_exempt_from_the_ratio_limit() {
    let zeros = vec![0; RATIO_EXEMPT_BYTES];
    for codec in CODECS {
        let payload = compressed(codec, &zeros);
        assert_eq!(decompress(codec, &payload, &caps(1 << 30, 1)).unwrap().len(), RATIO_EXEMPT_BYTES);
    }
}

#[test]
fn truncated_payloads_and_trailing_bytes_are_corruption() {
    let input: Vec<u8> = (0..50_000u32).flat_map(|number| (number % 251).to_le_bytes()).collect();
    for codec in CODECS {
        let payload = compressed(codec, &input);
        for cut in [1, 2, 5, payload.len() / 2, payload.len() - 1] {
            let truncated = &payload[..payload.len() - cut];
            let result = decompress(codec, truncated, &DecompressCaps::default());
            assert!(
                matches!(result, Err(CompressError::Damaged { .. })),
                "{codec:?} with the last {cut} bytes removed"
            );
        }
        let mut with_trailing_bytes = payload.clone();
        with_trailing_bytes.extend_from_slice(b"tail");
        let result = decompress(codec, &with_trailing_bytes, &DecompressCaps::default());
        assert!(matches!(result, Err(CompressError::Damaged { .. })), "{codec:?} with trailing bytes");
    }
}

#[test]
fn snappy_is_read_raw_and_framed() {
    let input = b"chronik ".repeat(20_000);
    let raw = snap::raw::Encoder::new().compress_vec(&input).unwrap();
    assert_eq!(decompress(Compression::Snappy, &raw, &DecompressCaps::default()).unwrap(), input);
    let framed = compressed(Compression::Snappy, &input);
    assert_eq!(framed[..16], *b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01");
    assert_eq!(decompress(Compression::Snappy, &framed, &DecompressCaps::default()).unwrap(), input);
    // An empty stream, as snappy-java writes it.
    assert!(decompress(Compression::Snappy, &framed[..16], &DecompressCaps::default()).unwrap().is_empty());
}

#[test]
fn a_large_raw_snappy_block_is_streamed_in_parts() {
    let stream = |block: &[u8]| {
        let (mut decoder, mut output) = (snappy::BlockDecoder::new(block, 1 << 30), Vec::new());
        decoder.read_to_end(&mut output).ok().map(|_| (output, decoder.held_bytes()))
    };
    let line = |number: u64| {
        let noise = format!("{:x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).repeat(number as usize % 3);
        format!("{number} {noise} {}\n", "text ".repeat(number as usize % 400))
    };
    let input = String::from_iter((0..8_000).map(line)).into_bytes();
    let block = snap::raw::Encoder::new().compress_vec(&input).unwrap();
    let (output, held_bytes) = stream(&block).unwrap();
    assert!(output == input && input.len() > 7 << 20 && held_bytes < 3 << 20, "{held_bytes}");

    // A last element that copies one byte from far back, as some encoders write them, or from before the beginning.
    let longer = snap::raw::Encoder::new().compress_vec(&[&input[..], b"x"].concat()).unwrap();
    for distance in [1, 70_000, 1_500_000, input.len(), input.len() + 1, 0] {
        let block = [&longer[..4], &block[4..], &[3], &(distance as u32).to_le_bytes()].concat();
        let expected = snap::raw::Decoder::new().decompress_vec(&block).ok();
        assert_eq!(expected.is_some(), (1..=input.len()).contains(&distance));
        assert!(stream(&block).map(|(output, _)| output) == expected, "{distance}");
    }
    for position in (0..block.len()).step_by(block.len() / 20) {
        let mut flipped = block.clone();
        flipped[position] ^= 0x83;
        let expected = snap::raw::Decoder::new().decompress_vec(&flipped).ok();
        assert!(stream(&flipped).map(|(output, _)| output) == expected, "{position}");
        assert!(position == 0 || stream(&block[..position]).is_none(), "{position}");
    }
}

#[test]
fn snappy_lengths_are_validated() {
    let caps = DecompressCaps::default();
    // A raw block with a one-byte literal that declares 100 MiB.
    let raw = [0x80, 0x80, 0x80, 0x32, 0x00, b'x'];
    assert!(matches!(
        decompress(Compression::Snappy, &raw, &caps),
        Err(CompressError::Damaged { reason, .. }) if reason.contains("declares a larger size")
    ));
    for length in [-1i32, i32::MAX, 7] {
        let mut framed = compressed(Compression::Snappy, b"")[..16].to_vec();
        framed.extend_from_slice(&length.to_be_bytes());
        framed.extend_from_slice(&raw);
        assert!(decompress(Compression::Snappy, &framed, &caps).is_err(), "length {length}");
    }
}

#[test]
fn lz4_frames_use_the_options_that_java_supports() {
    let frame = compressed(Compression::Lz4, b"chronik");
    // Magic; version 1, independent blocks, no checksums, no content size; 64 KiB blocks; header checksum.
    assert_eq!(frame[..7], [0x04, 0x22, 0x4d, 0x18, 0x60, 0x40, 0x82]);
}

#[test]
fn codec_numbers() {
    for code in 0..=255u8 {
        assert_eq!(Compression::from_code(code).map(|codec| codec as u8), (code < 5).then_some(code));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn bytes_round_trip(input in proptest::collection::vec(0..4u8, 0..80_000)) {
        for codec in CODECS {
            let payload = compressed(codec, &input);
            prop_assert_eq!(&decompress(codec, &payload, &DecompressCaps::default()).unwrap(), &input);
        }
    }

    #[test]
    fn arbitrary_bytes_stay_within_the_cap(input in proptest::collection::vec(any::<u8>(), 0..2000)) {
        for codec in CODECS {
            if let Ok(output) = decompress(codec, &input, &caps(10_000, 10)) {
                prop_assert!(output.len() <= 10_000);
            }
        }
    }

    #[test]
    fn corrupt_streams_stay_within_the_cap(
        input in proptest::collection::vec(0..4u8, 1..5000), at: usize, byte: u8,
    ) {
        for codec in CODECS {
            let mut payload = compressed(codec, &input);
            let position = at % payload.len();
            payload[position] = byte;
            if let Ok(output) = decompress(codec, &payload, &caps(20_000, 10)) {
                prop_assert!(output.len() <= 20_000);
            }
        }
    }
}
