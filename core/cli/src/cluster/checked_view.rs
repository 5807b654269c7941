//! A [`View`] together with what it may lack: recent changes, and the topics that the user may not describe.
//!
//! Invariant: a command concludes that nothing is left to do only from a view that is current and complete.

use std::collections::BTreeMap;

use chronik_net_client::client::Client;
use chronik_net_client::client::current_node::{has_checked, is_current};
use chronik_net_client::requests::{all_acls, all_topics, topic_name};
use chronik_net_codec::{ApiKey, tags};
use chronik_security::acl::ResourceType;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{DescribeAclsResponse, MetadataResponse};

use super::Failure;
use super::view::{View, cluster_request};

/// Says that no node has caught up with the active controller.
pub(crate) const OUTDATED_MESSAGE: &str =
    "no node that responds reaches an active controller, so the metadata may be outdated";

/// How a user gets to see all topics.
pub(super) const DESCRIBE_TOPICS_HINT: &str = "a super user can allow it: chronik-server acl add --allow-principal \
    User:NAME --operation Describe --topic '*'";

/// A topic name that only the ACLs for all topics match.
const UNUSED_TOPIC: &str = "-.-";

/// The view of a node whose metadata is current, if there is one.
pub(crate) struct CheckedView {
    pub(super) view: View,
    /// Whether the view has every change that was acknowledged before it was read.
    pub(crate) is_current: bool,
    /// By node, the number of replicas that the view lacks because of ACLs. No entry is 0. `None` if only nodes of an older
    /// version respond, which do not count them.
    pub(super) hidden_replicas: Option<BTreeMap<i32, usize>>,
}

impl CheckedView {
    /// Queries the cluster, and leaves the client connected to the node that responded.
    pub(crate) fn read(client: &mut Client) -> Result<Self, Failure> {
        match Self::read_once(client)? {
            // A node that stops or has fenced itself serves only the first requests, and its successor is unchecked.
            (_, true) => Ok(Self::read_once(client)?.0),
            (checked, false) => Ok(checked),
        }
    }

    /// Also returns whether the client failed over to another node after the check.
    fn read_once(client: &mut Client) -> Result<(Self, bool), Failure> {
        let Some(cluster) = client.describe_on_current_node(&cluster_request())? else {
            return Err(Failure::Refused("the broker does not support DescribeCluster".to_owned()));
        };
        let checked_address = client.connected_address().map(str::to_owned);
        let view = View::read_rest(client, &cluster)?;
        let hidden_replicas = cluster.brokers.iter().filter_map(|broker| {
            let count = broker.unknown_tagged_fields.get(&tags::CURRENT_METADATA)?.first_chunk()?;
            Some((broker.broker_id.0, u32::from_be_bytes(*count) as usize))
        });
        let has_failed_over = client.connected_address() != checked_address.as_deref();
        let checked = Self {
            is_current: is_current(&cluster)
                && !has_failed_over
                // An older version does not check its metadata, but describes the quorum only through the controller.
                && (view.quorum_error.is_none() || view.is_denied),
            hidden_replicas: has_checked(&cluster).then(|| hidden_replicas.collect()),
            view,
        };
        Ok((checked, has_failed_over))
    }

    /// Returns a warning if the view lacks replicas.
    pub(super) fn hidden_warning(&self) -> Option<String> {
        let count: usize = self.hidden_replicas.as_ref()?.values().sum();
        (count > 0).then(|| {
            format!(
                "the partitions of {count} replica(s) are left out, because this user may not describe their \
                 topics; {DESCRIBE_TOPICS_HINT}"
            )
        })
    }
}

/// Returns whether ACLs may hide topics from the user, for a cluster that does not count hidden replicas.
pub(super) fn may_lack_topics(client: &mut Client) -> Result<bool, Failure> {
    let acls: DescribeAclsResponse = client.send(ApiKey::DescribeAcls, &all_acls())?;
    if acls.error_code == ResponseError::SecurityDisabled.code() {
        return Ok(false);
    }
    // A user may describe every topic if that holds for each ACL's name, for a longer name, which only its prefixes match,
    // and for a name that no ACL has.
    let resources = acls.resources.iter().filter(|one| one.resource_type == ResourceType::Topic.code());
    let names = resources.map(|one| one.resource_name.as_str()).filter(|name| *name != "*");
    let topics = names
        .flat_map(|name| [name.to_owned(), format!("{name}{UNUSED_TOPIC}")])
        .chain([UNUSED_TOPIC.to_owned()])
        .map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(&name))));
    let request = all_topics().with_topics(Some(topics.collect()));
    let metadata: MetadataResponse = client.send(ApiKey::Metadata, &request)?;
    Ok(metadata.topics.iter().any(|topic| topic.error_code == ResponseError::TopicAuthorizationFailed.code()))
}
