//! The metrics of two runs, side by side with their ratio.

use std::collections::BTreeSet;

use super::{Recorded, mode_of};
use crate::report::Latency;
use crate::report::format::{bytes, significant};

/// A ratio that differs from 1 by no more than this counts as noise and is not highlighted.
const RATIO_NOISE: f64 = 0.05;

/// One metric, with its values in both runs.
#[derive(Clone, Debug)]
pub struct Row {
    /// Its name, with its unit.
    pub name: String,
    /// Value in the earlier run.
    pub then: Option<f64>,
    /// Value in this run.
    pub now: Option<f64>,
    /// Whether a higher value is better.
    more_is_better: bool,
    text: fn(f64) -> String,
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
        let ratio = self.now? / self.then.filter(|then| *then > 0.0)?;
        ratio.is_finite().then_some(ratio)
    }

    /// Returns the direction of the change.
    pub fn change(&self) -> Change {
        match self.ratio() {
            Some(ratio) if ratio > 1.0 + RATIO_NOISE && self.more_is_better => Change::Better,
            Some(ratio) if ratio < 1.0 - RATIO_NOISE && !self.more_is_better => Change::Better,
            Some(ratio) if (ratio - 1.0).abs() > RATIO_NOISE => Change::Worse,
            _ => Change::Same,
        }
    }

    /// Returns the earlier value, the current value and the ratio, formatted for display.
    pub fn texts(&self) -> [String; 3] {
        let shown = |value: Option<f64>| value.map_or("–".to_owned(), self.text);
        let ratio = self.ratio().map_or("–".to_owned(), |ratio| match ratio {
            small if small < 0.1 => format!("{small:.4}"),
            _ => format!("{ratio:.2}"),
        });
        [shown(self.then), shown(self.now), ratio]
    }
}

pub fn rows(then: &Recorded, now: &Recorded) -> Vec<Row> {
    let row = |name: &str, of: &dyn Fn(&Recorded) -> Option<f64>, text| Row {
        name: name.to_owned(),
        then: of(then),
        now: of(now),
        more_is_better: false,
        text,
    };
    let more = |name: &str, of: &dyn Fn(&Recorded) -> Option<f64>| Row {
        more_is_better: true,
        ..row(name, of, significant)
    };
    let (unit, each) = match mode_of(now) {
        Some("topics") => ("topics/s", "broker CPU per million topics (s)"),
        _ => ("messages/s", "broker CPU per million messages (s)"),
    };
    let mut rows = vec![
        more(unit, &|run| Some(run.messages_per_second)),
        more("MB/s", &|run| Some(run.megabytes_per_second)),
    ];
    rows.extend(PERCENTILES.map(|(name, of)| {
        row(&format!("latency {name} (ms)"), &|run| latency(&run.latency, of), significant)
    }));
    // CPU per GB is undefined in a mode that transfers no messages.
    let per_gigabyte = |run: &Recorded| run.broker.filter(|_| run.megabytes_per_second > 0.0);
    rows.extend([
        row("broker CPU per GB (s)", &|run| Some(per_gigabyte(run)?.cpu_seconds_per_gb), significant),
        row(each, &|run| Some(run.broker?.cpu_seconds_per_million), significant),
        row("broker memory", &|run| Some(run.broker?.resident_bytes as f64), memory),
        row("broker anonymous memory", &|run| Some(run.broker?.anonymous_bytes as f64), memory),
    ]);
    let mut names: Vec<&str> =
        now.beside.iter().chain(&then.beside).map(|secondary| &*secondary.name).collect();
    let mut known = BTreeSet::new();
    names.retain(|name| known.insert(*name));
    for name in names {
        let find = |run: &Recorded| run.beside.iter().find(|secondary| secondary.name == name).cloned();
        rows.push(more(&format!("{name}: {unit}"), &|run| Some(find(run)?.messages_per_second)));
        rows.extend(PERCENTILES.map(|(percentile, of)| {
            row(&format!("{name}: {percentile} (ms)"), &|run| latency(&find(run)?.latency, of), significant)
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
fn latency(latency: &Latency, of: fn(&Latency) -> f64) -> Option<f64> {
    (latency.count > 0).then(|| of(latency))
}

fn memory(count: f64) -> String {
    bytes(count as u64)
}
