//! `topic`: creates, lists, describes, alters and deletes topics.

pub(crate) mod scrub;
pub(crate) mod view;

use std::process::ExitCode;

use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::brokers::{Brokers, RETRY_BACKOFF};
use chronik_net_client::client::Client;
use chronik_net_client::error::error_text;
use chronik_net_client::requests::topic_name;
use chronik_net_codec::ApiKey;
use chronik_text::terminal::printable;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest, CreateTopicsResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use kafka_protocol::protocol::StrBytes;
use serde_json::{Value, json};

use self::view::{TOPIC_RESOURCE, describe, list};
use crate::args::{TopicArgs, TopicCommand};
use crate::cluster::change::{ClusterAdmin, print_progress};
use crate::cluster::{Failure, Outcome, access, print_outcome};

/// Timeout of a single change request, in milliseconds.
const REQUEST_TIMEOUT_MS: i32 = 30_000;
/// Maximum number of polls for the leaders of new partitions. Reaching the limit is not an error, because the
/// partitions already exist.
const METADATA_ATTEMPTS_MAX: usize = 50;
/// IncrementalAlterConfigs operation: set a value.
const SET: i8 = 0;
/// IncrementalAlterConfigs operation: delete a value.
const DELETE: i8 = 1;

/// Runs one command.
pub fn run(args: &TopicArgs) -> ExitCode {
    print_outcome(args.client.json, execute(args))
}

fn execute(args: &TopicArgs) -> Result<Outcome, Failure> {
    let mut brokers = access::connect(&args.client)?;
    match &args.command {
        TopicCommand::Create { topic, partitions, replicas, config: configs, if_not_exists } => {
            let config = |(name, value): &(String, String)| {
                CreatableTopicConfig::default()
                    .with_name(to_str_bytes(name))
                    .with_value(Some(to_str_bytes(value)))
            };
            let creatable_topic = CreatableTopic::default()
                .with_name(topic_name(topic))
                .with_num_partitions(partitions.unwrap_or(-1))
                .with_replication_factor(replicas.unwrap_or(-1))
                .with_configs(configs.iter().map(config).collect());
            create(&mut brokers, topic, creatable_topic, *if_not_exists)
        }
        TopicCommand::List { internal } => list(&mut brokers, *internal, &access::flags(&args.client)),
        TopicCommand::Scrub { topic } => self::scrub::run(&mut brokers, topic),
        TopicCommand::Describe { topic } => describe(&mut brokers, topic),
        TopicCommand::Alter { topic, partitions, replicas, config, reset, timeout } => {
            brokers.leaders(topic)?;
            let mut applied_changes = Vec::new();
            if !config.is_empty() || !reset.is_empty() {
                alter_configs(&mut brokers, topic, config, reset)?;
                applied_changes.push(format!("{} config(s) changed", config.len() + reset.len()));
            }
            if let Some(count) = partitions {
                add_partitions(&mut brokers, topic, *count)?;
                applied_changes.push(format!("{count} partition(s)"));
            }
            if let Some(count) = replicas {
                change_replication_factor(&brokers.access, topic, *count, *timeout)?;
                applied_changes.push(format!("{count} replica(s) of each partition"));
            }
            let json = json!({ "topic": topic, "partitions": partitions, "replicas": replicas });
            Ok(Outcome::success(format!("topic {topic}: {}\n", applied_changes.join(", ")), json))
        }
        TopicCommand::Delete { topic, if_exists } => delete(&mut brokers, topic, *if_exists),
    }
}

fn to_str_bytes(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

fn create(
    brokers: &mut Brokers,
    topic: &str,
    creatable_topic: CreatableTopic,
    if_not_exists: bool,
) -> Result<Outcome, Failure> {
    let request =
        CreateTopicsRequest::default().with_topics(vec![creatable_topic]).with_timeout_ms(REQUEST_TIMEOUT_MS);
    let response: CreateTopicsResponse = brokers.client.send(ApiKey::CreateTopics, &request)?;
    let Some(row) = response.topics.first() else { return Err(missing_from_response(topic)) };
    let already_exists = row.error_code == ResponseError::TopicAlreadyExists.code();
    if row.error_code != 0 && !(already_exists && if_not_exists) {
        let reason = error_text(row.error_code, row.error_message.as_ref());
        return Err(Failure::Refused(format!("cannot create topic '{topic}': {reason}")));
    }
    let created_count = usize::try_from(row.num_partitions).unwrap_or(0);
    let partitions = wait_for_leaders(brokers, topic, 1)?.max(created_count);
    let verb = if already_exists { "already exists" } else { "was created" };
    let text = format!("topic {topic} {verb}: {partitions} partition(s)\n");
    Ok(Outcome::success(text, json!({ "topic": topic, "partitions": partitions, "made": !already_exists })))
}

/// Waits, for a bounded time, until a topic has at least `partitions_min` partitions and all have leaders. Returns the
/// number of partitions.
fn wait_for_leaders(brokers: &mut Brokers, topic: &str, partitions_min: usize) -> Result<usize, Failure> {
    let mut partitions = 0;
    for _ in 0..METADATA_ATTEMPTS_MAX {
        // The node that responds may not have applied the creation yet.
        let leaders = brokers.leaders_if_known(topic)?.unwrap_or_default();
        partitions = leaders.len();
        if partitions >= partitions_min && leaders.iter().all(Option::is_some) {
            break;
        }
        std::thread::sleep(RETRY_BACKOFF);
    }
    Ok(partitions)
}

fn alter_configs(
    brokers: &mut Brokers,
    topic: &str,
    set: &[(String, String)],
    reset: &[String],
) -> Result<(), Failure> {
    let set = set.iter().map(|(name, value)| {
        AlterableConfig::default()
            .with_name(to_str_bytes(name))
            .with_value(Some(to_str_bytes(value)))
            .with_config_operation(SET)
    });
    let reset = reset
        .iter()
        .map(|name| AlterableConfig::default().with_name(to_str_bytes(name)).with_config_operation(DELETE));
    let resource = AlterConfigsResource::default()
        .with_resource_type(TOPIC_RESOURCE)
        .with_resource_name(to_str_bytes(topic))
        .with_configs(set.chain(reset).collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        brokers.client.send(ApiKey::IncrementalAlterConfigs, &request)?;
    let Some(row) = response.responses.first() else { return Err(missing_from_response(topic)) };
    check_error(topic, row.error_code, row.error_message.as_ref())
}

fn add_partitions(brokers: &mut Brokers, topic: &str, count: i32) -> Result<(), Failure> {
    let request_topic = CreatePartitionsTopic::default()
        .with_name(topic_name(topic))
        .with_count(count)
        .with_assignments(None);
    let request = CreatePartitionsRequest::default()
        .with_topics(vec![request_topic])
        .with_timeout_ms(REQUEST_TIMEOUT_MS);
    let response: CreatePartitionsResponse = brokers.client.send(ApiKey::CreatePartitions, &request)?;
    let Some(row) = response.results.first() else { return Err(missing_from_response(topic)) };
    check_error(topic, row.error_code, row.error_message.as_ref())?;
    wait_for_leaders(brokers, topic, usize::try_from(count).unwrap_or(0))?;
    Ok(())
}

fn change_replication_factor(
    access: &ConnectionSettings,
    topic: &str,
    count: u16,
    timeout_secs: u64,
) -> Result<(), Failure> {
    let (access, deadline) = crate::cluster::start_timeout(access.clone(), timeout_secs);
    ClusterAdmin::new(Client::new(&access), deadline).set_replication_factor(topic, usize::from(count))?;
    Ok(())
}

fn check_error(topic: &str, code: i16, message: Option<&StrBytes>) -> Result<(), Failure> {
    match code {
        0 => Ok(()),
        _ => Err(Failure::Refused(format!("cannot alter topic '{topic}': {}", error_text(code, message)))),
    }
}

fn missing_from_response(topic: &str) -> Failure {
    Failure::Refused(format!("topic '{topic}' is missing from the response"))
}

fn delete(brokers: &mut Brokers, topics: &[String], if_exists: bool) -> Result<Outcome, Failure> {
    let named = |topic: &String| DeleteTopicState::default().with_name(Some(topic_name(topic)));
    let request = DeleteTopicsRequest::default()
        .with_topics(topics.iter().map(named).collect())
        .with_timeout_ms(REQUEST_TIMEOUT_MS);
    let response: DeleteTopicsResponse = brokers.client.send(ApiKey::DeleteTopics, &request)?;
    let (mut deleted, mut rejected, mut warnings) = (Vec::new(), Vec::<Value>::new(), Vec::new());
    for row in &response.responses {
        let name = row.name.as_ref().map(|name| name.to_string()).unwrap_or_default();
        let is_unknown_topic = row.error_code == ResponseError::UnknownTopicOrPartition.code();
        if row.error_code == 0 {
            deleted.push(name);
            // Other brokers send an empty message with a success.
            warnings.extend(row.error_message.as_deref().filter(|text| !text.is_empty()));
        } else if !(is_unknown_topic && if_exists) {
            let reason = match is_unknown_topic {
                true => "there is no such topic".to_owned(),
                false => error_text(row.error_code, row.error_message.as_ref()),
            };
            print_progress(&format!("cannot delete topic '{name}': {reason}"));
            rejected.push(json!({ "topic": name, "reason": reason }));
        }
    }
    let lines = deleted.iter().map(|name| format!("topic {name} is deleted\n"));
    let text =
        lines.chain(warnings.iter().map(|warning| format!("warning: {}\n", printable(warning)))).collect();
    let is_ok = rejected.is_empty();
    Ok(Outcome {
        text,
        json: json!({ "deleted": deleted, "refused": rejected, "warnings": warnings }),
        is_ok,
    })
}
