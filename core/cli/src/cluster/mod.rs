//! `chronik-server cluster …`: inspects and manages a running cluster as an ordinary Kafka client.
//!
//! Every command except `recover`, `recover-quorum`, `recover-partitions` and `restore` sends standard Kafka requests to any reachable node
//! (`--bootstrap`), so Kafka's tools can do whatever these commands do. Runs on the main thread; no shard is
//! involved.
//!
//! ```text
//! access.rs   connection settings, from the command line and Kafka client properties
//! view.rs     the state that the cluster reports, as plain data
//! checked_view.rs  that state from a node that is current, and what the user may not see of it
//! layout.rs   the shards of each node, and the partitions on them
//! plan/       plans replica and leader moves (pure)
//! status/     status and health, as a table or JSON (pure)
//! change/     executes plans and waits: drain, add, remove, rebalance, move-leader
//! mover.rs    the reassignments that a command has started
//! recover_partitions.rs  revives partitions that have lost their majority
//! waiting.rs  finds out why a node does not accept clients yet
//! ```
//! Exit codes: 0 success or healthy; 1 failure or unhealthy; 2 invalid command line; 3 no node is reachable.

pub mod access;
mod balancer;
pub(crate) mod change;
pub(crate) mod checked_view;
mod layout;
mod mover;
pub mod plan;
#[doc(hidden)]
pub mod recover_partitions;
mod status;
#[cfg(test)]
pub(crate) mod tests;
pub mod view;
pub(crate) mod waiting;

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use chronik_core_config::cli::{ClusterArgs, ClusterCommand, RecoverArgs, RestoreArgs};
use chronik_net_client::access::ConnectionSettings;
use chronik_net_client::brokers::Brokers;
use chronik_net_client::client::{Client, Deadline};
use chronik_text::terminal::{printable, printable_json, printable_lines};
use serde_json::{Value, json};

pub use self::change::print_progress;
use self::checked_view::{CheckedView, OUTDATED_MESSAGE};
use self::layout::ShardLayout;
pub(crate) use self::status::without_responding_former_leaders;
use self::view::View;
use crate::store_view::StoreView;

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// No node responds.
    #[error(
        "no node of the cluster can be reached (last error: {0}); pass the Kafka address of a running node \
         with --bootstrap HOST:PORT (a node opens its Kafka port once the cluster has formed; until then \
         its server log says what it is waiting for)"
    )]
    Unreachable(String),
    /// The cluster rejected the operation, or its state does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The operation is still in progress, but the timeout has expired.
    #[error("{0}")]
    NotInTime(String),
    /// Writing to standard output failed.
    #[error("cannot write to standard output: {0}")]
    Output(#[from] io::Error),
}

impl From<chronik_net_client::Error> for Failure {
    fn from(error: chronik_net_client::Error) -> Self {
        use chronik_net_client::Error;
        match error {
            Error::Unreachable(last_error) => Self::Unreachable(last_error),
            Error::Refused(reason) => Self::Refused(reason),
            Error::NotInTime(reason) => Self::NotInTime(reason),
            Error::UnreadableBatch { partition, .. } => {
                Self::Refused(format!("{error}; skip it with --partition {partition} --from OFFSET"))
            }
            Error::Callback(error) => Self::Output(error),
        }
    }
}

impl Failure {
    fn exit_code(&self) -> u8 {
        match self {
            Self::Unreachable(_) => 3,
            _ => 1,
        }
    }
}

/// The result of a completed command.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Human-readable output.
    pub(crate) text: String,
    /// Output for `--json`.
    pub(crate) json: Value,
    /// Whether the command exits with status 0.
    pub(crate) is_ok: bool,
}

impl Outcome {
    /// Creates a successful outcome.
    pub fn success(text: String, json: Value) -> Self {
        Self::new(text, json, true)
    }

    /// Creates an outcome that exits with 0 if `is_ok` is set, and otherwise with 1.
    pub fn new(text: String, json: Value, is_ok: bool) -> Self {
        Self { text, json, is_ok }
    }
}

/// Runs one command. The server supplies `recover` and `restore`, because they read the broker's own formats.
pub fn run(
    args: &ClusterArgs,
    recover: impl FnOnce(&RecoverArgs) -> Result<Outcome, Failure>,
    restore: impl FnOnce(&ClusterArgs, &RestoreArgs) -> Result<Outcome, Failure>,
) -> ExitCode {
    let outcome = match &args.command {
        ClusterCommand::Recover(arguments) => recover(arguments),
        ClusterCommand::Restore(arguments) => restore(args, arguments),
        _ => access::from_args(&args.client).and_then(|access| {
            let (access, deadline) = start_timeout(access, args.timeout);
            execute(args, &access, deadline)
        }),
    };
    print_outcome(args.client.json, outcome)
}

/// Time that the requests of a command have in total, however short its timeout is. One silent node leaves enough of it
/// for a report.
const REQUESTS_TIME_MIN: Duration = Duration::from_secs(60);

/// Returns the deadline for a command's operation, and settings that limit its requests. A short timeout asks to start an
/// operation without waiting long for its end, so it shortens no request. With a timeout of 0, they have no common limit.
pub(crate) fn start_timeout(access: ConnectionSettings, timeout_secs: u64) -> (ConnectionSettings, Deadline) {
    let timeout = Duration::from_secs(timeout_secs);
    let access = match timeout.is_zero() {
        true => access,
        false => access.with_deadline(Deadline::after(timeout.max(REQUESTS_TIME_MIN))),
    };
    (access, Deadline::after(timeout))
}

/// Interval at which [`wait_for_health`] says what it waits for.
const WAIT_REPORT_INTERVAL: std::time::Duration = std::time::Duration::from_secs(15);

/// Runs `cluster health` until it succeeds or the timeout has passed, and prints the last result. Internal.
#[doc(hidden)]
pub fn wait_for_health(args: &ClusterArgs) -> ExitCode {
    let (access, deadline) = match access::from_args(&args.client) {
        Ok(access) => start_timeout(access, args.timeout),
        Err(failure) => return print_outcome(args.client.json, Err(failure)),
    };
    let (mut previous, mut reported_at) = (None, None);
    loop {
        let result = execute(args, &access, deadline);
        // A check that the timeout has cut short says less than the one before it.
        if let Some(complete) = previous.take_if(|_| access.is_overdue()) {
            return print_outcome(args.client.json, complete);
        }
        let is_final = matches!(result, Ok(Outcome { is_ok: true, .. }) | Err(Failure::Refused(_)));
        if is_final || !deadline.wait_for_next_poll() {
            return print_outcome(args.client.json, result);
        }
        if reported_at.is_none_or(|at: std::time::Instant| at.elapsed() >= WAIT_REPORT_INTERVAL) {
            let reason = result.as_ref().map_or_else(ToString::to_string, |outcome| outcome.text.clone());
            let reason = Vec::from_iter(reason.lines().map(str::trim).take(3)).join(" ");
            print_progress(&format!("waiting until the cluster is healthy; now: {reason}"));
            reported_at = Some(std::time::Instant::now());
        }
        previous = Some(result);
    }
}

/// Prints a command's outcome or error, and returns the exit code.
pub fn print_outcome(as_json: bool, result: Result<Outcome, Failure>) -> ExitCode {
    let result = result.and_then(|outcome| {
        let mut out = io::stdout().lock();
        let written = match as_json {
            true => writeln!(out, "{}", printable_json(&format!("{:#}", outcome.json))),
            false => write!(out, "{}", printable_lines(&outcome.text)),
        };
        // It is not an error if the reader closes standard output early, as `head` does.
        written.and_then(|()| out.flush()).or_else(ignore_broken_pipe)?;
        Ok(u8::from(!outcome.is_ok))
    });
    match result {
        Ok(code) => ExitCode::from(code),
        Err(failure) => {
            let write_result = match as_json {
                true => writeln!(
                    io::stdout(),
                    "{}",
                    printable_json(&format!("{:#}", json!({ "error": failure.to_string() })))
                ),
                false => writeln!(io::stderr(), "chronik-server: {}", printable(&failure.to_string())),
            };
            // With the output closed, the message cannot be shown.
            let _ = write_result;
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Prints a warning to standard error.
fn print_warning(warning: &str) {
    print_progress(&format!("warning: {warning}"));
}

/// Ignores a broken pipe and returns any other error.
pub(crate) fn ignore_broken_pipe(error: io::Error) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::BrokenPipe => Ok(()),
        _ => Err(error),
    }
}

fn execute(args: &ClusterArgs, access: &ConnectionSettings, deadline: Deadline) -> Result<Outcome, Failure> {
    let mut client = Client::new(access);
    let outcome = match args.command {
        // It queries every node, and reports a bootstrap node that is cut off.
        ClusterCommand::Health => View::read(&mut client).map(|view| Ok(check_health(view, access))),
        _ => CheckedView::read(&mut client).map(|checked| execute_on(args, client, checked, deadline)),
    };
    match outcome {
        Err(Failure::Unreachable(last_error)) => handle_unreachable(args, access, last_error),
        Ok(Ok(outcome)) if outcome.is_ok => check_not_overdue(access).map(|()| outcome),
        outcome => outcome?,
    }
}

/// Fails if the timeout may have cut short the queries of single nodes, whose failures count as no finding.
fn check_not_overdue(access: &ConnectionSettings) -> Result<(), Failure> {
    if access.is_overdue() {
        let message = "not every node has responded; timed out (--timeout), run the command again";
        return Err(Failure::NotInTime(message.to_owned()));
    }
    Ok(())
}

fn check_health(view: View, access: &ConnectionSettings) -> Outcome {
    let (view, responses) = status::query_until_converged(view, access);
    let conditions = status::conditions::read(&view, &responses, access);
    let certificate_warnings = status::certificates::expiry_warnings(&view, &responses, access);
    let configs = status::policy::read(&status::only_responding(&view, &responses), access);
    let mut warnings = status::policy::warnings(&view, &configs);
    let responding = responses.iter().filter(|(_, response)| response.is_ok()).map(|(node, _)| *node);
    let stores = StoreView::read_from(&mut Brokers::new(access.clone()), Some(&[]), |node| {
        responding.clone().any(|responding_node| responding_node == node)
    });
    warnings.extend(stores.iter().flat_map(StoreView::warnings));
    warnings.extend(status::conditions::warnings(&conditions));
    status::health(&view, &responses, &conditions, certificate_warnings, warnings)
}

fn execute_on(
    args: &ClusterArgs,
    client: Client,
    checked: CheckedView,
    deadline: Deadline,
) -> Result<Outcome, Failure> {
    let counts_partitions = match &args.command {
        ClusterCommand::Rebalance { by, .. } => by != "load",
        command => matches!(command, ClusterCommand::Status | ClusterCommand::Add { rebalance: true, .. }),
    };
    let mut warnings = Vec::from_iter(checked.hidden_warning().filter(|_| counts_partitions));
    if !checked.is_current && matches!(args.command, ClusterCommand::Status) {
        warnings.push(OUTDATED_MESSAGE.to_owned());
    }
    warnings.iter().for_each(|warning| print_warning(warning));
    let CheckedView { view, hidden_replicas, .. } = checked;
    let access = client.access().clone();
    let mut cluster_admin = change::ClusterAdmin::new(client, deadline);
    match &args.command {
        ClusterCommand::Status => {
            let view = status::without_silent_nodes(view, &access);
            let layout = ShardLayout::read(&view, &access);
            let view = status::without_former_leaders(view, &access, |node| layout.shard_count(node) > 0);
            let mut outcome = status::status(&view, &hidden_replicas.unwrap_or_default(), &layout);
            outcome.json["warnings"] = json!(warnings);
            Ok(balancer::with_summary(outcome, &view, &access))
        }
        // The user may not describe the cluster, so the view is incomplete. A plan based on it would be
        // wrong, and an empty plan would be reported as success.
        _ if view.is_denied => Err(Failure::Refused(view::DESCRIBE_DENIED_MESSAGE.to_owned())),
        ClusterCommand::Drain { node, shrink } => cluster_admin.drain(*node, *shrink),
        ClusterCommand::Add { node, rebalance } => cluster_admin.add(*node, *rebalance),
        ClusterCommand::Remove { node } => cluster_admin.remove(*node),
        ClusterCommand::Balancer { state, config } => {
            balancer::configure(&view, &access, state.as_deref(), config)
        }
        ClusterCommand::Rebalance { dry_run, by } if by == "load" => {
            balancer::rebalance(&view, &access, *dry_run, args)
        }
        ClusterCommand::Rebalance { dry_run, .. } => cluster_admin.rebalance(*dry_run),
        ClusterCommand::MoveLeader { topic, partition, node } => {
            cluster_admin.move_leader(topic, *partition, *node)
        }
        ClusterCommand::Health | ClusterCommand::Recover(_) | ClusterCommand::Restore(_) => {
            unreachable!("handled by the callers")
        }
    }
}

/// Handles the case that no node accepts clients: reports the reasons given by the nodes on this machine.
fn handle_unreachable(
    args: &ClusterArgs,
    access: &ConnectionSettings,
    last_error: String,
) -> Result<Outcome, Failure> {
    let reasons = waiting::reasons(access);
    match &args.command {
        _ if reasons.is_empty() => Err(Failure::Unreachable(last_error)),
        ClusterCommand::Health => Ok(Outcome {
            text: reasons.iter().map(|reason| format!("{}\n", printable(reason))).collect(),
            json: json!({ "healthy": false, "problems": reasons }),
            is_ok: false,
        }),
        _ => Err(Failure::Refused(reasons.join("; "))),
    }
}

/// Formats rows as a table with a header, each column as wide as its widest cell. Control characters are
/// escaped, so a cell cannot break its row.
#[must_use]
pub fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let header: Vec<String> = header.iter().map(|cell| (*cell).to_owned()).collect();
    let escaped = |row: &Vec<String>| row.iter().map(|cell| printable(cell).into_owned()).collect();
    let rows: &Vec<Vec<String>> = &rows.iter().map(escaped).collect();
    let width = |column: usize| {
        let cells = rows.iter().chain([&header]).filter_map(|row| row.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..header.len()).map(width).collect();
    let mut text = String::new();
    for row in [&header].into_iter().chain(rows) {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        text.push_str(cells.join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[doc(hidden)]
pub use crate::former::cluster::*;
