//! Manages the topic of a run: creates it if it is missing, queries its offsets, and deletes it at the end.
//!
//! These requests normally use librdkafka, regardless of which client generates the load. On a secured
//! cluster they use the native client, because librdkafka may be unable to connect.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rdkafka::consumer::BaseConsumer;

use crate::cli::Options;
use crate::client::{self, LogContext};
use crate::native::admin::Admin;
use crate::native::offsets::{OffsetSpec, OffsetsClient};
use crate::run::Clock;
use crate::topic_config::{self, DescribedConfigs};

/// Maximum time to wait until every partition of a new topic has a leader.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to wait until the broker can describe the configs of a newly created topic.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The client that creates and describes topics.
enum TopicAdmin {
    Librdkafka(BaseConsumer<LogContext>),
    Native(Box<Admin>),
}

impl TopicAdmin {
    fn connect(options: &Options) -> Result<Self> {
        Ok(match options.uses_native_admin() {
            true => Self::Native(Box::new(Admin::connect_any(options, Clock::start())?)),
            false => Self::Librdkafka(client::consumer(options)?),
        })
    }

    /// Returns the topic's partition count. Returns 0 while some partition has no leader, and `None` if the
    /// topic does not exist.
    fn partition_count(&mut self, options: &Options) -> Result<Option<i32>> {
        match self {
            Self::Librdkafka(consumer) => client::partition_count(consumer, options),
            Self::Native(admin) => admin.partition_count(&options.topic),
        }
    }

    fn create(&mut self, options: &Options) -> Result<()> {
        match self {
            Self::Librdkafka(_) => client::create_topic(options),
            Self::Native(admin) => admin.create(&options.topic),
        }
    }

    /// Returns the topic's configs. The result is empty while the broker does not know the topic.
    fn configs(&mut self, options: &Options) -> Result<DescribedConfigs> {
        match self {
            Self::Librdkafka(_) => client::topic_configs(options),
            Self::Native(admin) => admin.configs(&options.topic),
        }
    }

    /// Fails unless the topic has the values of `--topic-config`. A new topic is checked too, because another
    /// client may have created it first.
    fn verify_configs(&mut self, options: &Options) -> Result<()> {
        let topic = options.topic.as_str();
        let failure = || format!("cannot check --topic-config against the topic {topic}");
        let deadline = Instant::now() + DESCRIBE_TIMEOUT;
        while Instant::now() < deadline {
            let described_configs = self.configs(options).with_context(failure)?;
            if !described_configs.is_empty() {
                return topic_config::verify(topic, &options.topic_config, &described_configs);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        bail!("{}: the broker returns no configs; check the DescribeConfigs permission", failure())
    }
}

/// Ensures that the topic exists, that all its partitions have leaders, and that its partition count and
/// configs match the flags. Returns the partition count.
pub fn prepare(options: &Options) -> Result<i32> {
    let mut topic_admin = TopicAdmin::connect(options)?;
    let topic = options.topic.as_str();
    if topic_admin.partition_count(options)?.is_none() {
        if !options.create_topic {
            bail!("there is no topic {topic}, and --create-topic is false");
        }
        topic_admin.create(options)?;
    }
    let deadline = Instant::now() + READY_TIMEOUT;
    let partitions = loop {
        match topic_admin.partition_count(options)? {
            Some(count) if count > 0 => break count,
            _ if Instant::now() > deadline => bail!("the topic {topic} has partitions without a leader"),
            _ => std::thread::sleep(Duration::from_millis(20)),
        }
    };
    if !options.topic_config.is_empty() {
        topic_admin.verify_configs(options)?;
    }
    match options.partitions {
        Some(expected_count) if expected_count as i32 != partitions => {
            bail!(
                "the topic {topic} has {partitions} partitions, not {expected_count}: choose another with --topic"
            )
        }
        _ => Ok(partitions),
    }
}

/// Deletes the topic.
pub fn delete(options: &Options) -> Result<()> {
    match options.uses_native_admin() {
        true => Admin::connect_any(options, Clock::start())?.delete(&options.topic),
        false => client::delete_topic(options),
    }
}

/// Queries the topic's offsets. Stays connected, so that queries are fast.
pub struct WatermarkClient {
    topic: String,
    partitions: i32,
    source: WatermarkSource,
}

enum WatermarkSource {
    Librdkafka(BaseConsumer<LogContext>),
    Native(Box<Mutex<OffsetsClient>>),
}

impl WatermarkClient {
    /// Creates a client for the run's topic, which has `partitions` partitions.
    pub fn connect(options: &Options, partitions: i32) -> Result<Self> {
        let source = match options.uses_native_admin() {
            true => {
                WatermarkSource::Native(Box::new(Mutex::new(OffsetsClient::connect(options, partitions)?)))
            }
            false => WatermarkSource::Librdkafka(client::consumer(options)?),
        };
        Ok(Self { topic: options.topic.clone(), partitions, source })
    }

    /// Returns the log start offset and the end offset of each partition.
    pub fn all_offset_ranges(&self) -> Result<Vec<(i64, i64)>> {
        (0..self.partitions).map(|partition| self.offset_range(partition)).collect()
    }

    /// Returns the end offset of a partition.
    pub fn end_offset(&self, partition: i32) -> Result<i64> {
        match &self.source {
            WatermarkSource::Librdkafka(_) => Ok(self.offset_range(partition)?.1),
            WatermarkSource::Native(offsets) => offsets
                .lock()
                .expect("no thread panics while holding the lock")
                .query(partition, OffsetSpec::Latest),
        }
    }

    fn offset_range(&self, partition: i32) -> Result<(i64, i64)> {
        match &self.source {
            WatermarkSource::Librdkafka(consumer) => client::watermarks(consumer, &self.topic, partition),
            WatermarkSource::Native(offsets) => {
                let mut offsets = offsets.lock().expect("no thread panics while holding the lock");
                Ok((
                    offsets.query(partition, OffsetSpec::Earliest)?,
                    offsets.query(partition, OffsetSpec::Latest)?,
                ))
            }
        }
    }
}

/// Returns the end offset of each partition of the topic.
pub fn query_end_offsets(options: &Options, partitions: i32) -> Result<Vec<i64>> {
    let watermarks = WatermarkClient::connect(options, partitions)?;
    (0..partitions).map(|partition| watermarks.end_offset(partition)).collect()
}
