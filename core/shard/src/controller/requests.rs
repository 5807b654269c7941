//! Turns a request to the active controller into a plan.

use chronik_core_metadata::command::RequestId;
use chronik_core_metadata::controller::mutation_quota::MutationQuota;
use chronik_core_metadata::controller::{Plan, PlanContext};
use chronik_core_metadata::state::Broker;
use chronik_net_codec::messages::UpdateFeaturesResponse;
use chronik_net_codec::peer_protocol::{MIRRORS_FROM, REGISTRY_FROM};
use chronik_net_codec::tags;
use chronik_wal::types::NodeId;
use kafka_protocol::ResponseError;

use super::deletions::warn_of_unreachable_nodes;
use super::proposals::PlanRequester;
use super::{ControllerHost, ControllerReply, ControllerRequest, random_uuid};
use crate::context::ShardContext;
use crate::metrics::limits::Limit;

/// A node counts as alive for this long after its last message. During that time, no node with the same id
/// and another data directory can register.
const LIVENESS_TIMEOUT_MS: u64 = 6_000;

impl ControllerHost {
    /// Plans a request. This node must be the active controller.
    pub(crate) fn plan_request(
        &mut self,
        context: &mut ShardContext,
        requester: PlanRequester,
        id: RequestId,
        request: &ControllerRequest,
        timeout_ms: u32,
    ) {
        if self.plans.values().any(|plan| plan.has_remote_requester() && plan.requester == requester)
            || self.has_inspection_for(requester)
            || self.held_deletions.iter().any(|held| held.requester == requester)
        {
            // This is a duplicate of a pending request.
            return;
        }
        if let PlanRequester::Node { node, request_id } = requester
            && let Some(body) = self.response_cache.find(node, request_id, context.now.mono_ms)
        {
            return self.send_response(context, node, request_id, body);
        }
        if request.is_read_barrier() && self.try_hold_read_barrier(requester)
            || self.try_hold_deletion(context, (requester, id), request, timeout_ms)
        {
            return;
        }
        match request {
            ControllerRequest::DescribeQuorum(request) => {
                let response = ControllerReply::DescribeQuorum(self.describe_quorum(context, request));
                self.reply_without_change(context, requester, response, timeout_ms)
            }
            ControllerRequest::UpdateFeatures(request, _)
                if request.unknown_tagged_fields.contains_key(&tags::RECOVERY) =>
            {
                self.begin_recovery(
                    context,
                    (requester, id),
                    &request.unknown_tagged_fields[&tags::RECOVERY],
                    timeout_ms,
                )
            }
            ControllerRequest::Register(node, broker)
                if self.is_takeover(*node, broker)
                    && self.registration_error(*node, broker, context.now.mono_ms).is_none() =>
            {
                self.begin_takeover(context, (requester, id), (*node, broker), timeout_ms)
            }
            _ => self.plan_and_submit(context, requester, id, request, timeout_ms),
        }
    }

    /// Plans a request that needs nothing more from other nodes.
    pub(super) fn plan_and_submit(
        &mut self,
        context: &mut ShardContext,
        requester: PlanRequester,
        id: RequestId,
        request: &ControllerRequest,
        timeout_ms: u32,
    ) {
        if let ControllerRequest::Register(node, broker) = request
            && let Some(rejection) = self.removed_voter_error(context, *node, broker)
        {
            return self.reply_without_change(context, requester, rejection, timeout_ms);
        }
        let now_ms = context.now.mono_ms;
        let all_support = |version| {
            self.state.brokers().keys().all(|node| {
                *node == context.node
                    || (context.nodes_up.contains(node)
                        && !context.has_protocol_version_below(*node, version))
            })
        };
        let support = [MIRRORS_FROM, REGISTRY_FROM].map(all_support);
        if let Some(controller) = &mut self.controller {
            // A node is fenced only after some seconds, also one that died long before this node started.
            let awaits_fencing = |node: &NodeId| {
                *node != context.node
                    && !context.nodes_up.contains(node)
                    && !context.snapshot.fenced.contains(node)
            };
            controller.set_unfit_nodes(
                context.unfit_nodes().chain(context.snapshot.brokers.keys().copied().filter(awaits_fencing)),
            );
        }
        let previous_controller = self.controller.clone();
        let Some(mut plan) = self.plan(request, id, now_ms, support) else { return };
        context.record_limit_hit(Limit::MutationQuotas, self.mutation_quota_buckets.take_evicted());
        if let Some(limit) = self.exceeded_limit(context, &plan.commands) {
            context.record_limit_hit(limit, 1);
            self.controller = previous_controller;
            (plan.commands, plan.awaited) = (Vec::new(), Vec::new());
            plan.response.fail(ResponseError::PolicyViolation);
        } else if let ControllerReply::DeleteTopics(response) = &mut plan.response
            && let Some(previous) = &previous_controller
        {
            warn_of_unreachable_nodes(context, previous.speculative_state(), response);
        }
        self.submit_plan(context, requester, plan, timeout_ms);
    }

    fn plan(
        &mut self,
        request: &ControllerRequest,
        id: RequestId,
        now_ms: u64,
        [supports_mirrors, supports_registry]: [bool; 2],
    ) -> Option<Plan<ControllerReply>> {
        if let ControllerRequest::Register(node, broker) = request
            && let Some(rejection) = self.registration_error(*node, broker, now_ms)
        {
            return Some(Plan { commands: Vec::new(), response: rejection, awaited: Vec::new() });
        }
        let controller = self.controller.as_mut()?;
        let snapshot = self.builder.current();
        let random = &mut || random_uuid(&mut self.random);
        let (mutator, request) = request.parts();
        let quotas = &self.state.security().quotas;
        let quota = mutator
            .and_then(|client| MutationQuota::find(quotas, &mut self.mutation_quota_buckets, client, now_ms));
        let mut context = PlanContext { snapshot, random, request: Some(id), quota };
        Some(match request {
            ControllerRequest::CreateTopics(request) => {
                controller.plan_create_topics(request, &mut context).map(ControllerReply::CreateTopics)
            }
            ControllerRequest::DeleteTopics(request, version) => {
                let plan = controller.plan_delete_topics(request, *version, &mut context);
                plan.map(ControllerReply::DeleteTopics)
            }
            ControllerRequest::CreatePartitions(request) => controller
                .plan_create_partitions(request, &mut context)
                .map(ControllerReply::CreatePartitions),
            ControllerRequest::AlterConfigs(request) => {
                controller.plan_alter_configs(request, &context).map(ControllerReply::AlterConfigs)
            }
            ControllerRequest::IncrementalAlterConfigs(request) => controller
                .plan_incremental_alter_configs(request, &context)
                .map(ControllerReply::IncrementalAlterConfigs),
            ControllerRequest::Reassign(request) => {
                controller.plan_reassignments(request, &context).map(ControllerReply::Reassign)
            }
            ControllerRequest::UnregisterBroker(request) => {
                controller.plan_unregistration(request, &context).map(ControllerReply::UnregisterBroker)
            }
            ControllerRequest::AddVoter(request) => {
                controller.plan_voter_addition(request, &context).map(ControllerReply::AddVoter)
            }
            ControllerRequest::RemoveVoter(request) => {
                controller.plan_voter_removal(request, &context).map(ControllerReply::RemoveVoter)
            }
            ControllerRequest::UpdateFeatures(request, version) => {
                match [tags::RESTORE, tags::MIRROR, tags::BALANCER, tags::REGISTRY]
                    .map(|tag| request.unknown_tagged_fields.get(&tag))
                {
                    [Some(json), ..] => {
                        super::store::plan_restore(controller, json, snapshot).map(tagged_reply)
                    }
                    [_, Some(json), ..] => {
                        controller.plan_mirrors(json, supports_mirrors, &mut context).map(tagged_reply)
                    }
                    [.., Some(json), _] => controller.plan_balancer_change(json, &context).map(tagged_reply),
                    [.., Some(flag)] => {
                        controller.plan_registry_node(flag, supports_registry).map(tagged_reply)
                    }
                    _ => controller
                        .plan_feature_updates(request, *version, &context)
                        .map(ControllerReply::UpdateFeatures),
                }
            }
            ControllerRequest::CreateAcls(request) => {
                controller.plan_create_acls(request, &context).map(ControllerReply::CreateAcls)
            }
            ControllerRequest::DeleteAcls(request) => {
                controller.plan_delete_acls(request, &context).map(ControllerReply::DeleteAcls)
            }
            ControllerRequest::AlterPasswords(changes) => {
                controller.plan_scram_credentials(changes, &context).map(ControllerReply::AlterPasswords)
            }
            ControllerRequest::AlterQuotas(request) => {
                controller.plan_quotas(request, &context).map(ControllerReply::AlterQuotas)
            }
            ControllerRequest::AlterToken(change) => {
                controller.plan_token(change, &context).map(|outcome| match outcome {
                    Ok(()) => ControllerReply::Done,
                    Err(rejection) => ControllerReply::Refused(rejection.code, rejection.message),
                })
            }
            ControllerRequest::UseKafka44 => {
                controller.plan_use_of_kafka_4_4().map(|()| ControllerReply::Done)
            }
            ControllerRequest::UseGroups => controller.plan_use_of_groups().map(|()| ControllerReply::Done),
            // DescribeQuorum is handled by the caller, and a `Limited` request never wraps another.
            ControllerRequest::DescribeQuorum(_) | ControllerRequest::Limited(..) => return None,
            ControllerRequest::AutoCreate(names) => {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                controller.plan_auto_creation(&names, &mut context).map(ControllerReply::AutoCreate)
            }
            ControllerRequest::ProducerIds(node) => {
                controller.plan_producer_ids(*node).map(|_| ControllerReply::Done)
            }
            ControllerRequest::Register(node, broker) => {
                controller.plan_registration(*node, broker).map(|()| ControllerReply::Done)
            }
            ControllerRequest::CompletePlacement { topic, partition, reached } => controller
                .plan_reassignment_completion(topic, *partition, reached)
                .map(|()| ControllerReply::Done),
            ControllerRequest::RenewReplica { topic, partition, replica } => controller
                .plan_replica_replacement(topic, *partition, *replica)
                .map(|()| ControllerReply::Done),
        })
    }

    /// Returns the rejection if a node may not register. That is the case if the node was removed, if its directory has
    /// just been replaced, or if a live node has the same id and another data directory (core/docs/safety.md, rule 8).
    fn registration_error(&self, node: NodeId, broker: &Broker, now_ms: u64) -> Option<ControllerReply> {
        // A removal that is not committed yet counts: the directory would otherwise get a second peer id behind it, and the
        // other voters would stop accepting the only one that it has.
        let planned = self.controller.as_ref()?.speculative_state();
        let members = planned.metadata_replicas();
        let is_member = members.of_node(node).is_some_and(|member| member.directory == broker.directory);
        let is_removed_voter = !is_member
            && !members.replicas.is_empty()
            && planned.brokers().get(&node).is_some_and(|known| known.directory == broker.directory);
        if is_removed_voter || planned.is_unregistered(&broker.directory) {
            let reason =
                format!("node {node} was removed from the cluster: start it on an empty data directory");
            return Some(ControllerReply::Refused(ResponseError::BrokerIdNotRegistered, reason));
        }
        // Such a directory still has its old replica of the metadata log, and so would never learn of a new one.
        if !is_member
            && members.removing.iter().any(|one| one.directory == broker.directory && members.is_lost(one))
        {
            let reason = crate::topics::replaced_directory_error(node);
            return Some(ControllerReply::Refused(ResponseError::DuplicateBrokerRegistration, reason));
        }
        let known = self.state.brokers().get(&node)?;
        let has_other_directory = known.directory != broker.directory;
        let is_alive = node == self.builder.current().node
            || self.leaders.received_at_ms(node).is_some_and(|at_ms| at_ms + LIVENESS_TIMEOUT_MS > now_ms);
        (has_other_directory && is_alive).then(|| {
            let reason = format!(
                "node {node} is already running with another data directory: give one of the two nodes a \
                 different node_id, or stop the one that is being replaced"
            );
            ControllerReply::Refused(ResponseError::DuplicateBrokerRegistration, reason)
        })
    }
}

/// Returns the reply to a change that came in a tagged field of UpdateFeatures.
pub(super) fn tagged_reply(result: Result<(), String>) -> ControllerReply {
    let code = if result.is_ok() { 0 } else { ResponseError::InvalidRequest.code() };
    let response = UpdateFeaturesResponse::default().with_error_code(code);
    ControllerReply::UpdateFeatures(response.with_error_message(result.err().map(Into::into)))
}
