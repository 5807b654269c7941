//! `store take-over`: clears the cluster-wide config `store.read.only`, which `cluster recover` sets. Runs on the main
//! thread, as a Kafka client.

use chronik_core_cli::cluster::{Failure, Outcome, access};
use chronik_core_cli::store_view::StoreView;
use chronik_net::codec::ApiKey;
use chronik_net_client::error::error_text;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use serde_json::json;

use super::bucket::store_of;
use crate::config::cli::ClientArgs;
use crate::config::tiering::READ_ONLY;

/// The resource type of broker configs. Without a name, the resource is the whole cluster.
const BROKER_RESOURCE: i8 = 4;

pub(super) fn run(client: &ClientArgs) -> Result<Outcome, Failure> {
    let mut brokers = access::connect(client)?;
    let store = store_of(&StoreView::read(&mut brokers, Some(&[]))?)?.clone();
    let config = AlterableConfig::default().with_name(READ_ONLY.into()).with_value(Some("false".into()));
    let resource =
        AlterConfigsResource::default().with_resource_type(BROKER_RESOURCE).with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        brokers.client.send(ApiKey::IncrementalAlterConfigs, &request)?;
    if let Some(row) = response.responses.iter().find(|row| row.error_code != 0) {
        return Err(Failure::Refused(format!(
            "cannot change {READ_ONLY}: {}",
            error_text(row.error_code, row.error_message.as_ref())
        )));
    }
    let text = format!(
        "{READ_ONLY} is now false; `cluster health` warns if another cluster still owns the objects in {}\n",
        store.url
    );
    Ok(Outcome::success(
        text,
        json!({ "store": store.url, "cluster_id": store.cluster_id, "read_only": false }),
    ))
}
