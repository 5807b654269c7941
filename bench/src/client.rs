//! librdkafka: its configuration from the flags, its log, and the administration of the topic.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use futures_lite::future::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{DeliveryResult, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use crate::cli::Options;
use crate::topic_config::{self, Described, TopicConfig};

/// How long an administrative request may take.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Messages librdkafka may hold unless the concurrency asks for more: its own default.
const QUEUE_MESSAGES_MIN: u32 = 100_000;

/// Distinct lines of librdkafka's log that are printed; it repeats itself without end while a
/// broker is away.
const LOG_LINES_MAX: usize = 100;
/// Lines with the same beginning are the same: what follows are counts and durations.
const LOG_LINE_IDENTITY_CHARS: usize = 72;

/// Lines printed so far. Off the hot path: librdkafka logs only what goes wrong.
static LOGGED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints librdkafka's log to standard error, each line once unless it is the debug log.
pub struct Log;

impl ClientContext for Log {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        print_log(matches!(level, RDKafkaLogLevel::Debug), &format!("librdkafka: {facility} {message}"));
    }

    fn error(&self, error: KafkaError, reason: &str) {
        print_log(false, &format!("librdkafka: {error}: {reason}"));
    }
}

/// What is done with a delivery: the message or why it failed, and when it was meant to be sent.
type OnDelivery = dyn Fn(&DeliveryResult<'_>, u64) + Send + Sync;

/// librdkafka's callbacks for a producer: its log as [`Log`], and a function for each delivery, called on the
/// thread that polls.
pub struct Deliveries(Box<OnDelivery>);

impl Deliveries {
    /// Calls `each` for each delivery.
    pub fn new(each: impl Fn(&DeliveryResult<'_>, u64) + Send + Sync + 'static) -> Self {
        Self(Box::new(each))
    }
}

impl ClientContext for Deliveries {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        Log.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        Log.error(error, reason);
    }
}

impl ProducerContext for Deliveries {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, intended_ns: usize) {
        (self.0)(result, intended_ns as u64);
    }
}

/// Prints a line of a client's log to standard error, once unless it is `always` to be printed.
pub fn print_log(always: bool, line: &str) {
    let identity = line.chars().take(LOG_LINE_IDENTITY_CHARS).collect();
    let fresh = LOGGED.lock().is_ok_and(|mut lines| lines.len() < LOG_LINES_MAX && lines.insert(identity));
    if always || fresh {
        // A log that cannot be written has no better place to go.
        let _ = writeln!(std::io::stderr(), "{}", chronik_text::terminal::printable(line));
    }
}

impl ConsumerContext for Log {}

fn base_config(options: &Options) -> ClientConfig {
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &options.bootstrap_servers)
        .set("client.id", "chronik-bench")
        .set_log_level(if options.verbose == 0 { RDKafkaLogLevel::Warning } else { RDKafkaLogLevel::Info });
    if options.verbose > 1 {
        config.set("debug", "broker,topic,msg").set_log_level(RDKafkaLogLevel::Debug);
    }
    config
}

/// With what `-X` and `--command-config` say: it wins over this tool's own settings.
fn with_access(mut config: ClientConfig, options: &Options) -> ClientConfig {
    for (key, value) in options.access.properties() {
        config.set(key, value);
    }
    config
}

/// The configuration of a producer.
pub fn producer_config(options: &Options) -> ClientConfig {
    let queue_messages = QUEUE_MESSAGES_MIN.max(options.concurrency.saturating_mul(2));
    let mut config = base_config(options);
    config
        .set("acks", &options.acks)
        .set("linger.ms", options.linger_ms.to_string())
        .set("batch.size", options.batch_size.to_string())
        .set("compression.type", options.compression.name())
        .set("request.timeout.ms", options.request_timeout_ms.to_string())
        .set("message.timeout.ms", options.message_timeout_ms.to_string())
        .set("message.max.bytes", message_bytes_max(options).to_string())
        .set("queue.buffering.max.messages", queue_messages.to_string());
    with_access(config, options)
}

/// The client's own limit follows the message size, so that the broker's is the one that shows.
fn message_bytes_max(options: &Options) -> usize {
    (options.message_size + 10_000).max(options.batch_size as usize).clamp(1_000_000, 1_000_000_000)
}

/// A consumer that fetches as soon as there is anything.
pub fn consumer(options: &Options) -> Result<BaseConsumer<Log>> {
    let group = options.consumer_group.as_deref();
    let commits = group.is_some() && !options.disable_auto_commit;
    let mut config = base_config(options);
    config
        .set("group.id", group.unwrap_or("chronik-bench"))
        .set("enable.auto.commit", if commits { "true" } else { "false" })
        .set("auto.offset.reset", "earliest")
        .set("enable.partition.eof", "false")
        .set("fetch.error.backoff.ms", "20")
        .set("isolation.level", options.isolation.name());
    with_access(config, options).create_with_context(Log).context("cannot create a consumer")
}

/// First and next offset of a partition.
pub fn watermarks(consumer: &BaseConsumer<Log>, topic: &str, partition: i32) -> Result<(i64, i64)> {
    consumer
        .fetch_watermarks(topic, partition, ADMIN_TIMEOUT)
        .with_context(|| format!("cannot read the offsets of {topic}-{partition}"))
}

/// Assigns partitions at offsets to a consumer.
pub fn assign(consumer: &BaseConsumer<Log>, topic: &str, starts: &[(i32, Offset)]) -> Result<()> {
    let mut list = TopicPartitionList::new();
    for &(partition, offset) in starts {
        list.add_partition_offset(topic, partition, offset)?;
    }
    consumer.assign(&list).context("cannot assign partitions")
}

/// Asks for metadata, of one topic or of all. The error names the brokers that do not answer.
pub fn metadata<C: ClientContext>(
    client: &rdkafka::client::Client<C>,
    options: &Options,
    topic: Option<&str>,
) -> Result<Metadata> {
    client.fetch_metadata(topic, ADMIN_TIMEOUT).map_err(|error| {
        let code = error.rdkafka_error_code().map_or(error.to_string(), |code| code.to_string());
        anyhow!("no broker answers at {}: {code}", options.bootstrap_servers)
    })
}

/// The number of the topic's partitions, 0 as long as some have no leader; `None` if there is no such topic.
pub fn partition_count(consumer: &BaseConsumer<Log>, options: &Options) -> Result<Option<i32>> {
    let topic = options.topic.as_str();
    let metadata = metadata(consumer.client(), options, Some(topic))?;
    let found = metadata.topics().iter().find(|t| t.name() == topic);
    match found.map(|t| (t.error().map(RDKafkaErrorCode::from), t.partitions())) {
        None
        | Some((Some(RDKafkaErrorCode::UnknownTopicOrPartition | RDKafkaErrorCode::UnknownTopic), _)) => {
            Ok(None)
        }
        Some((Some(RDKafkaErrorCode::LeaderNotAvailable), _)) => Ok(Some(0)),
        Some((Some(code), _)) => bail!("the broker refuses the topic {topic}: {code}"),
        Some((None, partitions)) if partitions.iter().any(|p| p.leader() < 0) => Ok(Some(0)),
        Some((None, partitions)) => Ok(Some(partitions.len() as i32)),
    }
}

/// A client for administration.
pub fn admin(options: &Options) -> Result<AdminClient<Log>> {
    let config = with_access(base_config(options), options);
    config.create_with_context(Log).context("cannot create an admin client")
}

/// A topic to create, with the partitions and replicas of the flags.
pub fn new_topic<'a>(options: &Options, name: &'a str, configs: &'a [TopicConfig]) -> NewTopic<'a> {
    let replicas = TopicReplication::Fixed(options.replication_factor as i32);
    let topic = NewTopic::new(name, options.partitions.unwrap_or(1) as i32, replicas);
    configs.iter().fold(topic, |topic, config| topic.set(&config.name, &config.value))
}

/// Makes the topic, unless somebody else just has.
pub fn create_topic(options: &Options) -> Result<()> {
    let configs = topic_config::effective(&options.topic_config);
    let topic = new_topic(options, &options.topic, &configs);
    let admin_options = AdminOptions::new().operation_timeout(Some(ADMIN_TIMEOUT));
    let results = block_on(admin(options)?.create_topics([&topic], &admin_options))?;
    match results.into_iter().next() {
        Some(Ok(_)) | Some(Err((_, RDKafkaErrorCode::TopicAlreadyExists))) => Ok(()),
        // The rdkafka crate drops the broker's error message, which would name the config.
        Some(Err((name, code))) if !configs.is_empty() => {
            bail!(
                "cannot create the topic {name} with --topic-config {}: {code}",
                topic_config::listed(&configs)
            )
        }
        Some(Err((name, code))) => bail!("cannot create the topic {name}: {code}"),
        None => bail!("the broker's answer does not name the topic {}", options.topic),
    }
}

/// The topic's configs. Empty if the broker returns an error for the topic: the rdkafka crate drops that error.
pub fn topic_configs(options: &Options) -> Result<Described> {
    let admin_options = AdminOptions::new().request_timeout(Some(ADMIN_TIMEOUT));
    let topic = ResourceSpecifier::Topic(&options.topic);
    let results = block_on(admin(options)?.describe_configs([&topic], &admin_options))?;
    let entries = results.into_iter().flatten().flat_map(|resource| resource.entries);
    Ok(entries.map(|entry| (entry.name, entry.value)).collect())
}

/// Deletes the topic.
pub fn delete_topic(options: &Options) -> Result<()> {
    let admin_options = AdminOptions::new().operation_timeout(Some(ADMIN_TIMEOUT));
    let results = block_on(admin(options)?.delete_topics(&[&options.topic], &admin_options))?;
    match results.into_iter().next() {
        Some(Err((name, code))) => bail!("cannot delete the topic {name}: {code}"),
        _ => Ok(()),
    }
}
