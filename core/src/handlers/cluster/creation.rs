//! Creates many topics in chunks. The next chunk is requested once the topics of the previous chunk exist and
//! either have leaders or will not get any soon.
//!
//! Without chunks, planning and applying a thousand topics at once can block shard 0 of every node. When CPU
//! is scarce, this takes longer than the other nodes wait for a heartbeat. The active controller then loses
//! its leadership, and its successor starts over. With chunks, each step is short, and new Raft groups are
//! created no faster than the nodes can elect their leaders.
//!
//! Each chunk is a separate controller request with its own id (core/docs/safety.md, rule 21), so none is
//! executed twice. To the client, it still behaves as a single request. All entries with a duplicate name are
//! rejected together. A request that exceeds a limit is sent unsplit, so that it is rejected as a whole.

use std::collections::BTreeMap;
use std::rc::Rc;

use chronik_net::codec::messages::create_topics_request::CreatableTopic;
use chronik_net::codec::messages::create_topics_response::CreatableTopicResult;
use chronik_net::codec::messages::{CreateTopicsRequest, CreateTopicsResponse};
use chronik_net::rt::clock;
use kafka_protocol::ResponseError;

use super::metadata_changes::send_to_controller;
use crate::config::broker::BrokerConfig;
use crate::handlers::context::HandlerContext;
use crate::handlers::quotas::QuotaMeter;
use crate::metadata::controller::topics::partitions_of;
use crate::metadata::controller::{REQUEST_CONFIG_BYTES_MAX, REQUEST_PARTITIONS_MAX};
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// Maximum number of partitions per chunk, unless a single topic has more. Planning a chunk takes a few
/// milliseconds in a debug build.
const CHUNK_PARTITIONS_MAX: usize = 64;

/// First version whose clients know THROTTLING_QUOTA_EXCEEDED (KIP-599).
const QUOTA_EXCEEDED_MIN_VERSION: i16 = 6;

/// Handles a CreateTopics request.
pub(crate) async fn create_topics(
    context: &Rc<HandlerContext>,
    request: CreateTopicsRequest,
    version: i16,
    meter: &QuotaMeter,
) -> CreateTopicsResponse {
    let timeout_ms = u32::try_from(request.timeout_ms).unwrap_or(0);
    let deadline_ms = clock::monotonic_ms() + u64::from(timeout_ms);
    let chunks = split_into_chunks(request, &context.router.snapshot().config);
    let mut response = CreateTopicsResponse::default();
    for chunk in chunks {
        // If no time is left, the chunk is rejected and none of its topics are created.
        let controller_request = ControllerRequest::CreateTopics(chunk.clone());
        let controller_request =
            meter.with_mutation_quota(controller_request, version >= QUOTA_EXCEEDED_MIN_VERSION);
        match send_to_controller(context, controller_request, remaining_ms(deadline_ms)).await {
            ControllerReply::CreateTopics(created) => {
                response.throttle_time_ms = response.throttle_time_ms.max(created.throttle_time_ms);
                response.topics.extend(created.topics);
            }
            ControllerReply::Refused(code, _) => response.topics.extend(error_rows(&chunk, code)),
            _ => response.topics.extend(error_rows(&chunk, ResponseError::NotController)),
        }
    }
    response
}

/// Auto-creates missing topics that a client has named. Returns the topics that cannot be created, with their
/// errors.
pub(crate) async fn auto_create(
    context: &Rc<HandlerContext>,
    names: &[String],
    timeout_ms: u32,
) -> Vec<(String, ResponseError)> {
    let deadline_ms = clock::monotonic_ms() + u64::from(timeout_ms);
    let partitions = usize::try_from(context.router.snapshot().config.num_partitions).unwrap_or(1).max(1);
    let mut failed = Vec::new();
    // If a topic is not created in time, the client requests it again.
    for chunk in names.chunks((CHUNK_PARTITIONS_MAX / partitions).max(1)) {
        let left_ms = remaining_ms(deadline_ms);
        if left_ms == 0 {
            break;
        }
        if let ControllerReply::AutoCreate(rows) =
            send_to_controller(context, ControllerRequest::AutoCreate(chunk.to_vec()), left_ms).await
        {
            failed.extend(rows);
        }
    }
    failed
}

/// Returns the milliseconds left until the deadline.
fn remaining_ms(deadline_ms: u64) -> u32 {
    u32::try_from(deadline_ms.saturating_sub(clock::monotonic_ms())).unwrap_or(u32::MAX)
}

/// Returns a result with the given error for each topic in the request.
pub(crate) fn error_rows(request: &CreateTopicsRequest, code: ResponseError) -> Vec<CreatableTopicResult> {
    let row = |topic: &CreatableTopic| {
        CreatableTopicResult::default().with_name(topic.name.clone()).with_error_code(code.code())
    };
    request.topics.iter().map(row).collect()
}

/// Splits a request into chunks. Returns a single chunk if splitting would not help, or if the request must
/// be validated as a whole.
fn split_into_chunks(mut request: CreateTopicsRequest, config: &BrokerConfig) -> Vec<CreateTopicsRequest> {
    let partitions = |topic: &CreatableTopic| partitions_of(topic, config);
    let partition_count = request.topics.iter().map(partitions).fold(0, usize::saturating_add);
    let values = request.topics.iter().flat_map(|topic| &topic.configs).flat_map(|config| &config.value);
    let config_bytes: usize = values.map(|value| value.len()).sum();
    let must_stay_unsplit = request.validate_only
        || request.timeout_ms <= 0
        || partition_count <= CHUNK_PARTITIONS_MAX
        || partition_count > REQUEST_PARTITIONS_MAX
        || config_bytes > REQUEST_CONFIG_BYTES_MAX;
    if must_stay_unsplit {
        return vec![request];
    }
    let mut counts = BTreeMap::new();
    request.topics.iter().for_each(|topic| *counts.entry(topic.name.clone()).or_insert(0) += 1);
    let topics = std::mem::take(&mut request.topics);
    let (unique_topics, duplicate_topics): (Vec<_>, Vec<_>) =
        topics.into_iter().partition(|topic| counts[&topic.name] == 1);
    let mut chunks: Vec<Vec<CreatableTopic>> = Vec::new();
    let mut capacity = 0;
    for topic in unique_topics {
        let needed = partitions(&topic).max(1);
        match chunks.last_mut().filter(|_| needed <= capacity) {
            Some(chunk) => chunk.push(topic),
            None => {
                capacity = CHUNK_PARTITIONS_MAX;
                chunks.push(vec![topic]);
            }
        }
        capacity = capacity.saturating_sub(needed);
    }
    chunks.extend((!duplicate_topics.is_empty()).then_some(duplicate_topics));
    chunks.into_iter().map(|topics| request.clone().with_topics(topics)).collect()
}

#[cfg(test)]
mod tests {
    use chronik_net::codec::StrBytes;
    use chronik_net::codec::messages::TopicName;
    use chronik_net::codec::messages::create_topics_request::CreatableTopicConfig;

    use super::*;
    use crate::config::layers::BrokerLayers;

    fn topic(name: &str, partitions: i32) -> CreatableTopic {
        let name = TopicName(StrBytes::from_string(name.to_owned()));
        CreatableTopic::default().with_name(name).with_num_partitions(partitions)
    }

    fn request(topics: Vec<CreatableTopic>) -> CreateTopicsRequest {
        CreateTopicsRequest::default().with_topics(topics).with_timeout_ms(30_000)
    }

    fn chunk_topic_names(request: CreateTopicsRequest) -> Vec<Vec<String>> {
        let names = |chunk: &CreateTopicsRequest| {
            assert_eq!(chunk.timeout_ms, 30_000);
            chunk.topics.iter().map(|topic| topic.name.to_string()).collect()
        };
        split_into_chunks(request, &BrokerConfig::resolve(&BrokerLayers::default()))
            .iter()
            .map(names)
            .collect()
    }

    #[test]
    fn splits_only_large_requests_and_keeps_their_order() {
        let many = |count: usize| request((0..count).map(|n| topic(&format!("t{n:04}"), 1)).collect());
        assert_eq!(chunk_topic_names(many(64)).len(), 1);
        let chunks = chunk_topic_names(many(1_000));
        assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK_PARTITIONS_MAX));
        assert_eq!(chunks.len(), 16);
        let names: Vec<String> = chunks.concat();
        assert_eq!(names.len(), 1_000);
        assert!(names.is_sorted());
    }

    #[test]
    fn large_topics_get_their_own_chunk_and_duplicate_names_stay_together() {
        let topics = vec![
            topic("a", 100),
            topic("twice", 1),
            topic("b", 40),
            topic("c", 24),
            topic("d", -1),
            topic("twice", 1),
        ];
        assert_eq!(
            chunk_topic_names(request(topics)),
            [vec!["a"], vec!["b", "c"], vec!["d"], vec!["twice", "twice"]]
        );
    }

    #[test]
    fn does_not_split_requests_that_must_be_validated_as_a_whole() {
        let many = |partitions: i32| request(vec![topic("a", partitions), topic("b", partitions)]);
        assert_eq!(chunk_topic_names(many(50)).len(), 2);
        assert_eq!(
            chunk_topic_names(many(5_001)).len(),
            1,
            "a request over the partition limit must not be split"
        );
        assert_eq!(chunk_topic_names(many(50).with_validate_only(true)).len(), 1);
        let long = StrBytes::from_string("x".repeat(REQUEST_CONFIG_BYTES_MAX / 2 + 1));
        let mut large = many(50);
        large.topics.iter_mut().for_each(|topic| {
            topic.configs = vec![CreatableTopicConfig::default().with_value(Some(long.clone()))];
        });
        assert_eq!(
            chunk_topic_names(large).len(),
            1,
            "a request over the config size limit must not be split"
        );
    }
}
