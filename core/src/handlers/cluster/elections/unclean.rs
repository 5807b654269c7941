//! The unclean election of ElectLeaders, which is the recovery of partitions that have lost their majority
//! (core/docs/safety.md, rule 27). The active controller decides which of the requested partitions need it.

use std::collections::BTreeMap;
use std::rc::Rc;

use chronik_core_health::recovery::{PartitionRecovery, RecoveryRequest, RecoveryRun};
use chronik_net::codec::messages::UpdateFeaturesRequest;
use chronik_net::codec::tags;
use kafka_protocol::ResponseError;

use super::Row;
use crate::handlers::cluster::metadata_changes::send_to_controller;
use crate::handlers::context::HandlerContext;
use crate::shard::controller::{ControllerReply, ControllerRequest};

/// The version of UpdateFeatures in which the request travels to the active controller.
const UPDATE_FEATURES_VERSION: i16 = 1;

type Failure = (ResponseError, String);

/// Recovers the partitions of the rows that are marked as needing no election, and updates those rows.
pub(super) async fn elect(context: &Rc<HandlerContext>, rows: &mut [Row], is_for_all: bool, timeout_ms: u32) {
    let named = rows.iter().filter(|row| !is_for_all && row.needs_no_election());
    let partitions: Vec<_> = named.map(|row| (row.topic.to_string(), Some(row.index))).collect();
    // An empty list would select every partition.
    if partitions.is_empty() && !is_for_all {
        return;
    }
    let mut run = RecoveryRun::new(RecoveryRequest {
        partitions,
        accepts_loss: true,
        is_unclean_election: true,
        ..RecoveryRequest::default()
    });
    let mut failure = None;
    while let Some(request) = run.next_request().filter(|_| failure.is_none()) {
        match send(context, &request, timeout_ms).await {
            Ok(results) => run.on_response(results),
            Err(error) => failure = Some(error),
        }
    }
    apply_results(rows, &run.results, failure.as_ref());
    // The controller leaves out the partitions that have enough replicas on nodes that are up.
    let snapshot = context.router.snapshot();
    for row in rows.iter_mut().filter(|row| row.needs_no_election()) {
        let view = snapshot.topic(&row.topic).and_then(|topic| topic.partition(row.index));
        if view.is_some_and(|view| {
            snapshot.acting_leader(view).is_none_or(|leader| snapshot.is_down(leader.node))
        }) {
            let message = "The partition has no leader, although enough of its replicas are up. See `chronik-server cluster health`.";
            row.error = Some((ResponseError::EligibleLeadersNotAvailable, message.to_owned()));
        }
    }
}

async fn send(
    context: &Rc<HandlerContext>,
    request: &RecoveryRequest,
    timeout_ms: u32,
) -> Result<Vec<PartitionRecovery>, Failure> {
    let unavailable = |reason: &str| (ResponseError::EligibleLeadersNotAvailable, reason.to_owned());
    let json = serde_json::to_vec(request).map_err(|error| unavailable(&error.to_string()))?;
    let request = UpdateFeaturesRequest::default().with_unknown_tagged_field(tags::RECOVERY, json.into());
    let request = ControllerRequest::UpdateFeatures(request, UPDATE_FEATURES_VERSION);
    match send_to_controller(context, request, timeout_ms).await {
        ControllerReply::UpdateFeatures(response) if response.error_code != 0 => {
            let code = ResponseError::try_from_code(response.error_code).filter(ResponseError::is_retriable);
            let (fallback, reason) = unavailable(response.error_message.as_deref().unwrap_or_default());
            Err((code.unwrap_or(fallback), reason))
        }
        ControllerReply::UpdateFeatures(response) => (response.unknown_tagged_fields.get(&tags::RECOVERY))
            .and_then(|json| serde_json::from_slice(json).ok())
            .ok_or_else(|| {
                unavailable("An unclean election needs a newer version on the active controller.")
            }),
        ControllerReply::Refused(code, reason) => Err((code, reason)),
        _ => Err((ResponseError::NotController, "The cluster has no active controller.".to_owned())),
    }
}

/// After a `failure`, it is unknown whether a partition without a result needs an election.
pub(super) fn apply_results(rows: &mut [Row], results: &[PartitionRecovery], failure: Option<&Failure>) {
    let results: BTreeMap<(&str, i32), &PartitionRecovery> =
        results.iter().map(|result| ((&*result.topic, result.partition), result)).collect();
    let blocked = |reason: &String| {
        let message =
            format!("No replica can be elected ({reason}). See `chronik-server cluster recover-partitions`.");
        (ResponseError::EligibleLeadersNotAvailable, message)
    };
    for row in rows.iter_mut().filter(|row| row.needs_no_election()) {
        match (results.get(&(&**row.topic, row.index)), failure) {
            (Some(result), _) => row.error = result.reason.as_ref().map(blocked),
            (None, Some(failure)) => row.error = Some(failure.clone()),
            (None, None) => {}
        }
    }
}
