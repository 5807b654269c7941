//! Sends requests to a consumer group's coordinator, and rediscovers the coordinator when it moves.

use std::thread::sleep;
use std::time::{Duration, Instant};

use chronik_net_codec::ApiKey;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    FindCoordinatorRequest, FindCoordinatorResponse, GroupId, OffsetCommitRequest, OffsetCommitResponse,
    OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, Message, StrBytes};

use crate::Error;
use crate::brokers::{Brokers, RETRY_BACKOFF};
use crate::error::error_text;
use crate::requests::topic_name;
use crate::transport::is_permission_denied;

/// Maximum time to wait for a group to have a coordinator.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A partition of a topic.
pub type TopicPartition = (String, i32);

/// A client for one group's coordinator.
pub struct Coordinator {
    /// The id of the group.
    pub group: GroupId,
    node: Option<i32>,
}

impl Coordinator {
    /// Creates a client for this group. It looks up the coordinator on the first request.
    pub fn new(group: &str) -> Self {
        Self { group: group_id(group), node: None }
    }

    /// Sends a request to the coordinator. `error_code_of` extracts the response's error code. The request is retried
    /// if the code shows that the node is not the coordinator or is still loading.
    pub fn send<A: Encodable + Message, B: Decodable>(
        &mut self,
        brokers: &mut Brokers,
        api: ApiKey,
        request: &A,
        error_code_of: impl Fn(&B) -> i16,
    ) -> Result<B, Error> {
        let started_at = Instant::now();
        loop {
            let reason = match self.find_coordinator(brokers)? {
                Ok(node) => match brokers.send::<A, B>(node, api, request) {
                    Ok(response) => match ResponseError::try_from_code(error_code_of(&response)) {
                        Some(
                            error @ (ResponseError::NotCoordinator
                            | ResponseError::CoordinatorNotAvailable
                            | ResponseError::CoordinatorLoadInProgress),
                        ) => error_text(error.code(), None),
                        _ => return Ok(response),
                    },
                    Err(error) if is_permission_denied(&error) => {
                        return Err(Error::Refused(error.to_string()));
                    }
                    Err(error) => error.to_string(),
                },
                Err(reason) => reason,
            };
            self.node = None;
            if started_at.elapsed() >= TIMEOUT {
                return Err(Error::NotInTime(format!(
                    "the coordinator of group '{}' does not respond: {reason}",
                    self.group.as_str()
                )));
            }
            sleep(RETRY_BACKOFF);
        }
    }

    /// Returns the coordinator's node id, or the reason why there is currently none.
    fn find_coordinator(&mut self, brokers: &mut Brokers) -> Result<Result<i32, String>, Error> {
        if let Some(node) = self.node {
            return Ok(Ok(node));
        }
        let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![self.group.0.clone()]);
        let response: FindCoordinatorResponse = brokers.client.send(ApiKey::FindCoordinator, &request)?;
        let Some(row) = response.coordinators.first() else {
            return Ok(Err("the response names no coordinator".to_owned()));
        };
        match ResponseError::try_from_code(row.error_code) {
            None => {
                brokers.add_address(row.node_id.0, &format!("{}:{}", row.host.as_str(), row.port));
                self.node = Some(row.node_id.0);
                Ok(Ok(row.node_id.0))
            }
            Some(error) if error.is_retriable() => {
                Ok(Err(error_text(row.error_code, row.error_message.as_ref())))
            }
            Some(_) => {
                let reason = error_text(row.error_code, row.error_message.as_ref());
                Err(Error::Refused(format!("group '{}': {reason}", self.group.as_str())))
            }
        }
    }

    /// All offsets that the group has committed.
    pub fn committed(&mut self, brokers: &mut Brokers) -> Result<Vec<(TopicPartition, i64)>, Error> {
        let request_group = OffsetFetchRequestGroup::default()
            .with_group_id(self.group.clone())
            .with_member_epoch(-1)
            .with_topics(None);
        let request = OffsetFetchRequest::default().with_groups(vec![request_group]);
        let error_code_of =
            |response: &OffsetFetchResponse| response.groups.first().map_or(0, |group| group.error_code);
        let response: OffsetFetchResponse =
            self.send(brokers, ApiKey::OffsetFetch, &request, error_code_of)?;
        let error_code = error_code_of(&response);
        if error_code != 0 && error_code != ResponseError::GroupIdNotFound.code() {
            return Err(Error::Refused(format!(
                "group '{}': {}",
                self.group.as_str(),
                error_text(error_code, None)
            )));
        }
        let mut offsets = Vec::new();
        for topic in response.groups.iter().flat_map(|group| &group.topics) {
            let rows = topic.partitions.iter().filter(|row| row.committed_offset >= 0);
            offsets.extend(
                rows.map(|row| ((topic.name.to_string(), row.partition_index), row.committed_offset)),
            );
        }
        offsets.sort();
        Ok(offsets)
    }

    /// Commits offsets with this member id and generation; use ("", −1) for an empty group. Returns the first
    /// error.
    pub fn commit(
        &mut self,
        brokers: &mut Brokers,
        member: (&StrBytes, i32),
        offsets: &[(TopicPartition, i64)],
    ) -> Result<Option<ResponseError>, Error> {
        let offsets = offsets.iter().map(|(partition, offset)| (partition.clone(), *offset, String::new()));
        self.commit_with_metadata(brokers, member, &offsets.collect::<Vec<_>>())
    }

    /// Like [`Self::commit`], with the metadata of each offset.
    pub fn commit_with_metadata(
        &mut self,
        brokers: &mut Brokers,
        (member, generation): (&StrBytes, i32),
        offsets: &[(TopicPartition, i64, String)],
    ) -> Result<Option<ResponseError>, Error> {
        let mut topics: Vec<OffsetCommitRequestTopic> = Vec::new();
        for ((topic, index), offset, metadata) in offsets {
            let row = OffsetCommitRequestPartition::default()
                .with_partition_index(*index)
                .with_committed_offset(*offset)
                .with_committed_leader_epoch(-1)
                .with_committed_metadata(Some(metadata.clone().into()));
            match topics.last_mut().filter(|last| last.name.as_str() == topic) {
                Some(last) => last.partitions.push(row),
                None => topics.push(
                    OffsetCommitRequestTopic::default()
                        .with_name(topic_name(topic))
                        .with_partitions(vec![row]),
                ),
            }
        }
        let request = OffsetCommitRequest::default()
            .with_group_id(self.group.clone())
            .with_member_id(member.clone())
            .with_generation_id_or_member_epoch(generation)
            .with_topics(topics);
        let code = |response: &OffsetCommitResponse| {
            let rows = response.topics.iter().flat_map(|topic| &topic.partitions);
            rows.map(|row| row.error_code).find(|code| *code != 0).unwrap_or(0)
        };
        let response: OffsetCommitResponse = self.send(brokers, ApiKey::OffsetCommit, &request, code)?;
        Ok(ResponseError::try_from_code(code(&response)))
    }
}

/// Converts a group id to the type that requests use.
pub fn group_id(group: &str) -> GroupId {
    GroupId(StrBytes::from_string(group.to_owned()))
}
