//! Tests that large Metadata responses are built one at a time, and that a small one waits for none of them.

use bytes::BytesMut;
use chronik_net::codec::{ApiKey, MetadataRequest, MetadataRequestTopic};
use chronik_net::rt::event::oneshot;
use futures_lite::future::{block_on, poll_once};

use super::rig::{Harness, header};
use super::*;
use crate::handlers::dispatch::{DispatchResult, dispatch};
use crate::security::NodeSecurity;

#[test]
fn only_requests_for_all_topics_or_many_partitions_wait_for_an_earlier_large_one() {
    let mut fixture = MetadataFixture::new();
    fixture.create_topic(1, "small", 2);
    fixture.create_topic(2, "large", 1_024);
    let mut harness = Harness::with_security(fixture, NodeSecurity::new(BTreeMap::new(), None, None));
    for (name, waits) in [(Some("small"), false), (Some("large"), true), (None, true)] {
        let (_earlier_request, end) = oneshot();
        harness.context.last_large_metadata.replace(Some(end));
        let topic = name.map(|name| MetadataRequestTopic { topic_id: Uuid::nil(), name: Some(text(name)) });
        let request =
            MetadataRequest { topics: topic.map(|topic| vec![topic]), ..MetadataRequest::default() };
        let frame =
            BytesMut::from(&request.encode(&header(ApiKey::Metadata, 8)).unwrap().to_contiguous()[4..]);
        let started = dispatch(&harness.context, &mut harness.connection, frame, || unreachable!());
        let DispatchResult::Later(response) = started else { panic!("Metadata is handled in a task") };
        assert_eq!(block_on(poll_once(response)).is_none(), waits, "{name:?}");
    }
}
