//! The metrics of two runs, side by side with their ratio.

use std::collections::BTreeSet;

use super::{RecordedReport, mode_of};
use crate::report::Latency;
use crate::report::format::{format_bytes, format_significant};

/// A ratio that differs from 1 by no more than this counts as noise and is not highlighted.
const RATIO_NOISE: f64 = 0.05;

/// One metric, with its values in both runs.
#[derive(Clone, Debug)]
pub struct Row {
    /// Its name, with its unit.
    pub name: String,
    /// Value in the earlier run.
    pub baseline: Option<f64>,
    /// Value in this run.
    pub current: Option<f64>,
    /// Whether a higher value is better.
    is_higher_better: bool,
    format_value: fn(f64) -> String,
}

/// Direction of a metric's change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Better by more than run-to-run noise.
    Better,
    /// Worse by more than run-to-run noise.
    Worse,
    /// Unchanged within run-to-run noise, or the ratio is unknown.
    Same,
}

impl Row {
    /// Returns this run's value divided by the earlier run's value.
    pub fn ratio(&self) -> Option<f64> {
        let ratio = self.current? / self.baseline.filter(|baseline| *baseline > 0.0)?;
        ratio.is_finite().then_some(ratio)
    }

    /// Returns the direction of the change.
    pub fn change(&self) -> Change {
        match self.ratio() {
            Some(ratio) if ratio > 1.0 + RATIO_NOISE && self.is_higher_better => Change::Better,
            Some(ratio) if ratio < 1.0 - RATIO_NOISE && !self.is_higher_better => Change::Better,
            Some(ratio) if (ratio - 1.0).abs() > RATIO_NOISE => Change::Worse,
            _ => Change::Same,
        }
    }

    /// Returns the earlier value, the current value and the ratio, formatted for display.
    pub fn formatted_cells(&self) -> [String; 3] {
        let shown = |value: Option<f64>| value.map_or("–".to_owned(), self.format_value);
        let ratio = self.ratio().map_or("–".to_owned(), |ratio| match ratio {
            small if small < 0.1 => format!("{small:.4}"),
            _ => format!("{ratio:.2}"),
        });
        [shown(self.baseline), shown(self.current), ratio]
    }
}

pub fn rows(baseline: &RecordedReport, current: &RecordedReport) -> Vec<Row> {
    let row = |name: &str, extract: &dyn Fn(&RecordedReport) -> Option<f64>, format_cell| Row {
        name: name.to_owned(),
        baseline: extract(baseline),
        current: extract(current),
        is_higher_better: false,
        format_value: format_cell,
    };
    let rate_row = |name: &str, extract: &dyn Fn(&RecordedReport) -> Option<f64>| Row {
        is_higher_better: true,
        ..row(name, extract, format_significant)
    };
    let (unit, cpu_label) = match mode_of(current) {
        Some("topics") => ("topics/s", "broker CPU per million topics (s)"),
        _ => ("messages/s", "broker CPU per million messages (s)"),
    };
    let mut rows = vec![
        rate_row(unit, &|run| Some(run.messages_per_second)),
        rate_row("MB/s", &|run| Some(run.megabytes_per_second)),
    ];
    rows.extend(PERCENTILES.map(|(name, extract)| {
        row(&format!("latency {name} (ms)"), &|run| latency(&run.latency, extract), format_significant)
    }));
    // CPU per GB is undefined in a mode that transfers no messages.
    let per_gigabyte = |run: &RecordedReport| run.broker.filter(|_| run.megabytes_per_second > 0.0);
    rows.extend([
        row("broker CPU per GB (s)", &|run| Some(per_gigabyte(run)?.cpu_seconds_per_gb), format_significant),
        row(cpu_label, &|run| Some(run.broker?.cpu_seconds_per_million), format_significant),
        row("broker memory", &|run| Some(run.broker?.resident_bytes as f64), format_memory),
        row("broker anonymous memory", &|run| Some(run.broker?.anonymous_bytes as f64), format_memory),
    ]);
    let mut names: Vec<&str> =
        current.beside.iter().chain(&baseline.beside).map(|secondary| &*secondary.name).collect();
    let mut seen_names = BTreeSet::new();
    names.retain(|name| seen_names.insert(*name));
    for name in names {
        let find = |run: &RecordedReport| run.beside.iter().find(|secondary| secondary.name == name).cloned();
        rows.push(rate_row(&format!("{name}: {unit}"), &|run| Some(find(run)?.messages_per_second)));
        rows.extend(PERCENTILES.map(|(percentile, extract)| {
            row(
                &format!("{name}: {percentile} (ms)"),
                &|run| latency(&find(run)?.latency, extract),
                format_significant,
            )
        }));
    }
    rows
}

/// A percentile's name and the function that extracts its value.
type Percentile = (&'static str, fn(&Latency) -> f64);

/// The percentiles that are compared.
const PERCENTILES: [Percentile; 5] = [
    ("p50", |latency| latency.p50_ms),
    ("p99", |latency| latency.p99_ms),
    ("p99.9", |latency| latency.p999_ms),
    ("p99.99", |latency| latency.p9999_ms),
    ("max", |latency| latency.max_ms),
];

/// Returns a percentile, or `None` if no latency was recorded.
fn latency(latency: &Latency, extract: fn(&Latency) -> f64) -> Option<f64> {
    (latency.count > 0).then(|| extract(latency))
}

fn format_memory(count: f64) -> String {
    format_bytes(count as u64)
}
