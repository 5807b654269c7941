//! The requests of the `mirror` commands, and the merged status of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use chronik_core_cli::cluster::{Failure, access};
use chronik_core_metadata::controller::mirrors::MirrorRequest;
use chronik_net_client::brokers::Brokers;
use chronik_net_client::client::Deadline;
use chronik_net_client::error::error_text;
use chronik_net_codec::messages::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use chronik_net_codec::{ApiKey, ErrorCode, tags};
use chronik_text::suggest::nearest;
use indicatif::{ProgressBar, ProgressStyle};

use super::args::MirrorArgs;
use crate::jobs::{JobKind, JobRequest, JobState};
use crate::local::to_update_features_request;
use crate::status::TopicStatus;
pub(super) use crate::view::View;

/// This cluster, and the time by which the command must end.
pub(super) struct ClusterClient {
    brokers: Brokers,
    pub(super) deadline: Deadline,
}

impl View {
    /// Returns the named topics, or all if no name is given.
    pub(super) fn select(&self, names: &[String]) -> Result<BTreeMap<&str, &TopicStatus>, Failure> {
        if let Some(name) = names.iter().find(|name| !self.topics.contains_key(*name)) {
            let suggestion = nearest(name, self.topics.keys().map(String::as_str));
            let hint = suggestion.map_or("`mirror status` lists them".to_owned(), |suggestion| {
                format!("did you mean '{suggestion}'?")
            });
            return Err(Failure::Refused(format!("there is no mirror topic '{name}'; {hint}")));
        }
        let all = self.topics.iter().map(|(name, topic)| (name.as_str(), topic));
        Ok(all.filter(|(name, _)| names.is_empty() || names.iter().any(|one| one == name)).collect())
    }

    /// Returns a message if the node file of a node lacks a source, or could not be reloaded.
    pub(super) fn source_config_error(&self, source: &str) -> Option<String> {
        if let Some((node, error)) = self.reload_errors.first_key_value() {
            return Some(format!("node {node} cannot reload [mirrors] from its node file: {error}"));
        }
        let lacking = self.nodes.iter().filter(|(_, sources)| !sources.contains_key(source));
        let nodes: Vec<String> = lacking.map(|(node, _)| format!("node {node}")).collect();
        let suggestion =
            nearest(source, self.nodes.values().flat_map(|sources| sources.keys().map(String::as_str)));
        let suggestion = suggestion
            .filter(|suggestion| *suggestion != source)
            .map(|suggestion| format!(" (did you mean {suggestion}?)"));
        (!nodes.is_empty()).then(|| {
            format!(
                "[mirrors.{source}] is missing from the node file of {}{}; add it with bootstrap = \"HOST:PORT\", and \
                 send SIGHUP to the node",
                nodes.join(", "),
                suggestion.unwrap_or_default()
            )
        })
    }
}

impl ClusterClient {
    pub(super) fn new(args: &MirrorArgs) -> Result<Self, Failure> {
        let deadline = Deadline::after(Duration::from_secs(args.timeout));
        Ok(Self { brokers: access::connect(&args.client)?, deadline })
    }

    /// Returns the status of all nodes that respond.
    pub(super) fn view(&mut self) -> Result<View, Failure> {
        let request = DescribeLogDirsRequest::default()
            .with_topics(Some(Vec::new()))
            .with_unknown_tagged_field(tags::MIRROR, Bytes::new());
        let (mut statuses, mut last_error) = (BTreeMap::new(), String::new());
        for node in self.brokers.nodes()? {
            let response: DescribeLogDirsResponse =
                match self.brokers.send(node, ApiKey::DescribeLogDirs, &request) {
                    Ok(response) => response,
                    Err(error) => {
                        last_error = error.to_string();
                        continue;
                    }
                };
            if response.error_code != 0 {
                return Err(Failure::Refused(format!(
                    "node {node}: {}",
                    error_text(response.error_code, None)
                )));
            }
            let json = response.unknown_tagged_fields.get(&tags::MIRROR);
            let status = json.and_then(|json| serde_json::from_slice(json).ok()).ok_or_else(|| {
                Failure::Refused(format!("node {node} does not support mirror topics: upgrade it, or pass a chronik node to --bootstrap"))
            })?;
            statuses.insert(node, status);
        }
        if statuses.is_empty() { Err(Failure::Unreachable(last_error)) } else { Ok(View::merge(statuses)) }
    }

    /// Sends a change to the active controller.
    pub(super) fn send_change(&mut self, request: &MirrorRequest) -> Result<(), Failure> {
        loop {
            let response: UpdateFeaturesResponse =
                self.brokers.client.send(ApiKey::UpdateFeatures, &to_update_features_request(request))?;
            match (ErrorCode::from_wire(response.error_code), response.error_message) {
                (ErrorCode::None, _) => return Ok(()),
                (error, _) if error.retriable() && self.deadline.wait_for_next_poll() => {}
                (ErrorCode::InvalidRequest, Some(message)) => {
                    return Err(Failure::Refused(message.to_string()));
                }
                (_, message) => {
                    return Err(Failure::Refused(error_text(response.error_code, message.as_ref())));
                }
            }
        }
    }

    /// Runs a job on a node, and returns its final state.
    pub(super) fn run_job(&mut self, node: i32, source: &str, work: JobKind) -> Result<JobState, Failure> {
        let job = JobRequest { id: rand::random(), source: source.to_owned(), work };
        loop {
            match self.poll_job(node, &job)? {
                JobState::Running { .. } if self.deadline.wait_for_next_poll() => {}
                JobState::Running { .. } => {
                    return Err(Failure::NotInTime(format!(
                        "node {node} has not finished checking source {source}"
                    )));
                }
                state => return Ok(state),
            }
        }
    }

    /// Starts a job on a node, or polls it.
    pub(super) fn poll_job(&mut self, node: i32, job: &JobRequest) -> Result<JobState, Failure> {
        let json = serde_json::to_vec(job).expect("a request is plain data");
        let request = UpdateFeaturesRequest::default()
            .with_validate_only(true)
            .with_unknown_tagged_field(tags::MIRROR_JOB, json.into());
        let failure =
            |reason: String| Failure::Refused(format!("node {node}, source {}: {reason}", job.source));
        let response: UpdateFeaturesResponse = self
            .brokers
            .send(node, ApiKey::UpdateFeatures, &request)
            .map_err(|error| failure(error.to_string()))?;
        let json = response.unknown_tagged_fields.get(&tags::MIRROR_JOB);
        match json.and_then(|json| serde_json::from_slice(json).ok()) {
            Some(JobState::Failed(reason)) => Err(failure(reason)),
            Some(state) => Ok(state),
            None => Err(failure(error_text(response.error_code, response.error_message.as_ref()))),
        }
    }
}

/// Returns a progress bar with an estimate of the remaining time. It is shown only on a terminal.
pub(super) fn progress_bar(activity: &'static str) -> ProgressBar {
    let style = ProgressStyle::with_template("{msg} [{bar:30}] {human_pos}/{human_len} offsets, {eta} left");
    ProgressBar::new(0)
        .with_style(style.expect("the template is valid").progress_chars("=> "))
        .with_message(activity)
}
