//! librdkafka support: client configuration from the flags, log output, and topic administration.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use chronik_net::codec::ErrorCode;
use futures_lite::future::block_on;
use rdkafka::admin::{AdminClient, AdminOptions, NewTopic, ResourceSpecifier, TopicReplication};
use rdkafka::config::{ClientConfig, RDKafkaLogLevel};
use rdkafka::consumer::{BaseConsumer, Consumer, ConsumerContext};
use rdkafka::error::{KafkaError, RDKafkaErrorCode};
use rdkafka::metadata::Metadata;
use rdkafka::producer::{DeliveryResult, ProducerContext};
use rdkafka::{ClientContext, Offset, TopicPartitionList};

use crate::cli::Options;
use crate::topic_config::{self, DescribedConfigs, TopicConfig};

/// Timeout of an admin request.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time after which an offset query looks up the partition's leader again.
const CACHED_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time during which an offset query is retried. Apache Kafka names a new partition's leader before it is ready.
const OFFSETS_RETRY_TIME: Duration = Duration::from_secs(30);
/// Pause between those retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum size of librdkafka's producer queue in messages, equal to librdkafka's default. A high concurrency
/// raises the size.
const QUEUE_MESSAGES_MIN: u32 = 100_000;

/// Maximum number of distinct librdkafka log lines that are printed. librdkafka repeats its messages
/// indefinitely while a broker is unreachable.
const LOG_LINES_MAX: usize = 100;
/// Length of the prefix by which duplicate log lines are recognized. The rest of a line holds counts and
/// durations.
const LOG_DEDUP_PREFIX_CHARS: usize = 72;

/// Log lines printed so far. The lock is not on the hot path, because librdkafka logs only problems.
static LOGGED_LINES: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

/// Prints librdkafka's log to standard error. Duplicate lines are suppressed, except at debug level.
pub struct LogContext;

impl ClientContext for LogContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        print_log(matches!(level, RDKafkaLogLevel::Debug), &format!("librdkafka: {facility} {message}"));
    }

    fn error(&self, error: KafkaError, reason: &str) {
        print_log(false, &format!("librdkafka: {error}: {reason}"));
    }
}

/// Delivery callback. Receives the delivery result and the message's intended send time.
type OnDelivery = dyn Fn(&DeliveryResult<'_>, u64) + Send + Sync;

/// librdkafka's producer callbacks: logs like [`LogContext`], and calls a function for each delivery on the polling
/// thread.
pub struct DeliveryContext(Box<OnDelivery>);

impl DeliveryContext {
    /// Calls `on_delivery` for each delivery.
    pub fn new(on_delivery: impl Fn(&DeliveryResult<'_>, u64) + Send + Sync + 'static) -> Self {
        Self(Box::new(on_delivery))
    }
}

impl ClientContext for DeliveryContext {
    fn log(&self, level: RDKafkaLogLevel, facility: &str, message: &str) {
        LogContext.log(level, facility, message);
    }

    fn error(&self, error: KafkaError, reason: &str) {
        LogContext.error(error, reason);
    }
}

impl ProducerContext for DeliveryContext {
    type DeliveryOpaque = usize;

    fn delivery(&self, result: &DeliveryResult<'_>, intended_ns: usize) {
        (self.0)(result, intended_ns as u64);
    }
}

/// Prints a client log line to standard error. Duplicates are suppressed unless `always` is set.
pub fn print_log(always: bool, line: &str) {
    let dedup_key = line.chars().take(LOG_DEDUP_PREFIX_CHARS).collect();
    let is_new =
        LOGGED_LINES.lock().is_ok_and(|mut lines| lines.len() < LOG_LINES_MAX && lines.insert(dedup_key));
    if always || is_new {
        // If standard error cannot be written, there is nowhere else to report that.
        let _ = writeln!(std::io::stderr(), "{}", chronik_text::terminal::printable(line));
    }
}

impl ConsumerContext for LogContext {}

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

/// Applies the properties from `-X` and `--command-config`, which override this tool's own settings.
fn with_user_properties(mut config: ClientConfig, options: &Options) -> ClientConfig {
    for (key, value) in options.access.properties() {
        config.set(key, value);
    }
    config
}

/// Returns the producer configuration.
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
    with_user_properties(config, options)
}

/// Returns the client's message size limit. It grows with the message size, so that a run hits the broker's
/// limit and not the client's.
fn message_bytes_max(options: &Options) -> usize {
    (options.message_size + 10_000).max(options.batch_size as usize).clamp(1_000_000, 1_000_000_000)
}

/// Creates a consumer that fetches records as soon as they are available.
pub fn consumer(options: &Options) -> Result<BaseConsumer<LogContext>> {
    let group = options.consumer_group.as_deref();
    let is_auto_commit = group.is_some() && !options.disable_auto_commit;
    let mut config = base_config(options);
    config
        .set("group.id", group.unwrap_or("chronik-bench"))
        .set("enable.auto.commit", if is_auto_commit { "true" } else { "false" })
        .set("auto.offset.reset", "earliest")
        .set("enable.partition.eof", "false")
        .set("fetch.error.backoff.ms", "20")
        .set("isolation.level", options.isolation.name());
    with_user_properties(config, options).create_with_context(LogContext).context("cannot create a consumer")
}

/// Returns the log start offset and the end offset of a partition.
pub fn watermarks(consumer: &BaseConsumer<LogContext>, topic: &str, partition: i32) -> Result<(i64, i64)> {
    let (deadline, mut timeout) = (Instant::now() + OFFSETS_RETRY_TIME, CACHED_LEADER_TIMEOUT);
    let failure = || format!("cannot read the offsets of {topic}-{partition}");
    loop {
        match consumer.fetch_watermarks(topic, partition, timeout) {
            Err(error) if is_retriable(&error) && Instant::now() < deadline => {
                std::thread::sleep(RETRY_BACKOFF)
            }
            result => return result.with_context(failure),
        }
        // librdkafka asks the leader in its cache, which may have changed since the last query.
        consumer.fetch_metadata(Some(topic), ADMIN_TIMEOUT).with_context(failure)?;
        timeout = ADMIN_TIMEOUT;
    }
}

/// Returns whether a retry may succeed. librdkafka's own errors, such as timeouts, have negative codes.
fn is_retriable(error: &KafkaError) -> bool {
    let code = error.rdkafka_error_code().map(|code| code as i16);
    code.is_some_and(|code| code < 0 || ErrorCode::from_wire(code).retriable())
}

/// Assigns partitions to a consumer, starting at the given offsets.
pub fn assign(
    consumer: &BaseConsumer<LogContext>,
    topic: &str,
    start_offsets: &[(i32, Offset)],
) -> Result<()> {
    let mut list = TopicPartitionList::new();
    for &(partition, offset) in start_offsets {
        list.add_partition_offset(topic, partition, offset)?;
    }
    consumer.assign(&list).context("cannot assign partitions")
}

/// Requests the metadata of one topic or of all topics. The error lists the brokers that do not respond.
pub fn metadata<C: ClientContext>(
    client: &rdkafka::client::Client<C>,
    options: &Options,
    topic: Option<&str>,
) -> Result<Metadata> {
    client.fetch_metadata(topic, ADMIN_TIMEOUT).map_err(|error| {
        let code = error.rdkafka_error_code().map_or(error.to_string(), |code| code.to_string());
        anyhow!("no broker responds at {}: {code}", options.bootstrap_servers)
    })
}

/// Returns the topic's partition count. Returns 0 while some partition has no leader, and `None` if the topic
/// does not exist.
pub fn partition_count(consumer: &BaseConsumer<LogContext>, options: &Options) -> Result<Option<i32>> {
    let topic = options.topic.as_str();
    let metadata = metadata(consumer.client(), options, Some(topic))?;
    let found = metadata.topics().iter().find(|t| t.name() == topic);
    match found.map(|t| (t.error().map(RDKafkaErrorCode::from), t.partitions())) {
        None
        | Some((Some(RDKafkaErrorCode::UnknownTopicOrPartition | RDKafkaErrorCode::UnknownTopic), _)) => {
            Ok(None)
        }
        Some((Some(RDKafkaErrorCode::LeaderNotAvailable), _)) => Ok(Some(0)),
        Some((Some(code), _)) => bail!("the broker returned an error for the topic {topic}: {code}"),
        Some((None, partitions)) if partitions.iter().any(|p| p.leader() < 0) => Ok(Some(0)),
        Some((None, partitions)) => Ok(Some(partitions.len() as i32)),
    }
}

/// Creates an admin client.
pub fn admin(options: &Options) -> Result<AdminClient<LogContext>> {
    let config = with_user_properties(base_config(options), options);
    config.create_with_context(LogContext).context("cannot create an admin client")
}

/// Builds the specification of a new topic, with the partition count and replication factor from the flags.
pub fn new_topic<'a>(options: &Options, name: &'a str, configs: &'a [TopicConfig]) -> NewTopic<'a> {
    let replicas = TopicReplication::Fixed(options.replication_factor as i32);
    let topic = NewTopic::new(name, options.partitions.unwrap_or(1) as i32, replicas);
    configs.iter().fold(topic, |topic, config| topic.set(&config.name, &config.value))
}

/// Creates the topic. Succeeds if another client has just created it.
pub fn create_topic(options: &Options) -> Result<()> {
    let configs = topic_config::effective_configs(&options.topic_config);
    let topic = new_topic(options, &options.topic, &configs);
    let admin_options = AdminOptions::new().operation_timeout(Some(ADMIN_TIMEOUT));
    let results = block_on(admin(options)?.create_topics([&topic], &admin_options))?;
    match results.into_iter().next() {
        Some(Ok(_)) | Some(Err((_, RDKafkaErrorCode::TopicAlreadyExists))) => Ok(()),
        // The rdkafka crate drops the broker's error message, which would name the config.
        Some(Err((name, code))) if !configs.is_empty() => {
            bail!(
                "cannot create the topic {name} with --topic-config {}: {code}",
                topic_config::format_configs(&configs)
            )
        }
        Some(Err((name, code))) => bail!("cannot create the topic {name}: {code}"),
        None => bail!("the CreateTopics response does not include the topic {}", options.topic),
    }
}

/// Returns the topic's configs. The result is empty if the broker returns an error for the topic, because the
/// rdkafka crate drops that error.
pub fn topic_configs(options: &Options) -> Result<DescribedConfigs> {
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
