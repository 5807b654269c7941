//! Compares a run with an earlier one. Shows the metrics side by side with their ratio, and lists all
//! differences between the runs, so that a change of settings or machine is not mistaken for a change in the
//! broker.
//!
//! Both runs are read from the same format, the JSON output, by the same code.

mod row;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use chronik_text::file::{self, Latin1};
use serde::Deserialize;
use serde_json::{Map, Value};

use self::row::rows;
pub use self::row::{Change, Row};
use crate::cli::Options;
use crate::report::format::format_bytes;
use crate::report::{NamedReport, Report};
use crate::scenario;

/// Settings that affect only the output, not the measurement.
const OUTPUT_ONLY_SETTINGS: [&str; 9] = [
    "broker_pid",
    "compare",
    "csv_output",
    "json_output",
    "prometheus_port",
    "report",
    "report_interval_secs",
    "scenario",
    "verbose",
];
/// The host field with the load averages. It is not compared, because it describes the momentary load and not
/// the machine.
const LOAD_AVERAGE_FIELD: &str = "load";

/// A report recorded by any version of this tool. Its settings and host may have different fields.
type RecordedReport = Report<Map<String, Value>, Map<String, Value>>;

/// An earlier run or scenario, and the file that it was read from.
#[derive(Debug)]
pub struct Baseline {
    path: PathBuf,
    /// The runs by name. The name is empty for a run outside a scenario.
    runs: BTreeMap<String, RecordedReport>,
}

/// The JSON output of a scenario.
#[derive(Deserialize)]
struct Runs {
    runs: Vec<NamedReport<Map<String, Value>, Map<String, Value>>>,
}

/// The runs that are about to be executed.
#[derive(Clone, Copy, Debug)]
pub enum PlannedRuns<'a> {
    /// One run.
    Single(&'a Options),
    /// The runs of a scenario.
    Scenario(&'a [scenario::PlannedRun]),
}

impl Baseline {
    /// Reads a report written by `--json-output`. The report must match the planned runs: both must be a
    /// single run or both a scenario, and the modes must be equal.
    pub fn read(path: &Path, planned: PlannedRuns<'_>) -> Result<Self> {
        let text = file::read(path, Latin1::Nowhere)
            .with_context(|| format!("cannot read the --compare file {}", path.display()))?;
        let runs = parse(text.as_bytes(), planned)
            .with_context(|| format!("cannot compare with {}", path.display()))?;
        Ok(Self { path: path.to_owned(), runs })
    }

    /// Compares a run with the earlier one of this name, if there is one.
    pub fn compare(&self, name: &str, report: &Report) -> Result<Option<Comparison>> {
        let current = serde_json::from_value(serde_json::to_value(report)?)?;
        Ok(self.runs.get(name).map(|baseline| Comparison::between(&self.path, baseline, &current)))
    }
}

fn parse(text: &[u8], planned: PlannedRuns<'_>) -> Result<BTreeMap<String, RecordedReport>> {
    const NOT_A_REPORT: &str = "not a report that chronik-bench wrote with --json-output";
    let value: Value = serde_json::from_slice(text).context(NOT_A_REPORT)?;
    let is_scenario = value.get("runs").is_some();
    let runs: BTreeMap<String, RecordedReport> = match is_scenario {
        true => {
            let found: Runs = serde_json::from_value(value).context(NOT_A_REPORT)?;
            found.runs.into_iter().map(|run| (run.name, run.report)).collect()
        }
        false => BTreeMap::from([(String::new(), serde_json::from_value(value).context(NOT_A_REPORT)?)]),
    };
    ensure!(runs.values().all(|run| mode_of(run).is_some()), "{NOT_A_REPORT}: the mode is missing");
    let check_same_mode = |name: &str, options: &Options| match runs.get(name).and_then(mode_of) {
        Some(baseline) if baseline != options.mode.name() => {
            bail!(
                "the earlier run used {baseline} mode, but this run uses {} mode: results of different modes \
                 cannot be compared",
                options.mode.name()
            )
        }
        _ => Ok(()),
    };
    match planned {
        PlannedRuns::Single(_) if is_scenario => {
            bail!("the file holds the runs of a scenario, but this is a single run")
        }
        PlannedRuns::Single(options) => check_same_mode("", options)?,
        PlannedRuns::Scenario(_) if !is_scenario => {
            bail!("the file holds a single run, but this is a scenario")
        }
        PlannedRuns::Scenario(planned) => {
            ensure!(
                planned.iter().any(|run| runs.contains_key(&run.name)),
                "the file has none of this scenario's runs; it has {}",
                runs.into_keys().collect::<Vec<_>>().join(", ")
            );
            for run in planned {
                check_same_mode(&run.name, &run.options).with_context(|| format!("run \"{}\"", run.name))?;
            }
        }
    }
    Ok(runs)
}

fn mode_of(run: &RecordedReport) -> Option<&str> {
    run.settings.get("mode")?.as_str()
}

/// Two runs side by side.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// The file of the earlier run.
    pub path: PathBuf,
    /// Seconds between the end of the earlier run and the end of this run.
    pub age_seconds: u64,
    /// The compared metrics.
    pub rows: Vec<Row>,
    /// Settings that differ and can affect the result.
    pub settings: Vec<Difference>,
    /// Names of differing settings that do not affect the result.
    pub output_only_settings: Vec<String>,
    /// Differences in the host.
    pub host: Vec<Difference>,
    /// Differences in the broker and in this tool.
    pub programs: Vec<Difference>,
}

/// A property whose value differs between the runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Its name.
    pub name: String,
    /// Value in the earlier run.
    pub baseline: String,
    /// Value in this run.
    pub current: String,
}

impl Comparison {
    /// Returns all differences that affect the result, in named groups.
    pub fn groups(&self) -> [(&'static str, &[Difference]); 3] {
        [("settings", &self.settings), ("programs", &self.programs), ("host", &self.host)]
    }

    fn between(path: &Path, baseline: &RecordedReport, current: &RecordedReport) -> Self {
        let (output_only_settings, mut settings) = differences(&baseline.settings, &current.settings)
            .into_iter()
            .partition::<Vec<_>, _>(|difference| OUTPUT_ONLY_SETTINGS.contains(&difference.name.as_str()));
        settings.iter_mut().for_each(|difference| difference.name = flag_of(&difference.name));
        let partitions = ("partitions of the topic", baseline.partitions.into(), current.partitions.into());
        settings.extend(difference(partitions));
        let mut host = differences(&baseline.host, &current.host);
        host.retain(|difference| difference.name != LOAD_AVERAGE_FIELD);
        host.iter_mut().for_each(|difference| difference.name = host_label(&difference.name));
        let text = |known: &Option<String>| known.clone().unwrap_or("unknown".to_owned()).into();
        let programs = [
            ("chronik-bench", baseline.version.clone().into(), current.version.clone().into()),
            ("broker", text(&baseline.broker_version), text(&current.broker_version)),
            (
                "file system of the broker's data",
                text(&baseline.broker_file_system),
                text(&current.broker_file_system),
            ),
        ];
        Self {
            path: path.to_owned(),
            age_seconds: current.finished_at.saturating_sub(baseline.finished_at),
            rows: rows(baseline, current),
            settings,
            output_only_settings: output_only_settings
                .into_iter()
                .map(|difference| flag_of(&difference.name))
                .collect(),
            host,
            programs: programs.into_iter().filter_map(difference).collect(),
        }
    }
}

/// Returns the fields that differ between two maps. A field that is missing from one map counts as different.
fn differences(baseline: &Map<String, Value>, current: &Map<String, Value>) -> Vec<Difference> {
    let mut names: Vec<&String> = baseline.keys().chain(current.keys()).collect();
    names.sort();
    names.dedup();
    let value = |side: &Map<String, Value>, name: &str| match side.get(name) {
        Some(value) => format_field(name, value),
        None => "not recorded".to_owned(),
    };
    let all = names.into_iter().map(|name| Difference {
        baseline: value(baseline, name),
        current: value(current, name),
        name: name.clone(),
    });
    all.filter(|difference| difference.baseline != difference.current).collect()
}

fn difference((name, baseline, current): (&str, Value, Value)) -> Option<Difference> {
    let (name, baseline, current) =
        (name.to_owned(), format_field(name, &baseline), format_field(name, &current));
    (baseline != current).then_some(Difference { name, baseline, current })
}

/// Returns the flag of a setting.
pub fn flag_of(setting: &str) -> String {
    format!("--{}", setting.replace('_', "-"))
}

/// Returns the display label of a host field.
pub fn host_label(field: &str) -> String {
    field.strip_suffix("_bytes").unwrap_or(field).replace('_', " ")
}

/// Formats a field of the JSON output for display. Durations are shown in seconds and null as `none`.
pub fn format_field(field: &str, value: &Value) -> String {
    match value {
        Value::Null => "none".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            items.iter().map(|item| format_field(field, item)).collect::<Vec<_>>().join(", ")
        }
        Value::Object(fields) => {
            let part = |name| fields.get(name).and_then(Value::as_f64);
            match (part("secs"), part("nanos"), fields.len()) {
                (Some(seconds), Some(nanoseconds), 2) => format!("{} s", seconds + nanoseconds / 1e9),
                _ => value.to_string(),
            }
        }
        Value::Number(number) => match number.as_u64().filter(|_| field == "memory_bytes") {
            Some(count) => format_bytes(count),
            None => number.to_string(),
        },
        Value::Bool(_) => value.to_string(),
    }
}

/// Formats a duration as a whole number of a suitable unit.
pub fn format_age(seconds: u64) -> String {
    let (count, unit) = match seconds {
        0..120 => (seconds, "s"),
        120..7_200 => (seconds / 60, "min"),
        7_200..172_800 => (seconds / 3_600, "h"),
        _ => (seconds / 86_400, "days"),
    };
    format!("{count} {unit}")
}

/// Renders the comparison as text.
pub fn render(comparison: &Comparison) -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _ = writeln!(
        text,
        "\ncompared with    {}, {} earlier",
        comparison.path.display(),
        format_age(comparison.age_seconds)
    );
    let _ = writeln!(text, "{:<36} {:>12} {:>12} {:>8}", "", "then", "now", "ratio");
    for row in &comparison.rows {
        let [baseline, current, ratio] = row.formatted_cells();
        let _ = writeln!(text, "{:<36} {baseline:>12} {current:>12} {ratio:>8}", row.name);
    }
    for (group, differences) in comparison.groups() {
        if differences.is_empty() {
            let _ = writeln!(text, "{group:<16} unchanged");
        }
        for Difference { name, baseline, current } in differences {
            let _ = writeln!(text, "{group:<16} DIFFERENT: {name} was {baseline}, is now {current}");
        }
    }
    if !comparison.output_only_settings.is_empty() {
        let _ = writeln!(
            text,
            "{:<16} {} (no effect on the results)",
            "also changed",
            comparison.output_only_settings.join(", ")
        );
    }
    text
}

#[cfg(test)]
mod tests;
