//! Warns when `cluster drain --shrink` takes a topic below its `min.insync.replicas`. That minimum is capped at the number of
//! replicas, so writes go on with fewer copies than the topic asks for.

use std::collections::BTreeMap;

use chronik_net_client::client::Client;
use chronik_net_codec::ApiKey;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, DescribeConfigsResponse};
use kafka_protocol::protocol::StrBytes;

use crate::cluster::plan::Move;
use crate::cluster::print_warning;
use crate::cluster::view::View;
use crate::topic::view::TOPIC_RESOURCE;

const MIN_ISR: &str = "min.insync.replicas";

/// The lowest replica count for which each topic has been checked.
#[derive(Default)]
pub(super) struct ShrinkWarnings(BTreeMap<String, usize>);

impl ShrinkWarnings {
    /// Prints the warnings for these moves that have not been printed yet.
    pub(super) fn print(&mut self, client: &mut Client, view: &View, moves: &[Move]) {
        for one in moves.iter().filter(|one| one.shrunk_partition(view).is_some()) {
            let (topic, count) = (&one.topic, one.replicas.len());
            if self.0.get(topic).is_some_and(|checked| *checked <= count) {
                continue;
            }
            self.0.insert(topic.clone(), count);
            match min_isr(client, topic) {
                Some(minimum) if minimum <= count => {}
                Some(minimum) => print_warning(&format!(
                    "topic {topic} keeps {count} replica(s), fewer than its {MIN_ISR} of {minimum}: acks=all then waits only for those"
                )),
                None => print_warning(&format!(
                    "topic {topic} keeps {count} replica(s), which may be too few: its {MIN_ISR} cannot be read"
                )),
            }
        }
    }
}

fn min_isr(client: &mut Client, topic: &str) -> Option<usize> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(StrBytes::from_string(topic.to_owned()))
        .with_configuration_keys(Some(vec![StrBytes::from_static_str(MIN_ISR)]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let response: DescribeConfigsResponse = client.send(ApiKey::DescribeConfigs, &request).ok()?;
    response.results.first()?.configs.first()?.value.as_ref()?.parse().ok()
}
