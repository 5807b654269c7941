//! `cluster balancer` and `cluster rebalance --by load`. The active controller plans and moves, and these commands show
//! what it does. Its plan starts no further move once the command has ended.

use std::cell::Cell;
use std::io::Write;
use std::time::Duration;

use chronik_core_balancer_plan::status::{MoveProgress, NodeLoad, PartitionMove, Proposal, Request, Status};
use chronik_core_config::cli::ClusterArgs;
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::client::{Client, Deadline};
use chronik_net_client::error::error_text;
use chronik_net_codec::{ApiKey, tags};
use chronik_text::size::human_size;
use chronik_text::terminal::printable;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
};
use serde_json::json;

use super::change::print_progress;
use super::mover::{PROGRESS_HEADER, progress_cells};
use super::view::View;
use super::{Failure, Outcome, table};

const BROKER_RESOURCE: i8 = 4;
/// Time within which a new active controller starts its balancer.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

/// The connection to the active controller.
struct Controller<'a> {
    access: &'a ConnectionSettings,
    address: Option<String>,
}

impl<'a> Controller<'a> {
    fn of(view: &View, access: &'a ConnectionSettings) -> Self {
        Self { access, address: view.controller.and_then(|id| Some(view.nodes.get(&id)?.address.clone())) }
    }

    /// Returns `None` if the node does not run the balancer. The status has all moves of the plan if the response does.
    fn try_send(&self, request: Option<Request>) -> Result<Option<Status>, Failure> {
        let field = request.map(|request| json!(request).to_string()).unwrap_or_default();
        let request = DescribeLogDirsRequest::default()
            .with_topics(Some(Vec::new()))
            .with_unknown_tagged_field(tags::BALANCER, field.into());
        let response = self.address.as_ref().and_then(|address| {
            Client::send_to_node(address, self.access, ApiKey::DescribeLogDirs, &request).ok()?
        });
        let DescribeLogDirsResponse { error_code, unknown_tagged_fields: fields, .. } =
            response.unwrap_or_default();
        if error_code != 0 {
            return Err(Failure::Refused(format!(
                "moving partitions needs ALTER permission on the cluster: {}",
                error_text(error_code, None)
            )));
        }
        let mut status: Option<Status> =
            fields.get(&tags::BALANCER).and_then(|json| serde_json::from_slice(json).ok());
        if let (Some(status), Some(Ok(plan))) =
            (&mut status, fields.get(&tags::BALANCER_PLAN).map(|json| serde_json::from_slice(json)))
        {
            status.plan = plan;
        }
        Ok(status)
    }

    fn send(&mut self, request: Option<Request>) -> Result<Status, Failure> {
        let deadline = Deadline::after(CONTROLLER_TIMEOUT);
        loop {
            if let Some(status) = self.try_send(request)? {
                return Ok(status);
            }
            if !deadline.wait_for_next_poll() {
                return Err(Failure::Refused(match self.address {
                    None => "there is no active controller; start a majority of the voters".into(),
                    Some(_) => {
                        "the active controller is unreachable, or runs a version without the balancer".into()
                    }
                }));
            }
            *self = Self::of(&View::read(&mut Client::new(self.access))?, self.access);
        }
    }

    /// Repeats a request until `waits_for` returns `None`, and prints each new text that it returns.
    fn poll(
        &mut self,
        request: Option<Request>,
        deadline: &Deadline,
        waits_for: impl Fn(&Status) -> Option<String>,
    ) -> Result<Status, Failure> {
        let mut printed = String::new();
        loop {
            let status = self.send(request)?;
            let Some(text) = waits_for(&status) else { return Ok(status) };
            if text != printed && !text.is_empty() {
                print_progress(&text);
                printed = text;
            }
            if !deadline.wait_for_next_poll() {
                return Err(Failure::NotInTime(format!(
                    "timed out (--timeout), run the command again; {printed}"
                )));
            }
        }
    }
}

/// Returns the running reassignments, if the active controller reports them.
pub(super) fn reassignments(view: &View, access: &ConnectionSettings) -> Vec<MoveProgress> {
    Controller::of(view, access).try_send(None).ok().flatten().unwrap_or_default().reassignments
}

/// Adds the running reassignments to `cluster status`, and a line if the balancer is on, or would help.
pub(super) fn with_summary(mut outcome: Outcome, view: &View, access: &ConnectionSettings) -> Outcome {
    if !view.is_denied
        && let Ok(Some(status)) = Controller::of(view, access).try_send(None)
    {
        outcome.text.extend(reassignments_text(&status).map(|text| format!("\n{text}")));
        outcome.json["reassignments"] = json!(status.reassignments);
        if status.enabled
            || status.plan.move_count + status.plan.problems.len() + status.progress.remaining > 0
        {
            outcome.text += &format!("\n{}", summary_line(&status));
        }
        outcome.json["balancer"] = json!({ "enabled": status.enabled, "planned_moves": status.plan.move_count, "summary": status.summary() });
    }
    outcome
}

/// `cluster balancer`.
pub(super) fn configure(
    view: &View,
    access: &ConnectionSettings,
    state: Option<&str>,
    configs: &[String],
) -> Result<Outcome, Failure> {
    let switch = state.map(|state| format!("balancer.enable={}", state == "on"));
    let parse = |text: &String| match text.split_once('=').filter(|(name, _)| name.starts_with("balancer.")) {
        Some((name, value)) => {
            chronik_core_config::tables::broker_config(name)
                .map_err(|error| Failure::Refused(error.to_string()))?;
            let config = AlterableConfig::default()
                .with_name(name.to_owned().into())
                .with_config_operation(value.is_empty().into());
            Ok(config.with_value(Some(value.to_owned().into())))
        }
        None => Err(Failure::Refused(format!("--config takes balancer.NAME=VALUE, but not '{text}'"))),
    };
    let changes = configs.iter().chain(&switch).map(parse).collect::<Result<Vec<_>, _>>()?;
    let mut controller = Controller::of(view, access);
    if changes.is_empty() {
        let status = controller.send(None)?;
        return Ok(Outcome::success(status_text(&status), json!(status)));
    }
    let line = |one: &AlterableConfig| match one.value.as_deref() {
        None | Some("") => format!("{} has its default again\n", &*one.name),
        Some(value) => format!("{} is now {}\n", &*one.name, printable(value)),
    };
    let outcome = Outcome::success(
        changes.iter().map(line).collect(),
        changes.iter().map(|one| (one.name.to_string(), one.value.as_deref())).collect(),
    );
    let resource = AlterConfigsResource::default().with_resource_type(BROKER_RESOURCE).with_configs(changes);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let response: IncrementalAlterConfigsResponse =
        Client::new(access).send(ApiKey::IncrementalAlterConfigs, &request)?;
    if let Some(row) = response.responses.iter().find(|row| row.error_code != 0) {
        return Err(Failure::Refused(error_text(row.error_code, row.error_message.as_ref())));
    }
    let is_behind =
        |status: &Status| state.is_some_and(|state| status.enabled != (state == "on")).then(String::new);
    let deadline = Deadline::after(4 * CONTROLLER_TIMEOUT);
    let before = controller.poll(None, &deadline, is_behind)?.progress;
    if state == Some("off") {
        // The config has stopped the automatic moves. Those of a command need a further permission.
        let is_pending = |status: &Status| (status.progress.stops == before.stops).then(String::new);
        let stopped =
            controller.send(Some(Request::Stop)).and_then(|_| controller.poll(None, &deadline, is_pending));
        if let Some(error) = stopped.err().filter(|_| before.remaining > 0) {
            print_progress(&error.to_string());
        }
    }
    Ok(outcome)
}

const STOPPED: &str = "stopped by `cluster balancer off`";

/// `cluster rebalance --by load`.
pub(super) fn rebalance(
    view: &View,
    access: &ConnectionSettings,
    dry_run: bool,
    args: &ClusterArgs,
) -> Result<Outcome, Failure> {
    let (mut controller, deadline) =
        (Controller::of(view, access), Deadline::after(Duration::from_secs(args.timeout)));
    // The count starts again with each active controller. Automatic moves may end before it rises.
    let (stops, was_enabled) = (Cell::new(u64::MAX), Cell::new(false));
    let is_stopped = |status: &Status| {
        stops.set(stops.get().min(status.progress.stops));
        was_enabled.set(was_enabled.get() || status.enabled);
        (status.progress.stops > stops.get() || (was_enabled.get() && !status.enabled)) && !dry_run
    };
    let unless_stopped = |status: Status| match is_stopped(&status) {
        true => Err(Failure::Refused(STOPPED.into())),
        false => Ok(status),
    };
    loop {
        let busy = |status: &Status| {
            (!is_stopped(status) && status.progress.remaining > 0 && !dry_run)
                .then(|| format!("waiting for {} earlier move(s)", status.progress.remaining))
        };
        let old = unless_stopped(controller.poll(None, &deadline, busy)?)?.plan.number;
        let planning = |Status { plan, paused, progress, .. }: &Status| match paused
            .as_ref()
            .filter(|_| plan.number == 0)
        {
            Some(reason) => Some(format!("waiting: {reason}")),
            None => (plan.number == 0
                || (plan.number == old && progress.remaining == 0)
                || plan.moves.len() < plan.move_count)
                .then(String::new),
        };
        let Status { plan, progress, .. } =
            unless_stopped(controller.poll(Some(Request::PlanAfter(old)), &deadline, planning)?)?;
        if progress.plan == plan.number {
            print_progress(&format!(
                "this plan is already running; {} move(s) are completed",
                progress.completed
            ));
        }
        let (mut text, mut json, count) = (plan_text(&plan), json!(plan), plan.move_count);
        if dry_run || count == 0 {
            (text, json["moved"]) = (text + if count == 0 { "nothing to move\n" } else { "" }, 0.into());
            return Ok(Outcome::new(text, json, dry_run || plan.problems.is_empty()));
        }
        if !args.client.json {
            std::io::stdout()
                .write_all(std::mem::take(&mut text).as_bytes())
                .or_else(super::ignore_broken_pipe)
                .map_err(Failure::Output)?;
        }
        print_progress("copies continue if this command ends; `cluster balancer off` cancels them");
        let moving = |Status { progress, plan: latest, .. }: &Status| match progress.plan == plan.number {
            true => (progress.remaining > 0)
                .then(|| format!("{} of {count} move(s) completed", progress.completed)),
            false => (latest.number == plan.number).then(String::new),
        };
        let status = controller.poll(Some(Request::Execute(plan.number)), &deadline, moving)?;
        if status.progress.plan == plan.number {
            let moved = status.progress.completed;
            text += &format!("{moved} of {count} move(s) completed\n");
            if moved < count && is_stopped(&status) {
                text += &format!("{STOPPED}\n");
            } else if moved < count {
                text += &format!(
                    "stopped, because {}; run the command again\n",
                    printable(status.paused.as_deref().unwrap_or("the cluster has changed"))
                );
            }
            json["moved"] = moved.into();
            return Ok(Outcome::new(text, json, moved == count && plan.problems.is_empty()));
        }
        print_progress("the plan or the active controller has changed; planning again");
    }
}

fn summary_line(status: &Status) -> String {
    format!("the balancer is {}\n", printable(&status.summary()))
}

fn status_text(status: &Status) -> String {
    let running = status.running.iter().map(|one| (one, "running"));
    let rows: Vec<_> = running
        .chain(status.recent.iter().take(10).map(|(one, outcome, _)| (one, &**outcome)))
        .map(|(one, state)| [move_row(one), vec![state.to_owned()]].concat())
        .collect();
    let moves = (!rows.is_empty()).then(|| table(&[&MOVE_HEADER[..], &["STATE"]].concat(), &rows));
    let details = if status.plan.number == 0 { remarks_text(&status.plan) } else { load_text(&status.plan) };
    let parts = [
        Some(summary_line(status)),
        reassignments_text(status),
        moves,
        (!details.is_empty()).then_some(details),
    ];
    Vec::from_iter(parts.into_iter().flatten()).join("\n")
}

/// Number of reassignments in a table.
const LISTED_REASSIGNMENTS_MAX: usize = 20;

fn reassignments_text(status: &Status) -> Option<String> {
    let row = |one: &MoveProgress| {
        let cells =
            [format!("{}-{}", one.topic, one.partition), format!("{:?}", one.from), format!("{:?}", one.to)];
        [&cells[..], &progress_cells(one)].concat()
    };
    let rows = Vec::from_iter(status.reassignments.iter().take(LISTED_REASSIGNMENTS_MAX).map(row));
    let mut text = table(&[&["MOVING", "FROM", "TO"][..], &PROGRESS_HEADER].concat(), &rows);
    text.extend(
        (status.reassignment_count > rows.len())
            .then(|| format!("and {} more\n", status.reassignment_count - rows.len())),
    );
    (!rows.is_empty()).then_some(text)
}

const MOVE_HEADER: [&str; 5] = ["PARTITION", "FROM", "TO", "COPIES", "REASON"];

fn move_row(one: &PartitionMove) -> Vec<String> {
    let bytes = if one.added().next().is_some() { human_size(one.bytes) } else { "-".to_owned() };
    vec![
        format!("{}-{}", one.topic, one.partition),
        format!("{:?}", one.from),
        format!("{:?}", one.to),
        bytes,
        one.explanation(),
    ]
}

fn plan_text(plan: &Proposal) -> String {
    if plan.moves.is_empty() {
        return load_text(plan);
    }
    let moves = table(&MOVE_HEADER, &Vec::from_iter(plan.moves.iter().map(move_row)));
    format!("{moves}{} move(s), {} to copy\n\n{}", plan.move_count, human_size(plan.bytes), load_text(plan))
}

fn load_text(plan: &Proposal) -> String {
    let change =
        |[before, after]: [String; 2]| if before == after { before } else { format!("{before} -> {after}") };
    let rate = |bytes| human_size(bytes) + "/s";
    let row = |one: &NodeLoad| {
        vec![
            one.node.to_string(),
            change(one.average.map(rate)),
            change(one.busiest_shard.map(rate)),
            change(one.disk_percent.map(|percent| format!("{percent} %"))),
        ]
    };
    let mut text = table(
        &["NODE", "LOAD PER SHARD", "BUSIEST SHARD", "DISK"],
        &Vec::from_iter(plan.nodes.iter().map(row)),
    );
    text.extend(
        (plan.shard_lower_bound > 0)
            .then(|| format!("lower bound for the busiest shard: {}\n", rate(plan.shard_lower_bound))),
    );
    text + &remarks_text(plan)
}

fn remarks_text(plan: &Proposal) -> String {
    let mut text = String::new();
    for (kind, lines) in [("note", &plan.notes), ("problem", &plan.problems)] {
        text.extend(lines.iter().map(|line| format!("{kind}: {}\n", printable(line))));
    }
    text
}
