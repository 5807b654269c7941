//! Admin requests with the native client.
//!
//! In topics mode, each task creates and deletes topics one at a time on its own connection. The connections
//! are spread round-robin over the bootstrap brokers. The responses of CreateTopics v4, DeleteTopics v3 and
//! DescribeConfigs v1 are decoded by hand, because `kafka_protocol` trusts array lengths.

use anyhow::{Context, Result, bail, ensure};
use chronik_net::codec::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use chronik_net::codec::messages::describe_configs_request::DescribeConfigsResource;
use chronik_net::codec::messages::{
    CreateTopicsRequest, DeleteTopicsRequest, DescribeConfigsRequest, TopicName,
};
use chronik_net::codec::{
    ApiKey, EncodeError, ErrorCode, FrameReader, RequestHeader, ResponseFrame, StrBytes, WireError,
};

use super::channel::{Channel, CompletedRequest};
use super::cluster::{bootstrap_addresses, decode_metadata, metadata_request, response_timeout_ns};
use super::poller::Poller;
use super::{METADATA_VERSION, SLEEP_NS_MAX};
use crate::cli::Options;
use crate::run::Clock;
use crate::topic_config::{self, DescribedConfigs, TopicConfig};

const CREATE_TOPICS_VERSION: i16 = 4;
const DELETE_TOPICS_VERSION: i16 = 3;
const DESCRIBE_CONFIGS_VERSION: i16 = 1;
/// Resource type of a topic in DescribeConfigs.
const TOPIC_RESOURCE: i8 = 2;
/// Minimum size of a config or synonym in a DescribeConfigs response: the lengths of its name and value, and
/// its source.
const CONFIG_BYTES_MIN: usize = 5;
/// Minimum size of one topic's entry in a response: the length of its name and an error code.
const TOPIC_RESULT_BYTES_MIN: usize = 4;

/// One task's connection.
pub struct Admin {
    channel: Channel<()>,
    poller: Poller,
    clock: Clock,
    timeout_ms: i32,
    partitions: i32,
    replication_factor: i16,
    configs: Vec<TopicConfig>,
}

impl Admin {
    /// Opens the connection of task `index`.
    pub fn connect(options: &Options, clock: Clock, index: usize) -> Result<Self> {
        let addresses = bootstrap_addresses(options);
        ensure!(!addresses.is_empty(), "--bootstrap-servers is empty");
        let address = &addresses[index % addresses.len()];
        let mut admin = Self {
            channel: Channel::new(0, address, &options.access, response_timeout_ns(options))?,
            poller: Poller::new().context("cannot create an epoll instance")?,
            clock,
            timeout_ms: options.request_timeout_ms as i32,
            partitions: options.partitions.unwrap_or(1) as i32,
            replication_factor: options.replication_factor as i16,
            configs: topic_config::effective_configs(&options.topic_config),
        };
        // Try each address of the host name, because the broker may not listen on all of them.
        let mut connect_result = admin.wait_until_connected();
        for _ in 1..admin.channel.socket_address_count() {
            if connect_result.is_ok() {
                break;
            }
            connect_result = admin.wait_until_connected();
        }
        connect_result.with_context(|| format!("cannot connect to {address}"))?;
        Ok(admin)
    }

    /// Connects to the first bootstrap broker that accepts a connection.
    pub fn connect_any(options: &Options, clock: Clock) -> Result<Self> {
        let mut connect_result = Self::connect(options, clock, 0);
        for index in 1..bootstrap_addresses(options).len() {
            if connect_result.is_ok() {
                break;
            }
            connect_result = Self::connect(options, clock, index).or(connect_result);
        }
        connect_result
    }

    /// Returns a topic's partition count. Returns 0 while some partition has no leader, and `None` if the
    /// topic does not exist.
    pub fn partition_count(&mut self, topic: &str) -> Result<Option<i32>> {
        let request = metadata_request(topic);
        let reply = self.send((ApiKey::Metadata, METADATA_VERSION), |header| request.encode(header))?;
        let response = decode_metadata(reply)?;
        let listing = response.topics.iter().find(|listing| listing.name.as_deref() == Some(topic));
        let listing = listing.context("the broker's response does not include the topic")?;
        match listing.error {
            ErrorCode::None if listing.partitions.iter().any(|partition| partition.leader_id < 0) => {
                Ok(Some(0))
            }
            ErrorCode::None => Ok(Some(listing.partitions.len() as i32)),
            ErrorCode::UnknownTopicOrPartition => Ok(None),
            ErrorCode::LeaderNotAvailable => Ok(Some(0)),
            error => bail!("the broker returned an error for the topic {topic}: {error}"),
        }
    }

    /// Creates a topic.
    pub fn create(&mut self, topic: &str) -> Result<()> {
        let partitions_and_replicas = (self.partitions, self.replication_factor);
        let (configs, timeout_ms) = (self.configs.clone(), self.timeout_ms);
        let encode = |header: &RequestHeader| {
            encode_create_topics(header, topic, partitions_and_replicas, &configs, timeout_ms)
        };
        let response = self.send((ApiKey::CreateTopics, CREATE_TOPICS_VERSION), encode)?;
        check_topic_response(response, topic, true)
    }

    /// Returns a topic's configs. The result is empty if the broker does not know the topic.
    pub fn configs(&mut self, topic: &str) -> Result<DescribedConfigs> {
        let encode = |header: &RequestHeader| encode_describe_configs(header, topic);
        decode_describe_configs(self.send((ApiKey::DescribeConfigs, DESCRIBE_CONFIGS_VERSION), encode)?)
    }

    /// Deletes a topic.
    pub fn delete(&mut self, topic: &str) -> Result<()> {
        let timeout_ms = self.timeout_ms;
        let encode = |header: &RequestHeader| encode_delete_topics(header, topic, timeout_ms);
        let response = self.send((ApiKey::DeleteTopics, DELETE_TOPICS_VERSION), encode)?;
        check_topic_response(response, topic, false)
    }

    /// Sends a request and waits for the response. A failed connection is closed, and the next request
    /// reconnects.
    fn send(
        &mut self,
        api: (ApiKey, i16),
        encode: impl FnOnce(&RequestHeader) -> Result<ResponseFrame, EncodeError>,
    ) -> Result<FrameReader> {
        self.wait_until_connected()?;
        let now_ns = self.clock.now_ns();
        let sent = self.channel.send(api, encode, |_| (), true, now_ns);
        let response = sent.map_err(Into::into).and_then(|()| self.receive());
        if response.is_err() {
            self.channel.close(self.clock.now_ns());
        }
        response
    }

    fn receive(&mut self) -> Result<FrameReader> {
        loop {
            if let Some(CompletedRequest { response, .. }) = self.channel.next_completed()? {
                return response.context("the broker sent no response");
            }
            self.wait()?;
        }
    }

    /// Waits until the connection is established.
    fn wait_until_connected(&mut self) -> Result<()> {
        while !self.channel.is_up() {
            let now_ns = self.clock.now_ns();
            if self.channel.can_connect(now_ns) {
                self.channel.connect(&self.poller, now_ns)?;
            }
            let connect_result = self.wait().and_then(|()| Ok(self.channel.handle_pending_event()?));
            if let Err(error) = connect_result {
                self.channel.close(self.clock.now_ns());
                return Err(error);
            }
        }
        Ok(())
    }

    /// Waits briefly for an event on the socket.
    fn wait(&mut self) -> Result<()> {
        if !self.poller.wait(SLEEP_NS_MAX).context("epoll failed")?.is_empty() {
            self.channel.mark_ready();
        }
        ensure!(
            !self.channel.has_timed_out(self.clock.now_ns()),
            "{}: timed out waiting for a response",
            self.channel.address()
        );
        Ok(())
    }
}

fn str_bytes(value: &str) -> StrBytes {
    StrBytes::from_string(value.to_owned())
}

fn encode_create_topics(
    header: &RequestHeader,
    topic: &str,
    (partitions, replicas): (i32, i16),
    configs: &[TopicConfig],
    timeout_ms: i32,
) -> Result<ResponseFrame, EncodeError> {
    let config = |config: &TopicConfig| {
        CreatableTopicConfig::default()
            .with_name(str_bytes(&config.name))
            .with_value(Some(str_bytes(&config.value)))
    };
    let topic = CreatableTopic::default()
        .with_name(TopicName(str_bytes(topic)))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.iter().map(config).collect());
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(timeout_ms);
    header.encode_request(&request)
}

fn encode_delete_topics(
    header: &RequestHeader,
    topic: &str,
    timeout_ms: i32,
) -> Result<ResponseFrame, EncodeError> {
    let names = vec![TopicName(str_bytes(topic))];
    header.encode_request(&DeleteTopicsRequest::default().with_topic_names(names).with_timeout_ms(timeout_ms))
}

fn encode_describe_configs(header: &RequestHeader, topic: &str) -> Result<ResponseFrame, EncodeError> {
    // A null list of keys requests all configs.
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(str_bytes(topic))
        .with_configuration_keys(None);
    header.encode_request(&DescribeConfigsRequest::default().with_resources(vec![resource]))
}

fn decode_describe_configs(mut response: FrameReader) -> Result<DescribedConfigs> {
    let decoded = response.read(|reader| {
        let _throttle_time_ms = reader.i32()?;
        let (mut error, mut configs) = (ErrorCode::None, DescribedConfigs::new());
        for _ in 0..reader.array_length(TOPIC_RESULT_BYTES_MIN)? {
            error = ErrorCode::from_wire(reader.i16()?);
            let (_message, _resource_type, _topic) =
                (reader.nullable_string()?, reader.i8()?, reader.string()?);
            for _ in 0..reader.array_length(CONFIG_BYTES_MIN)? {
                configs.insert(reader.string()?.to_owned(), reader.nullable_string()?.map(str::to_owned));
                let (_read_only, _source, _is_sensitive) = (reader.bool()?, reader.i8()?, reader.bool()?);
                for _ in 0..reader.array_length(CONFIG_BYTES_MIN)? {
                    let _synonym = (reader.string()?, reader.nullable_string()?, reader.i8()?);
                }
            }
        }
        Ok((error, configs))
    });
    match decoded.context("cannot decode the DescribeConfigs response")? {
        (ErrorCode::None, configs) => Ok(configs),
        (ErrorCode::UnknownTopicOrPartition, _) => Ok(DescribedConfigs::new()),
        (error, _) => bail!("{error}"),
    }
}

/// Checks that the response includes the topic and reports no error for it.
fn check_topic_response(mut response: FrameReader, topic: &str, has_message: bool) -> Result<()> {
    let (error, message) =
        decode_response(&mut response, topic, has_message).context("cannot decode the response")?;
    match (error, message) {
        (Some(ErrorCode::None), _) => Ok(()),
        (Some(error), Some(message)) => bail!("{error}: {message}"),
        (Some(error), None) => bail!("{error}"),
        (None, _) => bail!("the broker's response does not include the topic"),
    }
}

/// Returns the error code and error message for a topic in a response. Only CreateTopics responses have a
/// message.
fn decode_response(
    response: &mut FrameReader,
    topic: &str,
    has_message: bool,
) -> Result<(Option<ErrorCode>, Option<String>), WireError> {
    response.read(|reader| {
        let _throttle_time_ms = reader.i32()?;
        let mut found = (None, None);
        for _ in 0..reader.array_length(TOPIC_RESULT_BYTES_MIN)? {
            let name = reader.string()?;
            let error = ErrorCode::from_wire(reader.i16()?);
            let message = if has_message { reader.nullable_string()? } else { None };
            if name == topic {
                found = (Some(error), message.map(str::to_owned));
            }
        }
        Ok(found)
    })
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
    use kafka_protocol::messages::delete_topics_response::DeletableTopicResult;
    use kafka_protocol::messages::describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    };
    use kafka_protocol::messages::{CreateTopicsResponse, DeleteTopicsResponse, DescribeConfigsResponse};
    use kafka_protocol::protocol::{Decodable, Encodable};

    use super::*;

    fn body(api: ApiKey, api_version: i16, encode: impl FnOnce(&RequestHeader) -> ResponseFrame) -> Bytes {
        let client_id = Some(StrBytes::from_static_str("c"));
        let frame = encode(&RequestHeader { api, api_version, correlation_id: 7, client_id });
        // Skip the request header: length, API key, version, correlation id, and a client id of one byte.
        frame.to_contiguous().slice(4 + 2 + 2 + 4 + 2 + 1..)
    }

    fn frame_of(response: &impl Encodable, version: i16) -> FrameReader {
        let mut bytes = BytesMut::new();
        response.encode(&mut bytes, version).unwrap();
        FrameReader::new(bytes, false)
    }

    #[test]
    fn create_topics_encoding_matches_the_reference_codec() {
        let version = CREATE_TOPICS_VERSION;
        let mut bytes = body(ApiKey::CreateTopics, version, |header| {
            encode_create_topics(header, "made", (6, 3), &[TopicConfig::parse("a=1").unwrap()], 5_000)
                .unwrap()
        });
        let request = CreateTopicsRequest::decode(&mut bytes, version).unwrap();
        let topic = &request.topics[0];
        assert_eq!((&**topic.name, topic.num_partitions, topic.replication_factor), ("made", 6, 3));
        let [config] = &topic.configs[..] else { panic!("one config: {topic:?}") };
        assert_eq!((&*config.name, config.value.as_deref()), ("a", Some("1")));
        assert!(!request.validate_only && bytes.is_empty());
        assert_eq!(request.timeout_ms, 5_000);

        let name = || TopicName(StrBytes::from_static_str("made"));
        let good = CreatableTopicResult::default().with_name(name());
        let bad = good
            .clone()
            .with_error_code(ErrorCode::InvalidPartitions.code())
            .with_error_message(Some(StrBytes::from_static_str("too many")));
        let response = |topic| CreateTopicsResponse::default().with_topics(vec![topic]);
        check_topic_response(frame_of(&response(good.clone()), version), "made", true).unwrap();
        assert!(check_topic_response(frame_of(&response(good), version), "other", true).is_err());
        let error =
            check_topic_response(frame_of(&response(bad), version), "made", true).unwrap_err().to_string();
        assert!(error.ends_with(": too many"), "{error}");
    }

    #[test]
    fn describe_configs_encoding_matches_the_reference_codec() {
        let version = DESCRIBE_CONFIGS_VERSION;
        let mut bytes =
            body(ApiKey::DescribeConfigs, version, |header| encode_describe_configs(header, "t").unwrap());
        let request = DescribeConfigsRequest::decode(&mut bytes, version).unwrap();
        let resource = &request.resources[0];
        assert_eq!((resource.resource_type, &*resource.resource_name), (TOPIC_RESOURCE, "t"));
        assert!(resource.configuration_keys.is_none() && bytes.is_empty());

        let config = |name, value: Option<&'static str>| {
            DescribeConfigsResourceResult::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(value.map(StrBytes::from_static_str))
                .with_synonyms(vec![DescribeConfigsSynonym::default()])
        };
        let decoded = |error: ErrorCode| {
            let configs = vec![config("a", Some("1")), config("b", None)];
            let result = DescribeConfigsResult::default().with_error_code(error.code()).with_configs(configs);
            decode_describe_configs(frame_of(
                &DescribeConfigsResponse::default().with_results(vec![result]),
                version,
            ))
        };
        let expected =
            DescribedConfigs::from([("a".to_owned(), Some("1".to_owned())), ("b".to_owned(), None)]);
        assert_eq!(decoded(ErrorCode::None).unwrap(), expected);
        assert!(decoded(ErrorCode::UnknownTopicOrPartition).unwrap().is_empty());
        decoded(ErrorCode::TopicAuthorizationFailed).unwrap_err();
    }

    #[test]
    fn delete_topics_encoding_matches_the_reference_codec() {
        let version = DELETE_TOPICS_VERSION;
        let mut bytes = body(ApiKey::DeleteTopics, version, |header| {
            encode_delete_topics(header, "gone", 5_000).unwrap()
        });
        let request = DeleteTopicsRequest::decode(&mut bytes, version).unwrap();
        assert_eq!((&**request.topic_names[0], request.timeout_ms, bytes.len()), ("gone", 5_000, 0));

        let topic =
            DeletableTopicResult::default().with_name(Some(TopicName(StrBytes::from_static_str("gone"))));
        let bad = topic.clone().with_error_code(ErrorCode::UnknownTopicOrPartition.code());
        let response = |topic| DeleteTopicsResponse::default().with_responses(vec![topic]);
        check_topic_response(frame_of(&response(topic), version), "gone", false).unwrap();
        check_topic_response(frame_of(&response(bad), version), "gone", false).unwrap_err();
    }
}
