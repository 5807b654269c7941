//! Client metrics (KIP-714): Kafka's tool, a Java client and librdkafka on three nodes; invalid requests on one
//! node; and a subscription stored by an earlier version.

use std::process::Stdio;
use std::time::Duration;

use bytes::BytesMut;
use chronik_net::codec::messages::describe_configs_request::DescribeConfigsResource;
use chronik_net::codec::messages::{
    ApiVersionsRequest, ApiVersionsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, IncrementalAlterConfigsResponse,
    ListConfigResourcesRequest, ListConfigResourcesResponse, PushTelemetryRequest, PushTelemetryResponse,
};
use chronik_net::codec::{ApiKey, ErrorCode, Uuid};
use chronik_tests::broker::Broker;
use chronik_tests::cluster::{Cluster, FORMATION_TIMEOUT, Options};
use chronik_tests::documents::{Page, split_shell_words};
use chronik_tests::process::{Process, eventually};
use chronik_tests::program::{java_class, run};
use chronik_tests::toolchain::Toolchain;
use chronik_tests::topics::{alter_request, create_replicated, str_bytes};
use chronik_tests::wire::Connection;
use chronik_tests::{http, lock, paths, stored};
use chronik_wal::compress::{Compression, CompressionLevels, compress_into};
use rdkafka::ClientConfig;
use rdkafka::producer::{BaseProducer, BaseRecord};

const TIMEOUT: Duration = Duration::from_secs(90);
const CLIENT_METRICS: i8 = 16;
const CONFIGS: [(&str, &str); 3] =
    [("metrics", "a."), ("interval.ms", "200000"), ("match", "client_id=chronik-.*")];

/// An OTLP payload with the gauge `a.b`, whose value is 2.
const GAUGE: &[u8] = b"\x0a\x16\x12\x14\x12\x12\x0a\x03a.b\x2a\x0b\x0a\x09\x21\0\0\0\0\0\0\0\x40";

fn is_advertised(connection: &mut Connection) -> bool {
    let response: ApiVersionsResponse =
        connection.request(ApiKey::ApiVersions, 0, &ApiVersionsRequest::default()).unwrap();
    response.api_keys.iter().any(|range| range.api_key == ApiKey::PushTelemetry.key())
}

fn alter(connection: &mut Connection, name: &str, configs: &[(&str, &str)]) -> ErrorCode {
    let request = alter_request(CLIENT_METRICS, name, configs);
    let response: IncrementalAlterConfigsResponse =
        connection.request(ApiKey::IncrementalAlterConfigs, 1, &request).unwrap();
    ErrorCode::from_wire(response.responses[0].error_code)
}

/// Creates the subscription `CONFIGS`, as soon as the node has enabled the feature.
fn create_subscription(node: &Broker) {
    eventually("a subscription is created", TIMEOUT, || {
        alter(&mut node.connect(), "s", &CONFIGS) == ErrorCode::None
    });
}

fn subscribe(connection: &mut Connection, id: Uuid) -> GetTelemetrySubscriptionsResponse {
    let request = GetTelemetrySubscriptionsRequest::default().with_client_instance_id(id);
    connection.request(ApiKey::GetTelemetrySubscriptions, 0, &request).unwrap()
}

/// Subscribes as a new client, and returns a valid push.
fn push_request_of_new_client(connection: &mut Connection) -> PushTelemetryRequest {
    let subscription = subscribe(connection, Uuid::nil());
    PushTelemetryRequest::default()
        .with_client_instance_id(subscription.client_instance_id)
        .with_subscription_id(subscription.subscription_id)
        .with_metrics(GAUGE.into())
}

fn push(connection: &mut Connection, request: &PushTelemetryRequest) -> ErrorCode {
    let response: PushTelemetryResponse = connection.request(ApiKey::PushTelemetry, 0, request).unwrap();
    ErrorCode::from_wire(response.error_code)
}

fn scrape_client_metrics(admin: &str) -> String {
    let (status, text) = http::get(admin, "/metrics/clients").unwrap();
    assert_eq!(status, 200, "{text}");
    text
}

/// Waits until some node has a series `name` with the label `label` and a value above zero.
fn wait_for_series(cluster: &Cluster, name: &str, label: &str) {
    eventually(&format!("{name} appears with {label}"), TIMEOUT, || {
        cluster.ids().into_iter().any(|id| {
            let text = scrape_client_metrics(&cluster.admin_address(id));
            text.lines()
                .any(|line| line.contains(label) && http::series(line, name).iter().any(|value| *value > 0.0))
        })
    });
}

fn wait_for_advertisement(cluster: &Cluster, expected: bool) {
    eventually("all nodes advertise the same APIs", TIMEOUT, || {
        cluster.ids().into_iter().all(|id| is_advertised(&mut cluster.connect(id)) == expected)
    });
}

fn start_librdkafka_producer(cluster: &Cluster, client_id: &str) -> BaseProducer {
    let mut config = ClientConfig::new();
    config.set("bootstrap.servers", cluster.bootstrap()).set("client.id", client_id);
    let producer: BaseProducer = config.create().unwrap();
    producer.send(BaseRecord::<(), str>::to("events").payload("one")).unwrap();
    producer
}

#[test]
#[ignore = "needs Java: run tests/run-ignored"]
fn java_and_librdkafka_push_as_the_page_shows() {
    if !Toolchain::Java.ensure_installed() {
        return;
    }
    let _machine = lock::machine_shared();
    let mut cluster = Cluster::start_with("client-metrics", Options::default().every_runtime());
    cluster.wait_healthy(FORMATION_TIMEOUT);
    create_replicated(&mut cluster.connect(1), "events", 3, &[]);
    let commands = Page::load("core/docs/client-metrics.md").commands().concat();
    let [create, describe, _curl, delete] = &commands[..] else { panic!("{commands:?}") };
    let tool = |cluster: &Cluster, line: &str| {
        let arguments = split_shell_words(&line.replace("127.0.0.1:9092", &cluster.bootstrap()));
        run(line, java_class("org.apache.kafka.tools.ClientMetricsCommand").args(&arguments[1..]))
    };
    wait_for_advertisement(&cluster, false);
    tool(&cluster, create);
    wait_for_advertisement(&cluster, true);

    let mut java = java_class("org.apache.kafka.tools.consumer.ConsoleConsumer");
    java.args(["--bootstrap-server", &cluster.bootstrap(), "--topic", "events", "--partition", "0"]);
    java.args(["--command-property", "client.id=app-java"]).stdout(Stdio::null());
    let java = Process::spawn("kafka-console-consumer", &mut java).unwrap();
    let producers = ["app-c", "other"].map(|client_id| start_librdkafka_producer(&cluster, client_id));
    wait_for_series(&cluster, "kafka_client_producer_connection_creation_total{", "client_id=\"app-c\"");
    wait_for_series(
        &cluster,
        "kafka_client_consumer_connection_creation_total{",
        "name=\"apache-kafka-java\"",
    );
    for admin in cluster.ids().into_iter().map(|id| cluster.admin_address(id)) {
        let text = scrape_client_metrics(&admin);
        assert!(!text.contains("\"other\"") && !text.contains("kafka_client_consumer_fetch"), "{text}");
        assert_eq!(http::metric(&admin, "chronik_client_metrics_dropped_total"), 0.0);
        assert_eq!(http::metric(&admin, "chronik_client_metrics_pushes_total{outcome=\"invalid"), 0.0);
    }
    drop((java, producers));

    cluster.ids().into_iter().for_each(|id| cluster.kill(id));
    cluster.start_all();
    cluster.wait_healthy(FORMATION_TIMEOUT);
    wait_for_advertisement(&cluster, true);
    let _producer = start_librdkafka_producer(&cluster, "app-later");
    let described = tool(&cluster, describe);
    assert!(
        described.contains("interval.ms=1000") && described.contains("match=client_id=app-.*"),
        "{described}"
    );
    wait_for_series(&cluster, "kafka_client_producer_connection_creation_total{", "client_id=\"app-later\"");
    tool(&cluster, delete);
    wait_for_advertisement(&cluster, false);
}

#[test]
fn invalid_requests_get_kafkas_errors_and_the_connection_stays_usable() {
    let _machine = lock::machine_shared();
    let node = Broker::start("client-metrics-errors");
    let (connection, admin) = (&mut node.connect(), node.admin_address());
    let unsubscribed = push_request_of_new_client(connection);
    assert_eq!(push(connection, &unsubscribed), ErrorCode::None);
    assert!(!is_advertised(connection) && scrape_client_metrics(&admin).is_empty());
    create_subscription(&node);
    assert_eq!(alter(connection, "s", &[("match", "client_id=(")]), ErrorCode::InvalidConfig);
    assert_eq!(push(connection, &unsubscribed), ErrorCode::UnknownSubscriptionId);

    let mut bomb = BytesMut::new();
    compress_into(Compression::Zstd, &CompressionLevels::default(), &vec![0; 16 << 20], &mut bomb).unwrap();
    let changes: [(&dyn Fn(PushTelemetryRequest) -> PushTelemetryRequest, ErrorCode); 6] = [
        (&|valid| valid.with_client_instance_id(Uuid::nil()), ErrorCode::InvalidRequest),
        (&|valid| valid.with_compression_type(9), ErrorCode::UnsupportedCompressionType),
        (&|valid| valid.with_compression_type(1), ErrorCode::InvalidRecord),
        (&|valid| valid.with_metrics(GAUGE[..9].into()), ErrorCode::InvalidRecord),
        (&|valid| valid.with_metrics(vec![0; (1 << 20) + 1].into()), ErrorCode::TelemetryTooLarge),
        (
            &|valid| valid.with_compression_type(4).with_metrics(bomb.clone().freeze()),
            ErrorCode::TelemetryTooLarge,
        ),
    ];
    for (change, expected) in changes {
        let request = change(push_request_of_new_client(connection));
        assert_eq!(push(connection, &request), expected);
    }
    assert_eq!(scrape_client_metrics(&admin), "");

    let valid = push_request_of_new_client(connection);
    assert_eq!(push(connection, &valid), ErrorCode::None);
    assert_eq!(push(connection, &valid), ErrorCode::ThrottlingQuotaExceeded);
    assert_eq!(
        subscribe(connection, valid.client_instance_id).error_code,
        ErrorCode::ThrottlingQuotaExceeded.code()
    );
    assert_eq!(
        http::series(&scrape_client_metrics(&admin), "kafka_client_a_b{client_id=\"chronik-tests\""),
        [2.0]
    );
    let count =
        |outcome| http::metric(&admin, &format!("chronik_client_metrics_pushes_total{{outcome=\"{outcome}"));
    assert_eq!(["accepted", "too_early", "too_large", "invalid_payload"].map(count), [2.0, 1.0, 2.0, 2.0]);
    assert_eq!(http::metric(&admin, "chronik_client_metrics_series"), 1.0);
}

/// The commit that introduced metadata record 8 and metadata image 9.
const FIXTURE_COMMIT: &str = "5179717";

#[test]
#[ignore = "writes a fixture: run it by name"]
fn on_demand_a_subscription_is_stored_as_a_fixture() {
    let node = Broker::start_with("fixture", stored::options());
    create_subscription(&node);
    stored::save_fixture(FIXTURE_COMMIT, node);
}

#[test]
fn a_stored_subscription_is_listed_described_and_served() {
    let _machine = lock::machine_shared();
    let directory = paths::scratch("stored-client-metrics");
    let node = stored::start_broker(FIXTURE_COMMIT, directory.path());
    let connection = &mut node.connect();
    let listed: ListConfigResourcesResponse =
        connection.request(ApiKey::ListConfigResources, 0, &ListConfigResourcesRequest::default()).unwrap();
    assert!(listed.config_resources.iter().map(|row| &*row.resource_name).eq(["s"]), "{listed:?}");
    let resource = DescribeConfigsResource::default()
        .with_resource_type(CLIENT_METRICS)
        .with_resource_name(str_bytes("s"));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let described: DescribeConfigsResponse =
        connection.request(ApiKey::DescribeConfigs, 4, &request).unwrap();
    let config_entries =
        described.results[0].configs.iter().map(|row| (&*row.name, row.value.as_deref(), row.config_source));
    assert!(config_entries.eq([1, 2, 0].map(|at| (CONFIGS[at].0, Some(CONFIGS[at].1), 7))), "{described:?}");
    let subscription = subscribe(connection, Uuid::nil());
    assert_eq!(
        (subscription.requested_metrics, subscription.push_interval_ms),
        (vec![str_bytes("a.")], 200_000)
    );
    assert!(subscribe(&mut node.connect().with_client_id("other"), Uuid::nil()).requested_metrics.is_empty());
}
