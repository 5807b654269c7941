//! The controller mutation quota (KIP-599), which limits partition creations and deletions. During planning,
//! the quota is charged for the partitions that the plan creates or deletes, so a request that changes
//! nothing costs nothing.

use chronik_security::quota::{Bucket, Buckets, QuotaKey, QuotaSet};
use kafka_protocol::error::ResponseError;

use super::{EntryError, PlanContext};
use crate::requests::MutationQuotaClient;

/// The remaining quota of the requesting client.
pub struct MutationQuota<'a> {
    bucket: &'a mut Bucket,
    per_second: f64,
    now_ms: u64,
    /// Whether the client supports THROTTLING_QUOTA_EXCEEDED. If not, the request is carried out in full and
    /// the client is throttled.
    is_strict: bool,
    throttle_ms: u64,
}

impl<'a> MutationQuota<'a> {
    /// Returns a client's quota, or `None` if it has none.
    #[must_use]
    pub fn find(
        quotas: &QuotaSet,
        buckets: &'a mut Buckets,
        quota_client: &MutationQuotaClient,
        now_ms: u64,
    ) -> Option<Self> {
        let key = QuotaKey::ControllerMutationRate;
        let (entity, per_second) = quotas.limit(key, &quota_client.user, &quota_client.client_id)?;
        let bucket = buckets.bucket(entity, now_ms);
        Some(Self { bucket, per_second, now_ms, is_strict: quota_client.knows_refusal, throttle_ms: 0 })
    }

    fn charge(&mut self, partitions: u32) -> Result<(), EntryError> {
        let result = match self.is_strict {
            true => self.bucket.take(partitions, self.per_second, self.now_ms),
            false => {
                let wait_ms = self.bucket.take_permissive(partitions, self.per_second, self.now_ms);
                self.throttle_ms = self.throttle_ms.max(wait_ms);
                Ok(())
            }
        };
        result.map_err(|wait_ms| {
            self.throttle_ms = self.throttle_ms.max(wait_ms);
            let message = "The throttling quota has been exceeded.";
            EntryError::new(ResponseError::ThrottlingQuotaExceeded, message)
        })
    }
}

impl PlanContext<'_> {
    /// Charges the quota for the partitions of a topic that are about to be created or deleted.
    ///
    /// # Errors
    /// THROTTLING_QUOTA_EXCEEDED, in which case the topic must not be changed.
    pub(super) fn charge_mutation_quota(&mut self, partitions: usize) -> Result<(), EntryError> {
        let partitions = u32::try_from(partitions).unwrap_or(u32::MAX);
        self.quota.as_mut().map_or(Ok(()), |quota| quota.charge(partitions))
    }

    /// Returns the `throttle_time_ms` of the response.
    pub(super) fn throttle_ms(&self) -> i32 {
        let wait_ms = self.quota.as_ref().map_or(0, |quota| quota.throttle_ms);
        i32::try_from(wait_ms).unwrap_or(i32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use chronik_security::quota::Entity;
    use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
    use kafka_protocol::messages::create_topics_request::CreatableTopic;
    use kafka_protocol::messages::{CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest};

    use super::*;
    use crate::controller::tests::{ControllerFixture, name};
    use crate::controller::{Controller, Plan};

    const TOPIC_ALREADY_EXISTS: i16 = 36;
    const QUOTA_EXCEEDED: i16 = 89;

    /// A cluster in which the client may create or delete one partition per second, with a burst of eleven.
    /// If the quota is not yet exhausted, a topic is created or deleted in full, even if that exceeds the
    /// quota.
    struct QuotaFixture {
        controller_fixture: ControllerFixture,
        quotas: QuotaSet,
        buckets: Buckets,
    }

    impl QuotaFixture {
        fn new() -> Self {
            let mut quotas = QuotaSet::default();
            let entity = Entity::from_parts([("client-id", Some("c"))]).unwrap();
            quotas.alter(&entity, &[(QuotaKey::ControllerMutationRate.name().to_owned(), Some(1.0))]);
            Self {
                controller_fixture: ControllerFixture::with_brokers(1, &[]),
                quotas,
                buckets: Buckets::default(),
            }
        }

        fn run<R>(
            &mut self,
            supports_rejection: bool,
            now_ms: u64,
            plan: impl FnOnce(&mut Controller, &mut PlanContext<'_>) -> Plan<R>,
        ) -> R {
            let Self { controller_fixture, quotas, buckets } = self;
            let quota_client = MutationQuotaClient {
                user: "u".to_owned(),
                client_id: "c".to_owned(),
                knows_refusal: supports_rejection,
            };
            let plan = controller_fixture.plan(|controller, context| {
                let PlanContext { snapshot, random, request, .. } = context;
                let quota = MutationQuota::find(quotas, buckets, &quota_client, now_ms);
                assert!(quota.is_some());
                plan(
                    controller,
                    &mut PlanContext { snapshot, random: &mut **random, request: *request, quota },
                )
            });
            controller_fixture.commit(plan)
        }

        /// Creates three topics of eight partitions each.
        fn create(&mut self, supports_rejection: bool, validate_only: bool) -> (Vec<i16>, i32) {
            let request = topics(&["a", "b", "c"]).with_validate_only(validate_only);
            let plan = |controller: &mut Controller, context: &mut PlanContext<'_>| {
                controller.plan_create_topics(&request, context)
            };
            let response = self.run(supports_rejection, 1_000, plan);
            (response.topics.iter().map(|row| row.error_code).collect(), response.throttle_time_ms)
        }
    }

    fn topics(names: &[&str]) -> CreateTopicsRequest {
        let topic = |topic: &&str| {
            CreatableTopic::default().with_name(name(topic)).with_num_partitions(8).with_replication_factor(1)
        };
        CreateTopicsRequest::default().with_topics(names.iter().map(topic).collect())
    }

    #[test]
    fn requests_over_the_quota_are_rejected_or_throttled() {
        let mut fixture = QuotaFixture::new();
        assert_eq!(
            fixture.create(true, true),
            (vec![0, 0, 0], 0),
            "a validate-only request must not be charged"
        );
        assert_eq!(fixture.create(true, false), (vec![0, 0, QUOTA_EXCEEDED], 5_000));
        assert_eq!(
            fixture.create(true, false),
            (vec![TOPIC_ALREADY_EXISTS, TOPIC_ALREADY_EXISTS, QUOTA_EXCEEDED], 5_000),
            "existing topics are not charged again"
        );
        assert_eq!(
            fixture.create(false, false),
            (vec![TOPIC_ALREADY_EXISTS, TOPIC_ALREADY_EXISTS, 0], 13_000),
            "older clients are throttled instead of rejected"
        );
    }

    #[test]
    fn new_partitions_and_deletions_count_too() {
        let mut fixture = QuotaFixture::new();
        fixture.controller_fixture.create_topics(topics(&["a", "b"]).topics);
        let create_partitions =
            CreatePartitionsTopic::default().with_name(name("a")).with_count(20).with_assignments(None);
        let create_partitions = CreatePartitionsRequest::default().with_topics(vec![create_partitions]);
        let response = fixture.run(true, 1_000, |controller, context| {
            controller.plan_create_partitions(&create_partitions, context)
        });
        assert_eq!((response.results[0].error_code, response.throttle_time_ms), (0, 0));
        let deletion = DeleteTopicsRequest::default().with_topic_names(vec![name("b")]);
        for (now_ms, code) in [(1_000, QUOTA_EXCEEDED), (2_000, 0)] {
            let deleted = fixture.run(true, now_ms, |controller, context| {
                controller.plan_delete_topics(&deletion, 5, context)
            });
            assert_eq!(deleted.responses[0].error_code, code, "error code at {now_ms} ms");
        }
    }
}
