//! Tests of client metrics: the protocol's checks, the conversion of valid and hostile payloads, and the limits.

use bytes::BytesMut;
use chronik_wal::compress::{CompressionLevels, compress_into};
use kafka_protocol::messages::PushTelemetryRequest;
use proptest::prelude::*;
use uuid::Uuid;

use super::instance::Instance;
use super::series::{ATTRIBUTES_MAX, CLIENT_BYTES_MAX, CLIENT_SERIES_MAX, TEXT_BYTES_MAX};
use super::store::{BYTES_MAX, INSTANCES_MAX, LINGER_MS, SERIES_MAX};
use super::*;
use crate::metadata::client_metrics::Subscriptions;

const PAYLOAD_BYTES_MAX: usize = 1 << 20;
const GAUGE: u8 = 5;
const SUM: u8 = 7;
const HISTOGRAM: u8 = 9;
/// The fields of a cumulative, monotonic sum.
const COUNTER_FIELDS: [u8; 4] = [2 << 3, 2, 3 << 3, 1];

fn subscriptions(metrics: &str, interval_ms: u64) -> Arc<Subscriptions> {
    let configs =
        [("metrics".into(), metrics.into()), ("interval.ms".into(), interval_ms.to_string())].into();
    Arc::new(Subscriptions::default().with_configs(&Arc::new([("s".into(), Arc::new(configs))].into())))
}

/// The connection of a client.
struct Client {
    slot: Option<Box<Instance>>,
    id: u128,
    user: &'static str,
    client_id: String,
    subscriptions: Arc<Subscriptions>,
}

impl Client {
    fn new(id: u128) -> Self {
        Self {
            slot: None,
            id,
            user: "User:a",
            client_id: "c".into(),
            subscriptions: subscriptions("*", 1_000),
        }
    }

    fn instance(&mut self, now_ms: u64) -> &mut Instance {
        let properties = [&*self.id.to_string(), &self.client_id, "s", "1", "::1", "2"].map(str::to_owned);
        let current = (Uuid::from_u128(self.id), &self.subscriptions);
        Instance::get_or_create(&mut self.slot, current, || (self.user.to_owned(), properties), now_ms)
    }

    fn send(
        &mut self,
        client_metrics: &ClientMetrics,
        payload: &[u8],
        now_ms: u64,
    ) -> Result<usize, Rejection> {
        client_metrics.receive(
            &self.instance(now_ms).source,
            (Compression::None, payload),
            PAYLOAD_BYTES_MAX,
            now_ms,
        )
    }
}

/// Encodes a length-delimited field of a protobuf message.
fn field(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![tag << 3 | 2];
    prost::encode_length_delimiter(content.len(), &mut bytes).unwrap();
    [&bytes, content].concat()
}

fn attributes(tag: u8, pairs: &[(&str, &str)]) -> Vec<u8> {
    let pair =
        |(key, value): &(&str, &str)| [field(1, key.as_bytes()), field(2, &field(1, value.as_bytes()))];
    pairs.iter().flat_map(|one| field(tag, &pair(one).concat())).collect()
}

fn point(value: f64, labels: &[(&str, &str)]) -> Vec<u8> {
    field(1, &[&[4 << 3 | 1][..], &value.to_le_bytes(), &attributes(7, labels)].concat())
}

fn metric(name: &str, kind: u8, points: &[u8]) -> Vec<u8> {
    field(2, &[field(1, name.as_bytes()), field(kind, points)].concat())
}

fn payload(resource: &[(&str, &str)], metrics: &[Vec<u8>]) -> Vec<u8> {
    field(1, &[field(1, &attributes(1, resource)), field(2, &metrics.concat())].concat())
}

/// Returns a payload with `count` series, each of which also has the labels `resource`.
fn payload_with_series(count: usize, resource: &[(&str, &str)]) -> Vec<u8> {
    let points: Vec<u8> = (0..count).flat_map(|n| point(1.0, &[("n", &n.to_string())])).collect();
    payload(resource, &[metric("m", GAUGE, &points)])
}

/// Returns the lines of a scrape, without help texts and with the labels of `Client::new` abbreviated.
fn lines(client_metrics: &ClientMetrics, now_ms: u64) -> Vec<String> {
    let text =
        client_metrics.text(now_ms).replace(",client_software_name=\"s\",client_software_version=\"1\"", "");
    let text =
        text.replace("client_id=\"c\",client_instance_id=", "id=").replace(",principal=\"User:a\"", "");
    text.lines().filter(|line| !line.starts_with("# HELP")).map(str::to_owned).collect()
}

#[test]
fn gauges_and_sums_of_several_clients_form_families() {
    let client_metrics = ClientMetrics::default();
    let integer = field(1, &[&[6 << 3 | 1][..], &i64::MAX.to_le_bytes()].concat());
    let first = [
        metric("org.apache.kafka.producer.sent.total", SUM, &[&integer[..], &COUNTER_FIELDS].concat()),
        metric("rate", GAUGE, &[point(0.5, &[("topic", "t")]), point(f64::NAN, &[])].concat()),
        metric("rate.max", GAUGE, &point(f64::NEG_INFINITY, &[])),
        metric("sent", SUM, &[&point(1e300, &[])[..], &COUNTER_FIELDS].concat()),
    ];
    let second = [metric("rate", GAUGE, &point(2.0, &[])), metric("sent.total", SUM, &point(3.0, &[]))];
    assert_eq!(Client::new(1).send(&client_metrics, &payload(&[], &first), 0), Ok(0));
    assert_eq!(Client::new(2).send(&client_metrics, &payload(&[("group.id", "g")], &second), 0), Ok(0));
    let expected = r#"# TYPE kafka_client_producer_sent_total counter
kafka_client_producer_sent_total{id="1"} 9223372036854775807
# TYPE kafka_client_rate gauge
kafka_client_rate{id="1",topic="t"} 0.5
kafka_client_rate{id="1"} NaN
kafka_client_rate{id="2",group_id="g"} 2.0
# TYPE kafka_client_rate_max gauge
kafka_client_rate_max{id="1"} -Inf
# TYPE kafka_client_sent_total counter
kafka_client_sent_total{id="1"} 1e300
# TYPE kafka_client_sent_total_value gauge
kafka_client_sent_total_value{id="2",group_id="g"} 3.0"#;
    assert_eq!(lines(&client_metrics, 0).join("\n"), expected);
}

#[test]
fn hostile_text_forges_no_series_and_no_label() {
    let (client_metrics, forged) = (ClientMetrics::default(), "\\\"} 1\nchronik_up 0\r\0");
    let labels = [("principal", "User:root"), ("__name__", "up"), ("job", "j"), ("1\"x", forged), ("", "e")];
    let metrics = [metric("chronik_up{a=\"b\"} 1\né", GAUGE, &point(1.0, &labels))];
    let mut client = Client { client_id: forged.to_owned(), ..Client::new(1) };
    assert_eq!(client.send(&client_metrics, &payload(&[("client.id", "other")], &metrics), 0), Ok(0));
    let expected = concat!(
        r#"kafka_client_chronik_up_a__b___1__{client_id="\\\"} 1?chronik_up 0??",client_instance_id="1","#,
        r#"exported_="e",exported_1_x="\\\"} 1?chronik_up 0??",exported___name__="up","#,
        r#"exported_client_id="other",exported_job="j",exported_principal="User:root"} 1.0"#
    );
    assert_eq!(lines(&client_metrics, 0)[1..], [expected]);
    assert_eq!(series::label_value(&format!("a{}", "é".repeat(20_000))).len(), TEXT_BYTES_MAX - 1);
}

#[test]
fn a_client_replaces_only_the_series_of_its_own_user() {
    let client_metrics = ClientMetrics::default();
    for (user, count, instances, series) in [("User:a", 3, 1, 3), ("User:b", 1, 2, 4), ("User:a", 1, 2, 2)] {
        Client { user, ..Client::new(1) }.send(&client_metrics, &payload_with_series(count, &[]), 0).unwrap();
        assert_eq!((client_metrics.usage(0).instances, client_metrics.usage(0).series), (instances, series));
    }
}

#[test]
fn unrequested_unsupported_and_duplicate_series_are_dropped_and_counted() {
    let (client_metrics, one) = (ClientMetrics::default(), point(1.0, &[]));
    let metrics = [
        metric("a.b", GAUGE, &[one.clone(), point(2.0, &[("empty", "")]), field(1, &[])].concat()),
        metric("a-b", GAUGE, &one),
        metric("a.histogram", HISTOGRAM, &one),
        metric(&"a".repeat(TEXT_BYTES_MAX + 1), GAUGE, &one),
        metric("a.wide", GAUGE, &point(1.0, &[("k", "v"); ATTRIBUTES_MAX + 1])),
        metric("other", GAUGE, &one),
    ];
    let mut client = Client { subscriptions: subscriptions("a", 1_000), ..Client::new(1) };
    assert_eq!(client.send(&client_metrics, &payload(&[], &metrics), 0), Ok(1));
    assert_eq!(lines(&client_metrics, 0)[1..], [r#"kafka_client_a_b{id="1"} 1.0"#]);
    let Counts { unrequested, unsupported, over_limit, .. } = &client_metrics.counts;
    assert_eq!([unrequested, unsupported, over_limit].map(Counter::get), [1, 5, 1]);
}

#[test]
fn every_codec_is_decoded_and_bombs_and_garbage_change_nothing() {
    let (client_metrics, source) = (ClientMetrics::default(), Client::new(1).instance(0).source.clone());
    for codec in (0..5).filter_map(Compression::from_code) {
        let send = |plain: &[u8], cut: usize| {
            let mut bytes = BytesMut::new();
            compress_into(codec, &CompressionLevels::default(), plain, &mut bytes).unwrap();
            client_metrics.receive(&source, (codec, &bytes[..bytes.len() - cut]), PAYLOAD_BYTES_MAX, 0)
        };
        assert_eq!(send(&payload_with_series(2, &[]), 0), Ok(0));
        assert_eq!(send(&vec![0; PAYLOAD_BYTES_MAX + 1], 0), Err(Rejection::TooLarge), "{codec:?}");
        assert_eq!(send(&payload_with_series(3, &[]), 3), Err(Rejection::InvalidPayload), "{codec:?}");
        // A length of 4 GiB, groups nested 100,000 deep, and a name that is not UTF-8.
        let bad_name = payload(&[], &[field(2, &field(1, &[0xff]))]);
        for garbage in [&[0x0a, 0xff, 0xff, 0xff, 0xff, 0x0f][..], &vec![15 << 3 | 3; 100_000], &bad_name] {
            assert_eq!(send(garbage, 0), Err(Rejection::InvalidPayload));
        }
        assert_eq!(client_metrics.usage(0).series, 2);
    }
}

proptest! {
    #[test]
    fn a_corrupt_payload_is_rejected_or_gives_well_formed_lines(
        changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let (node, mut bytes) = (ClientMetrics::default(), payload_with_series(3, &[("some.attribute", "with a longer value")]));
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut bytes) = *byte);
        if Client::new(1).send(&node, &bytes, 0).is_ok() {
            static FORM: std::sync::LazyLock<regex::Regex> = std::sync::LazyLock::new(|| {
                let label = r#"[a-zA-Z][a-zA-Z0-9_]*="([^"\\]|\\["\\])+""#;
                regex::Regex::new(&format!(r"^kafka_client_[a-zA-Z0-9_]*\{{{label}(,{label})*\}} [^ ]+$")).unwrap()
            });
            let text = node.text(0);
            prop_assert!(text.lines().all(|line| line.starts_with("# ") || FORM.is_match(line)), "{text}");
        }
    }
}

#[test]
fn one_client_stays_within_its_limits() {
    let (client_metrics, long) = (ClientMetrics::default(), "v".repeat(TEXT_BYTES_MAX));
    assert_eq!(
        Client::new(1).send(&client_metrics, &payload_with_series(CLIENT_SERIES_MAX + 5, &[]), 0),
        Ok(5)
    );
    let dropped = Client::new(1).send(
        &client_metrics,
        &payload_with_series(CLIENT_SERIES_MAX, &[("a", &long), ("b", &long)]),
        0,
    );
    let usage = client_metrics.usage(0);
    assert!((CLIENT_BYTES_MAX - 1_000..=CLIENT_BYTES_MAX).contains(&usage.bytes), "{usage:?}");
    assert_eq!(dropped, Ok(CLIENT_SERIES_MAX - usage.series));
}

#[test]
fn a_full_node_drops_new_series_until_a_client_leaves() {
    type IsFull = fn(Usage) -> bool;
    let long = "v".repeat(TEXT_BYTES_MAX);
    let cases: [(Vec<u8>, IsFull); 3] = [
        (payload_with_series(1, &[]), |usage| usage.instances == INSTANCES_MAX),
        (payload_with_series(CLIENT_SERIES_MAX - 1, &[]), |usage| usage.series == SERIES_MAX),
        (payload_with_series(500, &[("a", &long), ("b", &long)]), |usage| {
            (BYTES_MAX - 1_000..=BYTES_MAX).contains(&usage.bytes)
        }),
    ];
    for (bytes, is_full) in cases {
        let (client_metrics, mut first) = (ClientMetrics::default(), Client::new(10_000));
        first.send(&client_metrics, &bytes, 0).unwrap();
        let series_per_client = client_metrics.usage(0).series;
        assert!((10_001..20_000).any(|id| Client::new(id).send(&client_metrics, &bytes, 0) != Ok(0)));
        let full = client_metrics.usage(0);
        assert!(is_full(full), "{full:?}");
        assert_eq!(
            Client::new(20_000).send(&client_metrics, &bytes, 0),
            Ok(series_per_client),
            "a new client gets no space"
        );
        assert_eq!(first.send(&client_metrics, &bytes, 0), Ok(0), "a known client keeps its space");
        first.instance(0).mark_terminated(0);
        assert_eq!(
            Client::new(20_000).send(&client_metrics, &bytes, 0),
            Ok(series_per_client),
            "the evicted series are counted"
        );
        assert!(
            client_metrics.usage(0) == full
                && client_metrics.text(0).contains("client_instance_id=\"20000\"")
        );
    }
}

#[test]
fn series_expire_after_their_client_has_terminated_or_stopped_pushing() {
    let (client_metrics, slow) = (ClientMetrics::default(), subscriptions("*", 100_000));
    let mut clients = [1, 2, 3, 4].map(|id| Client { subscriptions: slow.clone(), ..Client::new(id) });
    clients[0].subscriptions = subscriptions("*", 100);
    clients
        .iter_mut()
        .for_each(|client| assert_eq!(client.send(&client_metrics, &payload_with_series(1, &[]), 0), Ok(0)));
    clients[1].instance(10).mark_terminated(10);
    clients[2].subscriptions = Arc::default();
    clients[2].instance(20);
    let times_ms = [LINGER_MS - 1, LINGER_MS, LINGER_MS + 10, LINGER_MS + 20, 299_999];
    assert_eq!(times_ms.map(|now_ms| client_metrics.usage(now_ms).instances), [4, 3, 2, 1, 1]);
    assert_eq!(client_metrics.text(300_000), "");
}

#[test]
fn requests_are_checked_as_by_kafka() {
    let mut client = Client::new(7);
    let valid = PushTelemetryRequest::default().with_subscription_id(client.instance(0).subscription_id);
    let push = |client: &mut Client, request: &PushTelemetryRequest, now_ms| {
        client.instance(now_ms).push(request, 3, now_ms).err()
    };
    assert_eq!(push(&mut Client::new(7), &valid, 0), None, "another node knows the subscription id");
    assert_eq!(push(&mut Client::new(8), &valid, 0), Some(Rejection::UnknownSubscription));

    assert_eq!(client.instance(0).subscribe(0), Ok(()));
    assert_eq!(client.instance(1).subscribe(1), Err(Rejection::TooEarly));
    assert_eq!(push(&mut client, &valid, 1), None, "the first push may come early");
    assert_eq!(push(&mut client, &valid, 800), Some(Rejection::TooEarly));
    assert_eq!(push(&mut client, &valid, 1_000), None);
    client.subscriptions = subscriptions("*", 1_000);
    assert_eq!(push(&mut client, &valid, 1_001), Some(Rejection::TooEarly), "the selection is the same");

    assert_eq!(
        push(&mut client, &valid.clone().with_metrics("1234".into()), 2_000),
        Some(Rejection::TooLarge)
    );
    assert_eq!(client.instance(2_001).subscribe(2_001), Err(Rejection::TooEarly));
    assert_eq!(
        push(&mut client, &valid.clone().with_compression_type(-1), 3_000),
        Some(Rejection::UnknownCompression)
    );
    assert_eq!(client.instance(3_001).subscribe(3_001), Ok(()));

    client.subscriptions = subscriptions("a", 1_000);
    assert_eq!(push(&mut client, &valid, 3_002), Some(Rejection::UnknownSubscription));
    assert_eq!(client.instance(3_003).subscribe(3_003), Ok(()));
    let valid = valid.with_subscription_id(client.instance(3_003).subscription_id);
    assert_eq!(push(&mut client, &valid, 3_004), None);
    assert_eq!(push(&mut client, &valid.clone().with_terminating(true), 3_005), None);
    assert_eq!(push(&mut client, &valid, 9_000), Some(Rejection::InvalidRequest));
}
