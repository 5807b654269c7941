//! Converts a pushed payload to lines of Prometheus text. Pure.
//!
//! Invariants, whatever the client sends:
//! - Names are valid and start with [`PREFIX`]. The labels of the broker cannot be overridden.
//! - A name ends in `_total` exactly if it is a counter, so clients cannot disagree about a family's type.
//! - No two series of a push have the same name and labels.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use prost::{DecodeError, Message};

use super::instance::Source;
use super::otlp::{
    AnyValue, CUMULATIVE, KeyValue, Metric, MetricsData, NumberDataPoint, ResourceMetrics, ScopeMetrics,
};

/// Maximum number of series of one client. A Java consumer has about 130, and 7 more for each partition.
pub(super) const CLIENT_SERIES_MAX: usize = 1_000;
/// Maximum size of the lines of one client, in bytes, so that a few clients cannot fill the node's store.
pub(super) const CLIENT_BYTES_MAX: usize = 512 << 10;
/// Maximum number of attributes of a series, including those of its resource.
pub(super) const ATTRIBUTES_MAX: usize = 16;
/// Maximum length of a name or a label value, in bytes. Every topic name fits.
pub(super) const TEXT_BYTES_MAX: usize = 256;

/// The prefix of every series name.
const PREFIX: &str = "kafka_client_";
/// The prefix of Kafka's standard metrics, which [`PREFIX`] replaces.
const KAFKA_PREFIX: &str = "org.apache.kafka.";
/// The suffix of a counter's name.
const COUNTER_SUFFIX: &str = "_total";
/// Label names that have a meaning to Prometheus.
const RESERVED_LABELS: [&str; 4] = ["instance", "job", "le", "quantile"];

/// Label values by name. An empty value stands for an absent label, as in Prometheus.
pub(super) type Labels = BTreeMap<String, String>;

/// One sample line, with its line break.
#[derive(Debug)]
pub(super) struct Series(Box<str>);

impl Series {
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    fn name(&self) -> &str {
        self.0.split_once('{').map_or("", |(name, _)| name)
    }
}

/// The series of a push, and the numbers of those that were dropped.
#[derive(Debug, Default)]
pub(super) struct ConversionResult {
    pub(super) series: Vec<Series>,
    pub(super) unrequested: usize,
    pub(super) unsupported: usize,
    pub(super) over_limit: usize,
}

/// The state of one conversion.
struct Converter<'a> {
    source: &'a Source,
    /// The values, by name and labels.
    samples: BTreeMap<String, String>,
    /// Number of data points that were decoded, including invalid ones.
    point_count: usize,
    bytes: usize,
    converted: ConversionResult,
}

/// Converts a decompressed payload.
pub(super) fn convert(payload: Bytes, source: &Source) -> Result<ConversionResult, DecodeError> {
    let mut converter = Converter {
        source,
        samples: BTreeMap::new(),
        point_count: 0,
        bytes: 0,
        converted: ConversionResult::default(),
    };
    for resource in MetricsData::decode(payload)?.resource_metrics {
        let ResourceMetrics { resource, scope_metrics } = ResourceMetrics::decode(resource)?;
        let mut resource_attributes =
            ResourceAttributes { encoded: resource.unwrap_or_default().attributes, labels: None };
        for scope in scope_metrics {
            for metric in ScopeMetrics::decode(scope)?.metrics {
                converter.add_metric(Metric::decode(metric)?, &mut resource_attributes)?;
            }
        }
    }
    let lines =
        converter.samples.into_iter().map(|(series, value)| Series(format!("{series} {value}\n").into()));
    Ok(ConversionResult { series: lines.collect(), ..converter.converted })
}

/// The attributes of a resource, which all its metrics share. They are decoded at most once.
struct ResourceAttributes {
    encoded: Vec<Bytes>,
    labels: Option<Labels>,
}

impl Converter<'_> {
    fn add_metric(
        &mut self,
        metric: Metric,
        resource_attributes: &mut ResourceAttributes,
    ) -> Result<(), DecodeError> {
        let is_counter = metric
            .sum
            .as_ref()
            .is_some_and(|sum| sum.is_monotonic && sum.aggregation_temporality == CUMULATIVE);
        let Some(points) = metric.sum.or(metric.gauge).map(|sum| sum.data_points) else {
            self.converted.unsupported += 1;
            return Ok(());
        };
        if !self.source.selection.includes(&metric.name) {
            self.converted.unrequested += points.len();
            return Ok(());
        }
        if !(1..=TEXT_BYTES_MAX).contains(&metric.name.len()) {
            self.converted.unsupported += points.len();
            return Ok(());
        }
        let name = series_name(&metric.name, is_counter);
        let accepted_count = points.len().min(CLIENT_SERIES_MAX - self.point_count);
        self.converted.over_limit += points.len() - accepted_count;
        self.point_count += accepted_count;
        for point in points.into_iter().take(accepted_count) {
            self.add_point(&name, &NumberDataPoint::decode(point)?, resource_attributes)?;
        }
        Ok(())
    }

    fn add_point(
        &mut self,
        name: &str,
        point: &NumberDataPoint,
        resource_attributes: &mut ResourceAttributes,
    ) -> Result<(), DecodeError> {
        if resource_attributes.encoded.len() + point.attributes.len() > ATTRIBUTES_MAX {
            self.converted.over_limit += 1;
            return Ok(());
        }
        if resource_attributes.labels.is_none() {
            resource_attributes.labels =
                Some(self.with_attributes(self.source.labels.clone(), &resource_attributes.encoded)?);
        }
        let labels =
            self.with_attributes(resource_attributes.labels.clone().unwrap_or_default(), &point.attributes)?;
        let series = format!("{name}{{{}}}", label_text(&labels));
        let value = point.as_double.map(float_text).or(point.as_int.map(|value| value.to_string()));
        let Some(value) = value.filter(|_| !self.samples.contains_key(&series)) else {
            self.converted.unsupported += 1;
            return Ok(());
        };
        let bytes = self.bytes + series.len() + value.len() + " \n".len();
        if bytes > CLIENT_BYTES_MAX {
            self.converted.over_limit += 1;
        } else {
            self.bytes = bytes;
            self.samples.insert(series, value);
        }
        Ok(())
    }

    /// Adds attributes to `labels`. A name that the client may not use gets the prefix `exported_`.
    fn with_attributes(&self, mut labels: Labels, attributes: &[Bytes]) -> Result<Labels, DecodeError> {
        for attribute in attributes {
            let KeyValue { key, value } = KeyValue::decode(attribute.clone())?;
            let mut name = identifier(&key);
            let is_reserved =
                self.source.labels.contains_key(&name) || RESERVED_LABELS.contains(&name.as_str());
            if is_reserved || !name.starts_with(|first: char| first.is_ascii_alphabetic()) {
                name.insert_str(0, "exported_");
            }
            labels.insert(name, label_value(&value.map(AnyValue::into_text).unwrap_or_default()));
        }
        Ok(labels)
    }
}

/// Joins series to a scrape, in which the series of a family must be adjacent.
pub(super) fn text(mut all: Vec<&Series>) -> String {
    all.sort_by_cached_key(|series| series.name());
    let mut text = String::with_capacity(all.iter().map(|series| series.bytes()).sum());
    for family in all.chunk_by(|one, next| one.name() == next.name()) {
        let name = family[0].name();
        let kind = if name.ends_with(COUNTER_SUFFIX) { "counter" } else { "gauge" };
        // Writing to a string cannot fail.
        let _ = write!(text, "# HELP {name} Reported by a Kafka client.\n# TYPE {name} {kind}\n");
        text.extend(family.iter().map(|series| &*series.0));
    }
    text
}

/// Cuts text to [`TEXT_BYTES_MAX`] and replaces its control characters.
pub(super) fn label_value(text: &str) -> String {
    let truncated_chars = text.char_indices().take_while(|(at, c)| at + c.len_utf8() <= TEXT_BYTES_MAX);
    truncated_chars.map(|(_, c)| if c.is_control() { '?' } else { c }).collect()
}

fn series_name(metric: &str, is_counter: bool) -> String {
    let name = format!("{PREFIX}{}", identifier(metric.strip_prefix(KAFKA_PREFIX).unwrap_or(metric)));
    match (is_counter, name.ends_with(COUNTER_SUFFIX)) {
        (true, false) => name + COUNTER_SUFFIX,
        (false, true) => name + "_value",
        _ => name,
    }
}

/// Cuts text to [`TEXT_BYTES_MAX`] and replaces the characters that a Prometheus name must not have.
fn identifier(text: &str) -> String {
    text.chars().take(TEXT_BYTES_MAX).map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

/// Formats labels whose values have passed [`label_value`], and therefore have no line breaks.
fn label_text(labels: &Labels) -> String {
    let present = labels.iter().filter(|(_, value)| !value.is_empty());
    let escaped = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"");
    present.map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect::<Vec<_>>().join(",")
}

fn float_text(value: f64) -> String {
    match value {
        f64::INFINITY => "+Inf".to_owned(),
        f64::NEG_INFINITY => "-Inf".to_owned(),
        // Unlike `Display`, `Debug` writes very large and very small numbers with an exponent.
        _ => format!("{value:?}"),
    }
}
