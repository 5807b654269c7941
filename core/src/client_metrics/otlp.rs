//! The fields of OpenTelemetry's `MetricsData` (OTLP, version 1) that gauges and sums need.
//!
//! Repeated messages are declared as bytes, which have the same encoding, and are decoded one at a time. A
//! payload of many empty messages therefore takes 16 times its size in memory instead of hundreds of times, and
//! messages that a limit drops are not decoded at all. No message is recursive.

use bytes::Bytes;
use prost::Message;

/// The `aggregation_temporality` of a sum that counts from the start of the client.
pub(super) const CUMULATIVE: i32 = 2;

#[derive(Message)]
pub(super) struct MetricsData {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) resource_metrics: Vec<Bytes>,
}

#[derive(Message)]
pub(super) struct ResourceMetrics {
    #[prost(message, optional, tag = "1")]
    pub(super) resource: Option<Resource>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) scope_metrics: Vec<Bytes>,
}

#[derive(Message)]
pub(super) struct Resource {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) attributes: Vec<Bytes>,
}

#[derive(Message)]
pub(super) struct ScopeMetrics {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) metrics: Vec<Bytes>,
}

#[derive(Message)]
pub(super) struct Metric {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, optional, tag = "5")]
    pub(super) gauge: Option<Sum>,
    #[prost(message, optional, tag = "7")]
    pub(super) sum: Option<Sum>,
}

/// A sum. A gauge has only the first field.
#[derive(Message)]
pub(super) struct Sum {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) data_points: Vec<Bytes>,
    #[prost(int32, tag = "2")]
    pub(super) aggregation_temporality: i32,
    #[prost(bool, tag = "3")]
    pub(super) is_monotonic: bool,
}

#[derive(Message)]
pub(super) struct NumberDataPoint {
    #[prost(double, optional, tag = "4")]
    pub(super) as_double: Option<f64>,
    #[prost(sfixed64, optional, tag = "6")]
    pub(super) as_int: Option<i64>,
    #[prost(bytes = "bytes", repeated, tag = "7")]
    pub(super) attributes: Vec<Bytes>,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(message, optional, tag = "2")]
    pub(super) value: Option<AnyValue>,
}

/// A scalar value. Arrays, maps and bytes are skipped.
#[derive(Message)]
pub(super) struct AnyValue {
    #[prost(string, optional, tag = "1")]
    pub(super) string_value: Option<String>,
    #[prost(bool, optional, tag = "2")]
    pub(super) bool_value: Option<bool>,
    #[prost(int64, optional, tag = "3")]
    pub(super) int_value: Option<i64>,
    #[prost(double, optional, tag = "4")]
    pub(super) double_value: Option<f64>,
}

impl AnyValue {
    /// Returns the value as text, which is empty unless the value is a scalar.
    pub(super) fn into_text(self) -> String {
        self.string_value
            .or(self.bool_value.map(|value| value.to_string()))
            .or(self.int_value.map(|value| value.to_string()))
            .or(self.double_value.map(|value| format!("{value:?}")))
            .unwrap_or_default()
    }
}
