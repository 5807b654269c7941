//! Identifies client libraries that write correct batch headers, by the name that they send in ApiVersions.
//!
//! A batch header contains the maximum timestamp of its records. Retention and timestamp lookups rely on this
//! field, but to verify it, a compressed batch must be decompressed. kafkajs writes the last record's
//! timestamp there, and sarama before 1.45.1 writes none. Batches from libraries that are not listed here are
//! decompressed and validated, so a library that is missing from the list only costs CPU time.

use crate::shard::message::HeaderTrust;

/// Libraries that write the correct maximum timestamp, according to their source code and the client tests
/// under `tests/`.
const TRUSTED_LIBRARIES: [&str; 3] = ["apache-kafka-java", "librdkafka", "kgo"];

/// Name prefix of librdkafka wrappers.
const LIBRDKAFKA_WRAPPER_PREFIX: &str = "confluent-kafka-";

/// Returns the level of trust in the batch headers from this client library.
#[must_use]
pub(crate) fn header_trust(name: &str, version: &str) -> HeaderTrust {
    // Other wrappers mention librdkafka in their version: `0.36.2-librdkafka-2.3.0`.
    let is_librdkafka = name.starts_with(LIBRDKAFKA_WRAPPER_PREFIX) || version.contains("librdkafka");
    match is_librdkafka || TRUSTED_LIBRARIES.contains(&name) {
        true => HeaderTrust::Known,
        false => HeaderTrust::Claimed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_known_by_name_or_by_what_they_wrap() {
        for (name, version) in [
            ("apache-kafka-java", "4.3.1"),
            ("librdkafka", "2.3.0"),
            ("confluent-kafka-python", "2.3.0-rdkafka-2.3.0"),
            ("rdkafka-ruby", "v0.13-librdkafka-v2.0.2"),
            ("kgo", "v1.18.0"),
        ] {
            assert_eq!(header_trust(name, version), HeaderTrust::Known, "{name} {version}");
        }
        for (name, version) in
            [("", ""), ("sarama", "1.45.0"), ("kafkajs", "2.2.4"), ("java", "apache-kafka-java")]
        {
            assert_eq!(header_trust(name, version), HeaderTrust::Claimed, "{name} {version}");
        }
    }
}
